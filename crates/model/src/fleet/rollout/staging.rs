//! Records which releases the hosts have staged, and ends a rollout's *staging* phase.

use std::sync::Arc;

use crate::{
    HostId, ReleaseId, RolloutId,
    fleet::{
        Advance, Availability, EventKind, PartState, Refusal, Rejection, RolloutPhase,
        context::ServiceContext, since,
    },
};

const STAGING_ERRORS_KEPT: usize = 16;

impl ServiceContext<'_> {
    pub(in crate::fleet) fn on_staged(
        &mut self,
        host: &HostId,
        release: &ReleaseId,
    ) -> Result<(), Refusal> {
        let host_service = self.host_mut(host)?;
        host_service.staging_errors.remove(release);
        if host_service.staged.insert(release.clone()) {
            let rollout = self.rollout_with(release);
            self.emit(rollout, Some(host), EventKind::Staged { release: release.clone() });
        }
        Ok(())
    }

    pub(in crate::fleet) fn on_not_staged(
        &mut self,
        host: &HostId,
        release: &ReleaseId,
        reason: &str,
    ) -> Result<(), Refusal> {
        let host_service = self.host_mut(host)?;
        let was_staged = host_service.staged.remove(release);
        let before = host_service.staging_errors.insert(release.clone(), reason.to_owned());
        // Errors of obsolete releases would otherwise accumulate.
        while host_service.staging_errors.len() > STAGING_ERRORS_KEPT {
            host_service.staging_errors.pop_first();
        }
        if was_staged || before.as_deref() != Some(reason) {
            let rollout = self.rollout_with(release);
            let kind = EventKind::NotStaged { release: release.clone(), reason: reason.to_owned() };
            self.emit(rollout, Some(host), kind);
        }
        Ok(())
    }

    /// P9: ends staging if every participating host has the release. Only hosts recorded as silent
    /// may be dropped.
    pub(in crate::fleet) fn end_staging(
        &mut self,
        id: RolloutId,
        dropped: &[HostId],
    ) -> Result<(), Refusal> {
        self.check_phase(id, &RolloutPhase::Staging)?;
        self.check_gates(id, Advance::Start)?;
        let rollout = self.rollout(id)?;
        let target = rollout.target.clone();

        let mut has_hosts = false;
        for (host, part) in &rollout.parts {
            if part.state == PartState::Dropped {
                continue;
            }
            let host_service = self.host(host)?;
            if dropped.contains(host) {
                if host_service.availability != Availability::Unknown {
                    return Err(Refusal::HostNotFree {
                        host: host.clone(),
                        state: "not silent".into(),
                    });
                }
                continue;
            }
            has_hosts = true;
            if let Some(target) =
                target.as_ref().filter(|target| !self.service.is_staged(host, host_service, target))
            {
                return Err(Refusal::NotStaged { host: host.clone(), release: target.id.clone() });
            }
        }
        if !has_hosts {
            return Err(Rejection::NoHostsLeft.into());
        }

        if self.service.active_id() != Some(id) {
            self.take_over(id)?;
        }
        self.drop_silent_hosts(id, dropped);

        self.review_downtime(id);
        if self.level >= since::JOINT_DOWNTIME_REVIEWS && !self.rollout(id)?.downtime.requested {
            // The push's other services may have ended their staging before that migration ran.
            let _ = self.for_joint(id, |context| {
                context.review_downtime(id);
                Ok(())
            });
        }
        let migrates = self.rollout(id)?.downtime.requested
            || target.is_some_and(|target| {
                self.has_to_migrate(id, &target) || self.view().check_contracted(&target).is_err()
            });
        self.set_phase(id, if migrates { RolloutPhase::Migrating } else { RolloutPhase::Rolling });
        self.halt_on_unknown_migration(id);
        Ok(())
    }

    fn drop_silent_hosts(&mut self, id: RolloutId, dropped: &[HostId]) {
        for host in dropped {
            if self.part(id, host).is_none_or(|part| part == PartState::Dropped) {
                continue;
            }
            self.set_part(id, host, PartState::Dropped);
            self.emit(
                Some(id),
                Some(host),
                EventKind::Dropped { reason: "silent until the staging deadline".into() },
            );
        }
    }

    /// P9: clears the staged flag of releases that hosts need not keep, as those can be
    /// garbage-collected at any time.
    pub(in crate::fleet) fn prune_staged(&mut self) {
        let wanted: Vec<ReleaseId> =
            self.service.wanted_releases().into_iter().map(|release| release.id.clone()).collect();
        for record in self.hosts.values_mut() {
            let Some(host_service) = record.services.get(self.name) else { continue };
            let changing =
                host_service.change.iter().flat_map(|change| [&change.to, &change.from]).flatten();
            let in_use: Vec<&ReleaseId> =
                changing.chain(&host_service.current).map(|release| &release.id).collect();
            let is_needed =
                |release: &&ReleaseId| wanted.contains(release) || in_use.contains(release);
            if host_service.staged.iter().all(|release| is_needed(&release)) {
                continue;
            }
            let staged = host_service.staged.iter().filter(is_needed).cloned().collect();
            if let Some(host_service) = Arc::make_mut(record).services.get_mut(self.name) {
                host_service.staged = staged;
            }
        }
    }
}
