//! Plans the migrating phase: chooses when, and to which host, the migration lock is granted.
//!
//! The planner only proposes a `Step`, or records a *hold*, which says why the rollout waits.
//! `fleet/database/migration/lock.rs` checks each grant again, and describes the whole flow.

use super::{HoldReason, ServicePlanner};
use crate::{
    HostId, Release,
    fleet::{MigrationState, PartState, Rollout, Step, Task},
    policy::MigratePer,
};

impl ServicePlanner<'_> {
    /// Proposes the migration lock for a host, or ends the phase once all hosts may start the
    /// release.
    pub(super) fn migrate(&mut self, rollout: &Rollout) {
        let Some(target) = &rollout.target else { return };
        let is_ready = self.may_start(rollout)
            && self.is_unblocked(Some(rollout), self.view.check_contracted(target))
            && (!rollout.downtime.requested || self.stop_all(rollout, target));
        if !is_ready {
            return;
        }

        let pending = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending);
        let (silent, hosts): (Vec<&HostId>, Vec<&HostId>) =
            pending.map(|(host, _)| host).partition(|host| self.is_silent(host));
        if hosts.is_empty() && !silent.is_empty() {
            for host in silent {
                self.hold(
                    Some(rollout),
                    HoldReason::HostSilent { host: host.clone(), holds_slot: false },
                );
            }
            return;
        }

        // An excluded host may still migrate. The other services of a joint push wait for it, so
        // this one must name it.
        if let Some(lock) = self.service.migration_lock()
            && hosts.is_empty()
            && !rollout.joint.is_empty()
        {
            return self.hold(Some(rollout), self.why_locked(&lock.host));
        }

        let done = hosts.iter().all(|host| self.service.migration(target, host).allows_start());
        if done {
            self.steps.push(Step::EndMigrating { rollout: rollout.id });
            return;
        }
        if !self.is_unblocked(Some(rollout), self.check_migrator(rollout)) {
            return;
        }

        let eligible: Vec<&HostId> = hosts
            .iter()
            .copied()
            .filter(|host| self.check_backs_up(host, target).is_ok())
            .collect();
        for host in if eligible.is_empty() { hosts } else { eligible } {
            self.migrate_on(Some(rollout), host, target);
        }
    }

    /// Returns whether the host may start the release. If a migration must finish first, grants the
    /// migration lock or records a hold.
    pub(super) fn migrate_on(
        &mut self,
        rollout: Option<&Rollout>,
        host: &HostId,
        release: &Release,
    ) -> bool {
        let state = self.service.migration(release, host);
        let why = match &state {
            MigrationState::NotNeeded | MigrationState::Succeeded => return true,
            MigrationState::Never => {
                self.grant_lock(rollout, &self.migrator_for(host, release), release);
                return false;
            }
            MigrationState::Running { host, .. } => self.why_locked(host),
            MigrationState::Failed { .. } => {
                HoldReason::MigrationFailed { host: host.clone(), release: release.id.clone() }
            }
            MigrationState::Unknown { host, .. } => HoldReason::MigrationUnknown {
                host: host.clone(),
                release: release.id.clone(),
                partner: None,
            },
        };
        self.hold(rollout, why);
        false
    }

    /// Says why others wait while `host` holds the migration lock.
    pub(super) fn why_locked(&self, host: &HostId) -> HoldReason {
        let host = host.clone();
        let task = self.service.migration_lock().map(|lock| lock.task).unwrap_or_default();
        match task {
            _ if self.is_silent(&host) => HoldReason::HostSilent { host, holds_slot: true },
            Task::Migrate => HoldReason::Migrating { host },
            _ => HoldReason::RunningTask { host, task },
        }
    }

    /// Proposes the migration lock for `host`, or records why the host cannot have it yet.
    fn grant_lock(&mut self, rollout: Option<&Rollout>, host: &HostId, release: &Release) {
        if let Some(lock) = self.service.migration_lock() {
            return self.hold(rollout, self.why_locked(&lock.host));
        }
        if self.is_migration_frozen(rollout) || !self.is_responsive(rollout, host) {
            return;
        }

        // A migration must be compatible with the release in service, but may break an older one
        // that a blue-green update is still draining. So it waits for that drain.
        let retiring = self.members().find_map(|(other, host_service)| {
            let shares = other == host || self.service.policy.migrate == MigratePer::Fleet;
            let counts = shares && host_service.excluded.is_none() && !self.is_silent(other);
            let release =
                if counts { host_service.overlap.retiring.as_ref()? } else { return None };
            Some(HoldReason::Retiring { host: other.clone(), release: release.clone() })
        });
        if let Some(why) = retiring {
            return self.hold(rollout, why);
        }

        let granted = self.steps.iter().find_map(|step| match step {
            Step::GrantMigration { host, .. } => Some(host.clone()),
            _ => None,
        });
        let reason = self
            .host_service(host)
            .and_then(|host_service| host_service.abandoned_reason.clone())
            .unwrap_or_default();
        let backoff = self.sightings.retry_in(self.name, host, self.now);
        match granted {
            _ if backoff.is_some() => {
                self.hold_until(
                    rollout,
                    HoldReason::RetryLater { host: host.clone(), reason },
                    backoff,
                );
            }
            Some(host) => self.hold(rollout, HoldReason::Migrating { host }),
            None if !self.is_staged(host, release) => {
                self.hold(rollout, self.why_not_staged(host, release));
            }
            None if let Err(obstacle) = self
                .check_backs_up(host, release)
                .and_then(|()| self.view.check_task(Task::Migrate, release)) =>
            {
                self.hold(rollout, HoldReason::Blocked { obstacle });
            }
            None => self
                .steps
                .push(Step::GrantMigration { host: host.clone(), release: release.id.clone() }),
        }
    }

    /// Records a hold for each migration with an unknown result. Returns whether there is one.
    pub(super) fn hold_unknown_migrations(&mut self, rollout: &Rollout) -> bool {
        let Some(target) = &rollout.target else { return false };
        let Some(migrations) = self.service.migrations().get(&target.id) else { return false };
        let mut any = false;
        for (_, state) in migrations.states() {
            if let MigrationState::Unknown { host, .. } = state {
                let why = HoldReason::MigrationUnknown {
                    host: host.clone(),
                    release: target.id.clone(),
                    partner: None,
                };
                self.hold(Some(rollout), why);
                any = true;
            }
        }
        any
    }
}
