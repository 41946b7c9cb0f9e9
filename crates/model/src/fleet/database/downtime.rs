//! Rollouts that stop all hosts before they migrate. A host is stopped by a grant without a target
//! release, so it stays stopped across a reboot.

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Release, RolloutId,
    fleet::{
        Advance, Availability, HostService, MigrationState, Part, PartState, Purpose, Refusal,
        Rejection, Rollout, RolloutPhase, Service, UpgradeLock, View, context::ServiceContext,
        since,
    },
};

/// A rollout's downtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Downtime {
    /// The rollout stops all hosts during its *migrating* phase.
    pub requested: bool,
    /// Requested by the push rather than the policy, so the downtime applies even without a
    /// migration.
    pub forced: bool,
    /// Hosts were stopped, by this rollout or by one that it supersedes or rolls back.
    pub stopped: bool,
    /// A migration without `[schema]` was granted during the downtime, so only an operator may
    /// roll back.
    pub irreversible: bool,
    /// The earlier push that needs the downtime. This release probably has its migration too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_from: Option<RolloutId>,
}

impl Downtime {
    /// Whether this push or an earlier one asked for the downtime, rather than a policy.
    pub(in crate::fleet) fn is_from_push(self) -> bool {
        self.forced || self.inherited_from.is_some()
    }
}

impl UpgradeLock {
    /// Whether this change only stops the service, as during a downtime.
    pub(in crate::fleet) fn is_stop(&self) -> bool {
        self.purpose == Purpose::Converge && self.to.is_none()
    }
}

impl Rollout {
    /// Whether the host is stopped or stuck, counts against the budget, and would otherwise have to
    /// wait for a later wave.
    pub(crate) fn may_swap_in(&self, host: &HostId, host_service: &HostService) -> bool {
        let waits = match self.parts.get(host) {
            None | Some(Part { state: PartState::Dropped, .. }) => {
                self.downtime.stopped && !self.accepts_joiners() && !self.is_undo()
            }
            Some(part) => *part == Part { wave: None, state: PartState::Pending },
        };
        let is_stopped =
            host_service.current.is_none() && host_service.availability == Availability::Out;
        let is_free = is_stopped && host_service.change.is_none() && host_service.parked.is_none();
        host_service.counts_toward_capacity()
            && if self.takes_over(host_service) {
                waits || !self.has_host(host)
            } else {
                waits && is_free
            }
    }
}

impl Service {
    /// Whether hosts were stopped for the active rollout. Those hosts may start only its target
    /// release.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.active().is_some_and(|active| active.downtime.stopped && !active.is_undo())
    }

    /// Whether a downtime keeps a drained host from starting `release` again.
    pub(in crate::fleet) fn keeps_down(&self, release: &Release) -> bool {
        let is_starting = |it: &Rollout| {
            it.target.as_ref() == Some(release) && (it.waves > 0 || !it.downtime.requested)
        };
        self.is_down() && !self.active().is_some_and(is_starting)
    }

    /// Whether the active rollout is taking all hosts out of service: an exception to P1.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.active().is_some_and(|active| {
            active.downtime.requested && active.phase == RolloutPhase::Migrating
        })
    }

    /// Whether a failure may start the rollback of this rollout.
    pub(crate) fn may_undo(&self, rollout: &Rollout) -> bool {
        rollout.before.as_ref().is_none_or(|before| {
            self.allows(before)
                && !self.is_migration_undone(before)
                && !rollout.downtime.irreversible
                && !self.may_be_broken(before)
        })
    }

    /// The slot limit for a host that returns to the completed release outside a rollout. There is
    /// no limit for hosts that a downtime has stopped, so they all start together, even if a
    /// drained host holds the only slot.
    pub(crate) fn converge_lock_limit(
        &self,
        host_service: &HostService,
        max_unavailable: u32,
    ) -> u32 {
        let newest = self.rollouts().values().next_back().map(AsRef::as_ref);
        let had_downtime = self.active().into_iter().chain(newest).any(|it| it.downtime.requested);
        if had_downtime && host_service.current.is_none() { u32::MAX } else { max_unavailable }
    }

    /// Whether an earlier run of the migration needs an operator's verdict. No host is stopped
    /// until the verdict is given.
    pub(crate) fn awaits_verdict(&self, release: &Release) -> bool {
        self.migrations().get(&release.id).is_some_and(|it| {
            matches!(it.fleet, MigrationState::Failed { .. } | MigrationState::Unknown { .. })
        })
    }
}

impl View<'_> {
    /// The push whose `--downtime` a new push to `service` must take over, because its migration
    /// has yet to run.
    pub(in crate::fleet) fn pending_downtime(&self, service: &Service) -> Option<RolloutId> {
        let is_pending = |it: &&Rollout| {
            let Some(target) = &it.target else { return false };
            // After a failure in the downtime, the next push finds the hosts stopped.
            let has_failed = it.downtime.stopped && service.awaits_verdict(target);
            it.downtime.is_from_push()
                && service.will_migrate(target)
                && !has_failed
                && !self.is_downtime_obsolete(it)
        };
        // A new push always replaces the queued one, so that one's migration never runs.
        match service.next().filter(is_pending) {
            Some(next) => next.downtime.inherited_from.or(Some(next.id)),
            None => service.active().filter(is_pending).map(|active| active.id),
        }
    }

    /// Whether the push from which the rollout inherited its downtime has migrated after all.
    fn is_downtime_obsolete(&self, rollout: &Rollout) -> bool {
        let Some(earlier) = rollout.downtime.inherited_from else { return false };
        self.database_services().any(|(_, service)| {
            let target = service.rollouts().get(&earlier).and_then(|it| it.target.as_ref());
            target.is_some_and(|target| !service.will_migrate(target))
        })
    }
}

impl ServiceContext<'_> {
    /// Runs `work` for the rollout and its companions: the rollouts of other services that stop and
    /// migrate with it.
    pub(in crate::fleet) fn for_companions(
        &mut self,
        id: RolloutId,
        mut work: impl FnMut(&mut Self, RolloutId),
    ) {
        let Ok(rollout) = self.rollout(id) else { return };
        let companions: Vec<_> =
            self.view().companions(rollout).iter().map(|it| (it.service.clone(), it.id)).collect();
        for (name, id) in companions {
            let _ = self.switch_to(&name, |context| work(context, id));
        }
    }

    pub(in crate::fleet) fn stop_host(
        &mut self,
        id: RolloutId,
        host: &HostId,
    ) -> Result<(), Refusal> {
        if self.service.active_id() != Some(id)
            || !self.service.is_stopping()
            || !self.host(host)?.awaits_stop()
        {
            return Err(Rejection::NotStopping { rollout: id, host: host.clone() }.into());
        }
        if self
            .rollout(id)?
            .target
            .as_ref()
            .is_some_and(|target| self.service.awaits_verdict(target))
        {
            return Err(Rejection::MigrationAwaitsVerdict.into());
        }
        self.view().check_stop(self.rollout(id)?)?;
        self.check_gates(id, Advance::Start)?;
        self.mark_started(id);
        self.disarm_for_downtime(id);
        self.rollout_mut(id)?.downtime.stopped = true;
        // All hosts will stop, so the fleet is no longer mixed.
        self.service.rollouts.end_mixed();
        self.record_upgrade_lock(host, Purpose::Converge, None)?;
        self.revoke_over_budget();
        Ok(())
    }

    pub(in crate::fleet) fn swap_in(
        &mut self,
        id: RolloutId,
        host: &HostId,
        replaces: &HostId,
    ) -> Result<(), Refusal> {
        let rollout = self.rollout(id)?;
        let pending_in_wave =
            Part { wave: Some(rollout.waves.saturating_sub(1)), state: PartState::Pending };
        if self.level < since::DATABASES
            || rollout.phase != RolloutPhase::Rolling
            || rollout.parts.get(replaces) != Some(&pending_in_wave)
            || !rollout.may_swap_in(host, self.host(host)?)
        {
            return Err(
                Rejection::CannotSwap { host: host.clone(), replaces: replaces.clone() }.into()
            );
        }
        let parts = &mut self.rollout_mut(id)?.parts;
        parts.insert(replaces.clone(), Part { wave: None, state: PartState::Pending });
        parts.insert(host.clone(), pending_in_wave);
        self.touch();
        Ok(())
    }

    /// Starts a downtime that was skipped because all hosts had been dropped. Called when the
    /// rollout adopts a host.
    pub(in crate::fleet) fn resume_downtime(&mut self, id: RolloutId) {
        let is_due = self.rollout(id).is_ok_and(|it| {
            it.downtime.requested
                && !it.downtime.stopped
                && it.phase == RolloutPhase::Rolling
                && it.waves == 0
                && it.target.as_ref().is_some_and(|target| self.service.will_migrate(target))
        });
        if is_due {
            self.set_phase(id, RolloutPhase::Migrating);
        }
    }

    /// Cancels a downtime that the push itself did not ask for, if the migration that needed it has
    /// succeeded since the push.
    pub(in crate::fleet) fn review_downtime(&mut self, id: RolloutId) {
        let is_needed = self.rollout(id).is_ok_and(|it| {
            it.target.as_ref().is_some_and(|target| self.service.will_migrate(target))
                && !self.view().is_downtime_obsolete(it)
        });
        if let Ok(Rollout { downtime, .. }) = self.rollout_mut(id)
            && !downtime.forced
            && !is_needed
        {
            downtime.requested = false;
            downtime.inherited_from = None;
        }
    }

    /// Makes an inherited downtime the rollout's own, when a push with `--downtime` joins it.
    pub(in crate::fleet) fn confirm_downtime(&mut self, id: RolloutId) {
        if let Ok(Rollout { downtime, .. }) = self.rollout_mut(id)
            && downtime.inherited_from.take().is_some()
        {
            downtime.forced = true;
        }
    }

    /// Resets the progress of hosts that already had the release. The downtime stopped them too, so
    /// they must restart.
    pub(in crate::fleet) fn reopen_parts(&mut self, id: RolloutId) -> Result<(), Refusal> {
        let rollout = self.rollout(id)?;
        let mut fresh_parts = self.initial_parts(rollout.target.as_ref(), rollout.kind);
        for (host, part) in
            self.rollout_mut(id)?.parts.iter_mut().filter(|(_, it)| it.state == PartState::Changed)
        {
            *part =
                fresh_parts.remove(host).unwrap_or(Part { wave: None, state: PartState::Dropped });
        }
        Ok(())
    }

    /// Records the downtime in the rollout and its companions when the migration of `release` is
    /// granted.
    pub(in crate::fleet) fn commit_downtime(&mut self, release: &Release) {
        let Some(rollout) = self.rollout_to(&release.id).filter(|it| it.downtime.requested) else {
            return;
        };
        let irreversible = release.generation() == 0;
        self.for_companions(rollout.id, |context, id| context.record_downtime(id, irreversible));
        if self.level < since::MIGRATION_RISKS {
            return;
        }

        // A joint push that is still queued elsewhere is no companion, but must stay down too.
        self.for_partners(|partner| {
            if let Some(rollout) = partner.rollout_to(&release.id)
                && rollout.downtime.requested
                && (rollout.downtime.is_from_push()
                    || partner.view().stops_to_migrate((partner.name, partner.service), &[]))
            {
                partner.record_downtime(rollout.id, irreversible);
            }
        });
    }

    fn record_downtime(&mut self, id: RolloutId, irreversible: bool) {
        if let Ok(Rollout { downtime, .. }) = self.rollout_mut(id) {
            downtime.stopped = true;
            downtime.irreversible |= irreversible;
        }
        if self.level >= since::MIGRATION_RISKS {
            self.service.derive_broken();
        }

        // A drained host must not return with its old release, however late it is admitted.
        let parked = self.members().filter(|(_, it)| it.is_parked());
        for host in parked.map(|(host, _)| host.clone()).collect::<Vec<_>>() {
            if let Ok(HostService { change: Some(change), .. }) = self.host_mut(&host) {
                change.to = None;
            }
        }
        self.touch();
    }

    /// Drops all hosts after a failed backup, so that they return to the completed release.
    /// `resume` adds them again.
    pub(super) fn end_downtime(&mut self, id: RolloutId) {
        let may_return = self
            .rollout(id)
            .is_ok_and(|it| it.downtime.stopped && it.waves == 0 && self.service.may_undo(it));
        if let Some(rollout) = self.rollout_mut(id).ok().filter(|_| may_return) {
            rollout.downtime.stopped = false;
            rollout.parts.values_mut().for_each(|part| part.state = PartState::Dropped);
        }
    }

    /// Transfers the stopped hosts of `from` to the rollout that replaces it.
    pub(in crate::fleet) fn inherit_downtime(&mut self, from: RolloutId, to: RolloutId) {
        let Downtime { stopped, irreversible, .. } =
            self.service.rollouts().get(&from).map(|it| it.downtime).unwrap_or_default();
        if let Ok(Rollout { downtime, .. }) = self.rollout_mut(to) {
            *downtime = Downtime { stopped, irreversible, ..*downtime };
        }
    }
}
