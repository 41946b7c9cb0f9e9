//! Attributes host failures to the individual systems of a release.

use crate::{
    HostId, RolloutId, ServiceName,
    fleet::{
        Halt, HaltedPhase, PartState, PhaseKind, RolloutKind, RolloutPhase, context::ServiceContext,
    },
    system::Verdict,
};

impl ServiceContext<'_> {
    /// The states of all hosts that get the same system as `host`, including `host`. For an
    /// ordinary service, of all hosts.
    pub(in crate::fleet) fn peer_states(&self, id: RolloutId, host: &HostId) -> Vec<PartState> {
        let Some(rollout) = self.service.rollouts().get(&id) else { return Vec::new() };
        let verdict = |host| self.host(host).ok()?.verdict(rollout.target.as_ref()?);
        let own_verdict = verdict(host);
        rollout
            .parts
            .iter()
            .filter(|(other, _)| verdict(other) == own_verdict)
            .map(|(_, part)| part.state)
            .collect()
    }

    /// The active push, if its system has passed the trial on `host`.
    fn push_passed_on(&self, host: &HostId) -> Option<RolloutId> {
        let active = self.service.active()?;
        let part = active.parts.get(host)?;
        let host_service = self.host(host).ok()?;
        let has_passed = active.kind == RolloutKind::Push
            && active.phase == RolloutPhase::Rolling
            && part.state == PartState::Changed
            && part.wave.is_some()
            && matches!(host_service.verdict(active.target.as_ref()?)?, Verdict::Ready { .. });
        has_passed.then_some(active.id)
    }

    /// The rollout that may have caused the loss of `host`, because its system is on trial there or
    /// has passed on no other host.
    pub(in crate::fleet) fn suspected_rollout(&self, host: &HostId) -> Option<RolloutId> {
        if let Some(change) = self.hosts.get(host)?.system_change() {
            return change.purpose.rollout().filter(|_| change.phase != PhaseKind::Granted);
        }
        let id = self.push_passed_on(host)?;
        let passed =
            self.peer_states(id, host).into_iter().filter(|state| *state == PartState::Changed);
        (passed.count() == 1).then_some(id)
    }

    /// Halts a system push if this service fails on an updated host. The cause is unclear, so
    /// nothing is quarantined.
    pub(in crate::fleet) fn halt_suspected_system(&mut self, host: &HostId, reason: &str) {
        if self.hosts.get(host).is_none_or(|record| record.system().is_none()) {
            return;
        }
        let reason = format!("service {} failed after the system was kept: {reason}", self.name);
        let _ = self.switch_to(&ServiceName::system(), |system| {
            if let Some(id) = system.push_passed_on(host) {
                system.halt(id, HaltedPhase::Rolling, Halt::Trial { host: host.clone(), reason });
            }
        });
    }
}
