//! Release channels: the locations where CI publishes which release to deploy.

use std::{fmt, path::PathBuf, str::FromStr};

use crate::Fault;
use async_trait::async_trait;

/// The largest content of a channel, in bytes. Readers return one extra byte, so that the caller
/// can detect oversized content.
pub const LIMIT_BYTES: usize = 16 << 10;

/// The result of polling a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Poll {
    /// The content still has the known tag.
    NotModified,
    /// Nothing has been published yet.
    NotFound,
    /// The current content.
    Content(Content),
}

/// The content of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    /// The whole content, truncated to one byte more than [`LIMIT_BYTES`].
    pub bytes: Vec<u8>,
    /// The version tag, such as an `ETag`, if the channel provides one.
    pub tag: Option<String>,
}

/// Reads a release channel.
#[async_trait]
pub trait Channel: Send + Sync + 'static {
    /// Polls the channel. `known` is the tag of the last content seen.
    async fn poll(&self, known: Option<&str>) -> Result<Poll, Fault>;
}

/// The location of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// An object in S3.
    S3 {
        bucket: String,
        /// The object key, without a leading slash.
        key: String,
        /// The bucket's region, if specified.
        region: Option<String>,
    },
    /// An HTTPS URL.
    Https(HttpUrl),
    /// A plaintext HTTP URL.
    Http(HttpUrl),
    /// An absolute path on the host that polls.
    File(PathBuf),
}

/// An HTTP or HTTPS URL without its scheme.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpUrl {
    /// The host, and the port if specified.
    pub authority: String,
    /// The path and query, starting with `/`.
    pub path: String,
}

impl HttpUrl {
    /// The host, without port or brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        let host = match self.authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => host,
            _ => &self.authority,
        };
        host.trim_matches(['[', ']'])
    }

    /// The port, if specified.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        let (_, port) = self.authority.rsplit_once(':')?;
        port.parse().ok()
    }
}

/// HTTP request headers. They contain credentials, so `Debug` omits them.
#[derive(Clone, Default)]
pub struct Headers(pub Vec<(String, String)>);

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Headers")
    }
}

/// Whether an address equals `prefix` or is below it. An address with `..` in any encoding never
/// is, because a server may resolve it.
#[must_use]
pub fn is_below(address: &str, prefix: &str) -> bool {
    let path = address.split(['?', '#']).next().unwrap_or_default();
    let Some(rest) = path.strip_prefix(prefix.trim_end_matches('/')) else { return false };
    let decoded = rest.to_ascii_lowercase().replace("%25", "%").replace("%2e", ".");
    (rest.is_empty() || rest.starts_with('/')) && !decoded.contains("..")
}

/// Why a string is not a valid channel address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAddress {
    /// The scheme is missing or unknown.
    #[error("must be s3://BUCKET/KEY, https://HOST/PATH, http://HOST/PATH or file:/PATH")]
    Kind,
    /// The bucket or key is missing or invalid.
    #[error(
        "must be s3://BUCKET/KEY, with ?region=REGION appended if the bucket is not in the hosts' region"
    )]
    S3,
    /// The host or path is missing or invalid.
    #[error(
        "must name a host and a path, such as https://releases.example.com/web, and no user or password"
    )]
    Web,
    /// The path is not absolute.
    #[error("must be file: and an absolute path, such as file:/srv/releases/web")]
    File,
}

impl FromStr for Address {
    type Err = InvalidAddress;
    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let (kind, rest) = text.split_once(':').ok_or(InvalidAddress::Kind)?;
        let is_plain = rest.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
        match kind {
            "s3" => s3(rest).filter(|_| is_plain).ok_or(InvalidAddress::S3),
            "https" => web(rest).filter(|_| is_plain).map(Self::Https).ok_or(InvalidAddress::Web),
            "http" => web(rest).filter(|_| is_plain).map(Self::Http).ok_or(InvalidAddress::Web),
            "file" => file(rest).ok_or(InvalidAddress::File),
            _ => Err(InvalidAddress::Kind),
        }
    }
}

fn s3(rest: &str) -> Option<Address> {
    let (object, region) = match rest.split_once('?') {
        Some((object, query)) => (object, Some(query.strip_prefix("region=")?)),
        None => (rest, None),
    };
    let (bucket, key) = object.strip_prefix("//")?.split_once('/')?;
    let is_valid = |text: &str| {
        !text.is_empty()
            && text.bytes().all(|byte| {
                byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte)
            })
    };
    let is_well_formed = is_valid(bucket) && !key.is_empty() && region.is_none_or(is_valid);
    let region = region.map(str::to_owned);
    is_well_formed.then(|| Address::S3 { bucket: bucket.to_owned(), key: key.to_owned(), region })
}

fn web(rest: &str) -> Option<HttpUrl> {
    let rest = rest.strip_prefix("//")?;
    let (authority, path) = rest.split_at(rest.find('/')?);
    let web = HttpUrl { authority: authority.to_owned(), path: path.to_owned() };
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
    let is_valid = !web.host().is_empty()
        && !authority.contains(['@', '?'])
        && has_port == web.port().is_some()
        && web.port() != Some(0);
    is_valid.then_some(web)
}

fn file(rest: &str) -> Option<Address> {
    let path = rest.strip_prefix("//").unwrap_or(rest);
    let is_valid = path.starts_with('/') && path.len() > 1 && !path.contains('\0');
    is_valid.then(|| Address::File(path.into()))
}

/// Formats the address as it was written, without redundant slashes.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, key, region: None } => write!(f, "s3://{bucket}/{key}"),
            Self::S3 { bucket, key, region: Some(region) } => {
                write!(f, "s3://{bucket}/{key}?region={region}")
            }
            Self::Https(HttpUrl { authority, path }) => write!(f, "https://{authority}{path}"),
            Self::Http(HttpUrl { authority, path }) => write!(f, "http://{authority}{path}"),
            Self::File(path) => write!(f, "file:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_match_needs_slash_and_rejects_dots() {
        let is_under_prefix = |address| is_below(address, "https://h/web/");
        assert!(
            ["https://h/web", "https://h/web/1.tar.zst?a=..#sha256=0"]
                .into_iter()
                .all(is_under_prefix)
        );
        let outside = [
            "https://h/web2/a",
            "http://h/web/a",
            "https://h/web/../api/a",
            "https://h/web/%2E%2e%2fapi",
        ];
        assert!(!outside.into_iter().any(is_under_prefix));
        assert!(!is_below("https://h.evil/a", "https://h/"));
    }

    #[test]
    fn channel_addresses_round_trip() {
        for text in [
            "s3://releases/web/stable",
            "s3://releases.example/web?region=eu-west-1",
            "https://releases.example.com/web?channel=stable",
            "http://127.0.0.1:8080/web",
            "http://[::1]:8080/web",
            "file:/srv/web",
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        let file: Address = "file:///srv/web".parse().unwrap();
        assert_eq!(file, Address::File("/srv/web".into()));
        let Ok(Address::Http(web)) = "http://[::1]:8080/web".parse::<Address>() else {
            panic!("expected a web address")
        };
        assert_eq!((web.host(), web.port(), web.path.as_str()), ("::1", Some(8080), "/web"));
        let Ok(Address::Https(web)) = "https://a.b/".parse::<Address>() else {
            panic!("expected a web address")
        };
        assert_eq!((web.host(), web.port(), web.path.as_str()), ("a.b", None, "/"));
    }

    #[test]
    fn invalid_address_error_shows_valid_forms() {
        for (text, expected) in [
            ("/srv/web", InvalidAddress::Kind),
            ("ftp://host/web", InvalidAddress::Kind),
            ("s3://releases", InvalidAddress::S3),
            ("s3://releases/", InvalidAddress::S3),
            ("s3:///web", InvalidAddress::S3),
            ("s3://Releases/web", InvalidAddress::S3),
            ("s3://releases/web?zone=a", InvalidAddress::S3),
            ("https://host", InvalidAddress::Web),
            ("https:///web", InvalidAddress::Web),
            ("https://ann:secret@host/web", InvalidAddress::Web),
            ("http://host:port/web", InvalidAddress::Web),
            ("http://host:0/web", InvalidAddress::Web),
            ("http://host/a web", InvalidAddress::Web),
            ("file:web", InvalidAddress::File),
            ("file:/", InvalidAddress::File),
        ] {
            assert_eq!(text.parse::<Address>().unwrap_err(), expected, "{text}");
        }
    }
}
