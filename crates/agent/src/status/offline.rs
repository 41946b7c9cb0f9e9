//! The answers of an agent for a given fleet state, without a cluster. Tests use them to read a
//! fleet that no real cluster could reach in their time.

use api::v1;
use model::{RolloutId, ServiceName, fleet::Fleet};

use super::{outcome, response};
use crate::cluster::leadership::Leadership;

/// The status of each service, without the hosts' own reports and the leader's holds.
#[must_use]
pub fn service_statuses(fleet: &Fleet) -> Vec<v1::ServiceStatus> {
    let leadership = Leadership::default();
    let status = |(name, service)| {
        response::service_status(&leadership, fleet, name, service, Vec::new(), None, false)
    };
    fleet.listed_services().map(status).collect()
}

/// The result that ends the watch of a rollout, if it has one.
#[must_use]
pub fn rollout_result(fleet: &Fleet, service: &ServiceName, id: RolloutId) -> Option<v1::Ended> {
    outcome::combined(fleet, &outcome::services(fleet, service, id), id)
}
