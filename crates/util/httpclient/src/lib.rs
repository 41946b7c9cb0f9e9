//! The HTTP and HTTPS client: HTTP/1.1 over TLS 1.2 or 1.3, with one connection per request.
//!
//! - **Limits.** Each request has its own [`Limits`] of time and size.
//! - **Root certificates** are the system's, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`. They
//!   are read at a client's first TLS connection, so `http://` works without them.
//! - **Proxies** come from `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, in upper or
//!   lower case. Loopback and link-local (metadata) addresses never use one, and neither does a
//!   [`Client::direct`].
//! - **Redirects** are returned to the caller, unless it asks for [`Client::follow_redirects`].
//! - **Errors** name a server by host and port. They never show a URL's user, path or query, a
//!   header or a body.
//!
//! Out of scope: retries, which belong to the caller; connection reuse, HTTP/2, compression,
//! cookies and SOCKS.

mod client;
mod error;
mod limits;
mod network;
mod redirect;
mod request;
mod response;
mod route;
#[cfg(test)]
mod tests;
mod transport;
mod url;

pub use http::{Method, StatusCode};

pub use crate::{
    client::Client, error::Error, limits::Limits, redirect::RedirectPolicy, request::Request,
    response::Response, url::Url,
};
