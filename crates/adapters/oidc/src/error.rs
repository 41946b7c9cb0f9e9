//! Errors from verifying or requesting a token.

/// A failure to verify or obtain a token. The message is self-contained, so that it can be sent to
/// a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The token is not a signed JWT.
    #[error("the token is malformed: {0}; pass the job's OIDC token unchanged")]
    Malformed(&'static str),
    #[error("the token's algorithm is {0:?}; have the issuer sign with RS256 or ES256")]
    Algorithm(String),
    /// A required claim is missing or unusable.
    #[error(
        "the token's claim `{0}` is missing or invalid; use an issuer that sets it as RFC 7519 says"
    )]
    Claim(&'static str),
    /// The token's issuer is not configured.
    #[error(
        "the token's issuer {0:?} is not trusted; name it as people.NAME.oidc.issuer on the hosts"
    )]
    Issuer(String),
    /// The signing key is not in the issuer's key set.
    #[error("the issuer lists no usable key {0:?}; if the key is new, try again in 10 s")]
    UnknownKey(String),
    #[error(
        "the token's signature does not match its issuer's key; get a new token, and pass it unchanged"
    )]
    Signature,
    /// The token was issued for another audience.
    #[error("the token's audience is {found:?}; get a token for {expected}")]
    Audience { found: String, expected: String },
    /// The token expired this many seconds ago.
    #[error("the token expired {0} s ago; get a new one, or correct the host's clock")]
    Expired(u64),
    /// The token becomes valid in this many seconds.
    #[error("the token is not valid for another {0} s; correct the host's clock")]
    Early(u64),
    /// The token's lifetime, in seconds, exceeds the limit.
    #[error(
        "the token lasts {0} s; get one that lasts 24 hours at most (in GitLab, lower the job's timeout)"
    )]
    Lifetime(u64),
    /// The issuer's keys could not be fetched.
    #[error(
        "fetch the keys of {issuer}: {cause}; check that the host reaches this URL, and try again"
    )]
    Unavailable { issuer: String, cause: String },
    /// The named GitHub Actions environment variable is not set.
    #[error(
        "{0} is not set; run in GitHub Actions, and give the job the permission `id-token: write`"
    )]
    Environment(&'static str),
    /// The token request to GitHub Actions failed permanently.
    #[error("ask GitHub Actions for a token: {0}; run the job again")]
    Github(String),
    /// Every token request to GitHub Actions failed with a transient error.
    #[error(
        "ask GitHub Actions for a token: {attempts} attempts failed, the last one with: {cause}"
    )]
    GithubUnavailable {
        attempts: usize,
        /// The error of the last attempt.
        cause: String,
    },
}

/// Shortens untrusted text for a log.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().take(160).collect()
}
