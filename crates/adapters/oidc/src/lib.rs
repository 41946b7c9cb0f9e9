//! Verifies the OIDC tokens of CI jobs, and asks GitHub Actions for one.
//!
//! Guarantees: only configured issuers are contacted, regardless of a token's content. No error
//! contains a token. Out of scope: mapping claims to roles, and replay protection. The caller does
//! both.
//!
//! Tested only against issuers on loopback, not against GitHub or GitLab.

mod error;
#[cfg(feature = "fake")]
pub mod fake;
mod fetch;
mod github;
mod issuer;
mod json;
mod keys;
mod token;

use std::{collections::BTreeMap, time::SystemTime};

pub use crate::{error::Error, github::github_token, token::VerifiedToken};
use crate::{error::excerpt, issuer::Issuer, token::Token};

/// Verifies tokens from a fixed set of issuers. Reuse one instance, because it caches their keys.
#[derive(Debug)]
pub struct Verifier {
    issuers: BTreeMap<String, Issuer>,
}

impl Verifier {
    /// Creates a verifier that trusts `issuers`, which must match the `iss` claim exactly. Sends no
    /// requests.
    pub fn new(issuers: Vec<String>) -> Self {
        Self { issuers: issuers.into_iter().map(|url| (url.clone(), Issuer::new(url))).collect() }
    }

    /// Returns the claims of `token`, if a trusted issuer signed it for one of `audiences` and it
    /// is valid at `now`.
    ///
    /// Takes at most 5 s. `now` also determines the age of cached keys.
    pub async fn verify(
        &self,
        token: &str,
        audiences: &[String],
        now: SystemTime,
    ) -> Result<VerifiedToken, Error> {
        let token = Token::parse(token)?;
        let issuer_url = token.issuer()?;
        let issuer =
            self.issuers.get(issuer_url).ok_or_else(|| Error::Issuer(excerpt(issuer_url)))?;
        let key = issuer.key(&token.key_id, now).await?;
        if !key.has_signed(&token) {
            return Err(Error::Signature);
        }
        token.accept(audiences, now)
    }
}
