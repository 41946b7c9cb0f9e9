//! Builds the next request after a redirect. The link-local address check is in `route`, because it
//! needs a name lookup.

use std::{fmt::Debug, mem};

use bytes::Bytes;
use http::{HeaderName, Method, StatusCode, header};

use crate::{Error, Url, request::Parts};

/// Headers that hold no credential, and that a download needs at its final URL.
const ALWAYS_SENT: [HeaderName; 2] = [header::RANGE, header::ACCEPT_ENCODING];

/// A caller's rules for redirects, in addition to the client's own.
pub trait RedirectPolicy: Debug + Send + Sync {
    /// Checks the target of a redirect, before its name is resolved.
    ///
    /// # Errors
    /// The target is not allowed. The message gives the reason and a suggested fix.
    fn check(&self, target: &Url) -> Result<(), String>;

    /// Whether the request's headers may be sent to a target of the same origin.
    fn keeps_headers(&self, target: &Url) -> bool;
}

pub(crate) fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

pub(crate) fn follow(
    mut request: Parts,
    status: StatusCode,
    location: Option<&str>,
    policy: Option<&dyn RedirectPolicy>,
) -> Result<Parts, Error> {
    let url = location.and_then(|location| request.url.join(location).ok());
    let url =
        url.ok_or(Error::Redirect("its location is not an http or https URL without a user"))?;
    if request.url.is_https() && !url.is_https() {
        return Err(Error::Redirect("it leads from https to http"));
    }
    if let Some(Err(reason)) = policy.map(|policy| policy.check(&url)) {
        return Err(Error::RedirectPolicy { origin: url.origin(), reason });
    }
    let becomes_get = match status.as_u16() {
        301 | 302 => request.method == Method::POST,
        303 => request.method != Method::HEAD,
        _ => false,
    };
    if becomes_get {
        (request.method, request.body) = (Method::GET, Bytes::new());
        for name in [header::CONTENT_ENCODING, header::CONTENT_LENGTH, header::CONTENT_TYPE] {
            request.headers.remove(name);
        }
    }
    // Different resources can have the same ETag, so a 304 could hide that the redirect's target
    // has changed.
    request.headers.remove(header::IF_NONE_MATCH);
    // Other headers, and the body, may hold a credential.
    let is_same_origin = url.is_same_origin(&request.url);
    if !is_same_origin && !request.body.is_empty() {
        return Err(Error::Redirect("it would send the request's body to another origin"));
    }
    if !is_same_origin || policy.is_some_and(|policy| !policy.keeps_headers(&url)) {
        let mut all = mem::take(&mut request.headers);
        request.headers.extend(
            ALWAYS_SENT.into_iter().filter_map(|name| Some((name.clone(), all.remove(name)?))),
        );
    }
    Ok(Parts { url, ..request })
}
