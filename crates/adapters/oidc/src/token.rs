//! Parses a token and validates its claims. No I/O.
//!
//! Out of scope: the headers `jwk`, `jku`, `x5u` and `x5c`, by which a token would choose its own
//! key.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;

use crate::{
    error::{Error, excerpt},
    json::Object,
};

const MAX_BYTES: usize = 16 * 1024;
/// The caller stores each token id until the token expires, so the id's length and the token's
/// lifetime are limited.
const MAX_ID_BYTES: usize = 256;
const MAX_LIFETIME_SECS: u64 = 24 * 3600;
/// How far our clock may be behind the issuer's.
const SKEW_SECS: u64 = 300;

/// The claims of a verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The issuer's URL, as configured.
    pub issuer: String,
    /// The claim `jti`. Detect replays by id and issuer, not by the token's text: an ES256
    /// signature has two valid forms.
    pub id: String,
    /// The claim `exp`. The token is refused from this moment on, without leeway.
    pub expires_at: SystemTime,
    /// The top-level string, number and boolean claims, converted to text.
    pub claims: BTreeMap<String, String>,
}

#[derive(Clone, Copy)]
pub(crate) enum Algorithm {
    Rs256,
    Es256,
}

/// A token whose signature has not been checked. Not `Debug`, which keeps it out of logs.
pub(crate) struct Token<'a> {
    pub(crate) algorithm: Algorithm,
    pub(crate) key_id: String,
    pub(crate) signed: &'a [u8],
    pub(crate) signature: Vec<u8>,
    claims: Object,
}

impl<'a> Token<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, Error> {
        if text.len() > MAX_BYTES {
            return Err(Error::Malformed("it is longer than 16 KiB"));
        }
        let [header, claims, signature] = text.splitn(4, '.').collect::<Vec<_>>()[..] else {
            return Err(Error::Malformed("it does not have three parts"));
        };
        let signed = &text.as_bytes()[..header.len() + 1 + claims.len()];
        let decode = |part| {
            URL_SAFE_NO_PAD.decode(part).map_err(|_| Error::Malformed("it is not base64url"))
        };
        let header = Object::parse(&decode(header)?)
            .ok_or(Error::Malformed("its header is not a JSON object with unique names"))?;
        let claims = Object::parse(&decode(claims)?)
            .ok_or(Error::Malformed("its claims are not a JSON object with unique names"))?;
        let algorithm = match header.text("alg").unwrap_or_default() {
            "RS256" => Algorithm::Rs256,
            "ES256" => Algorithm::Es256,
            other => return Err(Error::Algorithm(excerpt(other))),
        };
        if header.get("crit").is_some() {
            return Err(Error::Malformed("its header requires extensions (`crit`)"));
        }
        let key_id = header
            .text("kid")
            .ok_or(Error::Malformed("its header names no key (`kid`)"))?
            .to_owned();
        Ok(Self { algorithm, key_id, signed, signature: decode(signature)?, claims })
    }

    pub(crate) fn issuer(&self) -> Result<&str, Error> {
        self.claims.text("iss").ok_or(Error::Claim("iss"))
    }

    /// Checks the claims. The caller has checked the signature.
    pub(crate) fn accept(
        self,
        audiences: &[String],
        now: SystemTime,
    ) -> Result<VerifiedToken, Error> {
        self.check_audience(audiences)?;
        let expires_at = self.check_times(now)?;
        let id = self
            .claims
            .text("jti")
            .filter(|id| id.len() <= MAX_ID_BYTES)
            .ok_or(Error::Claim("jti"))?;
        let issuer = self.issuer()?.to_owned();
        let id = id.to_owned();
        let claims = self.claims.0.into_iter().filter_map(|(name, value)| match value {
            Value::String(text) => Some((name, text)),
            Value::Number(_) | Value::Bool(_) => Some((name, value.to_string())),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        });
        Ok(VerifiedToken { issuer, id, expires_at, claims: claims.collect() })
    }

    fn check_audience(&self, audiences: &[String]) -> Result<(), Error> {
        let found = match self.claims.get("aud") {
            Some(Value::String(one)) => Some(vec![one.as_str()]),
            Some(Value::Array(several)) => several.iter().map(Value::as_str).collect(),
            _ => None,
        };
        let found = found.ok_or(Error::Claim("aud"))?;
        if audiences.iter().any(|audience| found.contains(&audience.as_str())) {
            return Ok(());
        }
        Err(Error::Audience { found: excerpt(&found.join(", ")), expected: audiences.join(" or ") })
    }

    /// Returns the token's expiry time.
    fn check_times(&self, now: SystemTime) -> Result<SystemTime, Error> {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let issued = self.seconds("iat")?;
        let expires_at = self.seconds("exp")?;
        let valid_from = if self.claims.get("nbf").is_some() {
            self.seconds("nbf")?.max(issued)
        } else {
            issued
        };
        if expires_at <= now {
            return Err(Error::Expired(now - expires_at));
        }
        if valid_from.saturating_sub(now) > SKEW_SECS {
            return Err(Error::Early(valid_from - now));
        }
        if expires_at <= valid_from {
            return Err(Error::Claim("exp"));
        }
        if expires_at - issued > MAX_LIFETIME_SECS {
            return Err(Error::Lifetime(expires_at - issued));
        }
        Ok(UNIX_EPOCH + Duration::from_secs(expires_at))
    }

    /// Reads a timestamp claim. RFC 7519 allows fractional seconds, which are truncated.
    fn seconds(&self, name: &'static str) -> Result<u64, Error> {
        let number = self.claims.get(name).and_then(Value::as_f64);
        let time = number.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        time.map(|time| time.as_secs()).ok_or(Error::Claim(name))
    }
}
