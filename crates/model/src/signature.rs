//! Release signatures: the signed statement, and how hosts report missing signatures.
//!
//! Out of scope: cryptography. The fleet only stores signatures. Each host verifies them with
//! `ssh-keygen`, against its own list of signers.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{ClusterId, ReleaseId, ServiceName};

/// The namespace for `ssh-keygen -Y`: a signature for anything else, such as a commit, does not
/// count.
pub const NAMESPACE: &str = "release@deployinator";
/// The maximum number of signers that a host may require.
pub const MAX_REQUIRED_SIGNERS: usize = 8;
/// The prefix of a staging error that means only signatures are missing. It is plain text in an
/// ordinary report, so that older agents can still read the log.
pub const UNSIGNED: &str = "too few signatures";
/// Large enough for a certificate with a 4096-bit RSA key.
const SIGNATURE_LIMIT_BYTES: usize = 4096;

/// The data that a signature covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    /// `cluster.name`, which stays the same after a recovery.
    pub cluster: ClusterId,
    pub service: ServiceName,
    pub release: ReleaseId,
    /// A digest of the release's content.
    pub content: String,
}

/// The signed bytes. Any change makes all existing signatures invalid.
impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, service, release, content } = self;
        writeln!(f, "cluster {cluster}\nservice {service}\nrelease {release}\ncontent {content}")
    }
}

/// A submitted signature, not yet verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The content digest in the signed statement.
    pub content: String,
    /// The output of `ssh-keygen -Y sign`.
    pub armored: Arc<str>,
}

impl Signature {
    /// Checks the signature's format and size. `apply` stores the error in the replicated state, so
    /// its wording must never change.
    ///
    /// # Errors
    /// Returns the violated requirement.
    pub fn check_form(&self) -> Result<(), &'static str> {
        check_content(&self.content)?;
        if self.armored.len() > SIGNATURE_LIMIT_BYTES {
            return Err("a signature must be at most 4096 bytes long");
        }
        if !self.armored.starts_with("-----BEGIN SSH SIGNATURE-----") {
            return Err("a signature must be the output of `ssh-keygen -Y sign`");
        }
        Ok(())
    }
}

/// Checks that a digest is one word, so that it cannot add lines to a statement.
///
/// # Errors
/// The digest is empty, too long, or contains anything but visible ASCII characters.
pub fn check_content(content: &str) -> Result<(), &'static str> {
    let is_valid =
        (1..=255).contains(&content.len()) && content.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid {
        Ok(())
    } else {
        Err("the content must be a digest: one word of at most 255 characters")
    }
}

/// If a staging error is about missing signatures, returns its description of the signers so far.
#[must_use]
pub fn shortfall(reason: &str) -> Option<&str> {
    reason.strip_prefix(UNSIGNED)?.strip_prefix(": ")
}
