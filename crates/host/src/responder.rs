//! Builds a service's check responder from its settings, and passes it the probes that only the
//! agent can run.

use std::{net::SocketAddr, path::Path, sync::Arc};

use model::host::{ChangeStep, Ledger, Side};
use ports::{ProbeSpec, Prober, prober::ProbeFailure};
use supervisor::responder::{self, Options, ResponderClient, Settings};

use crate::own_program;

/// The responder's subdirectory in its service's directory.
const DIRECTORY: &str = "responder";

/// Opens the responder of the service whose directory is `dir`. If the service has no `check`
/// balancer, stops any leftover responder and returns `None`. `is_site` only affects what `status`
/// reports.
pub fn open(
    configured: &config::Service,
    dir: &Path,
    ledger: &Ledger,
    is_site: bool,
) -> Option<Arc<ResponderClient>> {
    let Some(config::Balancer::Check(check)) = &configured.balancer else {
        retire(dir);
        return None;
    };
    let instances =
        |first: u16| (0..configured.instances).map(move |number| first.saturating_add(number));
    let first = configured.address.port();
    let second = ledger.sides.as_ref().map(|sides| sides.port).or(configured.beside);
    let front = second.filter(|_| ledger.front() == Side::B).unwrap_or(first);
    let settings = Settings {
        listen: check.listen,
        service_ip: configured.address.ip(),
        ports: std::iter::once(first).chain(second).flat_map(instances).collect(),
        serving: instances(front)
            .zip(0..)
            .filter(|(_, number)| is_serving(ledger, *number))
            .map(|(port, _)| port)
            .collect(),
        probe: configured.probe.clone(),
        interval: check.interval,
        fall: check.fall,
        rise: check.rise,
        from: check.from.iter().map(|network| (network.addr(), network.prefix_len())).collect(),
    };
    Some(Arc::new(ResponderClient::new(Options {
        dir: dir.join(DIRECTORY),
        program: own_program::keeper(),
        settings,
        drain: check.drain,
        required: instances(first).collect(),
        needs_names: configured
            .instances_at_once
            .is_some_and(|at_once| at_once < configured.instances),
        is_site,
    })))
}

fn is_serving(ledger: &Ledger, instance: u32) -> bool {
    let Some(change) = &ledger.change else { return ledger.serving.is_some() };
    matches!(change.phase.step(), Some(ChangeStep::Joining | ChangeStep::Soaking))
        || change.batches.as_ref().is_some_and(|batches| !batches.current.contains(&instance))
}

/// Stops the responder of the service whose directory is `dir`, if it has one.
pub(crate) fn retire(dir: &Path) {
    responder::retire(&dir.join(DIRECTORY));
}

/// Whether only the agent can run this probe.
pub(crate) fn is_agent_probe(spec: &ProbeSpec) -> bool {
    matches!(spec, ProbeSpec::Command { .. } | ProbeSpec::Grpc { .. })
}

/// A prober that tells the responder the results of command and gRPC probes.
pub(crate) struct ReportingProber<P> {
    pub(crate) prober: P,
    pub(crate) responder: Option<Arc<ResponderClient>>,
}

#[ports::async_trait]
impl<P: Prober> Prober for ReportingProber<P> {
    async fn probe(&self, spec: &ProbeSpec, address: SocketAddr) -> Result<(), ProbeFailure> {
        let result = self.prober.probe(spec, address).await;
        if let Some(responder) = self.responder.as_ref().filter(|_| is_agent_probe(spec)) {
            match &result {
                Ok(()) => responder.report_probe(address.port(), None).await,
                Err(ProbeFailure::NotRun(_)) => (),
                Err(ProbeFailure::TimedOut(_)) => responder.report_timeout(address.port()).await,
                // The probe's output may contain secrets, and only the agent masks them.
                Err(_) => {
                    responder.report_probe(address.port(), Some("the probe fails".into())).await;
                }
            }
        }
        result
    }
}
