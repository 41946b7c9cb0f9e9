//! Builds responses locally: from this agent's replica and, on the leader, from the hosts' status
//! reports. [`super::routing`] decides which agent responds.

pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod history;

use model::ServiceName;
use tonic::Status;

/// Parses a request's required service name.
pub(crate) fn service_name(field: &str) -> Result<ServiceName, Status> {
    let named = api::service(Some(field))?;
    named.ok_or_else(|| Status::invalid_argument("service: must be present"))
}
