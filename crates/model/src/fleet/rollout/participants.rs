//! Tracks which hosts take part in a rollout, and the state of each host's [`Part`].

use std::collections::BTreeMap;

use crate::{
    HostId, Release, RolloutId,
    fleet::{
        Availability, HostService, Part, PartState, PhaseKind, Refusal, RolloutKind, context::ServiceContext,
    },
};

impl ServiceContext<'_> {
    /// The part of every host that is there, not excluded and not drained.
    pub(in crate::fleet) fn parts(
        &self,
        target: Option<&Release>,
        kind: RolloutKind,
    ) -> BTreeMap<HostId, Part> {
        let members = self.members().filter(|(_, here)| here.excluded.is_none() && here.parked.is_none());
        let back = matches!(kind, RolloutKind::RollbackOf { .. });
        let was_stopped = |cause| self.service.rollouts.get(&cause).is_some_and(|it| it.downtime.stopped);
        let restarts_all = matches!(kind, RolloutKind::RollbackOf { rollout, .. } if was_stopped(rollout));
        // After a restore, the hosts of a release that migrates again need a turn too.
        let is_undone = kind == RolloutKind::Push && target.is_some_and(|it| self.service.is_forgotten(it));
        let restarts = kind == RolloutKind::Restart || is_undone;
        let state = |here: &HostService| {
            let there = here.change.is_none()
                && here.current.as_ref() == target
                && !restarts
                && !here.needs_repair(back);
            let serves = target.is_none() || here.availability == Availability::In;
            match &here.change {
                _ if there && serves => Some(PartState::Changed),
                Some(change) if back && change.phase == PhaseKind::Stuck => Some(PartState::Failed),
                None if here.needs_repair(back) => Some(PartState::Pending),
                // A roll back owes nothing to hosts that its cause did not disturb: they stay as sick, or as new, as they were.
                None if back && (there || here.current.is_none() && !restarts_all) => None,
                _ => Some(PartState::Pending),
            }
        };
        members
            .filter_map(|(host, here)| Some((host.clone(), Part { wave: None, state: state(here)? })))
            .collect()
    }

    /// How far a host's part of an open rollout is.
    pub(in crate::fleet) fn part(&self, rollout: RolloutId, host: &HostId) -> Option<PartState> {
        Some(self.rollout(rollout).ok()?.parts.get(host)?.state)
    }

    /// Sets how far a host's part is, if it has one. Ended rollouts are history and stay as they were.
    pub(in crate::fleet) fn set_part(&mut self, rollout: RolloutId, host: &HostId, state: PartState) {
        if let Ok(rollout) = self.rollout_mut(rollout)
            && let Some(part) = rollout.parts.get_mut(host)
        {
            part.state = state;
        }
    }

    /// A host that had a slot has its turn once more, unless it was taken out of rollouts meanwhile.
    pub(in crate::fleet) fn turn_again(&mut self, rollout: RolloutId, host: &HostId) {
        if self.part(rollout, host) == Some(PartState::Changing) {
            let gone = self.host(host).is_ok_and(|here| here.excluded.is_some() || here.parked.is_some());
            self.set_part(rollout, host, if gone { PartState::Dropped } else { PartState::Pending });
            if let Ok(rollout) = self.rollout_mut(rollout) {
                let present = rollout.waves.checked_sub(1).filter(|_| !rollout.wave_soaked);
                if let Some(part) = rollout.parts.get_mut(host).filter(|part| part.wave != present) {
                    part.wave = None;
                }
            }
        }
    }

    /// P7: a host that joined late takes part once the canary wave has soaked.
    pub(in crate::fleet) fn adopt(&mut self, id: RolloutId, host: &HostId) -> Result<(), Refusal> {
        let here = self.host(host)?;
        if here.excluded.is_some() || here.parked.is_some() || here.change.is_some() {
            return Err(Refusal::HostNotFree {
                host: host.clone(),
                state: "excluded, drained or changing".into(),
            });
        }
        let rollout = self.rollout_mut(id)?;
        let absent = rollout.parts.get(host).is_none_or(|part| part.state == PartState::Dropped);
        if !rollout.takes_joiners() || !absent {
            return Err(Refusal::NotNow(
                "the canary wave has not soaked, or the host takes part already".into(),
            ));
        }
        rollout.parts.insert(host.clone(), Part { wave: None, state: PartState::Pending });
        self.resume_downtime(id);
        self.touch();
        Ok(())
    }

    /// A host that turns out not to run what it was thought to run has its part still to do.
    pub(in crate::fleet) fn review_part(&mut self, host: &HostId, release: Option<&Release>) {
        self.touch();
        self.reopen_part(host, release);
        self.goes_back_too(host);
        self.already_there(host);
    }

    /// Gives a changed host another turn if `release` is not the active rollout's target.
    pub(in crate::fleet) fn reopen_part(&mut self, host: &HostId, release: Option<&Release>) {
        if let Some(active) = self.service.active
            && self.part(active, host) == Some(PartState::Changed)
            && self
                .rollout(active)
                .is_ok_and(|rollout| rollout.target.as_ref() != release && rollout.reboot.is_none())
        {
            self.set_part(active, host, PartState::Changing);
            self.turn_again(active, host);
        }
    }

    /// A rollout that was begun while this host changed may find that nothing is left to do on it.
    pub(in crate::fleet) fn already_there(&mut self, host: &HostId) {
        let Ok(here) = self.host(host) else { return };
        let (current, serves) = (here.current.clone(), here.availability == Availability::In);
        let changing = here.change.is_some();
        for id in [self.service.active, self.service.next].into_iter().flatten() {
            let Ok(rollout) = self.rollout(id) else { continue };
            let open = match self.part(id, host) {
                Some(PartState::Pending) => true,
                // What a roll back gave up on has come back by itself.
                Some(PartState::Failed) => rollout.is_rollback() && !changing,
                _ => false,
            };
            let there = rollout.target == current && (serves || current.is_none());
            let is_intact = self.host(host).is_ok_and(|here| !here.needs_repair(rollout.is_rollback()));
            if open && there && is_intact && rollout.kind != RolloutKind::Restart {
                self.set_part(id, host, PartState::Changed);
            }
        }
    }
}
