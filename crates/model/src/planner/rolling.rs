//! Waves and turns.

use super::{ServicePlanner, Why, budget::Full, handoff::NAMED};
use crate::{
    HostId,
    fleet::{Advance, Availability, HostService, PartState, PhaseKind, Rollout, RolloutKind, Step, Timer},
    policy::HostOrder,
};

/// Whether every host of the present wave is through, one way or the other.
pub(super) fn wave_is_done(rollout: &Rollout) -> bool {
    let wave = rollout.waves.checked_sub(1);
    let mut parts = rollout.parts.values().filter(|part| part.wave == wave);
    wave.is_some() && !parts.any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
}

impl ServicePlanner<'_> {
    pub(super) fn roll(&mut self, rollout: &Rollout) {
        self.changing(Some(rollout));
        if self.halt_if_lost(rollout)
            || self.halt_if_refused(rollout)
            || self.stop_for_alarm(rollout)
            || !self.may_start(rollout)
        {
            return;
        }
        let above_floor = rollout.target.as_ref().map_or(Ok(()), |target| self.view.check_floor(target));
        if !self.is_clear(Some(rollout), self.view.check_turn(rollout).and(above_floor)) {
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
            let blocked = self.grant_each(rollout, &turn);
            self.give_up_if_spent(rollout, blocked);
            if self.steps.is_empty() {
                self.swap_in_stopped(rollout);
            }
            if turn.is_empty() {
                self.name_next_wave(rollout, later);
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
        // Each host has soaked by itself, so the last wave soaks only to give alarms time.
        let soaks = rollout.has_canary() && !(later.is_empty() && policy.alarms.is_empty());
        let wave = rollout.waves.saturating_sub(1);
        let elapsed = self.sightings.elapsed(self.name, rollout.id, Timer::WaveSoak(wave), self.now);
        let left = policy.wave_soak.saturating_sub(elapsed);
        if soaks && !left.is_zero() {
            return self.hold_until(Some(rollout), Why::WaveSoak { wave }, Some(left));
        }
        self.steps.push(Step::EndWave { rollout: rollout.id });
        // Gates are checked in the next plan, when the end of the soak is a fact.
        if !is_gated {
            self.next_wave(rollout, later);
        }
    }

    /// Under `order = "zone"`, keeps only the first zone's hosts. Those that are out stay too, as they spend the budget.
    fn keep_first_zone(&self, hosts: &mut Vec<&HostId>) {
        let zone = |host: &HostId| self.fleet.hosts.get(host).and_then(|record| record.zone.as_ref());
        let is_out = |host: &HostId| {
            self.has_sick_service(host)
                || self
                    .here(host)
                    .is_some_and(|here| here.availability == Availability::Out && here.change.is_none())
        };
        let zones = hosts.iter().filter(|host| !is_out(host)).map(|host| zone(host));
        let first = zones.min_by_key(|zone| (zone.is_none(), *zone));
        hosts.retain(|host| is_out(host) || Some(zone(host)) == first);
    }

    /// Sick hosts first: they have nothing to lose, and a release that heals them shows it before the others are touched. In a roll
    /// back those on the failed release go before them. Who is still busy with an older change waits anyway.
    fn in_order<'h>(&self, rollout: &Rollout, mut hosts: Vec<&'h HostId>) -> Vec<&'h HostId> {
        let failed = match rollout.kind {
            RolloutKind::RollbackOf { rollout, .. } => self.service.rollouts.get(&rollout),
            _ => None,
        };
        let failed = failed.and_then(|failed| failed.target.as_ref());
        // The canary of an earlier push is used again, because a further one would meet the wave gates.
        let reuses_canary =
            rollout.waves == 0 && self.service.policy.is_gated() && !self.service.is_exempt(rollout);
        hosts.sort_by_cached_key(|host| {
            let here = self.here(host);
            let serves = here.is_some_and(|here| here.availability == Availability::In)
                && !self.has_sick_service(host);
            let good = failed.is_some() && here.is_none_or(|here| here.current.as_ref() != failed);
            let busy = here.is_some_and(|here| {
                here.change.is_some() || here.drains_before(self.service, rollout.target.as_ref()).is_some()
            });
            let leads = self.name.is_system() && self.sightings.is_leader(host);
            let is_reusable = |here: &HostService| {
                self.service.is_exposed(here)
                    && here.change.as_ref().is_none_or(|change| change.phase != PhaseKind::Stuck)
            };
            let spreads = reuses_canary && (serves || busy) && !here.is_some_and(is_reusable);
            (self.is_silent(host), !self.sightings.heard(host), spreads, busy, good, serves, leads, *host)
        });
        hosts
    }

    pub(super) fn next_wave(&mut self, rollout: &Rollout, later: Vec<&HostId>) {
        if later.is_empty() {
            self.finish(rollout);
            return;
        }
        let mut there: Vec<&HostId> =
            self.in_order(rollout, later.clone()).into_iter().filter(|host| !self.is_silent(host)).collect();
        if there.is_empty() {
            for host in later {
                self.hold(Some(rollout), Why::HostSilent { host: host.clone(), holds_slot: false });
            }
            return;
        }
        if self.service.policy.order == HostOrder::Zone && rollout.has_canary() {
            self.keep_first_zone(&mut there);
        }
        let canaries = self.system_canaries(rollout, &there);
        let size = match rollout.waves {
            _ if canaries.is_some() => Some(self.service.policy.canary.get()),
            // A canary wave that no host came through has shown nothing: the next one is a canary again.
            waves if rollout.has_canary() && (waves == 0 || !rollout.is_proven()) => {
                Some(self.service.policy.canary.get())
            }
            _ if rollout.has_canary() => rollout.wave_size(&self.service.policy),
            _ => None,
        };
        let there = canaries.unwrap_or(there);
        let size = size.map_or(usize::MAX, |size| size as usize);
        // The next waves wait for each host of this one: where it cannot take all of them, it takes none that may be dead.
        let unheard = there.iter().find(|host| !self.sightings.heard(host)).copied();
        let heard = there.iter().filter(|host| self.sightings.heard(host)).count();
        if let Some(unheard) = unheard.filter(|_| heard < size && size < there.len()) {
            self.answers(Some(rollout), unheard);
            return;
        }
        let hosts: Vec<&HostId> = there.into_iter().take(size).collect();
        let wave: Vec<HostId> = hosts.iter().copied().cloned().collect();
        let advance = self.view.wave_advance(rollout, &wave);
        if self.may_advance(rollout, advance) {
            self.steps.push(Step::StartWave { rollout: rollout.id, hosts: wave });
            self.grant_each(rollout, &hosts);
        } else if advance == Advance::Wave && rollout.next_advance() == Advance::Start {
            self.steps.push(Step::PassStart { rollout: rollout.id });
        }
    }

    /// Grants as many slots as there is room for. Returns whether room is all that the others wait for.
    fn grant_each(&mut self, rollout: &Rollout, hosts: &[&HostId]) -> bool {
        let slots = rollout.slots(&self.service.policy, self.budget.limit);
        let mut blocked = true;
        for host in hosts {
            if !self.is_ready(rollout, host) {
                blocked = false;
            } else if self.take_room(Some(rollout), host, slots) {
                self.steps.push(Step::Grant { rollout: rollout.id, host: (*host).clone() });
                blocked = false;
            } else if self.next.hosts.len() < NAMED {
                self.next.hosts.push((*host).clone());
            }
        }
        blocked
    }

    /// Whether a host could be changed now; otherwise says what it waits for.
    fn is_ready(&mut self, rollout: &Rollout, host: &HostId) -> bool {
        let Some(here) = self.here(host) else { return false };
        if here.change.is_some() {
            return false; // named already
        }
        if !self.answers(Some(rollout), host)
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
        if !self.is_staged(host, target) {
            self.hold(Some(rollout), self.why_not_staged(host, target));
            return false;
        }
        self.migrate_on(Some(rollout), host, target)
    }

    /// Takes room for the host, or says why there is none.
    pub(super) fn take_room(&mut self, rollout: Option<&Rollout>, host: &HostId, slots: u32) -> bool {
        let Some(here) = self.here(host) else { return false };
        if self.budget.check(here, slots).is_ok() && !self.may_take_host(rollout, host, here) {
            return false;
        }
        let Err(full) = self.budget.take(host, here, slots) else { return true };
        if !self.budget.is_news(rollout.map(|rollout| rollout.id), full) {
            return false;
        }
        let why = match full {
            Full::Slots => {
                let holders = self.budget.holders.clone();
                let rest = holders.iter().filter(|(_, phase)| *phase == PhaseKind::Parked);
                let drained = rest.map(|(host, _)| host.clone()).collect();
                Why::NoFreeSlot { limit: slots, holders, drained }
            }
            Full::Budget => {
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
        let step = match (rollout.is_rollback(), any(PartState::Failed)) {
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

    /// A roll back whose stuck hosts hold all that it may take ends with the truth instead of waiting for ever.
    fn give_up_if_spent(&mut self, rollout: &Rollout, blocked: bool) {
        let any = |state| rollout.parts.values().any(|part| part.state == state);
        let stuck = any(PartState::Failed) && !any(PartState::Changing);
        let is_stuck =
            |here: &HostService| here.change.as_ref().is_some_and(|change| change.phase == PhaseKind::Stuck);
        let waits = |host: &HostId, here: &HostService| {
            let part = rollout.parts.get(host).map(|part| part.state);
            here.change.is_none() && part == Some(PartState::Pending)
        };
        let out = self
            .fleet
            .declaring(self.name)
            .filter(|(_, here)| here.counts_toward_capacity() && here.is_out());
        let mut in_the_way = out.filter(|(host, here)| !waits(host, here));
        // A system can also wait for a service or a voter, which ends by itself.
        let blocked = blocked && !(self.name.is_system() && self.budget.holders.is_empty());
        if rollout.is_rollback() && stuck && blocked && in_the_way.all(|(_, here)| is_stuck(here)) {
            self.steps.push(Step::GiveUp { rollout: rollout.id });
        }
    }
}
