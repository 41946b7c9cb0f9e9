//! Tests against servers on loopback. Every client here has a [`support::Sandbox`] for its network, which connects to
//! the test's own servers only. So not even a broken guard can reach another address.

mod environment;
mod limits;
mod proxies;
mod redirects;
mod requests;
mod routes;
mod support;
