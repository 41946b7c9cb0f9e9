//! What this agent answers itself: from its replica, and from what it has heard if it leads. Who is to answer is decided at the [door](super::dispatch).

pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod history;
pub(crate) mod status;

use model::{
    ServiceName,
    fleet::{Fleet, Refusal, Service},
};
use tonic::Status;

/// The service that a request names.
pub(crate) fn name(field: &str) -> Result<ServiceName, Status> {
    let named = api::service(Some(field))?;
    named.ok_or_else(|| Status::invalid_argument("service: must be present"))
}

pub(crate) fn known<'a>(fleet: &'a Fleet, name: &ServiceName) -> Result<&'a Service, Status> {
    fleet.services.get(name).ok_or_else(|| {
        let declared = fleet.services.keys().cloned().collect();
        api::refusal::refused(&Refusal::UnknownService { service: name.clone(), declared })
    })
}
