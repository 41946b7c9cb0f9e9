//! Operator actions on a shared database: pushes, restores, and resolving its holds once the faults
//! end.

use model::{
    Policy, Release, ReleaseId,
    fleet::{
        HaltedPhase, MigrationState, Obstacle, PushOptions, Request, RolloutPhase, Service, Task,
        Verdict,
    },
    planner::{Hold, HoldReason},
};

use super::{Instance, World, settling::ROUND_INTERVAL_MS};
use crate::{ServiceIndex, scenario::Millis};

/// The operator gives up on blocked rollouts once in this many rounds.
const GIVE_UP_ROUNDS: u64 = 4;

impl World {
    pub(crate) fn service_record(&self, service: ServiceIndex) -> Option<&Service> {
        self.fleet.services.get(&self.services[service])
    }

    /// Whether the service still lacks the policy that declares its shared database. Until then,
    /// each push includes it.
    pub(super) fn lacks_policy(&self, service: ServiceIndex) -> bool {
        self.scenario.database.is_some()
            && self.service_record(service).is_none_or(|it| it.policy == Policy::default())
    }

    pub(super) fn deploy(&mut self, services: &[ServiceIndex], release: usize, downtime: bool) {
        if services.iter().any(|service| self.lacks_policy(*service)) {
            return services.iter().for_each(|service| self.push(*service, release));
        }
        let release = self.scenario.service(services[0]).releases[release].release();
        let also = services[1..].iter().map(|service| self.services[*service].clone()).collect();
        let options = PushOptions { also, downtime, rename_from: None };
        self.send_request(
            services[0],
            Request::Push { release, policy: None, provenance: Default::default(), options },
        );
    }

    /// Sends `schema set` for the previous release. The simulated database is restored when the
    /// fleet accepts that.
    pub(super) fn restore(&mut self, service: ServiceIndex) {
        let previous = self
            .service_record(service)
            .and_then(|it| it.completed().iter().nth_back(usize::from(it.active_id().is_none())));
        let Some(generation) = previous.map(Release::generation) else { return };
        let newest = self
            .service_record(service)
            .and_then(|it| it.active().map_or(it.last_completed(), |it| it.target.as_ref()));
        // Choose by the time instead of a random number, so that the seed's other draws stay the
        // same.
        let undo = newest
            .filter(|it| it.migrates && self.at % 4 == 1)
            .map(|it| it.id.clone())
            .into_iter()
            .collect();
        self.send_request(
            service,
            Request::SetSchema { generation, undo, keep_migrations: self.at % 4 == 2 },
        );
    }

    /// The duration and exit code of a migration, contract or backup that starts now.
    pub(super) fn draw_task_result(
        &mut self,
        task: Task,
        instance: Instance,
        release: &ReleaseId,
    ) -> (Millis, i32) {
        if task == Task::Migrate && self.draw_database_outage(release) {
            return (Millis(500), 1);
        }
        if task == Task::Migrate {
            return self.release_spec(instance.service, release).migration_on(instance.host);
        }
        let failing = self.scenario.database.as_ref().map_or(0, |database| database.failing);
        let duration = Millis(*self.rng.pick(&[0, 500, 5000]));
        if !self.settling && self.rng.per_mille(failing) {
            *self.rng.pick(&[(duration, 1), (Millis(60_000), 0)])
        } else {
            (duration, 0)
        }
    }

    pub(super) fn holds(&self, service: ServiceIndex) -> impl Iterator<Item = &Hold> {
        let all = self.leaders.last().into_iter().flat_map(|leader| &leader.holds);
        all.filter(move |hold| hold.service == self.services[service])
    }

    pub(super) fn resolve_database_holds(&mut self) {
        let round = self.at / ROUND_INTERVAL_MS;
        for service in 0..self.services.len() {
            let Some(record) = self.service_record(service) else { continue };
            let mut requests = Vec::new();
            let mut is_blocked = false;
            let mut fix = None;
            for hold in self.holds(service) {
                is_blocked |= hold.rollout == record.active_id() && needs_operator(&hold.why);
                match &hold.why {
                    HoldReason::ContractFailed { release, .. } => {
                        let verdict = if round.is_multiple_of(2) {
                            Verdict::Retry
                        } else {
                            Verdict::Succeeded
                        };
                        requests
                            .push(Request::ResolveMigration { release: release.clone(), verdict });
                    }
                    HoldReason::Blocked { obstacle: Obstacle::ContractPending { .. } } => {
                        requests.push(Request::Contract);
                    }
                    HoldReason::BudgetSpent { .. } | HoldReason::MigrationFailed { .. } => {
                        is_blocked = true;
                    }
                    _ => (),
                }
            }
            is_blocked |= record.active().is_some_and(|it| {
                matches!(it.phase, RolloutPhase::Halted { during: HaltedPhase::Rolling, .. })
            });
            if let Some(active) =
                record.active().filter(|_| is_blocked && round.is_multiple_of(GIVE_UP_ROUNDS))
            {
                if let Some(before) = active.before.as_ref().filter(|before| !record.allows(before))
                {
                    requests.extend([
                        Request::Pause,
                        Request::SetSchema {
                            generation: before.generation(),
                            undo: Vec::new(),
                            keep_migrations: false,
                        },
                    ]);
                }
                // The second abort is refused if the first has started a rollback.
                requests.extend([false, true].map(|leave| Request::Abort { leave }));
                fix = self.fix_for_blocked_undo(service, record);
            }
            if let Some(release) = fix {
                self.push(service, release);
                continue;
            }
            requests.into_iter().for_each(|request| self.send_request(service, request));
        }
    }

    /// The release to push if an undo is below the floor while a partner waits to migrate. An undo
    /// cannot be aborted, and `schema set` is refused then, so only the hold's first advice is left.
    fn fix_for_blocked_undo(&self, service: ServiceIndex, record: &Service) -> Option<usize> {
        let target = record.active().filter(|active| active.is_undo())?.target.as_ref()?;
        let is_migrating = |partner| {
            let active = self.fleet.services.get(partner).and_then(Service::active);
            active.is_some_and(|active| active.phase == RolloutPhase::Migrating)
        };
        if record.allows(target) || !record.database().partners.iter().any(is_migrating) {
            return None;
        }
        self.scenario.service(service).releases.iter().position(|it| record.allows(&it.release()))
    }

    fn is_held(&self, service: ServiceIndex) -> bool {
        self.holds(service).any(|hold| needs_operator(&hold.why) || hold.why == HoldReason::NoHosts)
    }

    /// Whether the completed release does not fit the database, and a hold says so.
    pub(super) fn awaits_newer_release(&self, service: ServiceIndex) -> bool {
        self.is_held(service)
            && self.service_record(service).is_some_and(|record| {
                record.last_completed().is_some_and(|last| {
                    !record.allows(last)
                        || record.is_ahead(last)
                        || last.schema.is_some()
                            && record.migration(last, &self.hosts[0].name) == MigrationState::Never
                })
            })
    }

    /// Whether no migration lock is taken, and each remaining contract is manual or blocked with a
    /// reason.
    pub(super) fn is_database_settled(&self) -> bool {
        self.scenario.database.is_none()
            || (0..self.services.len()).all(|service| {
                self.service_record(service).is_none_or(|record| {
                    let is_due = record
                        .contract()
                        .is_some_and(|it| it.due_in(&record.policy, it.waited).is_some());
                    record.migration_lock().is_none() && (!is_due || self.is_held(service))
                })
            })
    }
}

/// Whether the operator should resolve this hold. Waits for another service or a job are left
/// alone, so that a deadlock fails the run.
fn needs_operator(why: &HoldReason) -> bool {
    matches!(why, HoldReason::Blocked { obstacle } | HoldReason::SchemaMismatch { obstacle, .. } if !matches!(obstacle, Obstacle::OtherService { .. } | Obstacle::JobRunning { .. }))
}
