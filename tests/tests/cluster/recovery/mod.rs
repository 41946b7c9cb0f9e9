//! Recovery from lost voters and damaged logs.

mod damaged_logs;
pub(crate) mod from_backup;
mod from_survivor;
mod lagging_members;
mod outdated_log;
mod restored_voter;
pub(crate) mod small_fleets;
