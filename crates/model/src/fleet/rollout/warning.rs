//! Warnings that the fleet records when it accepts a rollout.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ApplicationName, JobName, Release, ReleaseId, RolloutId, ServiceName,
    fleet::{Declaration, Service, View, context::ServiceContext, since},
    host::format_duration,
    policy::MigratePer,
    secrets,
};

/// Large applications need about this long to boot, so a shorter soak can miss a failure at
/// startup.
const SHORT_SOAK: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Warning {
    #[error(
        "{service} was rolled back from {release} in {rollback}{}; this deploys it again",
        details(by, reason)
    )]
    RolledBack {
        service: ServiceName,
        release: ReleaseId,
        rollback: RolloutId,
        by: String,
        reason: String,
    },
    #[error(
        "bin/contract of schema version {generation} is cancelled for now. Later schema versions are refused until a release of that schema version has completed again"
    )]
    ContractPostponed { generation: u32 },
    #[error(
        "this release has no bin/contract, so it cancels that of {release} (schema version {generation}), which has not run"
    )]
    ContractWithdrawn { release: ReleaseId, generation: u32 },
    #[error(
        "this release's bin/contract replaces a different one of {release}, which has not succeeded. If two branches chose schema version {generation}, check that it has the steps of both"
    )]
    ContractReplaced { release: ReleaseId, generation: u32 },
    #[error(
        "bin/contract has changed since {release}, but will not run, because schema version {generation} is already contracted. If two branches chose that schema version, raise it in deployinator.toml"
    )]
    ContractIgnored { release: ReleaseId, generation: u32 },
    #[error(
        "the last host with before_migrate is gone, so migrations of {service} now run without a backup"
    )]
    NoBackup { service: ServiceName },
    #[error("the database was restored, and this runs the migration of {release} on it again")]
    MigratesAgain { release: ReleaseId },
    #[error("{other} uses the same releases, but is not part of this migration{} push them together: `deployinator push RELEASE{}`",
        if *is_partner { ". They share a database, so" } else { ", which runs once for each separate push. If they share a database," }, service_flags(services))]
    NotJoint { other: ServiceName, is_partner: bool, services: Vec<ServiceName> },
    #[error("{service} has no probe, so only a soak of {} checks it, and a release that fails later counts as deployed. Set probe or ready = \"notify\" on its hosts or in deployinator.toml, or a soak of at least {} in its policy", format_duration(*soak), format_duration(SHORT_SOAK))]
    ShortSoak { service: ServiceName, soak: Duration },
    #[error(
        "deployinator.toml defines {service}, but no host runs it. Add it to a host: `deployinator setup HOST --service {service}`; for a new host that runs nothing else, add --only"
    )]
    NoHosts { service: ServiceName },
    #[error(
        "deployinator.toml no longer defines {service}, which keeps running its old release. To stop it: `deployinator stop {service} --reason WHY`"
    )]
    Undefined { service: ServiceName },
    #[error("this push also applies the staged changes of these secrets of {service}: {names}")]
    StagedSecrets { service: ServiceName, names: String },
    #[error(
        "{rollout} is changing these secrets of {service}: {names}. This push waits for it, unless it is blocked. It then replaces {rollout}, and drops values that no host has run with; check with `deployinator secrets list --service {service}`"
    )]
    PendingSecrets { service: ServiceName, rollout: RolloutId, names: String },
    #[error(
        "{service} could not run twice on a host in {rollout}, so its hosts stop the old release first, which is slower. To try again: `deployinator restart {service} --wait`"
    )]
    StopsFirst { service: ServiceName, rollout: RolloutId },
    #[error(
        "{service} has a release without an application name. This push gives it to {application}, with its secrets and data"
    )]
    FirstName { service: ServiceName, application: ApplicationName },
    #[error(
        "{service} belongs to the application {application}, but this release has no name, so any application can replace it. If it is {application}, add name = \"{application}\" to deployinator.toml"
    )]
    NameDropped { service: ServiceName, application: ApplicationName },
    #[error(
        "{other} has a job {job} too, from another deployinator.toml. After this push they are separate jobs, and both {service} and {other} run theirs. If the job has moved, delete it from the other file and push that"
    )]
    SeparateJobs { job: JobName, service: ServiceName, other: ServiceName },
    #[error(
        "the migration of {release} may still be running, and this push does not wait for it. Check it, and record the result: `deployinator migration resolve {release} succeeded|failed|retry --service {service} --reason WHY`"
    )]
    UnsettledMigration { service: ServiceName, release: ReleaseId },
    #[error(
        "{service} stops for the migration, so a release that then fails is not rolled back, and the service stays down. If earlier releases work on the migrated data, allow the rollback: add a table [schema] with generation = 1 and tolerates = 0 to deployinator.toml"
    )]
    NoRollbackAfterDowntime { service: ServiceName },
    #[error(
        "if this release fails after its migration, {service} is not rolled back. If the current release works on the migrated data, allow the rollback: set tolerates = {generation} in [schema]"
    )]
    NoRollbackBelowFloor { service: ServiceName, generation: u32 },
    #[error(
        "if this release fails its probation, {service} is not rolled back, because its secrets change too. To allow that rollback, apply secrets before a push, without --stage"
    )]
    NoRollbackWithSecrets { service: ServiceName },
    #[error(
        "if this release fails its probation, {service} is not rolled back: the current release has not passed its own, and secrets or the database have changed since the one before. If the current release works, you can wait for the end of its probation before a push: `deployinator watch {service} --until stable`"
    )]
    NoRollbackPastCurrent { service: ServiceName },
    #[error(
        "{service} is on probation. With new secrets, a failure is reported, but not rolled back"
    )]
    SecretsOnProbation { service: ServiceName },
    #[error(
        "{earlier} asked for downtime, and has not migrated yet. Unless it does so first, {service} stops for the migration of this release"
    )]
    InheritedDowntime { service: ServiceName, earlier: RolloutId },
    #[error(
        "{earlier} asked to stop {other} for its migration, which has not run. If this release has that migration too, {other} would serve during it. Push them together instead: `deployinator push RELEASE{} --downtime`",
        service_flags(services)
    )]
    MissedDowntime { other: ServiceName, earlier: RolloutId, services: Vec<ServiceName> },
}

fn service_flags(services: &[ServiceName]) -> String {
    services.iter().flat_map(|name| [" --service ", name.as_str()]).collect()
}

fn details(by: &str, reason: &str) -> String {
    match (by, reason) {
        ("", _) => String::new(),
        (_, "") => format!(" by {by}"),
        _ => format!(" by {by} ({reason})"),
    }
}

impl Service {
    /// The effect of a push of `release`, or a rollback to it, on a contract.
    #[must_use]
    pub fn contract_warning(
        &self,
        name: &ServiceName,
        release: &Release,
        is_push: bool,
    ) -> Option<Warning> {
        let generation = release.generation();
        if let Some(scheduled) = self.contract().map(|contract| contract.release.generation())
            && (generation < scheduled
                || (generation == scheduled && !release.has_contract() && !is_push))
        {
            return Some(Warning::ContractPostponed { generation: scheduled });
        }
        if !is_push {
            return None;
        }
        if !release.has_contract() {
            let mut due = self.database().history.unfinished.contracts.iter();
            let due = due.find(|due| due.generation == generation && due.service == *name)?;
            return Some(Warning::ContractWithdrawn { release: due.release.clone(), generation });
        }
        let earlier = self
            .completed()
            .iter()
            .rfind(|it| it.generation() == generation && it.has_contract())?;
        let release = Some(earlier.id.clone()).filter(|_| release.has_other_contract(earlier))?;
        Some(match generation <= self.database().contracted {
            true => Warning::ContractIgnored { release, generation },
            false => Warning::ContractReplaced { release, generation },
        })
    }
}

impl View<'_> {
    fn rolled_back_warning(&self, release: &Release) -> Option<Warning> {
        let rollback = self.service.retreats().get(&release.id)?.rollout;
        let by = self
            .service
            .rollouts()
            .get(&rollback)
            .map(|rollback| rollback.by.clone())
            .unwrap_or_default();
        Some(Warning::RolledBack {
            service: self.name.clone(),
            release: release.id.clone(),
            rollback,
            by: by.attribution(),
            reason: by.reason,
        })
    }

    /// Warns of services outside the push that run the same code, and so probably use the same
    /// database. There is no warning if either policy sets `schema_of`, which states whether
    /// they share one.
    fn not_joint_warning(&self, release: &Release, pushed: &[ServiceName]) -> Option<Warning> {
        let own = self.service;
        let is_partner = |name| own.database().partners.contains(name);
        let same_code = self.all.iter().filter(|(name, other)| {
            let has_release = other.wanted_releases().iter().any(|wanted| wanted.id == release.id);
            let runs_same = own
                .last_completed()
                .zip(other.last_completed())
                .is_some_and(|(own, other)| own.id == other.id);
            !pushed.contains(name)
                && (release.definition.is_none() || release.service(name).is_some())
                && own.policy.schema_of.is_none()
                && other.policy.schema_of.is_none()
                && self.members(name).next().is_some()
                && if has_release { !is_partner(*name) } else { runs_same }
        });
        let same_code: Vec<&ServiceName> = same_code.map(|(name, _)| *name).collect();
        let other = *same_code.first()?;
        Some(Warning::NotJoint {
            other: other.clone(),
            is_partner: is_partner(other),
            services: pushed.iter().chain(same_code).cloned().collect(),
        })
    }

    fn short_soak_warning(&self, release: &Release) -> Option<Warning> {
        let policy = &self.service.policy;
        let soak = policy.soak.max(release.soak(self.name));
        let defines_check = release.service(self.name).is_some_and(|service| {
            service.keys.contains_key("probe")
                || service.keys.get("ready").is_some_and(|it| it.contains("notify"))
        });
        let is_checked =
            |it: &Declaration| it.probe.is_some() || it.balancer.is_some() || it.notifies;
        let is_short = !self.name.is_system()
            && !defines_check
            && soak < SHORT_SOAK
            && policy.alarms.is_empty()
            && !self
                .members(self.name)
                .any(|(_, host_service)| is_checked(&host_service.declaration));
        is_short.then(|| Warning::ShortSoak { service: self.name.clone(), soak })
    }
}

impl ServiceContext<'_> {
    /// Stops warning about the missing backup host, once a push has migrated despite that warning.
    pub(in crate::fleet) fn accept_missing_backup(&mut self, release: &ReleaseId) {
        let is_warned = self
            .rollout_to(release)
            .is_some_and(|it| it.warnings.iter().any(|it| matches!(it, Warning::NoBackup { .. })));
        if is_warned && self.view().backup_service().is_none() {
            self.update_history(|history| history.expects_backups = false);
        }
    }

    /// Warns if a service with the same database awaits a downtime, and is not among the `pushed`.
    pub(super) fn missed_downtime_warning(
        &self,
        release: &Release,
        pushed: &[ServiceName],
    ) -> Option<Warning> {
        if self.level < since::INHERITED_DOWNTIME || !self.service.will_migrate(release) {
            return None;
        }
        let view = self.view();
        // A migration waits for a partner that stops for the same release.
        let has_release =
            |it: &Service| it.wanted_releases().iter().any(|wanted| wanted.id == release.id);
        let (other, earlier) = view
            .database_services()
            .filter(|(name, it)| !pushed.contains(name) && !has_release(it))
            .find_map(|(name, it)| Some((name.clone(), view.pending_downtime(it)?)))?;
        let services = pushed.iter().chain([&other]).cloned().collect();
        Some(Warning::MissedDowntime { other, earlier, services })
    }

    /// Warns if a failure of the pushed release would leave it deployed.
    pub(super) fn rollback_warning(
        &self,
        release: &Release,
        has_downtime: bool,
    ) -> Option<Warning> {
        let current = self.service.last_completed();
        if self.level < since::ROLLBACK_WARNINGS || current.is_some_and(|it| it.id == release.id) {
            return None;
        }

        let service = self.name.clone();
        let migrates = self.service.will_migrate(release);
        // A first release has no way back, but its manifest decides about the next one's.
        if migrates && has_downtime && release.generation() == 0 {
            return Some(Warning::NoRollbackAfterDowntime { service });
        }
        let generation = current?.generation();
        if migrates && release.tolerates() > generation {
            return Some(Warning::NoRollbackBelowFloor { service, generation });
        }
        if self.service.policy.probation.is_zero() {
            return None;
        }
        if !self.service.secrets.staged().is_empty()
            && self.service.is_unapproved(release)
            && !self.view().staged_secrets_allow_rollback()
        {
            return Some(Warning::NoRollbackWithSecrets { service });
        }
        self.view()
            .cannot_skip_current(release)
            .then_some(Warning::NoRollbackPastCurrent { service })
    }

    /// The warnings for this service's part of a push to the services `pushed`.
    pub(super) fn push_warnings(&self, release: &Release, pushed: &[ServiceName]) -> Vec<Warning> {
        if self.level < since::WARNINGS {
            return Vec::new();
        }
        let view = self.view();
        let service = &*self.service;
        let migrates = pushed.first() == Some(self.name) && service.will_migrate(release);
        let lacks_backup = migrates
            && service.database().history.expects_backups
            && view.backup_service().is_none();
        let warnings = [
            service.name_warning(self.name, release),
            view.rolled_back_warning(release),
            (migrates && service.is_ahead(release))
                .then(|| Warning::MigratesAgain { release: release.id.clone() }),
            lacks_backup.then(|| Warning::NoBackup { service: self.name.clone() }),
            view.not_joint_warning(release, pushed)
                .filter(|_| migrates && service.migrates_per(release) == MigratePer::Fleet),
            service.contract_warning(self.name, release, true),
            view.unsettled_task().filter(|(_, other, _)| migrates && **other != release.id).map(
                |(service, other, _)| Warning::UnsettledMigration {
                    service: service.clone(),
                    release: other.clone(),
                },
            ),
            view.short_soak_warning(release),
            service
                .stops_first()
                .filter(|_| {
                    service.policy.beside
                        && self.members().any(|(_, host_service)| view.may_fall_back(host_service))
                })
                .map(|rollout| Warning::StopsFirst { service: self.name.clone(), rollout }),
            (!service.secrets.staged().is_empty() && service.is_unapproved(release)).then(|| {
                Warning::StagedSecrets {
                    service: self.name.clone(),
                    names: secrets::list(service.secrets.staged().keys()),
                }
            }),
            service
                .active()
                .filter(|it| self.level >= since::ORDERED_SECRETS && it.changes_secrets())
                .map(|change| {
                    let edits =
                        service.secrets.edits_of(change.target.as_ref().and_then(|it| it.secrets));
                    let names = secrets::list(edits.keys());
                    Warning::PendingSecrets {
                        service: self.name.clone(),
                        rollout: change.id,
                        names,
                    }
                }),
        ];
        let without_hosts = release
            .services()
            .filter(|it| {
                pushed.first() == Some(self.name) && view.members(&it.name).next().is_none()
            })
            .map(|it| Warning::NoHosts { service: it.name.clone() });
        let is_orphaned = |name: &ServiceName| {
            release.definition.is_some()
                && release.service(name).is_none()
                && !pushed.contains(name)
                && view.find_service(name).is_some_and(|(_, other)| other.stopped().is_none())
                && view.members(name).any(|(_, host_service)| host_service.current.is_some())
        };
        let earlier = service.last_completed().filter(|_| pushed.first() == Some(self.name));
        let undefined =
            earlier.into_iter().flat_map(Release::services).filter(|it| is_orphaned(&it.name));
        let undefined = undefined.map(|it| Warning::Undefined { service: it.name.clone() });
        warnings
            .into_iter()
            .flatten()
            .chain(without_hosts)
            .chain(undefined)
            .chain(view.job_warnings(release))
            .collect()
    }
}
