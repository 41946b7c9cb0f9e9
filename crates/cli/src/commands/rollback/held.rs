//! Detects a rollout that is held before its first wave. No host runs its release, so an abort would roll nothing back.

use api::v1::{GatePoint, GateState, GateStatus, Hold, Release, Rollout, RolloutWord};

use super::{plan::ServiceView, target::is_rollback};

impl<'a> ServiceView<'a> {
    /// Whether a gate, an alarm or a freeze keeps the rollout from its first wave.
    pub(super) fn is_held_at_start(self, rollout: &Rollout) -> bool {
        let is_staging = rollout.phase_word() == RolloutWord::Staging;
        // Only the gates of another service keep a staged rollout waiting for that service.
        let is_partner = |hold: &Hold| is_staging && hold.name == "other_service";
        // Check the gates too: a closed gate has no hold yet while hosts fetch the release, or just after a leader change.
        let will_hold = |gate: &GateStatus| {
            matches!(gate.at(), GatePoint::Start | GatePoint::Unspecified)
                && matches!(gate.state(), GateState::Closed | GateState::Firing)
        };
        let mut holds = self.now.into_iter().flat_map(|now| &now.holds);
        rollout.waves == 0
            && !rollout.downtime.is_some_and(|it| it.stopped)
            && (self.is_held_at_gate(rollout)
                || holds.any(|hold| hold.rollout == Some(rollout.id) && is_partner(hold))
                || (is_staging && rollout.gates.iter().any(will_hold)))
    }

    /// The active rollout, if a rollback should drop it and replace the last completed release instead.
    pub(super) fn droppable_rollout(self) -> Option<&'a Rollout> {
        let now = self.now?;
        let completed = now.completed.as_ref()?;
        let has_completed = |release: &Release| {
            let done = self.history.rollouts.iter().filter(|it| it.exit_code() == Some(0));
            done.filter_map(|it| it.target.as_ref()).chain([completed]).any(|it| it.id == release.id)
        };
        // If a canary of a superseded push is still running, the rollback must replace that release instead.
        let hosts = now.hosts.iter().filter(|host| host.parked.is_none() && host.excluded.is_none());
        let is_untouched = hosts.filter_map(|host| host.current.as_ref()).all(has_completed);
        // A pause would hold the rollback too.
        let active =
            self.active().filter(|it| it.paused.is_none() && it.reboot.is_none() && !is_rollback(it))?;
        (is_untouched && self.is_held_at_start(active)).then_some(active)
    }
}
