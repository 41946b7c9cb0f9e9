//! What is done about a cluster whose majority is lost: backups, the cluster that takes its place, and how everybody learns of that.
//!
//! Promise: a host is in one cluster at a time. It goes over in one step, written down before anything follows from it; then the agent begins
//! again, as after a crash, and the services run on (P8). A host that went over never goes back.
//!
//! Absent on purpose: evidence that the lost voters are gone. That is the word of the operator who asks.

pub(crate) mod announce;
pub(crate) mod backup;
pub(crate) mod rebuild;
pub(crate) mod successor;
pub(crate) mod survey;
pub(crate) mod types;
pub(crate) mod verify_news;
