//! Messages about this host: replicated reports to the fleet, and status reports to the leader.

mod fleet_reports;
mod health;
mod output_tails;
mod sighting;

pub(super) use self::fleet_reports::Reports;
pub use self::{
    health::{Health, Instance, Probe},
    sighting::Sighting,
};
