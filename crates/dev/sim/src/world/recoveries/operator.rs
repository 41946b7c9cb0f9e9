//! The operator's part after a recovery.

use model::{
    advice::Remedy,
    fleet::{MigrationState, MissingSecrets, Mutation, Obstacle, Request, Revert, Verdict},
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

    /// Restarts the service if a host is stuck without a slot, although its release is good.
    fn restart_stuck_hosts(&mut self, service: ServiceIndex) {
        let is_stuck = |host: HostIndex| {
            let ledger = &self.hosts[host].disks[service].ledger;
            ledger.change.as_ref().is_some_and(|change| change.is_stuck())
                && !self.host_is_settled(host, service)
        };
        let needs_restart = self.holds(service).any(|hold| hold.restartable && matches!(&hold.why, HoldReason::HostFailed { host, .. } if is_stuck(self.names[host])));
        if needs_restart {
            self.send_request(service, Request::Restart);
        }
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
            let lacks_secrets = self.holds(service).any(|hold| {
                matches!(hold.why, HoldReason::Secrets { missing: MissingSecrets::Outdated, .. })
            });
            if lacks_secrets {
                self.send_request(service, Request::Abort { leave: true });
                self.set_secret(&[service], false, false);
            }
        }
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
