//! The request builder.

use std::fmt;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::{Error, Url};

/// A request. If its URL or a header is invalid, sending it fails with [`Error::Invalid`].
#[derive(Debug)]
#[must_use]
pub struct Request(pub(crate) Result<Parts, Error>);

pub(crate) struct Parts {
    pub(crate) method: Method,
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Request {
    /// A request without headers or a body.
    pub fn new(method: Method, url: &str) -> Self {
        Self(Url::parse(url).map(|url| Parts {
            method,
            url,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        }))
    }

    pub fn get(url: &str) -> Self {
        Self::new(Method::GET, url)
    }

    /// Adds a header. `Host` and `User-Agent` replace the client's defaults.
    pub fn header(self, name: &str, value: &str) -> Self {
        Self(self.0.and_then(|mut parts| {
            let name = HeaderName::try_from(name)
                .map_err(|_| Error::Invalid("a header's name is invalid"))?;
            let value = HeaderValue::try_from(value)
                .map_err(|_| Error::Invalid("a header's value is invalid"))?;
            parts
                .headers
                .try_append(name, value)
                .map_err(|_| Error::Invalid("there are too many headers"))?;
            Ok(parts)
        }))
    }

    pub fn headers<'a>(self, headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        headers.into_iter().fold(self, |request, (name, value)| request.header(name, value))
    }

    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self(self.0.map(|parts| Parts { body: body.into(), ..parts }))
    }
}

/// Omits the headers and the body, which may hold credentials.
impl fmt::Debug for Parts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.method, self.url)
    }
}
