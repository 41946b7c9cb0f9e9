//! Validates a proof locally before it is sent to STS.

use std::time::{Duration, SystemTime};

use aws_smithy_types::date_time::{DateTime, Format};

use super::{Proof, regions};

/// Maximum clock skew. STS allows 15 minutes, which would keep a proof usable for longer after its
/// signer has lost access to the credentials.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);
/// Maximum session token size. AWS documents no limit; tokens are typically about 1 KB.
const TOKEN_LIMIT_BYTES: usize = 16 * 1024;
/// The exact list of signed headers, in order. An unsigned header would not bind the proof.
const SIGNED_HEADERS: &str = "accept;content-type;host;x-amz-date;x-amz-security-token;x-deployinator-cluster;x-deployinator-key;\
                      x-deployinator-nonce";

/// The reason why a proof is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The region is not in the endpoint table.
    #[error("the proof is for the region {0:?}, which this release does not know")]
    Region(String),
    /// The named header is not in AWS's format.
    #[error("the proof's {0} is not in AWS's format")]
    Malformed(&'static str),
    /// The credential scope has the wrong date, region or service.
    #[error(
        "the proof is signed for {0:?}, and not for STS on the day and in the region that it names"
    )]
    Scope(String),
    /// The signed headers are not exactly the required ones.
    #[error("the proof signs the headers {0:?}, which are not exactly the required ones")]
    Headers(String),
    /// The timestamp is outside the allowed clock skew.
    #[error(
        "the proof was signed {} min {} now by this host's clock, and {} min are allowed: synchronise both clocks \
         (`timedatectl set-ntp true`)", apart.as_secs() / 60, if *ahead { "after" } else { "before" }, MAX_CLOCK_SKEW.as_secs() / 60
    )]
    Clock {
        apart: Duration,
        /// The timestamp is in the future.
        ahead: bool,
    },
    /// STS rejected the signature or the credentials.
    #[error(
        "STS does not accept the proof: it is for another cluster, connection or challenge, or its credentials are no \
         longer valid ({0})"
    )]
    Signature(String),
    /// The ARN is neither a user nor an assumed role.
    #[error("the proof is of {0}, which is neither a user nor a role")]
    Principal(String),
}

impl Proof {
    /// Validates the format and the timestamp. Only STS can verify the signature.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn check(&self, now: SystemTime) -> Result<(), Refusal> {
        regions::find(&self.region)?;
        let signed = parse_timestamp(&self.date).ok_or(Refusal::Malformed("x-amz-date"))?;
        let is_token = |token: &String| {
            (1..=TOKEN_LIMIT_BYTES).contains(&token.len())
                && token.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !self.token.as_ref().is_none_or(is_token) {
            return Err(Refusal::Malformed("x-amz-security-token"));
        }
        self.check_authorization()?;
        let (apart, ahead) = match now.duration_since(signed) {
            Ok(apart) => (apart, false),
            Err(error) => (error.duration(), true),
        };
        if apart > MAX_CLOCK_SKEW { Err(Refusal::Clock { apart, ahead }) } else { Ok(()) }
    }

    /// `AWS4-HMAC-SHA256 Credential=KEY/DAY/REGION/sts/aws4_request, SignedHeaders=…, Signature=…`
    fn check_authorization(&self) -> Result<(), Refusal> {
        let parts = || {
            let rest = self.authorization.strip_prefix("AWS4-HMAC-SHA256 Credential=")?;
            let (credential, rest) = rest.split_once(", SignedHeaders=")?;
            let (headers, signature) = rest.split_once(", Signature=")?;
            let (key, scope) = credential.split_once('/')?;
            (is_access_key(key) && is_signature(signature)).then_some((scope, headers))
        };
        let (scope, headers) = parts().ok_or(Refusal::Malformed("authorization"))?;
        let day = self.date.get(..8).unwrap_or_default();
        if scope != format!("{day}/{}/sts/aws4_request", self.region) {
            return Err(Refusal::Scope(truncate(scope)));
        }
        let is_expected = match self.token {
            Some(_) => headers == SIGNED_HEADERS,
            None => headers == SIGNED_HEADERS.replace("x-amz-security-token;", ""),
        };
        if is_expected { Ok(()) } else { Err(Refusal::Headers(truncate(headers))) }
    }
}

/// Parses a timestamp such as `20261123T094500Z`.
fn parse_timestamp(text: &str) -> Option<SystemTime> {
    let is_basic = text.len() == 16
        && text.bytes().enumerate().all(|(at, byte)| match at {
            8 => byte == b'T',
            15 => byte == b'Z',
            _ => byte.is_ascii_digit(),
        });
    let part = |from: usize| text.get(from..from + 2);
    let year = text.get(..4)?;
    let month = part(4)?;
    let day = part(6)?;
    let hour = part(9)?;
    let minute = part(11)?;
    let second = part(13)?;
    let text = format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z");
    let timestamp = is_basic.then(|| DateTime::from_str(&text, Format::DateTime).ok())??;
    timestamp.try_into().ok()
}

fn is_access_key(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
    (16..=128).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn is_signature(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Truncates untrusted text for use in an error message.
pub(super) fn truncate(text: &str) -> String {
    text.chars().take(200).collect()
}
