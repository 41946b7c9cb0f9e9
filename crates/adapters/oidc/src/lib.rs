//! Verifies the OIDC tokens of CI jobs, and asks GitHub Actions for one.
//!
//! Promise: only configured issuers are contacted, whatever a token says, and no error holds a token.
//! Absent on purpose: which claims give which role, and that a token counts once. Both are the caller's.
//!
//! Not tried with GitHub or GitLab themselves: tests use issuers on loopback.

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

pub use crate::{error::Error, github::github_token, token::Verified};
use crate::{error::excerpt, issuer::Issuer, token::Token};

/// Verifies tokens of some issuers. Keep it between calls: it caches their keys.
#[derive(Debug)]
pub struct Verifier {
    issuers: BTreeMap<String, Issuer>,
}

impl Verifier {
    /// Trusts these issuers, each spelt exactly as in the claim `iss`. Contacts none of them yet.
    pub fn new(issuers: Vec<String>) -> Self {
        Self { issuers: issuers.into_iter().map(|url| (url.clone(), Issuer::new(url))).collect() }
    }

    /// What `token` says, if a trusted issuer signed it for one of `audiences` and it is valid at `now`.
    ///
    /// Takes 5 s at most. Cached keys age by `now` as well.
    pub async fn verify(
        &self,
        token: &str,
        audiences: &[String],
        now: SystemTime,
    ) -> Result<Verified, Error> {
        let token = Token::parse(token)?;
        let named = token.issuer()?;
        let issuer = self.issuers.get(named).ok_or_else(|| Error::Issuer(excerpt(named)))?;
        let key = issuer.key(&token.key_id, now).await?;
        if !key.has_signed(&token) {
            return Err(Error::Signature);
        }
        token.accept(audiences, now)
    }
}
