//! Hosts outside of rollouts: joiners (P7), and hosts that come back.

use super::{ServicePlanner, Why};
use crate::{
    HostId,
    fleet::{Availability, HostService, PartState, Rollout, Step},
};

impl ServicePlanner<'_> {
    /// Moves hosts that no rollout cares for to the last completed release, or lets them take part in the new one once its canary wave
    /// has soaked and no gate holds it.
    pub(super) fn join(&mut self) {
        if self.service.stopped.is_some() {
            return;
        }
        let active = self.service.active().filter(|active| active.paused.is_none() && active.takes_joiners());
        let ahead = active.into_iter().flat_map(Self::ahead_of_joiners);
        if self.sightings.learns_for(ahead.clone(), self.now).is_some() {
            return; // said already
        }
        // Who is away may be so for long: until then joiners get what has completed, if anything has.
        let stalled = ahead.clone().any(|host| self.is_silent(host));
        let is_down =
            self.service.is_down() || self.steps.iter().any(|step| matches!(step, Step::StopHost { .. }));
        // A joiner would migrate the restored database again while the other hosts roll back.
        let is_restored = self.service.active.is_some()
            && self.service.last_completed().is_some_and(|it| self.service.is_forgotten(it));
        let is_held = self.service.active().is_some_and(|active| self.is_held(active));
        // A rollout without hosts never reaches its gate, so it would not show what holds it.
        let adopts = active.filter(|it| {
            !(stalled || is_held) || it.is_deserted() || is_down || self.service.last_completed().is_none()
        });
        for (host, here) in self.fleet.declaring(self.name) {
            let free = here.change.is_none() && here.excluded.is_none() && here.parked.is_none();
            let cannot_wait = is_held && !is_down && self.waits_without_release(host, here);
            if !free || self.is_silent(host) || self.takes_part(host) && !cannot_wait {
                continue;
            }
            if let Some(active) = adopts.filter(|_| self.sightings.heard(host)) {
                self.steps.push(Step::Adopt { rollout: active.id, host: host.clone() });
                continue;
            }
            let spent = self.is_spent(here);
            let left_alone = self.service.mixed && here.counted && !spent || is_down || is_restored;
            let Some(wanted) = self.service.last_completed().filter(|_| !left_alone) else {
                if let Some(behind) = self.service.active.filter(|_| spent || here.current.is_none()) {
                    self.hold(None, Why::Queued { behind });
                } else {
                    self.lost(host, here);
                }
                continue;
            };
            if !self.is_clear(None, self.view.check_floor(wanted)) {
                continue;
            }
            if here.current_id() == Some(&wanted.id) {
                self.lost(host, here);
                continue;
            }
            if let Some((_, failure)) = here.failed.as_ref().filter(|(failed, _)| *failed == wanted.id) {
                self.hold(None, Why::HostFailed { host: host.clone(), reason: failure.reason.clone() });
                continue;
            }
            if !self.answers(None, host) || self.awaits_system(host, here) {
                continue;
            }
            if let Some(left) = self.sightings.retry_in(self.name, host, self.now) {
                let reason = here.abandoned_reason.clone().unwrap_or_default();
                self.hold_until(None, Why::RetryLater { host: host.clone(), reason }, Some(left));
            } else if !self.is_staged(host, wanted) {
                self.hold(None, self.why_not_staged(host, wanted));
            } else if self.has_drained(None, host, Some(wanted))
                && self.migrate_on(None, host, wanted)
                && self.take_room(None, host, self.service.converge_slots(here, self.budget.limit))
            {
                self.steps.push(Step::Converge { host: host.clone() });
            }
        }
    }

    /// Names a host that is out since a release failed there: one that could not go back to what it had, and whose slot was broken.
    fn lost(&mut self, host: &HostId, here: &HostService) {
        let out = here.availability == Availability::Out && here.current.is_some();
        if let Some((_, failure)) = here.failed.as_ref().filter(|_| out) {
            self.hold(None, Why::HostFailed { host: host.clone(), reason: failure.reason.clone() });
        }
    }

    /// Whether the host is out and what it had is quarantined: nothing but another release brings it back.
    fn is_spent(&self, here: &HostService) -> bool {
        let current = here.current_id();
        here.availability == Availability::Out
            && current.is_some_and(|current| self.service.quarantine.contains_key(current))
    }

    /// The hosts that joiners of this rollout would wait for: those of its present wave that are not through.
    fn ahead_of_joiners(rollout: &Rollout) -> impl Iterator<Item = &HostId> + Clone {
        let wave = rollout.waves.checked_sub(1).filter(|_| !rollout.wave_soaked);
        let open = |state| matches!(state, PartState::Pending | PartState::Changing);
        let ahead = rollout.parts.iter();
        ahead
            .filter(move |(_, part)| wave.is_some() && part.wave == wave && open(part.state))
            .map(|(host, _)| host)
    }

    /// Whether the host runs nothing while the rollout waits, although a release has completed.
    fn waits_without_release(&self, host: &HostId, here: &HostService) -> bool {
        self.service.active().is_some_and(|active| active.leaves_empty(host, here))
            && self.service.last_completed().is_some()
            && !self
                .steps
                .iter()
                .any(|step| matches!(step, Step::Grant { host: granted, .. } if granted == host))
    }

    fn takes_part(&self, host: &HostId) -> bool {
        let part = self.service.active().and_then(|active| active.parts.get(host));
        part.is_some_and(|part| part.state != PartState::Dropped)
    }
}
