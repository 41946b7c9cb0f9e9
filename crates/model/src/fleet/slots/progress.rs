//! Applies a host's reports on the progress and the result of its change.

use crate::{
    Fence, HostId, RolloutId,
    fleet::{
        Availability, Cause, Change, EventKind, Failure, Halt, Halting, LEVEL_3, Order, PartState, PhaseKind,
        Purpose, Refusal, RolloutPhase, Settled, context::ServiceContext,
    },
};

/// So often in a row a host goes back for reasons outside the release before its rollout halts.
const SETBACKS: u32 = 5;

impl ServiceContext<'_> {
    pub(in crate::fleet) fn change_of(
        &mut self,
        host: &HostId,
        fence: Fence,
    ) -> Result<&mut Change, Refusal> {
        let change = self.host_mut(host)?.change.as_mut();
        let actual = change
            .as_ref()
            .map_or("no change is under way".into(), |change| format!("fence {}", change.fence));
        change
            .filter(|change| change.fence == fence && change.purpose != Purpose::System)
            .ok_or(Refusal::Outdated { assumed: format!("fence {fence}"), actual })
    }

    pub(in crate::fleet) fn moved(
        &mut self,
        host: &HostId,
        fence: Fence,
        from: PhaseKind,
        to: PhaseKind,
        reason: Option<&String>,
    ) -> Result<(), Refusal> {
        let change = self.change_of(host, fence)?;
        if change.phase != from || !(follows(from, to) || change.order.also_follows(from, to)) {
            let (assumed, actual) = (format!("{from}, then {to}"), change.phase.to_string());
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = to;
        if to == PhaseKind::Draining {
            (change.order, change.first_overlap) = (Order::Replace, false);
        }
        let rollout = change.purpose.rollout();
        let here = self.host_mut(host)?;
        here.availability = Availability::Out;
        here.out_reason = Some(format!("{to}"));
        // Asked again after a slow answer: the fleet knows it already.
        if from != to {
            self.note(rollout, Some(host), EventKind::HostMoved { from, to, reason: reason.cloned() });
        }
        Ok(())
    }

    pub(in crate::fleet) fn failed(
        &mut self,
        host: &HostId,
        fence: Fence,
        failure: &Failure,
    ) -> Result<(), Refusal> {
        let change = self.change_of(host, fence)?;
        // An agent that was restarted may report the same failure again, which must not count twice.
        if matches!(change.phase, PhaseKind::Granted | PhaseKind::Reverting | PhaseKind::Stuck) {
            let (assumed, actual) = ("the change is going on".into(), change.phase.to_string());
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = PhaseKind::Reverting;
        let (to, purpose) = (change.to.clone(), change.purpose);
        self.doubt_port(host, failure.phase)?;
        let here = self.host_mut(host)?;
        here.availability = Availability::Out;
        here.out_reason = Some(failure.reason.clone());
        match (failure.cause, &to) {
            (Cause::Release, Some(to)) => here.failed = Some((to.id.clone(), failure.clone())),
            (Cause::Release, None) => (),
            (Cause::Surroundings, _) => here.abandoned_reason = Some(failure.reason.clone()),
        }
        let release = to.as_ref().map(|release| release.id.clone());
        self.note(purpose.rollout(), Some(host), EventKind::HostFailed { release, failure: failure.clone() });
        if let Purpose::Rollout(rollout) = purpose
            && failure.cause == Cause::Release
        {
            self.count_failure(rollout, host, failure);
        }
        Ok(())
    }

    /// Ends the change and frees the slot.
    pub(in crate::fleet) fn settle(&mut self, host: &HostId, fence: Fence) -> Result<Change, Refusal> {
        self.change_of(host, fence)?;
        let here = self.host_mut(host)?;
        here.change.take().ok_or(Refusal::NoRollout)
    }

    pub(in crate::fleet) fn changed(&mut self, host: &HostId, fence: Fence) -> Result<(), Refusal> {
        let change = self.settle(host, fence)?;
        self.prove_port(host, &change);
        let has_completed = self.service.last_completed().is_some();
        let here = self.host_mut(host)?;
        here.current.clone_from(&change.to);
        (here.abandoned, here.setbacks) = (0, 0);
        here.failed = None;
        // Where nothing is to run, nothing is out. Otherwise a first rollout that fails could never be taken back everywhere. A host that
        // has nothing to come back to after its maintenance is out all the same, and so is one that ends when another release has
        // completed meanwhile.
        here.counted &= here.current.is_some() || change.purpose.rollout().is_none() || has_completed;
        if LEVEL_3 <= self.level && change.purpose == Purpose::Converge {
            // A host that is admitted while its release is quarantined comes back without it.
            self.reopen_part(host, change.to.as_ref());
        }
        let release = change.to.map(|release| release.id);
        let availability = if release.is_some() { Availability::In } else { Availability::Out };
        self.set_availability(host, availability);
        if let Purpose::Rollout(rollout) = change.purpose {
            self.set_part(rollout, host, PartState::Changed);
        }
        self.note(
            change.purpose.rollout(),
            Some(host),
            EventKind::HostSettled { release, end: Settled::Changed },
        );
        self.already_there(host);
        Ok(())
    }

    pub(in crate::fleet) fn reverted(&mut self, host: &HostId, fence: Fence) -> Result<(), Refusal> {
        let change = self.settle(host, fence)?;
        let here = self.host_mut(host)?;
        here.current.clone_from(&change.from);
        let release = change.from.map(|release| release.id);
        let availability = if release.is_some() { Availability::In } else { Availability::Out };
        self.set_availability(host, availability);
        self.note(
            change.purpose.rollout(),
            Some(host),
            EventKind::HostSettled { release, end: Settled::Reverted },
        );
        let again = u32::from(!change.revert);
        match change.purpose {
            // A host that went back for no fault of the release has its turn again; after a while, unless it was asked to go back.
            Purpose::Rollout(rollout) if self.part(rollout, host) == Some(PartState::Changing) => {
                self.turn_again(rollout, host);
                let here = self.host_mut(host)?;
                here.abandoned = here.abandoned.saturating_add(again);
                here.setbacks = here.setbacks.saturating_add(again);
                let limit = if change.order == Order::Trial { 1 } else { SETBACKS };
                self.halt_after_setbacks(rollout, host, limit)?;
            }
            Purpose::Converge => {
                let here = self.host_mut(host)?;
                here.abandoned = here.abandoned.saturating_add(again);
            }
            Purpose::Rollout(_) | Purpose::Park | Purpose::System => (),
        }
        self.already_there(host);
        Ok(())
    }

    /// Each time costs the host its place in service: a person has to look at it. Not in a roll back, which has nothing better to do.
    fn halt_after_setbacks(&mut self, id: RolloutId, host: &HostId, limit: u32) -> Result<(), Refusal> {
        let rolls = self.service.active == Some(id)
            && self.rollout(id)?.phase == RolloutPhase::Rolling
            && !self.rollout(id)?.is_rollback();
        let here = self.host_mut(host)?;
        if !rolls || here.setbacks < limit {
            return Ok(());
        }
        let times = std::mem::take(&mut here.setbacks);
        let reason = here.abandoned_reason.clone().unwrap_or_default();
        self.halt(id, Halting::Rolling, Halt::SetBack { host: host.clone(), times, reason });
        Ok(())
    }

    pub(in crate::fleet) fn stuck(
        &mut self,
        host: &HostId,
        fence: Fence,
        failure: &Failure,
    ) -> Result<(), Refusal> {
        let change = self.change_of(host, fence)?;
        if matches!(change.phase, PhaseKind::Granted | PhaseKind::Stuck) {
            let (assumed, actual) = ("the host goes back".into(), change.phase.to_string());
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = PhaseKind::Stuck;
        let (purpose, from) = (change.purpose, change.from.as_ref().map(|release| release.id.clone()));
        let here = self.host_mut(host)?;
        here.availability = Availability::Out;
        here.out_reason = Some(failure.reason.clone());
        self.note(
            purpose.rollout(),
            Some(host),
            EventKind::HostFailed { release: from, failure: failure.clone() },
        );
        // A roll back, its own or one that began meanwhile, has to do without it. Any other rollout holds: it may have failed on this host
        // before, and what went wrong on the way back is no fault of its release.
        for id in [purpose.rollout(), self.service.active].into_iter().flatten() {
            if self.rollout(id).is_ok_and(|rollout| rollout.is_rollback()) {
                self.set_part(id, host, PartState::Failed);
            }
        }
        Ok(())
    }

    pub(in crate::fleet) fn abandoned(
        &mut self,
        host: &HostId,
        fence: Fence,
        reason: &str,
    ) -> Result<(), Refusal> {
        let change = self.settle(host, fence)?;
        let here = self.host_mut(host)?;
        here.abandoned = here.abandoned.saturating_add(1);
        here.abandoned_reason = Some(reason.to_owned());
        let release = change.from.map(|release| release.id);
        // A host that declined before it began is as it was; one that began has joined again. One that had not told since it fell silent, or
        // since the cluster was rebuilt, may have given up long ago: it tells by itself how it is now.
        let told = here.availability != Availability::Unknown;
        if release.is_some() && change.phase != PhaseKind::Granted && told {
            self.set_availability(host, Availability::In);
        }
        if let Purpose::Rollout(rollout) = change.purpose {
            self.turn_again(rollout, host);
        }
        let end = Settled::Abandoned { reason: reason.to_owned() };
        self.note(change.purpose.rollout(), Some(host), EventKind::HostSettled { release, end });
        self.already_there(host);
        Ok(())
    }

    pub(in crate::fleet) fn parked(&mut self, host: &HostId, fence: Fence) -> Result<(), Refusal> {
        let change = self.change_of(host, fence)?;
        if change.purpose.rollout().is_some()
            || matches!(change.phase, PhaseKind::Granted | PhaseKind::Parked)
        {
            let (assumed, actual) = ("the host leaves for maintenance".into(), change.phase.to_string());
            return Err(Refusal::Outdated { assumed, actual });
        }
        change.phase = PhaseKind::Parked;
        let release = change.from.as_ref().map(|release| release.id.clone());
        let here = self.host_mut(host)?;
        here.availability = Availability::Out;
        here.out_reason = Some("out for maintenance".into());
        self.note(None, Some(host), EventKind::HostSettled { release, end: Settled::Parked });
        Ok(())
    }
}

/// Which phase may be reported after which. A report may skip phases that had nothing to do.
fn follows(from: PhaseKind, to: PhaseKind) -> bool {
    use PhaseKind::{
        Aborting, Draining, Granted, Joining, Parked, Probing, Reverting, Soaking, Starting, Stopping, Stuck,
    };
    matches!(
        (from, to),
        (Granted | Draining, Draining)
            | (Draining, Stopping | Aborting)
            | (Stopping, Starting)
            | (Starting, Probing | Soaking)
            | (Probing, Joining | Soaking)
            | (Joining, Soaking)
            | (Parked, Starting)
            | (Draining | Stopping | Starting | Probing | Joining | Soaking | Aborting | Stuck, Reverting)
    )
}
