//! S3 object URLs and error messages.

#[cfg(feature = "sdk")]
mod body;

use ports::FaultKind;

#[cfg(feature = "sdk")]
pub use self::body::ArchiveBody;
use crate::{
    error::CallError,
    permissions::{Action, DECRYPT},
};

/// The location of an S3 object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    pub bucket: String,
    pub key: String,
}

/// Endpoint domains by region prefix. All other regions use `amazonaws.com`.
const DOMAINS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// Selects the S3 endpoint, using the same settings as the AWS SDKs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EndpointVariant {
    /// Set by `AWS_USE_DUALSTACK_ENDPOINT`.
    pub dual_stack: bool,
    /// Set by `AWS_USE_FIPS_ENDPOINT`.
    pub fips: bool,
}

impl Location {
    /// The object's URL in `region`, or under `endpoint` if the S3 endpoint is overridden.
    #[must_use]
    pub fn url(&self, region: &str, variant: EndpointVariant, endpoint: Option<&str>) -> String {
        let Self { bucket, key } = self;
        let key = encode_key(key);
        if let Some(endpoint) = endpoint {
            return format!("{}/{bucket}/{key}", endpoint.trim_end_matches('/'));
        }
        let domain = DOMAINS.iter().find(|(prefix, _)| region.starts_with(prefix));
        let domain = domain.map_or("amazonaws.com", |(_, domain)| domain);
        let service = if variant.fips { "s3-fips" } else { "s3" };
        let stack = if variant.dual_stack { ".dualstack" } else { "" };
        let host = format!("{service}{stack}.{region}.{domain}");
        if bucket.contains('.') {
            // S3's wildcard certificate matches only one label, so use a path-style URL.
            return format!("https://{host}/{bucket}/{key}");
        }
        format!("https://{bucket}.{host}/{key}")
    }
}

/// Percent-encodes a key for use as a URL path.
fn encode_key(key: &str) -> String {
    let mut path = String::new();
    for byte in key.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte) {
            path.push(byte.into());
        } else {
            path.push_str(&format!("%{byte:02X}"));
        }
    }
    path
}

/// Whether S3 returned `NoSuchKey`. A role without `s3:ListBucket` gets `AccessDenied` for a
/// missing object instead.
#[must_use]
pub fn is_not_found(error: &CallError) -> bool {
    matches!(error, CallError::Refused { code, .. } if code == "NoSuchKey")
}

/// Classifies an archive download error. A missing archive or a wrong region is permanent.
#[must_use]
pub fn kind(error: &CallError) -> FaultKind {
    let is_wrong_address =
        |code: &str| ["NoSuchKey", "NoSuchBucket"].contains(&code) || OTHER_REGION.contains(&code);
    match error {
        CallError::Refused { code, .. } if is_wrong_address(code) => FaultKind::Permanent,
        error => error.kind(),
    }
}

/// Error codes returned when the bucket is in another region.
const OTHER_REGION: [&str; 3] =
    ["PermanentRedirect", "AuthorizationHeaderMalformed", "IllegalLocationConstraintException"];

/// An error message with a suggested fix. `region` is the bucket's region, if S3 reported it.
#[must_use]
pub fn message(error: &CallError, region: Option<&str>) -> String {
    match (error, region) {
        (CallError::Refused { code, .. }, Some(region))
            if OTHER_REGION.contains(&code.as_str()) =>
        {
            format!("the bucket is in {region}: add ?region={region} to its address")
        }
        (CallError::Refused { code, message, .. }, _)
            if code == "AccessDenied" && message.contains("kms:") =>
        {
            format!(
                "this host's role may not {DECRYPT} with the key that the object is encrypted with: allow it in the \
                 policy of the role, and in that of the key ({code}: {message})"
            )
        }
        (CallError::Refused { code, .. }, _) if code == "AccessDenied" => format!(
            "{}; or there is no such object, which S3 reports only to a role that may s3:ListBucket; or it is encrypted \
             with a KMS key, for which the role needs {DECRYPT}",
            error.message(Action::GetObject)
        ),
        (CallError::Refused { code, .. }, _) if code == "NoSuchBucket" => {
            "there is no such bucket: correct the address".to_owned()
        }
        (error, _) if is_not_found(error) => {
            "there is no such object: upload it, or correct the address".to_owned()
        }
        _ => error.message(Action::GetObject),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_supports_partitions_and_custom_endpoints() {
        let location = |bucket: &str| Location { bucket: bucket.into(), key: "web/a b+c".into() };
        let url = |bucket: &str, region: &str| {
            location(bucket).url(region, EndpointVariant::default(), None)
        };
        assert_eq!(
            url("releases", "eu-west-1"),
            "https://releases.s3.eu-west-1.amazonaws.com/web/a%20b%2Bc"
        );
        assert_eq!(url("a.b", "eu-west-1"), "https://s3.eu-west-1.amazonaws.com/a.b/web/a%20b%2Bc");
        assert_eq!(
            url("releases", "cn-north-1"),
            "https://releases.s3.cn-north-1.amazonaws.com.cn/web/a%20b%2Bc"
        );
        for (region, domain) in
            [("eusc-de-east-1", "amazonaws.eu"), ("us-gov-west-1", "amazonaws.com")]
        {
            let expected = format!("https://releases.s3.{region}.{domain}/web/a%20b%2Bc");
            assert_eq!(url("releases", region), expected);
        }
        let both = EndpointVariant { dual_stack: true, fips: true };
        assert_eq!(
            location("releases").url("eu-west-1", both, None),
            "https://releases.s3-fips.dualstack.eu-west-1.amazonaws.com/web/a%20b%2Bc"
        );
        let overridden = location("releases").url("eu-west-1", both, Some("http://127.0.0.1:1/"));
        assert_eq!(overridden, "http://127.0.0.1:1/releases/web/a%20b%2Bc");
    }

    #[test]
    fn kms_denial_names_missing_permission() {
        let body = "<Error><Code>AccessDenied</Code><Message>User: arn:aws:sts::1:assumed-role/host is not \
                    authorized to perform: kms:Decrypt on the resource</Message></Error>";
        let text = message(&CallError::read(403, body), None);
        assert!(text.starts_with("this host's role may not kms:Decrypt with the key"), "{text}");
    }

    #[test]
    fn s3_errors_suggest_a_fix() {
        let error_with = |code: &str| {
            CallError::read(
                403,
                &format!("<Error><Code>{code}</Code><Message>It is so.</Message></Error>"),
            )
        };
        assert!(
            is_not_found(&error_with("NoSuchKey")) && !is_not_found(&error_with("NoSuchBucket"))
        );
        assert_eq!(CallError::read(502, "<html>"), CallError::Unreadable { status: 502 });
        for (code, region, expected) in [
            ("AccessDenied", None, "this host's role may not s3:GetObject: allow it"),
            ("AccessDenied", None, "or there is no such object"),
            (
                "AccessDenied",
                None,
                "or it is encrypted with a KMS key, for which the role needs kms:Decrypt",
            ),
            ("ExpiredToken", None, "the credentials have expired"),
            ("InvalidAccessKeyId", None, "the credentials are invalid"),
            ("NoSuchBucket", None, "there is no such bucket"),
            ("NoSuchKey", None, "there is no such object: upload it"),
            ("PermanentRedirect", Some("eu-west-1"), "add ?region=eu-west-1 to its address"),
            ("InternalError", None, "InternalError: It is so"),
        ] {
            let text = message(&error_with(code), region);
            assert!(text.contains(expected), "{code}: {text}");
        }
    }
}
