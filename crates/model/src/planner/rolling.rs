//! Plans the rolling phase: chooses when, and to which hosts, the upgrade lock is granted.
//!
//! Hosts change in *waves*. The first wave of a push has the canary hosts, and the next wave starts
//! when the previous one has finished and soaked. A *part* is one host's share of a rollout.
//!
//! The planner only proposes a `Step`, or records a *hold*, which says why the rollout waits.
//! `fleet/upgrade_lock/grants.rs` checks each grant again, and describes the whole flow.

use super::{HoldReason, ServicePlanner, budget::CapacityLimit, handoff::MAX_SUCCESSORS};
use crate::{
    HostId,
    fleet::{
        Advance, Availability, HostService, PartState, PhaseKind, Rollout, RolloutKind, Step, Timer,
    },
    policy::HostOrder,
};

/// Whether every host of the current wave has finished, successfully or not.
pub(super) fn wave_is_done(rollout: &Rollout) -> bool {
    let wave = rollout.waves.checked_sub(1);
    let mut parts = rollout.parts.values().filter(|part| part.wave == wave);
    wave.is_some()
        && !parts.any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
}

impl<'a> ServicePlanner<'a> {
    /// Plans the rollout's next move: a new wave, grants in the current wave, or that wave's soak.
    pub(super) fn roll(&mut self, rollout: &Rollout) {
        self.hold_changing_hosts(Some(rollout));
        if self.halt_if_lost(rollout)
            || self.halt_if_refused(rollout)
            || self.stop_for_alarm(rollout)
            || !self.may_start(rollout)
        {
            return;
        }
        let above_floor =
            rollout.target.as_ref().map_or(Ok(()), |target| self.view.check_floor(target));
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

    /// Waits for the soak of a wave whose hosts have finished, and then ends the wave. `later` has
    /// the hosts that have not had their turn.
    fn soak_wave(&mut self, rollout: &Rollout, later: Vec<&HostId>) {
        let policy = &self.service.policy;
        let is_gated = self.view.is_gated(rollout);
        let is_last = later.is_empty() && !self.has_straggler(rollout);
        if is_last && !(is_gated && rollout.is_proven()) {
            return self.finish(rollout);
        }
        // Each host has already soaked individually, so the last wave soaks only to give alarms
        // time to fire.
        let soaks = rollout.has_canary() && !(is_last && policy.alarms.is_empty());
        let wave = rollout.waves.saturating_sub(1);
        let elapsed =
            self.sightings.elapsed(self.name, rollout.id, Timer::WaveSoak(wave), self.now);
        let left = policy.wave_soak.saturating_sub(elapsed);
        if soaks && !left.is_zero() {
            return self.hold_until(Some(rollout), HoldReason::WaveSoak { wave }, Some(left));
        }
        if is_last && self.awaits_busy_host(rollout) {
            return;
        }

        self.steps.push(Step::EndWave { rollout: rollout.id });
        // Gates are checked in the next plan, after the end of the soak is committed.
        if !is_gated {
            self.next_wave(rollout, later);
        }
    }

    /// Under `order = "zone"`, keeps only the first zone's hosts. Unavailable hosts are kept too,
    /// because they use up the budget.
    fn keep_first_zone(&self, hosts: &mut Vec<&HostId>) {
        let zone =
            |host: &HostId| self.fleet.hosts.get(host).and_then(|record| record.zone.as_ref());
        let is_out = |host: &HostId| {
            self.has_unavailable_service(host)
                || self.host_service(host).is_some_and(|host_service| {
                    host_service.availability == Availability::Out && host_service.change.is_none()
                })
        };
        let zones = hosts.iter().filter(|host| !is_out(host)).map(|host| zone(host));
        let first = zones.min_by_key(|zone| (zone.is_none(), *zone));
        hosts.retain(|host| is_out(host) || Some(zone(host)) == first);
    }

    /// Sorts hosts into update order. Unhealthy hosts go first, because updating them costs no
    /// capacity and shows early whether the release fixes them. In a rollback, hosts on the
    /// failed release precede them. Hosts that are busy with an older change go later, because
    /// they have to wait anyway.
    fn in_order<'h>(&self, rollout: &Rollout, mut hosts: Vec<&'h HostId>) -> Vec<&'h HostId> {
        let failed = match rollout.kind {
            RolloutKind::RollbackOf { rollout, .. } => self.service.rollouts().get(&rollout),
            _ => None,
        };
        let failed = failed.and_then(|failed| failed.target.as_ref());
        // Reuse the canary host of an earlier push, because the wave gates would apply to an
        // additional canary.
        let reuses_canary = rollout.waves == 0
            && self.service.policy.is_gated()
            && !self.service.is_exempt(rollout);

        hosts.sort_by_cached_key(|host| {
            let host_service = self.host_service(host);
            let serves = host_service
                .is_some_and(|host_service| host_service.availability == Availability::In)
                && !self.has_unavailable_service(host);
            let not_on_failed_release = failed.is_some()
                && host_service.is_none_or(|host_service| host_service.current.as_ref() != failed);
            let busy = host_service.is_some_and(|host_service| {
                (host_service.change.is_some() && !rollout.takes_over(host_service))
                    || host_service.drains_before(self.service, rollout.target.as_ref()).is_some()
            });
            let is_leader = self.name.is_system() && self.sightings.is_leader(host);
            let is_reusable = |host_service: &HostService| {
                self.service.runs_unapproved(host_service) && !host_service.is_stuck()
            };
            let adds_canary =
                reuses_canary && (serves || busy) && !host_service.is_some_and(is_reusable);
            (
                self.is_silent(host),
                !self.sightings.has_reported(host),
                adds_canary,
                busy,
                not_on_failed_release,
                serves,
                is_leader,
                *host,
            )
        });
        hosts
    }

    /// Starts a wave with some of the `later` hosts, or finishes the rollout if none is left.
    pub(super) fn next_wave(&mut self, rollout: &Rollout, later: Vec<&HostId>) {
        if later.is_empty() {
            self.finish(rollout);
            return;
        }

        let mut candidates: Vec<&HostId> = self
            .in_order(rollout, later.clone())
            .into_iter()
            .filter(|host| !self.is_silent(host))
            .collect();
        if candidates.is_empty() {
            for host in later {
                self.hold(
                    Some(rollout),
                    HoldReason::HostSilent { host: host.clone(), holds_slot: false },
                );
            }
            return;
        }
        if self.service.policy.order == HostOrder::Zone && rollout.has_canary() {
            self.keep_first_zone(&mut candidates);
        }

        let canaries = self.system_canaries(rollout, &candidates);
        let size = match rollout.waves {
            _ if canaries.is_some() => Some(self.service.policy.canary.get()),
            // If no host has passed the canary wave, the release is untested, so the next wave is a
            // canary too.
            waves if rollout.has_canary() && (waves == 0 || !rollout.is_proven()) => {
                Some(self.service.policy.canary.get())
            }
            _ if rollout.has_canary() => rollout.wave_size(&self.service.policy),
            _ => None,
        };
        let candidates = canaries.unwrap_or(candidates);
        let size = size.map_or(usize::MAX, |size| size as usize);

        // Later waves wait for every host of this wave. Unless this is the last wave, it must not
        // include a host that has not reported and may be down.
        let unreported = candidates.iter().find(|host| !self.sightings.has_reported(host)).copied();
        let reported_count =
            candidates.iter().filter(|host| self.sightings.has_reported(host)).count();
        if let Some(unreported) = unreported
            && reported_count < size
            && size < candidates.len()
        {
            self.is_responsive(Some(rollout), unreported);
            return;
        }

        let hosts: Vec<&HostId> = candidates.into_iter().take(size).collect();
        let wave: Vec<HostId> = hosts.iter().copied().cloned().collect();
        let advance = self.view.wave_advance(rollout, &wave);
        if self.may_advance(rollout, advance) {
            if self.awaits_assets(rollout) {
                return;
            }
            self.steps.push(Step::StartWave { rollout: rollout.id, hosts: wave });
            self.grant_each(rollout, rollout.waves, &hosts);
        } else if advance == Advance::Wave && self.may_pass_start(rollout) {
            self.steps.push(Step::PassStart { rollout: rollout.id });
        }
    }

    /// Proposes the upgrade lock for as many of `hosts` as capacity allows. Returns whether all of
    /// them are blocked by capacity alone.
    fn grant_each(&mut self, rollout: &Rollout, wave: u32, hosts: &[&HostId]) -> bool {
        let lock_limit = self.view.upgrade_lock_limit(rollout, self.budget.limit);
        let only_serving = self.only_serving_host();
        let mut blocked = true;
        let is_together = |host| {
            self.host_service(host)
                .is_some_and(|host_service| self.view.pace(rollout, wave, host_service).together)
        };
        let mut hosts: Vec<_> = hosts.iter().map(|host| (host, is_together(host))).collect();
        // Hosts that change together go first, because their grants would revoke those of the other
        // hosts.
        hosts.sort_by_key(|(_, together)| !together);

        let mut free_overlaps = self.free_overlaps(rollout);
        for (host, together) in hosts {
            // The only serving host may have to wait for a new host. That wait needs no hold,
            // because the new host's change already has one.
            let waits = only_serving == Some(host) && self.awaits_new_host(rollout, host);
            let Some(host_service) = self
                .host_service(host)
                .filter(|host_service| !waits && self.is_ready(rollout, host, host_service))
            else {
                blocked = false;
                continue;
            };
            if together {
                if free_overlaps > 0 && self.may_take_host_down(Some(rollout), host, host_service) {
                    free_overlaps -= 1;
                    self.budget.occupy(host, host_service);
                    self.steps.push(Step::Grant { rollout: rollout.id, host: (*host).clone() });
                }
                blocked = false;
            } else if rollout.takes_over(host_service)
                || self.reserve_capacity(Some(rollout), host, lock_limit)
            {
                self.steps.push(Step::Grant { rollout: rollout.id, host: (*host).clone() });
                blocked = false;
            } else if self.next.hosts.len() < MAX_SUCCESSORS {
                self.next.hosts.push((*host).clone());
            }
        }
        blocked
    }

    /// How many more hosts may run the old and the new release side by side right now. Only a
    /// rollback needs this limit: it puts all hosts into one wave, so that no host delays the
    /// others, but must still respect the policy's wave size.
    fn free_overlaps(&self, rollout: &Rollout) -> usize {
        let limit =
            if rollout.has_canary() { None } else { rollout.wave_size(&self.service.policy) };
        let Some(limit) = limit else { return usize::MAX };
        let is_overlapping = |(host, host_service): &(&HostId, &HostService)| {
            host_service.change.as_ref().is_some_and(|it| it.pace.together)
                && !host_service.is_stuck()
                && !self.is_silent(host)
        };
        (limit as usize).saturating_sub(self.members().filter(is_overlapping).count())
    }

    /// If this plan lets `next` supersede the active rollout, drops the plan's grants to stuck
    /// hosts, so that `next` can take those hosts over. Superseding would revoke the new
    /// grants, and leave the hosts without an upgrade lock.
    pub(super) fn drop_superseded_takeovers(&mut self, next: &Rollout) {
        if self
            .steps
            .iter()
            .any(|step| matches!(step, Step::EndStaging { rollout, .. } if *rollout == next.id))
        {
            let mut steps = std::mem::take(&mut self.steps);
            steps.retain(|step| {
                !matches!(step, Step::Grant { host, .. } if self.host_service(host).is_some_and(HostService::is_stuck))
            });
            self.steps = steps;
        }
    }

    /// Whether the host is ready for the upgrade lock. If it is not, a hold says why.
    fn is_ready(&mut self, rollout: &Rollout, host: &HostId, host_service: &HostService) -> bool {
        if host_service.change.is_some() && !rollout.takes_over(host_service) {
            // `hold_changing_hosts` has recorded the hold for this host.
            return false;
        }
        if !self.is_responsive(Some(rollout), host)
            || !self.has_drained(Some(rollout), host, rollout.target.as_ref())
        {
            return false;
        }
        if let Some(obstacle) = super::job_folders::obstacle(&self.view, rollout, host_service) {
            self.hold(Some(rollout), HoldReason::Blocked { obstacle });
            return false;
        }
        if let Some(left) = self.sightings.retry_in(self.name, host, self.now) {
            let reason = host_service.abandoned_reason.clone().unwrap_or_default();
            self.hold_until(
                Some(rollout),
                HoldReason::RetryLater { host: host.clone(), reason },
                Some(left),
            );
            return false;
        }
        let Some(target) = &rollout.target else { return true };
        if !self.service.is_staged(host, host_service, target) {
            self.hold(Some(rollout), self.why_not_staged(host, target));
            return false;
        }
        self.migrate_on(Some(rollout), host, target)
    }

    fn only_serving_host(&self) -> Option<&'a HostId> {
        let mut serving = self
            .members()
            .filter(|(_, host_service)| host_service.availability == Availability::In);
        let (host, _) = serving.next()?;
        serving.next().is_none().then_some(host)
    }

    /// Whether `host`, the only host in service, must wait for a new host that is about to enter
    /// service. A new host does not count against `max_unavailable`, so both could otherwise be
    /// out at once. A rollback does not wait.
    fn awaits_new_host(&self, rollout: &Rollout, host: &HostId) -> bool {
        let mut others = self.members().filter(|(other, _)| *other != host);
        let is_starting = |(other, new): (&HostId, &HostService)| {
            let is_granted = || {
                self.steps
                    .iter()
                    .any(|step| matches!(step, Step::Grant { host, .. } if host == other))
            };
            let is_moving = |phase| {
                !matches!(phase, PhaseKind::Parked | PhaseKind::Reverting | PhaseKind::Stuck)
            };
            !new.counted
                && new.excluded.is_none()
                && !self.is_silent(other)
                && new.change.as_ref().map_or_else(is_granted, |change| is_moving(change.phase))
        };
        !self.name.is_system() && !rollout.is_rollback() && others.any(is_starting)
    }

    /// Reserves an upgrade lock for the host, and its share of `max_unavailable`. If either is used
    /// up, records a hold and returns false.
    pub(super) fn reserve_capacity(
        &mut self,
        rollout: Option<&Rollout>,
        host: &HostId,
        lock_limit: u32,
    ) -> bool {
        let Some(host_service) = self.host_service(host) else { return false };
        if self.budget.check(host, host_service, lock_limit).is_ok()
            && !self.may_take_host_down(rollout, host, host_service)
        {
            return false;
        }
        let Err(exceeded) = self.budget.take(host, host_service, lock_limit) else { return true };
        if !self.budget.record_refusal(rollout.map(|rollout| rollout.id), exceeded) {
            return false;
        }

        let why = match exceeded {
            CapacityLimit::UpgradeLocks => {
                let holders = self.budget.holders.clone();
                let parked = holders.iter().filter(|(host, phase)| {
                    *phase == PhaseKind::Parked
                        && self
                            .host_service(host)
                            .is_some_and(|it| it.parked.is_some() && !it.is_transferring())
                });
                let drained = parked.map(|(host, _)| host.clone()).collect();
                HoldReason::NoFreeSlot { limit: lock_limit, holders, drained }
            }
            CapacityLimit::Budget => {
                let limit = self.budget.limit;
                HoldReason::BudgetSpent { out: self.budget.unavailable.clone(), limit }
            }
        };
        self.hold(rollout, why);
        false
    }

    /// Completes a rollout that has no host left to change, or gives it up if it has failed.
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
                    self.hold(Some(rollout), HoldReason::Blocked { obstacle });
                }
                return;
            }
            (false, _) if rollout.is_proven() && !self.may_advance(rollout, Advance::Done) => {
                return;
            }
            (false, _) if self.awaits_busy_host(rollout) => return,
            (false, _) if rollout.is_proven() => Step::Complete { rollout: rollout.id },
            (false, true) => Step::GiveUp { rollout: rollout.id },
            (false, false) => return self.hold(Some(rollout), HoldReason::NoHosts),
        };
        if !matches!(step, Step::Complete { .. }) || !self.awaits_stragglers(rollout) {
            self.steps.push(step);
        }
    }

    /// Fails a rollback whose capacity is entirely held by stuck hosts, because it would otherwise
    /// wait forever.
    fn fail_blocked_rollback(&mut self, rollout: &Rollout, blocked: bool) {
        let any = |state| rollout.parts.values().any(|part| part.state == state);
        let stuck = any(PartState::Failed) && !any(PartState::Changing);

        let waits = |host: &HostId, host_service: &HostService| {
            let part = rollout.parts.get(host).map(|part| part.state);
            host_service.change.is_none() && part == Some(PartState::Pending)
        };
        let out = self.members().filter(|(_, host_service)| {
            host_service.counts_toward_capacity() && host_service.is_out()
        });
        let mut blockers = out.filter(|(host, host_service)| !waits(host, host_service));
        // A system rollback may instead be waiting for a service or a voter, which is temporary.
        let blocked = blocked && !(self.name.is_system() && self.budget.holders.is_empty());
        if rollout.is_undo()
            && stuck
            && blocked
            && blockers.all(|(_, host_service)| host_service.is_stuck())
        {
            self.steps.push(Step::GiveUp { rollout: rollout.id });
        }
    }
}
