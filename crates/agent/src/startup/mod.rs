//! Startup and shutdown: the command line, logging and preflight checks.

mod balancer_snippets;
pub(crate) mod command_line;
pub(crate) mod logging;
pub(crate) mod preflight;
mod reset_cluster;
pub(crate) mod run;
mod standalone;
