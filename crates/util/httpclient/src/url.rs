//! Parses URLs and resolves relative references.

use std::{fmt, net::IpAddr};

use http::Uri;

use crate::Error;

/// An `http://` or `https://` URL without a user or password.
#[derive(Clone)]
pub struct Url {
    is_https: bool,
    /// The lower-case host. An IPv6 address includes its brackets.
    host: String,
    port: u16,
    /// Path and query.
    target: String,
}

impl Url {
    /// Parses an absolute URL, and drops its fragment.
    ///
    /// # Errors
    /// The URL is malformed, is not http or https, or contains credentials.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let uri: Uri = text.parse().map_err(|_| Error::Invalid("the URL is malformed"))?;
        let (is_https, default_port) = match uri.scheme_str() {
            Some("https") => (true, 443),
            Some("http") => (false, 80),
            _ => return Err(Error::Invalid("the URL must be https or http")),
        };
        let authority =
            uri.authority().filter(|it| !it.host().is_empty() && !it.as_str().contains('@'));
        let authority = authority.ok_or(Error::Invalid("the URL must have a host and no user"))?;
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("" | ":") => default_port,
            _ => authority.port_u16().ok_or(Error::Invalid("the URL's port is invalid"))?,
        };
        let target = match uri.query() {
            Some(query) => format!("{}?{query}", uri.path()),
            None => uri.path().to_owned(),
        };
        Ok(Self { is_https, host: authority.host().to_ascii_lowercase(), port, target })
    }

    /// Whether the scheme is `https`.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// The host, if it is an IP address.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        self.host().parse().ok()
    }

    /// Whether both URLs have the same scheme, host and port.
    #[must_use]
    pub fn is_same_origin(&self, other: &Self) -> bool {
        (self.is_https, &self.host, self.port) == (other.is_https, &other.host, other.port)
    }

    /// Whether the host is a loopback address or `localhost`.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// The normalised URL without its query, for comparisons. Its path may hold a token.
    #[must_use]
    pub fn without_query(&self) -> String {
        self.origin() + split_query(&self.target).0
    }

    /// The host without brackets.
    pub(crate) fn host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn target(&self) -> &str {
        &self.target
    }

    /// Host and port, for errors.
    pub(crate) fn server(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The value of the `Host` header. It omits a default port, as AWS signatures do.
    pub(crate) fn authority(&self) -> String {
        match (self.is_https, self.port) {
            (true, 443) | (false, 80) => self.host.clone(),
            _ => self.server(),
        }
    }

    pub(crate) fn origin(&self) -> String {
        format!("{}://{}", self.scheme(), self.authority())
    }

    pub(crate) fn origin_uri(&self) -> Uri {
        self.origin().parse().expect("its parts come from a valid URI")
    }

    fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// Resolves a reference against this URL (RFC 3986, section 5.2).
    pub(crate) fn join(&self, reference: &str) -> Result<Self, Error> {
        let reference = reference.split('#').next().unwrap_or_default();
        let (path, query) = split_query(reference);
        if path.split('/').next().is_some_and(|first| first.contains(':')) {
            return Self::parse(reference);
        }
        if path.starts_with("//") {
            return Self::parse(&format!("{}:{reference}", self.scheme()));
        }
        let (base, base_query) = split_query(&self.target);
        let target = if path.is_empty() {
            format!("{base}{}", if query.is_empty() { base_query } else { query })
        } else if path.starts_with('/') {
            remove_dot_segments(path) + query
        } else {
            let directory = base.rsplit_once('/').map_or("", |(directory, _)| directory);
            remove_dot_segments(&format!("{directory}/{path}")) + query
        };
        Self::parse(&(self.origin() + &target))
    }
}

/// Shows only the origin: the path or the query may hold a token.
impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin())
    }
}

/// The path, and the query with its question mark.
fn split_query(target: &str) -> (&str, &str) {
    target.split_at(target.find('?').unwrap_or(target.len()))
}

fn remove_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => (),
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_url(url: &Url) -> String {
        url.origin() + url.target()
    }

    #[test]
    fn urls_are_normalised() {
        for (text, expected) in [
            ("HTTPS://Files.Test:443", "https://files.test/"),
            ("http://files.test:443?a=b#c", "http://files.test:443/?a=b"),
            ("http://[::1]:80/a/../%2F", "http://[::1]/a/../%2F"),
        ] {
            assert_eq!(full_url(&Url::parse(text).unwrap()), expected);
        }
    }

    #[test]
    fn invalid_urls_are_refused() {
        for text in [
            "",
            "/a",
            "h:80",
            "ftp://h/",
            "http://:80/",
            "http://a:b@h/",
            "http://h:65536/",
            "http://h/a b",
        ] {
            assert!(matches!(Url::parse(text), Err(Error::Invalid(_))), "{text}");
        }
    }

    #[test]
    fn origin_is_scheme_host_and_port() {
        let same =
            |text| Url::parse("https://h/a").unwrap().is_same_origin(&Url::parse(text).unwrap());
        assert!(same("https://H:443/b"));
        assert!(!["http://h:443/a", "https://h:444/a", "https://g.h/a"].into_iter().any(same));
    }

    #[test]
    fn references_are_resolved() {
        let base = Url::parse("https://h/a/b?token=x/y").unwrap();
        for (reference, expected) in [
            ("http://g/c", "http://g/c"),
            ("//g/c", "https://g/c"),
            ("/c?next=http://g/", "https://h/c?next=http://g/"),
            ("c#d", "https://h/a/c"),
            ("./c/..", "https://h/a/"),
            ("../../c", "https://h/c"),
            ("?v=2", "https://h/a/b?v=2"),
            ("", "https://h/a/b?token=x/y"),
        ] {
            assert_eq!(full_url(&base.join(reference).unwrap()), expected, "{reference}");
        }
    }
}
