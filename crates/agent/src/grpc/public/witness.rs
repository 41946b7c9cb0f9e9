//! Lets a CLI client act as the witness of a fleet's only host: it confirms that the host is still
//! reachable after a system change.

use std::{net::SocketAddr, time::Duration};

use api::{refusal, v1};
use tonic::Status;

use super::dispatch::Dispatcher;
use crate::system::witness;

const LONG_POLL: Duration = Duration::from_secs(10);

impl Dispatcher {
    /// `addresses` has the remote and the local address of a TCP connection.
    pub(super) async fn handle_witness(
        &self,
        request: v1::WitnessRequest,
        addresses: Option<(SocketAddr, SocketAddr)>,
    ) -> Result<v1::WitnessResponse, Status> {
        // Check the settings only on the empty request that precedes the trial of a new system. The
        // trial follows the old system's settings, but by then this agent has loaded the
        // new system's.
        if request == v1::WitnessRequest::default() {
            self.check_needs_witness()?;
        }
        if addresses.is_none_or(|(remote, local)| {
            remote.ip().to_canonical().is_loopback() || remote.ip() == local.ip()
        }) {
            return Err(refusal::rejected(
                "--witness proves nothing from the host itself or through a tunnel".to_owned(),
                Some("connect from another machine, or set system.witnesses = 0"),
            ));
        }
        let challenges = &self.context().witnesses.for_clients;
        challenges.close(&request.nonce);
        if !request.wait {
            return Ok(v1::WitnessResponse::default());
        }
        let next = self.context().stop.run_until_cancelled(challenges.next());
        let nonce = tokio::time::timeout(LONG_POLL, next).await.ok().flatten();
        Ok(v1::WitnessResponse { nonce: nonce.unwrap_or_default() })
    }

    fn check_needs_witness(&self) -> Result<(), Status> {
        let why = match &self.context().configuration.settings().system {
            _ if !witness::peers(&self.membership()?.link).is_empty() => {
                "the fleet has several hosts, which confirm each other"
            }
            None => "the host has no [system] table",
            Some(system) if !system.needs_witness => "the host has system.witnesses = 0",
            Some(_) => return Ok(()),
        };
        Err(refusal::rejected(
            format!("--witness would have no effect: {why}"),
            Some("use --wait instead"),
        ))
    }
}
