//! The web page of `deployinator ui`.
//!
//! One poller reads the fleet into a snapshot. Each request renders a whole page from that snapshot, and the page's
//! script merges it into the open document.
//!
//! Promise: it listens only on 127.0.0.1, answers only requests that have its token, and shows the fleet's text as text.
//!
//! Absent on purpose: calls that change the fleet, cookies, and files from other servers.

mod command;
mod guard;
mod pages;
mod poller;
mod route;
mod server;
mod snapshot;
mod timeline;

pub use server::Server;
