//! The upgrade lock: permission for one host to leave service and change its release.
//!
//! A service has `max_unavailable` of these locks, which commands and stored names call *slots*.
//! They are part of the replicated state, and every voter runs this code on each log entry.
//!
//! 1. The leader's planner chooses the next host of the rollout (`planner/rolling.rs`).
//! 2. `grant` checks that choice again, and records an [`UpgradeLock`] with a *fence*, a number
//!    that only grows. A host and its keeper refuse a fence older than their newest.
//! 3. The host asks to begin. Until then the fleet may revoke the lock, for example because
//!    another host has failed. Once the fleet has agreed, the host needs no other host.
//! 4. The host takes the steps of `host/change/steps.rs`. If one fails, it reverts to its old
//!    release. If the release was at fault, the fleet rolls back or halts, as its policy says.
//! 5. The host reports that it has changed or reverted, which frees the lock
//!    (`change_reports.rs`). The same log entry can give the lock to the next host (`hand_off`).
//!
//! Guarantees, even if the planner is wrong or two leaders propose at once:
//! - P1: no grant takes a host out of service if more than `max_unavailable` hosts would then be
//!   out. Unhealthy and silent hosts count as out (`capacity.rs`).
//! - P3, P6, P9, P14: the release is migrated, not quarantined, staged, and fits the database.
//! - P5: the lock does not expire, because a silent holder may be out of service. Only the holder's
//!   report, its termination or removal, or `locks break` frees a lock that is in use.
//!
//! Limits:
//! - An operator's `stop`, and a push with downtime, stop all hosts regardless of P1.
//! - Hosts that change *together*, in a blue-green update, may exceed the number of locks. Such a
//!   host stays in service, or declines its grant (`pace.rs`).
//! - A rollback may have more locks (`rollback_parallel`), but P1 still holds. An urgent rollback,
//!   and the start after a downtime, may have any number.
//! - A host that cannot revert is *stuck*. It keeps its lock, so the next host may have to wait.

use crate::{
    HostId, Release, RolloutId,
    fleet::{
        Advance, Availability, EventKind, HostService, MigrationState, Obstacle, Order, Pace,
        PartState, PhaseKind, Purpose, Refusal, Rejection, Rollout, RolloutPhase, Soak,
        UpgradeLock, View, context::ServiceContext, since,
    },
};

impl ServiceContext<'_> {
    /// Gives `host` the upgrade lock, if the rollout is active and it is that host's turn.
    pub(in crate::fleet) fn grant(&mut self, id: RolloutId, host: &HostId) -> Result<(), Refusal> {
        let rollout = self.rollout(id)?;
        let wave = rollout.waves.checked_sub(1);
        let part = rollout.parts.get(host).map(|part| (part.wave, part.state));
        let in_turn = part == Some((wave, PartState::Pending)) && wave.is_some();
        if rollout.phase != RolloutPhase::Rolling
            || self.service.active_id() != Some(id)
            || rollout.paused.is_some()
            || !in_turn
        {
            return Err(Refusal::Outdated {
                assumed: format!("{id} rolls and it is the turn of {host}"),
                actual: format!("{}, wave {wave:?}, part {part:?}", rollout.phase.label()),
            });
        }
        self.view().check_turn(rollout)?;
        self.check_gates(id, Advance::Start)?;
        self.check_gates(id, Advance::Turn)?;
        let to = rollout.target.clone();
        let lock_limit = self.view().upgrade_lock_limit(rollout, self.max_unavailable());
        self.give_upgrade_lock(host, Purpose::Rollout(id), to, lock_limit)?;
        self.set_part(id, host, PartState::Changing);
        self.rollout_mut(id)?.gating.is_held = false;
        Ok(())
    }

    /// Checks the host, the capacity and the release `to`, and then records the lock. At most
    /// `limit` hosts may hold one.
    fn give_upgrade_lock(
        &mut self,
        host: &HostId,
        purpose: Purpose,
        to: Option<Release>,
        limit: u32,
    ) -> Result<(), Refusal> {
        self.check_not_stopped()?;
        // P25: nothing changes while a host's disk is ahead of the log.
        if self.census().has_claims {
            self.view().check_disks(self.name)?;
        }

        let host_service = self.host(host)?;
        let rollout = purpose.rollout().and_then(|id| self.rollout(id).ok());
        // A newer rollout may take over the lock of a stuck host, which needs no further capacity.
        let takes_over = rollout.is_some_and(|rollout| rollout.takes_over(host_service));
        if takes_over {
            self.check_no_system_change(host)?;
        } else {
            self.check_free(host, purpose)?;
            if !self.pace(host_service, purpose).together {
                self.check_budget(host, limit)?;
            }
        }
        if let Some(to) = &to {
            self.check_release(host, to)?;
        }

        // A change of the host's NixOS system takes the locks of its services too.
        if self.name.is_system() {
            return self.give_system_lock(host, purpose, to);
        }
        if takes_over {
            // If the stuck host has been silent, its availability is unknown. It must count as out
            // of service, or the new grant would be revoked for lack of budget.
            self.set_availability(host, Availability::Out);
        }
        self.record_upgrade_lock(host, purpose, to)
    }

    /// Checks that the release is not below the schema floor (P14), not quarantined (P6), migrated
    /// (P3), and staged on the host (P9).
    fn check_release(&self, host: &HostId, release: &Release) -> Result<(), Refusal> {
        self.check_floor(release)?;
        if let Some(quarantine) = self.service.quarantine().get(&release.id) {
            return Err(Refusal::Quarantined {
                release: release.id.clone(),
                reason: quarantine.reason.clone(),
            });
        }
        match self.service.migration(release, host) {
            MigrationState::NotNeeded | MigrationState::Succeeded => (),
            state => {
                return Err(Refusal::NotMigrated {
                    release: release.id.clone(),
                    state: state.label().into(),
                });
            }
        }
        self.service.check_fits(release)?;
        if !self.service.is_staged(host, self.host(host)?, release) {
            return Err(Refusal::NotStaged { host: host.clone(), release: release.id.clone() });
        }
        Ok(())
    }

    /// Gives the upgrade lock to the first eligible host in `next`. The list may be stale. If no
    /// host is eligible, the planner chooses one later.
    pub(in crate::fleet) fn hand_off(&mut self, id: RolloutId, next: &[HostId]) {
        // Only the planner knows whether the alarms are still quiet, and the windows still open.
        let awaits_gates = self
            .rollout(id)
            .is_ok_and(|rollout| rollout.gating.awaits_start || rollout.gating.awaits_wave);
        if (!self.service.policy.alarms.is_empty()
            || (awaits_gates && self.service.policy.is_gated()))
            && self.rollout(id).is_ok_and(|it| !self.service.is_exempt(it))
        {
            return;
        }
        for host in next {
            let is_reachable = self
                .host(host)
                .is_ok_and(|host_service| host_service.availability != Availability::Unknown);
            if is_reachable && self.grant(id, host).is_ok() {
                return;
            }
        }
    }

    /// P7: gives a host the upgrade lock to reach the last completed release, outside any rollout.
    pub(in crate::fleet) fn converge(&mut self, host: &HostId) -> Result<(), Refusal> {
        // P27: a former data host may return with the service running.
        if self.host(host).is_ok_and(|it| it.stands_by && it.awaits_stop()) {
            self.check_no_system_change(host)?;
            return self.record_upgrade_lock(host, Purpose::Converge, None);
        }

        let to = self.service.last_completed().cloned().ok_or(Refusal::NothingBefore)?;
        if self.service.is_down() {
            return Err(Rejection::DownForMigration.into());
        }

        let part = self.service.active_id().and_then(|active| self.part(active, host));
        // A gate can hold the rollout for days, and a new host must serve meanwhile.
        let view = self.view();
        let is_new_at_gate = self.service.active().is_some_and(|active| {
            self.host(host).is_ok_and(|host_service| active.leaves_empty(host, host_service))
                && (active.gating.fired.is_some()
                    || view.companions(active).iter().any(|other| view.is_gated(other)))
        });
        if matches!(part, Some(PartState::Pending | PartState::Changing | PartState::Changed))
            && !is_new_at_gate
        {
            return Err(Refusal::HostNotFree {
                host: host.clone(),
                state: "part of the rollout under way".into(),
            });
        }

        self.check_not_stopped()?;
        self.give_upgrade_lock(
            host,
            Purpose::Converge,
            Some(to),
            self.service.converge_lock_limit(self.host(host)?, self.max_unavailable()),
        )
    }

    /// Gives a host the upgrade lock to leave service, for an operator's drain or stop.
    pub(in crate::fleet) fn park(&mut self, host: &HostId) -> Result<(), Refusal> {
        self.check_park(host)?;
        // A stop replaces the grant of a stuck host. A suspended rollout would wait forever for
        // that change to end.
        if self.level >= since::STOPPED_STUCK_HOSTS
            && let Some(id) =
                self.host(host)?.change.as_ref().and_then(|stuck| stuck.purpose.rollout())
            && self.service.active_id() == Some(id)
        {
            self.requeue_host(id, host);
        }
        let host_service = self.host(host)?;
        let to = host_service.current.clone().filter(|_| !host_service.stands_by);
        self.record_upgrade_lock(host, Purpose::Park, to)
    }

    pub(in crate::fleet) fn check_park(&self, host: &HostId) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        if host_service.claim().is_some() {
            return Err(
                Obstacle::DiskAhead { service: self.name.clone(), host: host.clone() }.into()
            );
        }
        if self.service.stopped().is_some() && host_service.awaits_stop() {
            return Ok(());
        }
        if host_service.parked.is_none() {
            return Err(Rejection::DrainNotRequested { host: host.clone() }.into());
        }
        self.check_free(host, Purpose::Park)?;
        self.check_budget(host, self.max_unavailable())
    }

    fn pace(&self, host_service: &HostService, purpose: Purpose) -> Pace {
        let view = self.view();
        match purpose.rollout().and_then(|id| self.rollout(id).ok()) {
            Some(rollout) => view.pace(rollout, rollout.waves.saturating_sub(1), host_service),
            None if view.changes_together() => Pace { together: false, soak: Soak::Policy },
            None => Pace::default(),
        }
    }

    /// Records the host's upgrade lock under a new fence. The caller has made the checks.
    pub(in crate::fleet) fn record_upgrade_lock(
        &mut self,
        host: &HostId,
        purpose: Purpose,
        to: Option<Release>,
    ) -> Result<(), Refusal> {
        let fence = self.writer.fence();
        let host_service = self.host(host)?;
        let rollout = purpose.rollout().and_then(|id| self.rollout(id).ok());
        let order = match purpose {
            Purpose::Park | Purpose::System => Order::Replace,
            Purpose::Rollout(_) | Purpose::Converge => {
                self.view().order(host_service, rollout, to.as_ref())
            }
        };
        let first_overlap = self.is_first_overlap(host_service, order);
        let pace = self.pace(host_service, purpose);
        let compares_ports = host_service.declaration.beside_fallback
            && !order.replaces()
            && rollout.is_some_and(Rollout::tests_overlap);

        let census = self.shared_census.map(|census| census.with_holder(host_service));
        self.remember_stuck_target(host)?;
        let host_service = self.host_mut(host)?;
        let from = host_service.current.clone();
        let phase = PhaseKind::Granted;
        let release = to.as_ref().map(|release| release.id.clone());
        host_service.change = Some(UpgradeLock {
            fence,
            purpose,
            to,
            from,
            phase,
            revert: false,
            order,
            first_overlap,
            ran_twice: false,
            pace,
            compares_ports,
        });
        self.shared_census = census;

        self.emit(purpose.rollout(), Some(host), EventKind::Granted { fence, to: release });
        if pace.together {
            self.revoke_over_budget();
        }
        Ok(())
    }

    /// Call this before a host loses its upgrade lock. If the host is stuck, that lock is the only
    /// record of a release that it may still run.
    pub(super) fn remember_stuck_target(&mut self, host: &HostId) -> Result<(), Refusal> {
        if self.level < since::REPLACED_STUCK_CHANGES
            || self.name.is_system()
            || !self.host(host)?.is_stuck()
        {
            return Ok(());
        }
        let host_service = self.host_mut(host)?;
        let target = host_service.change.as_ref().and_then(|stuck| stuck.to.clone());
        let earlier = host_service.leftover.take();
        host_service.leftover = earlier.into_iter().chain(target).min_by_key(Release::generation);
        Ok(())
    }

    /// Checks that the host holds no upgrade lock yet. Unless the lock is for a drain or a stop,
    /// the host must not be excluded, drained or standing by either.
    fn check_free(&self, host: &HostId, purpose: Purpose) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        let state = match (&host_service.change, &host_service.excluded, &host_service.parked) {
            (Some(change), _, _) => format!("{} already", change.phase.as_str()),
            (None, Some(_), _) if purpose != Purpose::Park => "excluded".into(),
            (None, _, Some(_)) if purpose != Purpose::Park => "drained for maintenance".into(),
            _ if host_service.stands_by && purpose != Purpose::Park => "standing by".into(),
            _ => return self.check_no_system_change(host),
        };
        Err(Refusal::HostNotFree { host: host.clone(), state })
    }
}

impl Rollout {
    /// Whether the host has had its turn, and so gets no further grant.
    pub(crate) fn is_done_with(&self, host: &HostId) -> bool {
        self.parts
            .get(host)
            .is_some_and(|part| matches!(part.state, PartState::Changed | PartState::Failed))
    }

    /// Whether this rollout may replace the change that the host is stuck in. The host keeps its
    /// upgrade lock, so P1 holds.
    pub(crate) fn takes_over(&self, host_service: &HostService) -> bool {
        let is_other_change = host_service
            .change
            .as_ref()
            .is_some_and(|change| change.purpose.rollout() != Some(self.id));
        // `intent` is recorded from fleet level 4 on, so a rollout from before that level never
        // takes over.
        self.intent.is_some()
            && !self.is_undo()
            && !self.service.is_system()
            && host_service.is_stuck()
            && is_other_change
            && host_service.is_included()
    }
}

impl View<'_> {
    /// Whether any host is stuck, either in a change of this rollout or after the rollout has
    /// finished with that host.
    pub(in crate::fleet) fn has_stuck_host(&self, rollout: &Rollout) -> bool {
        !rollout.service.is_system()
            && self.included_hosts(&rollout.service).any(|(host, host_service)| {
                let change =
                    host_service.change.as_ref().filter(|change| change.phase == PhaseKind::Stuck);
                change.is_some_and(|change| {
                    change.purpose.rollout() == Some(rollout.id) || rollout.is_done_with(host)
                })
            })
    }
}
