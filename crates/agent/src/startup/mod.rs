//! Startup and shutdown: the command line, logging, preflight checks and the state directory.

mod balancer_snippets;
pub(crate) mod command_line;
pub(crate) mod logging;
pub(crate) mod preflight;
pub(crate) mod run;
pub(crate) mod state_dir;
