//! The operator's part after a recovery, once the faults have ended.

use model::{
    fleet::{MigrationState, MissingSecrets, Request, Verdict},
    planner::HoldReason,
};

use crate::{ServiceIndex, world::World};

impl World {
    pub(in crate::world) fn resolve_recovery_holds(&mut self) {
        for service in 0..self.services.len() {
            self.resolve_unknown_migrations(service);
            let lacks_secrets = self.holds(service).any(|hold| {
                matches!(hold.why, HoldReason::Secrets { missing: MissingSecrets::Outdated, .. })
            });
            if lacks_secrets {
                self.send_request(service, Request::Abort { leave: true });
                self.set_secret(&[service], false, false);
            }
        }
    }

    /// Resolves what `migration show` lists as unknown, as the guide says to after a recovery.
    fn resolve_unknown_migrations(&mut self, service: ServiceIndex) {
        let Some(record) = self.service_record(service) else { return };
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
