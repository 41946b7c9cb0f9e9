//! Tests against servers on loopback. Every client uses a [`support::Sandbox`] network, which
//! connects only to the test's own servers. No other address is reachable, even if the client's
//! address checks are broken.

mod environment;
mod limits;
mod proxies;
mod redirects;
mod requests;
mod routes;
mod support;
