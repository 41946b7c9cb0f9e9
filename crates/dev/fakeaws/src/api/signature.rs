//! Verifies AWS Signature Version 4, as used by S3 and STS.
//!
//! Out of scope: chunked signatures and presigned S3 URLs.

use std::{
    fmt::Write as _,
    time::{Duration, SystemTime},
};

use hyper::{StatusCode, header::AUTHORIZATION};
use ports::format::hex;
use sha2::{Digest as _, Sha256};

use super::{Call, Service};
use crate::{
    api_error::ApiError,
    keys::Key,
    query::{Params, decode, pairs},
    time,
};

/// Maximum clock skew of a caller.
pub(super) const SKEW: Duration = Duration::from_secs(15 * 60);
/// The content hash of an S3 request with an unsigned body.
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
/// The block size of SHA-256, in bytes.
const BLOCK: usize = 64;

/// The signature fields of a request, not yet verified.
pub(super) struct Claim {
    /// `KEY/DATE/REGION/SERVICE/aws4_request`
    pub(super) credential: String,
    /// The names of the headers that are signed.
    headers: String,
    signature: String,
    pub(super) date: String,
    /// The session token.
    pub(super) token: Option<String>,
}

impl Claim {
    pub(super) fn of(call: &Call) -> Option<Self> {
        let header = |name, query_name| {
            call.header(name).map(str::to_owned).or_else(|| auth_field(call, query_name))
        };
        Some(Self {
            credential: auth_field(call, "Credential")?,
            headers: auth_field(call, "SignedHeaders")?,
            signature: auth_field(call, "Signature")?,
            date: header("x-amz-date", "Date").unwrap_or_default(),
            token: header("x-amz-security-token", "Security-Token"),
        })
    }

    pub(super) fn signs(&self, header: &str) -> bool {
        self.headers.split(';').any(|signed| signed == header)
    }

    /// Whether the signature is valid for this secret, region and service, on the claimed date.
    pub(super) fn verify(&self, call: &Call, region: &str, service: &str, secret: &str) -> bool {
        signature(call, &self.headers, &self.date, [region, service], secret) == self.signature
    }
}

/// Reads a signature field from the `Authorization` header, or else from the query string.
pub(super) fn auth_field(call: &Call, name: &str) -> Option<String> {
    match call.headers.get(AUTHORIZATION) {
        Some(header) => {
            let mut parts = header.to_str().ok()?.strip_prefix("AWS4-HMAC-SHA256 ")?.split(',');
            parts.find_map(|part| {
                Some(part.trim().strip_prefix(name)?.strip_prefix('=')?.to_owned())
            })
        }
        None if call.service == Service::S3 => None,
        None => Params::parse(&call.query).get(&format!("X-Amz-{name}")).map(str::to_owned),
    }
}

/// Verifies that an S3 request was recently signed with this key.
pub(super) fn check(call: &Call, key: &Key, now: SystemTime) -> Result<(), ApiError> {
    let forbidden =
        |code, text: &str| Err(ApiError::with_status(StatusCode::FORBIDDEN, code, text));
    if call.header("x-amz-security-token") != key.token().as_deref() {
        return Err(ApiError::new(
            "InvalidToken",
            "The provided token is malformed or otherwise invalid.",
        ));
    }
    let Some(claimed_hash) = call.header("x-amz-content-sha256") else {
        let text = "Missing required header for this request: x-amz-content-sha256";
        return Err(ApiError::new("InvalidRequest", text));
    };
    if claimed_hash != payload_hash(call) {
        let text = "The provided 'x-amz-content-sha256' header does not match what was computed.";
        return Err(ApiError::new("XAmzContentSHA256Mismatch", text));
    }
    let Some(claim) = Claim::of(call) else {
        return Err(ApiError::new(
            "AuthorizationHeaderMalformed",
            "The authorization header is malformed",
        ));
    };
    let mut amz_headers =
        call.headers.keys().map(|name| name.as_str()).filter(|name| name.starts_with("x-amz-"));
    if !claim.signs("host") || !amz_headers.all(|name| claim.signs(name)) {
        return forbidden(
            "AccessDenied",
            "There were headers present in the request which were not signed",
        );
    }
    // Timestamps in this format sort chronologically.
    if claim.date < time::basic(now - SKEW) || claim.date > time::basic(now + SKEW) {
        let text = "The difference between the request time and the current time is too large.";
        return forbidden("RequestTimeTooSkewed", text);
    }
    let region = claim.credential.split('/').nth(2).unwrap_or_default();
    if claim.verify(call, region, "s3", &key.secret()) {
        return Ok(());
    }
    let text = "The request signature we calculated does not match the signature you provided. Check your key and signing method.";
    forbidden("SignatureDoesNotMatch", text)
}

/// The payload hash that the signature covers.
fn payload_hash(call: &Call) -> String {
    let is_unsigned =
        call.service == Service::S3 && call.header("x-amz-content-sha256") == Some(UNSIGNED);
    if is_unsigned { UNSIGNED.to_owned() } else { hex(&Sha256::digest(&call.body)) }
}

/// The signature of a call with these headers, at this time, in a scope of region and service.
pub(super) fn signature(
    call: &Call,
    headers: &str,
    date: &str,
    scope: [&str; 2],
    secret: &str,
) -> String {
    let mut request = format!("{}\n{}\n", call.method, encode(&decode(&call.path), "/"));
    // A presigned URL's signature does not cover itself.
    let is_signed =
        |name: &str| name != "X-Amz-Signature" || call.headers.contains_key(AUTHORIZATION);
    let mut query: Vec<String> = pairs(&call.query)
        .filter(|(name, _)| is_signed(name))
        .map(|(name, value)| format!("{}={}", encode(&name, ""), encode(&value, "")))
        .collect();
    query.sort();
    let _ = writeln!(request, "{}", query.join("&"));
    for name in headers.split(';') {
        let values = call
            .headers
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()));
        let values: Vec<String> =
            values.map(|value| value.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let _ = writeln!(request, "{name}:{}", values.join(","));
    }
    let _ = write!(request, "\n{headers}\n{}", payload_hash(call));

    let scope = [date.get(..8).unwrap_or_default(), scope[0], scope[1], "aws4_request"];
    let key = scope.iter().fold(format!("AWS4{secret}").into_bytes(), |key, component| {
        hmac(&key, component).to_vec()
    });
    let request = hex(&Sha256::digest(request));
    hex(&hmac(&key, &format!("AWS4-HMAC-SHA256\n{date}\n{}\n{request}", scope.join("/"))))
}

/// HMAC with SHA-256, by RFC 2104.
fn hmac(key: &[u8], text: &str) -> [u8; 32] {
    let mut block = [0; BLOCK];
    if key.len() > BLOCK {
        block[..32].copy_from_slice(&Sha256::digest(key));
    } else {
        block[..key.len()].copy_from_slice(key);
    }
    let padded = |pad: u8| block.map(|byte| byte ^ pad);
    let inner = Sha256::new().chain_update(padded(0x36)).chain_update(text).finalize();
    Sha256::new().chain_update(padded(0x5c)).chain_update(inner).finalize().into()
}

/// Percent-encodes everything except letters, digits, `-._~` and the characters in `keep`.
fn encode(text: &str, keep: &str) -> String {
    text.bytes().fold(String::new(), |mut encoded, byte| {
        let letter = char::from(byte);
        if letter.is_ascii_alphanumeric() || "-._~".contains(letter) || keep.contains(letter) {
            encoded.push(letter);
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
        encoded
    })
}

#[cfg(test)]
mod tests;
