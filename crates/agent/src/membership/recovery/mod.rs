//! Recovery from a lost majority: backups, building the replacement cluster, and switching hosts to
//! it.
//!
//! A host is in one cluster at a time. It switches in one step, which is saved before it takes
//! effect. The agent then restarts as after a crash, and services keep running (P8 in
//! docs/ARCHITECTURE.md). A host never switches back.
//!
//! Recovery requires no proof that the lost voters are gone: the operator vouches for that.

pub(crate) mod backup;
pub(crate) mod moved_data;
pub(crate) mod outdated_voter;
pub(crate) mod rebuild;
pub(crate) mod survey;
pub(crate) mod types;
pub(crate) mod verify_successor;
