//! The API that the command line and other tools call.

pub(crate) mod answers;
pub(crate) mod bans;
pub(crate) mod dispatch;
pub(crate) mod dropped_folders;
pub(crate) mod dry_run;
pub(crate) mod forming_status;
pub(crate) mod forwarded;
pub(crate) mod logs;
mod policies;
mod push;
pub(crate) mod queries;
pub(crate) mod readiness;
pub(crate) mod recover;
pub(crate) mod refusals;
pub(crate) mod resolve_release;
mod revert;
pub(crate) mod routing;
pub(crate) mod runs;
mod secrets;
mod service;
pub(crate) mod signatures;
pub(crate) mod staleness;
mod started;
pub(crate) mod status_cache;
pub(crate) mod streams;
pub(crate) mod uploads;
mod witness;
