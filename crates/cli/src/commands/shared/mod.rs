//! Code that several commands use.

pub(super) mod application;
pub(super) mod argument;
pub(super) mod confirm;
pub(super) mod connection;
mod discovery;
pub(super) mod fleet_level;
pub(super) mod folder;
pub(super) mod follow;
pub(super) mod gates;
pub(super) mod host_counts;
pub(super) mod host_data;
pub(super) mod image_source;
pub(super) mod input;
pub(super) mod lookup;
pub(super) mod overlap;
pub(super) mod privacy;
pub(super) mod reader;
pub(super) mod release_download;
pub(super) mod run_console;
pub(super) mod run_hosts;
pub(super) mod run_terminal;
pub(super) mod scratch;
pub(super) mod secrets;
pub(super) mod session;
pub(super) mod source;
pub(super) mod wait;
pub(super) mod witness;
