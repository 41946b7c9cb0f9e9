//! From the command line to a running agent, and to its exit.

pub(crate) mod command_line;
pub(crate) mod logging;
pub(crate) mod preflight;
pub(crate) mod run;
pub(crate) mod state_dir;
