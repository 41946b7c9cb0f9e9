//! Builds responses locally: from this agent's replica and, on the leader, from the hosts' status reports.
//! [`super::routing`] decides which agent responds.

pub(crate) mod backup;
pub(crate) mod cluster;
mod database;
pub(crate) mod history;
pub(crate) mod status;
pub(crate) mod system;

use model::{
    ServiceName,
    fleet::{Fleet, Refusal, Service},
};
use tonic::Status;

/// Parses a request's required service name.
pub(crate) fn service_name(field: &str) -> Result<ServiceName, Status> {
    let named = api::service(Some(field))?;
    named.ok_or_else(|| Status::invalid_argument("service: must be present"))
}

pub(crate) fn find_service<'a>(fleet: &'a Fleet, name: &ServiceName) -> Result<&'a Service, Status> {
    fleet.services.get(name).ok_or_else(|| {
        let declared = fleet.services.keys().filter(|name| !name.is_system()).cloned().collect();
        api::refusal::refused(&Refusal::UnknownService { service: name.clone(), declared })
    })
}
