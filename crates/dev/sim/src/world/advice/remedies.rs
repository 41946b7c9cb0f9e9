//! Executes the commands that the advice suggests.

use model::{
    Policy, ReleaseId, Revision, ServiceName,
    advice::Remedy,
    fleet::{MigrationState, Refusal, Rejection, Request, Revert, Verdict},
};

use super::Data;
use crate::{
    ServiceIndex,
    coverage::labels,
    invariants::{p21_safe_advice, p22_no_dead_end},
    world::World,
};

/// How long the operator watches a rollout before reading `status` again, in milliseconds.
const WATCH_MS: u64 = 4000;

labels! {
    pub(super) fn remedy_label(Remedy), REMEDIES:
    Remedy::Contract(_) => "contract",
    Remedy::SetSchema(..) => "restore an own backup",
    Remedy::RecordRestore(..) => "restore a listed backup",
    Remedy::Stop(_) => "stop",
    Remedy::Start(_) => "start",
    Remedy::Restart(_) => "restart",
    Remedy::PushFix(services) if services.len() > 1 => "push a joint fix",
    Remedy::PushFix(_) => "push a fix",
    Remedy::RollBack(..) => "roll back",
    Remedy::RetryMigration(..) => "retry a migration",
    Remedy::Abort(_) => "abort",
    Remedy::Resume(_) => "resume",
    Remedy::ResolveMigration(..) => "resolve",
    Remedy::ReleaseQuarantine(..) => "lift a quarantine",
    _ => "remove, exclude or force-release",
}

impl World {
    pub(super) fn take_step(&mut self, remedy: &Remedy) {
        self.trace(|| format!("the operator follows the advice: {remedy}"));
        self.hit(remedy_label(remedy));
        self.on_call.commands += u32::from(self.settling);
        let Err(refusal) = self.apply_remedy(remedy) else { return };
        self.on_call.steps.clear();
        match refusal {
            // The database is already overwritten, so it is too late for any hint.
            _ if matches!(remedy, Remedy::RecordRestore(..) | Remedy::SetSchema(..)) => (),
            // The hint is to wait. If that never helps, the limit on commands is reached.
            Refusal::Busy { .. }
            | Refusal::HostNotFree { .. }
            | Refusal::Rejected(Rejection::RollingBack { .. }) => {
                self.on_call.watches_until = self.at + WATCH_MS;
                return self.hit("hint: busy");
            }
            Refusal::Rejected(Rejection::TargetQuarantined { release, service }) => {
                let lift = Remedy::ReleaseQuarantine(release, service);
                return self.on_call.steps.extend([lift, remedy.clone()]);
            }
            Refusal::Rejected(
                Rejection::AdmittedBelowFloor { host } | Rejection::DrainedBelowFloor { host },
            ) => {
                return self.on_call.steps.push_back(Remedy::Remove(Some(host)));
            }
            // The hint is to push another release.
            Refusal::Quarantined { .. } if let Remedy::Resume(service) = remedy => {
                return self.on_call.steps.push_back(Remedy::PushFix(vec![service.clone()]));
            }
            Refusal::Quarantined { .. } if matches!(remedy, Remedy::PushFix(_)) => {
                return self.on_call.steps.push_back(remedy.clone());
            }
            Refusal::Stopped { service, .. } => {
                return self.on_call.steps.push_back(Remedy::Start(service));
            }
            _ => (),
        }
        self.check_invariants(|_, _| p22_no_dead_end::refused_without_hint(remedy, &refusal));
    }

    fn apply_remedy(&mut self, remedy: &Remedy) -> Result<(), Refusal> {
        let (service, request) = match remedy.clone() {
            Remedy::PushFix(services) => {
                self.on_call.watches_until = self.at + WATCH_MS;
                let services =
                    services.iter().map(|name| self.expect_service_index(name)).collect();
                return match self.on_call.release.take() {
                    Some((release, downtime)) => self.push_with_hints(services, &release, downtime),
                    None => self.push_fix(services, self.on_call.generation),
                };
            }
            Remedy::Remove(host) => {
                self.terminated_host(host.as_ref())
                    .into_iter()
                    .for_each(|host| self.commit_departure(host));
                return Ok(());
            }
            Remedy::Exclude(Some(host), None) => {
                return self.scenario.sharing_database(0).try_for_each(|service| {
                    self.request(service, Request::Exclude { host: host.clone() })
                });
            }
            Remedy::Stop(service) => {
                self.request(self.expect_service_index(&service), Request::Stop)?;
                self.on_call.watches_until = self.at + WATCH_MS;
                self.on_call.stopping = Some(self.expect_service_index(&service));
                return Ok(());
            }
            Remedy::RecordRestore(..) | Remedy::SetSchema(..) if !self.try_restore() => {
                self.on_call.steps.push_front(remedy.clone());
                return Ok(());
            }
            Remedy::RecordRestore(backup, generation, service) => {
                self.check_invariants(|_, world| {
                    p21_safe_advice::check_advised_backup(world, backup, generation)
                });
                self.finish_restore(
                    self.storage.backups.get(&backup).cloned().unwrap_or_default(),
                    backup,
                );
                (service, Request::RecordRestore { backup })
            }
            Remedy::SetSchema(generation, undo, service) => {
                self.finish_restore(
                    self.storage.data.rewound(generation, &undo),
                    Revision::default(),
                );
                (service, Request::SetSchema { generation, undo, keep_migrations: false })
            }
            Remedy::ResolveMigration(release, service, verdict) => {
                let verdict = verdict.unwrap_or_else(|| {
                    self.true_verdict(self.expect_service_index(&service), &release)
                });
                (service, Request::ResolveMigration { release, verdict })
            }
            Remedy::Admit(host) => {
                return self.scenario.sharing_database(0).try_for_each(|service| {
                    self.request(service, Request::Admit { host: host.clone() })
                });
            }
            Remedy::Resume(service) => {
                self.disable_overlap(self.expect_service_index(&service))?;
                (service, Request::Resume)
            }
            other => as_request(other),
        };
        self.request(self.expect_service_index(&service), request)
    }

    /// Sets `beside = false` for a service that cannot run twice on a host, as the message of its
    /// halt advises.
    fn disable_overlap(&mut self, service: ServiceIndex) -> Result<(), Refusal> {
        let spec = self.scenario.service(service);
        if !(spec.singleton && self.settling) {
            return Ok(());
        }
        let policy = Policy { beside: false, ..spec.policies[0].clone() };
        self.request(service, Request::SetPolicy { policy })
    }

    /// Begins to overwrite the database. Returns whether this attempt succeeds.
    fn try_restore(&mut self) -> bool {
        self.storage.is_restoring = true;
        self.check_invariants(|_, world| p21_safe_advice::check_restore_start(world));
        let fails = !self.settling && self.rng.one_in(3);
        if fails {
            self.hit("a restore fails halfway");
        }
        !fails
    }

    fn finish_restore(&mut self, data: Data, taken_at: Revision) {
        let storage = &mut self.storage;
        storage.data = data;
        storage.is_restoring = false;
        storage.abandoned.extend(storage.backups.keys().filter(|id| taken_at < **id));
        storage.before_restore =
            self.scenario.service(0).releases.iter().map(|it| it.release().id).collect();
    }

    /// The verdict of an operator who inspects the database.
    fn true_verdict(&mut self, service: ServiceIndex, id: &ReleaseId) -> Verdict {
        let contract = self.service_record(service).and_then(|it| it.contract());
        let data = &self.storage.data;
        match contract.filter(|it| it.release.id == *id && it.state != MigrationState::Never) {
            Some(it) if data.contracted.contains(&it.release.generation()) => Verdict::Succeeded,
            Some(_) => Verdict::Retry,
            None if data.migrated.contains_key(id) => Verdict::Succeeded,
            None => *self.rng.pick(&[Verdict::Retry, Verdict::Failed]),
        }
    }
}

fn as_request(remedy: Remedy) -> (ServiceName, Request) {
    match remedy {
        Remedy::RollBack(to, mut also) => {
            (also.remove(0), Request::Revert(Revert { to: Some(to), also, ..Revert::default() }))
        }
        Remedy::Contract(service) => (service, Request::Contract),
        Remedy::Start(service) => (service, Request::Start),
        Remedy::Restart(service) => (service, Request::Restart),

        Remedy::Abort(service) => (service, Request::Abort { leave: false }),
        Remedy::RetryMigration(release, service) => (service, Request::RetryMigration { release }),
        Remedy::ReleaseQuarantine(release, service) => {
            (service, Request::ReleaseQuarantine { release })
        }
        Remedy::BreakSlot(host, service) => (service, Request::BreakSlot { host }),
        Remedy::BreakMigrationLock(service) => (service, Request::BreakMigrationLock),
        Remedy::Exclude(Some(host), Some(service)) => (service, Request::Exclude { host }),
        other => unreachable!("unexpected remedy: {other}"),
    }
}
