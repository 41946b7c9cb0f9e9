//! Probes the standard gRPC health service over a new plaintext connection.

use std::{error::Error, io, net::SocketAddr, time::Duration};

use ports::prober::ProbeFailure;
use tokio::time;
use tonic::{Code, Status, transport::Endpoint};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::{
    errors::{format_timeout, reason},
    network::no_connection,
};

/// Checks the health of `service`, or of the whole server if it is `None`.
pub(crate) async fn check(
    service: Option<&str>,
    timeout: Duration,
    address: SocketAddr,
) -> Result<(), ProbeFailure> {
    let deadline = time::Instant::now() + timeout;
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint =
        endpoint.map_err(|error| ProbeFailure::Failed(format!("connect to {address}: {error}")))?;
    let connected = time::timeout_at(deadline, endpoint.connect()).await;
    let channel = connected.map_err(|_| no_connection(timeout, address))?.map_err(|error| {
        ProbeFailure::Unreachable(format!("connect to {address}: {}", cause(&error)))
    })?;

    let request = HealthCheckRequest { service: service.unwrap_or_default().to_owned() };
    let mut client = HealthClient::new(channel);
    let result = time::timeout_at(deadline, client.check(request)).await;
    let no_answer =
        || ProbeFailure::TimedOut(format!("no answer within {}", format_timeout(timeout)));
    let label = service
        .map_or_else(|| "gRPC health".to_owned(), |service| format!("gRPC health of {service}"));
    match result.map_err(|_| no_answer())? {
        Ok(response) => match response.into_inner().status() {
            ServingStatus::Serving => Ok(()),
            ServingStatus::NotServing => Err(ProbeFailure::Failed(format!("{label}: not serving"))),
            ServingStatus::ServiceUnknown => {
                Err(ProbeFailure::Failed(format!("{label}: no such service")))
            }
            ServingStatus::Unknown => Err(ProbeFailure::Failed(format!("{label}: unknown"))),
        },
        // Only an error of the transport has a source. A status that the server sent has none.
        Err(status) if status.source().is_some() => {
            Err(ProbeFailure::Unreachable(format!("{label}: {}", describe_status(&status))))
        }
        Err(status) => Err(ProbeFailure::Failed(format!("{label}: {}", describe_status(&status)))),
    }
}

fn describe_status(status: &Status) -> String {
    match status.code() {
        Code::NotFound => "no such service".to_owned(),
        Code::Unimplemented => "the server does not offer grpc.health.v1.Health".to_owned(),
        code => {
            let message = status.message();
            if message.is_empty() { format!("{code:?}") } else { format!("{code:?}, {message}") }
        }
    }
}

/// Describes an error, preferring an I/O error in its source chain.
fn cause(error: &(dyn Error + 'static)) -> String {
    let mut current = Some(error);
    while let Some(error) = current {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return reason(error);
        }
        current = error.source();
    }
    error.to_string()
}
