//! Performs the probe effect: checks readiness, runs the probe, and explains a failure.

use std::time::Duration;

use model::{
    fleet::stored_reason::{IMAGE_LISTENS_ON, PROGRAM_LISTENS_ON},
    host::ProbeError,
};
use ports::{
    ProbeSpec,
    fault::Chain,
    supervisor::{Observation, Process, Readiness},
};
use tokio::time::timeout;

use super::{convert, world::World};
use crate::checks::open_ports;

/// Timeout for finding out where a service listens, which delays the result of a failed probe.
const LISTENERS_TIMEOUT: Duration = Duration::from_millis(500);

impl World {
    /// Health requires readiness: a service that notifies is not probed until it has reported
    /// ready.
    pub(super) async fn probe(&self, is_new_release: bool) -> Result<(), ProbeError> {
        let observation = match self.notifies() || self.definitions.checks_differ() {
            true => Some(self.call_keeper(Duration::ZERO, self.supervisor.observe()).await),
            false => None,
        };
        let observation = observation
            .transpose()
            .map_err(|error| ProbeError::NotRun(Chain(&error).to_string()))?;
        let observation =
            observation.as_ref().map(|observation| observation.side(self.context.side));

        let running = observation
            .and_then(|observation| self.definitions.running(observation, &self.selected))
            .or_else(|| self.definitions.front());
        let readiness = running
            .as_ref()
            .and_then(|(_, definition)| definition.readiness)
            .unwrap_or(self.readiness);
        let prober = self.prober_of(running.as_ref()).map_err(ProbeError::NotRun)?;
        if let Some(observation) = observation
            && readiness == Readiness::Notify
        {
            self.report_readiness(observation, prober.as_ref().map(|(_, spec)| spec)).await;
            let masked = |status: &str| self.mask().excerpt(status);
            if self.selected.is_all() {
                convert::readiness(&observation.process, masked)?;
            } else {
                self.selected
                    .of(observation.processes())
                    .try_for_each(|(_, process)| convert::readiness(process, masked))?;
            }
        }

        let Some((prober, spec)) = &prober else { return Ok(()) };
        self.check_foreign_listeners()?;
        let result = self.probe_as_visitor(&**prober, spec, is_new_release).await;
        let release = running.map(|(release, _)| release.id);
        if is_new_release && let Some(release) = &release {
            self.record_probe_warning(release, spec, &result);
        }

        let error = result.err().and_then(|failure| convert::probe_error(failure, &self.mask()));
        let Some(mut error) = error else { return Ok(()) };
        let is_image = release.is_some_and(|release| release.is_image());
        // A server that has answered wrongly listens at the right address, but an image's command
        // probe may fail for any reason.
        let may_listen_elsewhere = is_image || !matches!(error, ProbeError::Service(_));
        if let ProbeError::Service(why) | ProbeError::TimedOut(why) | ProbeError::Unreachable(why) =
            &mut error
            && may_listen_elsewhere
            && let Ok(Some(mismatch)) = timeout(LISTENERS_TIMEOUT, self.listens_elsewhere()).await
        {
            let subject = if is_image { IMAGE_LISTENS_ON } else { PROGRAM_LISTENS_ON };
            *why = format!("{why}; {subject}{mismatch}");
        }
        Err(error)
    }

    /// Describes the first selected instance that listens, but not at its own address.
    async fn listens_elsewhere(&self) -> Option<String> {
        let observation = self.supervisor.observe().await.ok()?;
        let processes = self.selected.of(observation.side(self.context.side).processes());
        let instances: Vec<_> = processes
            .filter_map(|(number, process)| match process {
                Process::Running { pid, .. } => Some((*pid, *self.context.addresses.get(number)?)),
                Process::Stopped | Process::Exited { .. } => None,
            })
            .collect();
        let find = move || {
            instances.into_iter().find_map(|(pid, at)| open_ports::listens_elsewhere(pid, at))
        };
        tokio::task::spawn_blocking(find).await.ok()?
    }

    /// Sends each instance's readiness to the check responder, which cannot see `READY=1`
    /// notifications itself.
    async fn report_readiness(&self, observation: &Observation, probe: Option<&ProbeSpec>) {
        let Some(responder) = &self.responder else { return };
        let probe_reports = probe.is_some_and(crate::responder::is_agent_probe);
        for (number, process) in self.selected.of(observation.processes()) {
            let port = crate::instances::address_of(self.address, number).port();
            match convert::readiness(process, str::to_owned) {
                Err(ProbeError::Service(_)) => {
                    responder.report_probe(port, Some("it has not sent READY=1".into())).await;
                }
                Ok(()) if !probe_reports => responder.report_probe(port, None).await,
                Ok(()) | Err(_) => (),
            }
        }
    }
}
