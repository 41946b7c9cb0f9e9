//! Grants slots. Every grant is checked here against P1, P3, P6 and P9, regardless of its proposer.

use crate::{
    HostId, Release, RolloutId,
    fleet::{
        Advance, Availability, Change, EventKind, HostService, MigrationState, Obstacle, Order,
        Pace, PartState, PhaseKind, Purpose, Refusal, Rejection, Rollout, RolloutPhase, Soak, View,
        context::ServiceContext, since,
    },
};

impl Rollout {
    /// Whether the host has had its turn, and so gets no further grant.
    pub(crate) fn is_done_with(&self, host: &HostId) -> bool {
        self.parts
            .get(host)
            .is_some_and(|part| matches!(part.state, PartState::Changed | PartState::Failed))
    }

    /// Whether this rollout may replace the change that the host is stuck in. The host keeps its
    /// slot, so P1 holds.
    pub(crate) fn takes_over(&self, host_service: &HostService) -> bool {
        let is_other_change = host_service
            .change
            .as_ref()
            .is_some_and(|change| change.purpose.rollout() != Some(self.id));
        // `intent` is recorded from fleet level 4 on, so this excludes rollouts from before that
        // level.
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

impl ServiceContext<'_> {
    /// Grants a slot for the host's part of a rollout.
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
        let slots = self.view().slot_limit(rollout, self.max_unavailable());
        self.give_slot(host, Purpose::Rollout(id), to, slots)?;
        self.set_part(id, host, PartState::Changing);
        self.rollout_mut(id)?.gating.is_held = false;
        Ok(())
    }

    /// Grants a slot to the first eligible host in `next`. The list may be stale; if none is
    /// eligible, the planner decides.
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

    /// P7: grants a slot that moves a host to the last completed release, outside any rollout.
    pub(in crate::fleet) fn converge(&mut self, host: &HostId) -> Result<(), Refusal> {
        // P27: a former data host may return with the service running.
        if self.host(host).is_ok_and(|it| it.stands_by && it.awaits_stop()) {
            self.check_no_system_change(host)?;
            return self.record_slot(host, Purpose::Converge, None);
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
        self.give_slot(
            host,
            Purpose::Converge,
            Some(to),
            self.service.converge_slots(self.host(host)?, self.max_unavailable()),
        )
    }

    /// Grants a slot to leave service for a drain or a stop.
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
        self.record_slot(host, Purpose::Park, to)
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

    fn give_slot(
        &mut self,
        host: &HostId,
        purpose: Purpose,
        to: Option<Release>,
        limit: u32,
    ) -> Result<(), Refusal> {
        self.check_not_stopped()?;
        if self.census().has_claims {
            self.view().check_disks(self.name)?;
        }

        let host_service = self.host(host)?;
        let rollout = purpose.rollout().and_then(|id| self.rollout(id).ok());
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

        if self.name.is_system() {
            return self.give_host_slot(host, purpose, to);
        }
        if takes_over {
            // If the stuck host has been silent, its availability is unknown. Mark it as out of
            // service, or the new grant would be revoked for lack of budget.
            self.set_availability(host, Availability::Out);
        }
        self.record_slot(host, purpose, to)
    }

    fn pace(&self, host_service: &HostService, purpose: Purpose) -> Pace {
        let view = self.view();
        match purpose.rollout().and_then(|id| self.rollout(id).ok()) {
            Some(rollout) => view.pace(rollout, rollout.waves.saturating_sub(1), host_service),
            None if view.changes_together() => Pace { together: false, soak: Soak::Policy },
            None => Pace::default(),
        }
    }

    pub(in crate::fleet) fn record_slot(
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

        let census = self.shared_census.map(|census| census.with_slot(host_service));
        let host_service = self.host_mut(host)?;
        let from = host_service.current.clone();
        let phase = PhaseKind::Granted;
        let release = to.as_ref().map(|release| release.id.clone());
        host_service.change = Some(Change {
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

    /// P3, P6, P9 and P14: migrated, not quarantined, staged, and not below the floor.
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
}
