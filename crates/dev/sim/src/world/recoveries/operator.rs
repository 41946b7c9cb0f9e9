//! The operator's part after a recovery.

use model::{
    advice::Remedy,
    fleet::{
        MigrationState, MissingSecrets, Mutation, Obstacle, Request, Revert, SecretsChange, Verdict,
    },
    planner::HoldReason,
};

use super::admin;
use crate::{HostIndex, ServiceIndex, world::World};

impl World {
    /// Follows one of the remedies for a disk that is ahead of the log, most often the first.
    pub(super) fn answer_claims(&mut self) {
        let hold = (0..self.services.len())
            .flat_map(|service| self.holds(service))
            .find(|hold| matches!(hold.why, HoldReason::DiskAhead { .. }));
        let Some(advice) = hold.map(|hold| hold.ends_when()) else { return };
        let position = self.rng.pick(&[0, 0, 0, 1, 2]) % advice.remedies().count();
        match advice.remedies().nth(position).cloned() {
            Some(Remedy::Choose(disk)) => {
                self.hit_recovery(if disk.is_some() { "choose a disk" } else { "choose the log" });
                self.send_as_client(Mutation::Choose { disk, by: admin() }, None);
            }
            Some(Remedy::Exclude(Some(host), None)) => {
                self.hit_recovery("exclude a disk");
                for service in 0..self.services.len() {
                    self.send_request(service, Request::Exclude { host: host.clone() });
                }
            }
            other => unreachable!("unexpected remedy: {other:?}"),
        }
    }

    /// Rolls back to a release that a migration may have broken, if the advice offers that.
    fn accept_broken_release(&mut self, service: ServiceIndex) {
        let hold = self.holds(service).find(|hold| {
            matches!(
                hold.why,
                HoldReason::SchemaMismatch { obstacle: Obstacle::MayBeBroken { .. }, .. }
            )
        });
        let Some(advice) = hold.map(|hold| hold.ends_when()) else { return };
        for remedy in advice.remedies() {
            if let Remedy::RollBack(to, _) = remedy {
                self.send_request(
                    service,
                    Request::Revert(Revert { to: Some(to.clone()), ..Revert::default() }),
                );
            }
        }
    }

    /// Gives another try to a host that is stuck without a slot. An adoption leaves hosts with
    /// different releases alone until a push.
    fn restart_stuck_hosts(&mut self, service: ServiceIndex) {
        let is_stuck = |host: HostIndex| {
            let ledger = &self.hosts[host].disks[service].ledger;
            let completed = self.service_record(service).and_then(|it| it.last_completed());
            let recorded = self
                .fleet
                .hosts
                .get(&self.hosts[host].name)
                .and_then(|it| it.services.get(&self.services[service]));
            let running = ledger.serving.as_ref().or(recorded.and_then(|it| it.current.as_ref()));
            let failed = recorded.and_then(|it| it.failed.as_ref()).map(|(release, _)| release);
            let would_fail_again = completed.is_some_and(|release| {
                (running == Some(release) || failed == Some(&release.id))
                    && self.release_spec(service, &release.id).defect_on(host).is_some()
            });
            self.has_disk(host)
                && !would_fail_again
                && ledger.change.as_ref().is_some_and(|change| change.is_stuck())
                && !self.host_is_settled(host, service)
        };
        let Some(record) = self.service_record(service) else { return };
        if record.active().is_some() || !(0..self.hosts.len()).any(is_stuck) {
            return;
        }

        // The operator learns of such a host only from a hold.
        if record.is_mixed() && self.holds(service).next().is_none() {
            return;
        }

        let request = match record.last_completed() {
            Some(release) if record.is_mixed() => Request::Push {
                release: release.clone(),
                policy: None,
                provenance: Default::default(),
                options: Default::default(),
            },
            _ => Request::Restart,
        };
        self.send_request(service, request);
    }

    /// The faults have ended.
    pub(in crate::world) fn resolve_recovery_holds(&mut self) {
        self.answer_claims();
        for service in 0..self.services.len() {
            self.accept_broken_release(service);
            if self.recoveries.has_gap {
                self.restart_stuck_hosts(service);
            }
            if self.scenario.has_jobs || self.scenario.has_recoveries {
                self.resolve_unknown_migrations(service);
            }
            let active = self.service_record(service).and_then(|record| record.active_id());
            let lacks_secrets = self.holds(service).any(|hold| {
                hold.rollout == active
                    && matches!(
                        hold.why,
                        HoldReason::Secrets { missing: MissingSecrets::Outdated, .. }
                    )
            });
            if lacks_secrets {
                self.send_request(service, Request::Abort { leave: true });
                // A stopped service takes the secrets without a restart. The next round starts it.
                if self.cannot_roll_out_secrets(service) {
                    self.send_request(service, Request::Stop);
                }
                let discard = SecretsChange { discard_staged: true, ..SecretsChange::default() };
                self.send_request(service, Request::ChangeSecrets(discard));
                self.set_secret(&[service], false, false);
            }
        }
    }

    /// Whether a change of secrets has failed on the completed release, which is faulty.
    fn cannot_roll_out_secrets(&self, service: ServiceIndex) -> bool {
        let Some(record) = self.service_record(service) else { return false };
        let Some(completed) = record.last_completed() else { return false };
        let spec = self.release_spec(service, &completed.id);
        let last_change = record.rollouts().values().rfind(|it| it.changes_secrets());
        last_change.is_some_and(|it| !it.failures.is_empty())
            && (0..self.hosts.len()).any(|host| spec.defect_on(host).is_some())
    }

    /// Resolves what `migration show` lists as unknown, because jobs can wait for that.
    fn resolve_unknown_migrations(&mut self, service: ServiceIndex) {
        let Some(record) = self.service_record(service) else { return };
        if record.active().is_some() && !self.recoveries.has_gap {
            return;
        }
        let unknown = record.migrations().iter().filter(|(_, migrations)| {
            migrations.states().any(|(_, state)| matches!(state, MigrationState::Unknown { .. }))
        });
        for release in unknown.map(|(release, _)| release.clone()).collect::<Vec<_>>() {
            self.send_request(
                service,
                Request::ResolveMigration { release, verdict: Verdict::Retry },
            );
        }
    }
}
