//! Stops the service for a change of the host's system, and restarts it afterwards.
//!
//! The system machine holds the service's slot and reports for it, so these changes need no answer
//! from the fleet.

use crate::{
    Fence, Timestamp,
    fleet::{Availability, ChangeGrant, Report},
    host::{HostMachine, Phase, change::StepOutcome},
};

/// The system machine's last request.
#[derive(Debug, Default)]
pub(crate) struct Suspension {
    /// `None` until the first request since the agent started. The inner value is the fence of the
    /// suspension, if there is one.
    request: Option<Option<Fence>>,
    /// The first failure since the request.
    failure: Option<String>,
}

/// A service's state, as far as it matters to a system change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Presence {
    /// Not observed yet.
    #[default]
    Unknown,
    /// The service has no release here, or an operator has drained or stopped it.
    Absent,
    /// Drained and stopped for the system change.
    Suspended,
    /// Draining, stopping or starting.
    Changing,
    /// In service, with its soak completed.
    Serving,
    /// Unexpectedly out of service.
    Unhealthy,
}

/// A service's status, as reported to the system machine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceStatus {
    /// The request that this status refers to.
    pub suspension: Option<Fence>,
    pub presence: Presence,
    /// Why the service could not be suspended or resumed.
    pub failure: Option<String>,
}

impl HostMachine {
    /// The service's status for the system machine.
    #[must_use]
    pub fn status(&self) -> ServiceStatus {
        let suspension = self.suspension.request.flatten();
        let presence = match (&self.ledger.change, self.watch.availability) {
            (Some(change), _) if change.phase != Phase::Parked => Presence::Changing,
            (Some(change), _) if change.for_system => Presence::Suspended,
            (Some(_), _) => Presence::Absent,
            (None, _) if self.ledger.serving.is_none() => Presence::Absent,
            (None, _) if self.ledger.returning => Presence::Changing,
            (None, Some(Availability::In)) => Presence::Serving,
            (None, Some(_)) => Presence::Unhealthy,
            (None, None) => Presence::Unknown,
        };
        let failure = match self.ledger.change.as_ref().map(|change| &change.phase) {
            _ if suspension.is_some() => None,
            Some(Phase::Stuck { failure, .. }) => Some(&failure.reason),
            _ => self
                .watch
                .why
                .as_ref()
                .map(|(_, why)| why)
                .filter(|_| presence == Presence::Unhealthy),
        };
        // Drop the failure once the service has recovered, or it would fail the trial of the next
        // system.
        let recent = self
            .suspension
            .failure
            .as_ref()
            .filter(|_| suspension.is_some() || presence != Presence::Serving);
        ServiceStatus { suspension, presence, failure: recent.or(failure).cloned() }
    }

    pub(crate) fn request_suspension(&mut self, fence: Option<Fence>) {
        if self.suspension.request != Some(fence) {
            self.suspension = Suspension { request: Some(fence), failure: None };
        }
    }

    pub(crate) fn follow_suspension(&mut self, now: Timestamp) {
        let Some(request) = self.suspension.request else { return };
        let change = self.ledger.change.as_ref();
        if change.is_some_and(|change| !change.for_system) {
            return;
        }
        let parks = change.is_some_and(|change| change.park && change.phase.is_updating());
        match request.filter(|fence| self.ledger.fence <= Some(*fence)) {
            Some(fence) if !parks && self.suspension.failure.is_none() => self.suspend(fence, now),
            None if parks => {
                self.ledger_mut().change.iter_mut().for_each(|change| change.park = false);
            }
            _ => (),
        }
    }

    fn suspend(&mut self, fence: Fence, now: Timestamp) {
        let Some(release) = self.ledger.serving.clone() else { return };
        let grant = ChangeGrant {
            to: Some(release.clone()),
            from: Some(release),
            fallback: true,
            park: true,
            ..ChangeGrant::stop(fence)
        };
        self.begin(grant, true, now);
    }

    /// Whether the report belongs to a suspension, which the fleet does not track.
    pub(crate) fn is_for_system(&self, report: &Report) -> bool {
        let is_step = matches!(
            report,
            Report::PhaseChanged { .. }
                | Report::Failed { .. }
                | Report::Stuck { .. }
                | Report::Parked { .. }
        );
        is_step && self.ledger.change.as_ref().is_some_and(|change| change.for_system)
    }

    pub(crate) fn record_suspension_failure(&mut self, outcome: &StepOutcome) {
        let reason = match outcome {
            StepOutcome::Failed(failure) => &failure.reason,
            StepOutcome::GaveUp(reason) => reason,
            _ => return,
        };
        self.suspension.failure.get_or_insert_with(|| reason.clone());
    }
}
