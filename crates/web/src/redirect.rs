//! The request that follows a redirect. The check for link-local addresses needs a name lookup, and is in `route`.

use bytes::Bytes;
use http::{Method, StatusCode, header};

use crate::{Error, request::Parts};

pub(crate) fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

pub(crate) fn follow(mut request: Parts, status: StatusCode, location: Option<&str>) -> Result<Parts, Error> {
    let url = location.and_then(|location| request.url.join(location).ok());
    let url = url.ok_or(Error::Redirect("its location is not an http or https URL without a user"))?;
    if request.url.is_https() && !url.is_https() {
        return Err(Error::Redirect("it leads from https to http"));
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
    // Any header, and the body, may hold a credential.
    if !url.is_same_origin(&request.url) {
        if !request.body.is_empty() {
            return Err(Error::Redirect("it would send the request's body to another origin"));
        }
        request.headers.clear();
    }
    Ok(Parts { url, ..request })
}
