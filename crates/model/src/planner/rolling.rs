//! Plans the rolling phase: forms waves, orders their hosts and grants slots.

use super::{ServicePlanner, Why, budget::CapacityLimit, handoff::MAX_SUCCESSORS};
use crate::{
    HostId,
    fleet::{Advance, Availability, HostService, PartState, PhaseKind, Rollout, RolloutKind, Step, Timer},
    policy::HostOrder,
};

/// Whether every host of the current wave has finished, successfully or not.
pub(super) fn wave_is_done(rollout: &Rollout) -> bool {
    let wave = rollout.waves.checked_sub(1);
    let mut parts = rollout.parts.values().filter(|part| part.wave == wave);
    wave.is_some() && !parts.any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
}

impl<'a> ServicePlanner<'a> {
    pub(super) fn roll(&mut self, rollout: &Rollout) {
        self.hold_changing_hosts(Some(rollout));
        if self.halt_if_lost(rollout)
            || self.halt_if_refused(rollout)
            || self.stop_for_alarm(rollout)
            || !self.may_start(rollout)
        {
            return;
        }
        let above_floor = rollout.target.as_ref().map_or(Ok(()), |target| self.view.check_floor(target));
        if !self.is_unblocked(Some(rollout), self.view.check_turn(rollout).and(above_floor)) {
            return;
        }
        let wave = rollout.waves.checked_sub(1);
        let pending = |in_wave: bool| {
            let open = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending);
            open.filter(move |(_, part)| (part.wave == wave && wave.is_some()) == in_wave)
                .map(|(host, _)| host)
        };
        let later: Vec<&HostId> = pending(false).collect();
        if rollout.wave_soaked {
            self.next_wave(rollout, later);
        } else if !wave_is_done(rollout) {
            let turn = self.in_order(rollout, pending(true).collect());
            if !turn.is_empty() && !self.may_advance(rollout, Advance::Turn) {
                return;
            }
            let blocked = self.grant_each(rollout, wave.unwrap_or_default(), &turn);
            self.fail_blocked_rollback(rollout, blocked);
            if self.steps.is_empty() {
                self.swap_in_stopped(rollout);
            }
            if turn.is_empty() {
                self.preplan_next_wave(rollout, later);
            }
        } else {
            self.soak_wave(rollout, later);
        }
    }

    fn soak_wave(&mut self, rollout: &Rollout, later: Vec<&HostId>) {
        let (policy, is_gated) = (&self.service.policy, self.view.is_gated(rollout));
        if later.is_empty() && !(is_gated && rollout.is_proven()) {
            return self.finish(rollout);
        }
        // Each host has already soaked individually, so the last wave soaks only to give alarms time to fire.
        let soaks = rollout.has_canary() && !(later.is_empty() && policy.alarms.is_empty());
        let wave = rollout.waves.saturating_sub(1);
        let elapsed = self.sightings.elapsed(self.name, rollout.id, Timer::WaveSoak(wave), self.now);
        let left = policy.wave_soak.saturating_sub(elapsed);
        if soaks && !left.is_zero() {
            return self.hold_until(Some(rollout), Why::WaveSoak { wave }, Some(left));
        }
        self.steps.push(Step::EndWave { rollout: rollout.id });
        // Gates are checked in the next plan, after the end of the soak is committed.
        if !is_gated {
            self.next_wave(rollout, later);
        }
    }

    /// Under `order = "zone"`, keeps only the first zone's hosts. Unavailable hosts are kept too, because they use up
    /// the budget.
    fn keep_first_zone(&self, hosts: &mut Vec<&HostId>) {
        let zone = |host: &HostId| self.fleet.hosts.get(host).and_then(|record| record.zone.as_ref());
        let is_out = |host: &HostId| {
            self.has_unavailable_service(host)
                || self
                    .here(host)
                    .is_some_and(|here| here.availability == Availability::Out && here.change.is_none())
        };
        let zones = hosts.iter().filter(|host| !is_out(host)).map(|host| zone(host));
        let first = zones.min_by_key(|zone| (zone.is_none(), *zone));
        hosts.retain(|host| is_out(host) || Some(zone(host)) == first);
    }

    /// Sorts hosts into update order. Unhealthy hosts go first, because updating them costs no capacity and shows early
    /// whether the release fixes them. In a rollback, hosts on the failed release precede them. Hosts that are busy
    /// with an older change go later, because they have to wait anyway.
    fn in_order<'h>(&self, rollout: &Rollout, mut hosts: Vec<&'h HostId>) -> Vec<&'h HostId> {
        let failed = match rollout.kind {
            RolloutKind::RollbackOf { rollout, .. } => self.service.rollouts.get(&rollout),
            _ => None,
        };
        let failed = failed.and_then(|failed| failed.target.as_ref());
        // Reuse the canary host of an earlier push, because the wave gates would apply to an additional canary.
        let reuses_canary =
            rollout.waves == 0 && self.service.policy.is_gated() && !self.service.is_exempt(rollout);
        hosts.sort_by_cached_key(|host| {
            let here = self.here(host);
            let serves = here.is_some_and(|here| here.availability == Availability::In)
                && !self.has_unavailable_service(host);
            let good = failed.is_some() && here.is_none_or(|here| here.current.as_ref() != failed);
            let busy = here.is_some_and(|here| {
                (here.change.is_some() && !rollout.takes_over(here))
                    || here.drains_before(self.service, rollout.target.as_ref()).is_some()
            });
            let is_leader = self.name.is_system() && self.sightings.is_leader(host);
            let is_reusable = |here: &HostService| self.service.is_exposed(here) && !here.is_stuck();
            let adds_canary = reuses_canary && (serves || busy) && !here.is_some_and(is_reusable);
            (
                self.is_silent(host),
                !self.sightings.heard(host),
                adds_canary,
                busy,
                good,
                serves,
                is_leader,
                *host,
            )
        });
        hosts
    }

    pub(super) fn next_wave(&mut self, rollout: &Rollout, later: Vec<&HostId>) {
        if later.is_empty() {
            self.finish(rollout);
            return;
        }
        let mut candidates: Vec<&HostId> =
            self.in_order(rollout, later.clone()).into_iter().filter(|host| !self.is_silent(host)).collect();
        if candidates.is_empty() {
            for host in later {
                self.hold(Some(rollout), Why::HostSilent { host: host.clone(), holds_slot: false });
            }
            return;
        }
        if self.service.policy.order == HostOrder::Zone && rollout.has_canary() {
            self.keep_first_zone(&mut candidates);
        }
        let canaries = self.system_canaries(rollout, &candidates);
        let size = match rollout.waves {
            _ if canaries.is_some() => Some(self.service.policy.canary.get()),
            // If no host has passed the canary wave, the release is untested, so the next wave is a canary too.
            waves if rollout.has_canary() && (waves == 0 || !rollout.is_proven()) => {
                Some(self.service.policy.canary.get())
            }
            _ if rollout.has_canary() => rollout.wave_size(&self.service.policy),
            _ => None,
        };
        let candidates = canaries.unwrap_or(candidates);
        let size = size.map_or(usize::MAX, |size| size as usize);
        // Later waves wait for every host of this wave. Unless this is the last wave, it must not include a host that
        // has not reported and may be down.
        let unheard = candidates.iter().find(|host| !self.sightings.heard(host)).copied();
        let heard = candidates.iter().filter(|host| self.sightings.heard(host)).count();
        if let Some(unheard) = unheard.filter(|_| heard < size && size < candidates.len()) {
            self.is_responsive(Some(rollout), unheard);
            return;
        }
        let hosts: Vec<&HostId> = candidates.into_iter().take(size).collect();
        let wave: Vec<HostId> = hosts.iter().copied().cloned().collect();
        let advance = self.view.wave_advance(rollout, &wave);
        if self.may_advance(rollout, advance) {
            self.steps.push(Step::StartWave { rollout: rollout.id, hosts: wave });
            self.grant_each(rollout, rollout.waves, &hosts);
        } else if advance == Advance::Wave && self.may_pass_start(rollout) {
            self.steps.push(Step::PassStart { rollout: rollout.id });
        }
    }

    /// Grants as many slots as capacity allows. Returns whether all hosts are blocked by capacity alone.
    fn grant_each(&mut self, rollout: &Rollout, wave: u32, hosts: &[&HostId]) -> bool {
        let slots = rollout.slots(&self.service.policy, self.budget.limit);
        let only_serving = self.only_serving_host();
        let mut blocked = true;
        let is_together =
            |host| self.here(host).is_some_and(|here| self.view.pace(rollout, wave, here).together);
        let mut hosts: Vec<_> = hosts.iter().map(|host| (host, is_together(host))).collect();
        // These go first, because their grants would revoke the others.
        hosts.sort_by_key(|(_, together)| !together);
        let mut free_overlaps = self.free_overlaps(rollout);
        for (host, together) in hosts {
            // The new host's change has its own hold.
            let waits = only_serving == Some(host) && self.awaits_new_host(rollout, host);
            let Some(here) = self.here(host).filter(|here| !waits && self.is_ready(rollout, host, here))
            else {
                blocked = false;
                continue;
            };
            if together {
                if free_overlaps > 0 && self.may_take_host(Some(rollout), host, here) {
                    free_overlaps -= 1;
                    self.budget.occupy(host, here);
                    self.steps.push(Step::Grant { rollout: rollout.id, host: (*host).clone() });
                }
                blocked = false;
            } else if rollout.takes_over(here) || self.reserve_capacity(Some(rollout), host, slots) {
                self.steps.push(Step::Grant { rollout: rollout.id, host: (*host).clone() });
                blocked = false;
            } else if self.next.hosts.len() < MAX_SUCCESSORS {
                self.next.hosts.push((*host).clone());
            }
        }
        blocked
    }

    /// The number of further hosts that may change together. A rollback has a single wave, so that no host delays the
    /// others; the policy's wave size still limits how many run two copies.
    fn free_overlaps(&self, rollout: &Rollout) -> usize {
        let limit = rollout.wave_size(&self.service.policy).filter(|_| !rollout.has_canary());
        let Some(limit) = limit else { return usize::MAX };
        let is_overlapping = |(host, here): &(&HostId, &HostService)| {
            here.change.as_ref().is_some_and(|it| it.pace.together)
                && !here.is_stuck()
                && !self.is_silent(host)
        };
        (limit as usize).saturating_sub(self.members().filter(is_overlapping).count())
    }

    /// Leaves stuck hosts to `next` if this plan lets it supersede the active rollout. That would revoke their new grants,
    /// and leave them without a slot.
    pub(super) fn drop_superseded_takeovers(&mut self, next: &Rollout) {
        if self
            .steps
            .iter()
            .any(|step| matches!(step, Step::EndStaging { rollout, .. } if *rollout == next.id))
        {
            let mut steps = std::mem::take(&mut self.steps);
            steps.retain(|step| {
                !matches!(step, Step::Grant { host, .. } if self.here(host).is_some_and(HostService::is_stuck))
            });
            self.steps = steps;
        }
    }

    /// Whether the host is ready for its change. Otherwise records a hold.
    fn is_ready(&mut self, rollout: &Rollout, host: &HostId, here: &HostService) -> bool {
        if here.change.is_some() && !rollout.takes_over(here) {
            return false; // The hold is already recorded.
        }
        if !self.is_responsive(Some(rollout), host)
            || !self.has_drained(Some(rollout), host, rollout.target.as_ref())
        {
            return false;
        }
        if let Some(left) = self.sightings.retry_in(self.name, host, self.now) {
            let reason = here.abandoned_reason.clone().unwrap_or_default();
            self.hold_until(Some(rollout), Why::RetryLater { host: host.clone(), reason }, Some(left));
            return false;
        }
        let Some(target) = &rollout.target else { return true };
        if !self.service.is_staged(host, here, target) {
            self.hold(Some(rollout), self.why_not_staged(host, target));
            return false;
        }
        self.migrate_on(Some(rollout), host, target)
    }

    fn only_serving_host(&self) -> Option<&'a HostId> {
        let mut serving = self.members().filter(|(_, here)| here.availability == Availability::In);
        let (host, _) = serving.next()?;
        serving.next().is_none().then_some(host)
    }

    /// Whether a new host is about to join `host`, the only one in service. A new host uses no budget, so nothing else
    /// keeps both from being out at once. A rollback does not wait.
    fn awaits_new_host(&self, rollout: &Rollout, host: &HostId) -> bool {
        let mut others = self.members().filter(|(other, _)| *other != host);
        let is_starting = |(other, new): (&HostId, &HostService)| {
            let is_granted =
                || self.steps.iter().any(|step| matches!(step, Step::Grant { host, .. } if host == other));
            let is_moving =
                |phase| !matches!(phase, PhaseKind::Parked | PhaseKind::Reverting | PhaseKind::Stuck);
            !new.counted
                && new.excluded.is_none()
                && !self.is_silent(other)
                && new.change.as_ref().map_or_else(is_granted, |change| is_moving(change.phase))
        };
        !self.name.is_system() && !rollout.goes_back() && others.any(is_starting)
    }

    /// Reserves a slot and budget for the host, or records a hold. Returns whether it succeeded.
    pub(super) fn reserve_capacity(&mut self, rollout: Option<&Rollout>, host: &HostId, slots: u32) -> bool {
        let Some(here) = self.here(host) else { return false };
        if self.budget.check(here, slots).is_ok() && !self.may_take_host(rollout, host, here) {
            return false;
        }
        let Err(full) = self.budget.take(host, here, slots) else { return true };
        if !self.budget.record_refusal(rollout.map(|rollout| rollout.id), full) {
            return false;
        }
        let why = match full {
            CapacityLimit::Slots => {
                let holders = self.budget.holders.clone();
                let parked = holders.iter().filter(|(_, phase)| *phase == PhaseKind::Parked);
                let drained = parked.map(|(host, _)| host.clone()).collect();
                Why::NoFreeSlot { limit: slots, holders, drained }
            }
            CapacityLimit::Budget => {
                let limit = self.budget.limit;
                Why::BudgetSpent { out: self.budget.out.clone(), limit }
            }
        };
        self.hold(rollout, why);
        false
    }

    fn finish(&mut self, rollout: &Rollout) {
        let any = |state| rollout.parts.values().any(|part| part.state == state);
        if any(PartState::Changing) {
            return;
        }
        let step = match (rollout.is_undo(), any(PartState::Failed)) {
            (true, true) => Step::GiveUp { rollout: rollout.id },
            (true, false) => Step::Complete { rollout: rollout.id },
            (false, _)
                if rollout.is_proven()
                    && let Err(obstacle) = self.view.check_completes(rollout) =>
            {
                if self.own_gates_are_open(rollout, Advance::Done) {
                    self.hold(Some(rollout), Why::Blocked { obstacle });
                }
                return;
            }
            (false, _) if rollout.is_proven() && !self.may_advance(rollout, Advance::Done) => return,
            (false, _) if rollout.is_proven() => Step::Complete { rollout: rollout.id },
            (false, true) => Step::GiveUp { rollout: rollout.id },
            (false, false) => return self.hold(Some(rollout), Why::NoHosts),
        };
        self.steps.push(step);
    }

    /// Fails a rollback whose capacity is entirely held by stuck hosts, because it would otherwise wait forever.
    fn fail_blocked_rollback(&mut self, rollout: &Rollout, blocked: bool) {
        let any = |state| rollout.parts.values().any(|part| part.state == state);
        let stuck = any(PartState::Failed) && !any(PartState::Changing);

        let waits = |host: &HostId, here: &HostService| {
            let part = rollout.parts.get(host).map(|part| part.state);
            here.change.is_none() && part == Some(PartState::Pending)
        };
        let out = self.members().filter(|(_, here)| here.counts_toward_capacity() && here.is_out());
        let mut blockers = out.filter(|(host, here)| !waits(host, here));
        // A system rollback may instead be waiting for a service or a voter, which is temporary.
        let blocked = blocked && !(self.name.is_system() && self.budget.holders.is_empty());
        if rollout.is_undo() && stuck && blocked && blockers.all(|(_, here)| here.is_stuck()) {
            self.steps.push(Step::GiveUp { rollout: rollout.id });
        }
    }
}
