//! The web page of `deployinator ui`.
//!
//! One poller reads the fleet into a snapshot. Each request renders a whole page from that
//! snapshot, and the page's script merges it into the open document.
//!
//! Guarantees: the server listens only on 127.0.0.1, requires its token in every request, and
//! escapes all fleet data.
//!
//! Out of scope: calls that change the fleet, cookies, and assets from other servers.

mod command;
mod guard;
mod pages;
mod poller;
mod route;
mod server;
mod snapshot;
mod timeline;

pub use server::Server;
