//! What people sign to release a push, and how a host says that too few have.
//!
//! Absent on purpose: cryptography. The fleet only carries signatures; each host checks them with `ssh-keygen`, by its own list of signers.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{ClusterId, ReleaseId, ServiceName};

/// The namespace for `ssh-keygen -Y`: a signature for anything else, such as a commit, does not count.
pub const NAMESPACE: &str = "release@deployinator";
/// Most people that a host may require.
pub const PEOPLE_LIMIT: usize = 8;
/// How a host's reason for not staging a release begins when only signatures are missing. It is text in an ordinary report, so that a host can
/// require signatures while older agents read the log.
pub const UNSIGNED: &str = "too few signatures";
/// Room for a certificate with an RSA key of 4096 bits.
const SIGNATURE_LIMIT_BYTES: usize = 4096;

/// What is signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    /// `cluster.name`, which stays the same after a recovery.
    pub cluster: ClusterId,
    /// The service.
    pub service: ServiceName,
    /// The release.
    pub release: ReleaseId,
    /// A digest of everything in it.
    pub content: String,
}

/// The signed bytes. Any change makes all existing signatures invalid.
impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, service, release, content } = self;
        writeln!(f, "cluster {cluster}\nservice {service}\nrelease {release}\ncontent {content}")
    }
}

/// A signature as it was handed in: not verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The content that its statement names.
    pub content: String,
    /// What `ssh-keygen -Y sign` printed.
    pub armored: Arc<str>,
}

impl Signature {
    /// Checks its form and size.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check_form(&self) -> Result<(), &'static str> {
        check_content(&self.content)?;
        if SIGNATURE_LIMIT_BYTES < self.armored.len() {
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
/// It is not.
pub fn check_content(content: &str) -> Result<(), &'static str> {
    let fits = (1..=255).contains(&content.len()) && content.bytes().all(|byte| byte.is_ascii_graphic());
    if fits { Ok(()) } else { Err("the content must be a digest: one word of at most 255 characters") }
}

/// Who has signed so far, if a host's reason for not staging a release is that too few have.
#[must_use]
pub fn shortfall(reason: &str) -> Option<&str> {
    reason.strip_prefix(UNSIGNED)?.strip_prefix(": ")
}
