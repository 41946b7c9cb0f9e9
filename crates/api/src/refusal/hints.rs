//! The next step to suggest for each refusal of the fleet.

use model::{
    ServiceName,
    advice::{RemoveHost, Rollback},
    fleet::{Obstacle, Refusal, Rejection},
};

use crate::{convert::set_schema, render_advice};

/// The suggested next step for a refusal. A rollback in it moves all services of `group`.
pub(super) fn next_step(
    refusal: &Refusal,
    service: Option<&ServiceName>,
    group: &[ServiceName],
) -> Option<String> {
    let service_name = service.map_or("SERVICE", ServiceName::as_str);
    Some(match refusal {
        Refusal::UnknownService { .. } => {
            "declare it in the configuration of a host, or correct the name".into()
        }
        Refusal::UnknownHost { .. } => "list the hosts and their services: `deployinator hosts list`".into(),
        Refusal::NotAllowed(_) | Refusal::SecondKey { .. } => {
            "check your identity and role: `deployinator whoami`; look for hosts whose roles or clocks \
             differ: `deployinator status`"
                .into()
        }
        Refusal::Rejected(rejection) => return rejection_hint(rejection, service_name, group),
        Refusal::NoRollout => {
            format!("list past rollouts: `deployinator history --service {service_name}`")
        }
        Refusal::Quarantined { release, .. } => format!(
            "push another release, or allow this one again: \
             `deployinator quarantine release {release} --service {service_name} --reason WHY`"
        ),
        Refusal::BelowFloor { floor, restore: Some(restore), .. } if let Some(service) = service => {
            format!(
                "push a fix of schema version {floor} or later; or {}",
                render_advice(&restore.advice(service))
            )
        }
        Refusal::BelowFloor { generation, floor, backup, .. } => {
            let from = backup.as_ref().map(|name| format!(" from the backup {name}")).unwrap_or_default();
            let command = format!("deployinator {} --reason WHY", set_schema(*generation, service_name));
            format!(
                "push a fix of schema version {floor} or later; or stop every service on the database, restore the database{from}, and then run: `{command}`"
            )
        }
        Refusal::NotTolerated { service: old, .. } => not_tolerated_hint(old, service_name),
        Refusal::NothingBefore => "push the release that you want".into(),
        Refusal::Busy { rollout, .. } => {
            format!(
                "wait for it: `deployinator watch {rollout} --service {service_name}`; or, unless it is migrating with downtime, abort it: \
                 `deployinator abort {service_name}`"
            )
        }
        Refusal::Outdated { .. } => {
            format!(
                "the state has changed; check it before you retry: `deployinator status {service_name}` and \
                 `deployinator locks list --service {service_name}`"
            )
        }
        Refusal::Stopped { service, .. } => format!(
            "start it first: `deployinator start {service}`. After a database restore, follow `deployinator status {service}` instead"
        ),
        Refusal::ReasonMissing => "add --reason".into(),
        Refusal::HostNotFree { .. } | Refusal::NoFreeSlot { .. } | Refusal::Budget { .. } => {
            "see which hosts hold locks, and until when: `deployinator locks list`".into()
        }
        Refusal::Terminated { .. } => {
            "start its agent with an empty state directory to join as a new host".into()
        }
        // This cluster is being replaced by a recovered one.
        Refusal::BeingReplaced { .. } => {
            "retry when the cluster is rebuilt; if the recovery was interrupted, repeat it: \
             `deployinator cluster recover --from FILE --lost HOST --reason WHY`"
                .into()
        }
        Refusal::AgentTooOld { .. } => "install the version of deployinatord that the other hosts run".into(),
        Refusal::NotMigrated { .. }
        | Refusal::NotStaged { .. }
        | Refusal::MigrationLocked { .. }
        | Refusal::AnotherHost { .. }
        | Refusal::NotNow(_) => return None,
    })
}

fn rejection_hint(
    rejection: &Rejection,
    service_name: &str,
    group: &[ServiceName],
) -> Option<String> {
    let separately = |services: &[ServiceName]| {
        let commands: Vec<_> =
            services.iter().map(|name| format!("`{}`", Rollback::of([name]))).collect();
        format!("roll back each service: {}", commands.join(" and "))
    };
    let rollback =
        if group.is_empty() { Rollback::of([service_name]) } else { Rollback::of(group) };
    let with_target = format!("`{}`", rollback.clone().to("RELEASE"));
    Some(match rejection {
        Rejection::ReleaseInUse { release, .. } => {
            format!("roll it back, and quarantine it: `{}`", rollback.leaving(release).quarantine())
        }
        Rejection::RollingBack { rollout } => format!(
            "wait for it: `deployinator watch {rollout} --service {service_name}`. If it is paused: `deployinator resume --service {service_name}`. If it has halted, push a fix, or choose another target: {with_target}"
        ),
        Rejection::Blocked(Obstacle::ContractDue { service, release, generation }) => format!(
            "first deploy a release of schema version {generation} to {service}, such as a fix of {release}, or restart the service if it runs one: `deployinator restart {service}`. Either schedules the contract"
        ),
        Rejection::ContractSkipped { generation } => format!(
            "let the rollout of schema version {generation} complete. If it has, and a restore has undone its contract, schedule that again: `deployinator restart {service_name}`"
        ),
        Rejection::Blocked(Obstacle::Restored { .. }) => format!(
            "push a release with a migration, or see which earlier release fits: `deployinator status {service_name}`"
        ),
        Rejection::Blocked(Obstacle::DiskAhead { service, .. }) => {
            format!("compare the two, and choose one: `deployinator status {service}`")
        }
        Rejection::Blocked(Obstacle::MayBeBroken { .. }) => {
            format!("push a fix, or see how to go back: `deployinator status {service_name}`")
        }
        Rejection::DataOnSeveralHosts { service, .. } => format!(
            "either keep only the host that has the data, and run this for each other host, whose folders stay on its disk: \
             `deployinator remove {service} --host HOST`. Or give each host its own folders: set data = \"per-host\" in deployinator.toml"
        ),
        Rejection::DataMigratesPerHost { .. } => {
            "set migrate.per = \"fleet\" in the policy: after a move, the new host would otherwise migrate the same data again".to_owned()
        }
        Rejection::NoDataHost { .. } => {
            "first push a release with data = \"exclusive\" or \"one-host\" in deployinator.toml".to_owned()
        }
        Rejection::DataInUse { service, host } => format!(
            "move the current data: `deployinator data move {service} --to HOST`. If {host} {}",
            RemoveHost(host.as_str()).when_gone()
        ),
        Rejection::HostLost { host } => super::lost_host_hint(host.as_str()),
        Rejection::NoDiskAhead { .. } => {
            "see which hosts await a choice: `deployinator status`".to_owned()
        }
        Rejection::OtherApplication { service, owner, application } => {
            second_application_hint(service, owner.as_str(), application.as_str())
        }
        Rejection::UnknownBackup { service, .. } => {
            format!("list the backups: `deployinator schema show {service}`")
        }
        Rejection::MigrationNotFailed { service, .. } => {
            format!("check its state: `deployinator migration show --service {service}`")
        }
        Rejection::NotLatestPush { service, release } => format!(
            "to deploy it anyway, run `deployinator quarantine release {release} --service {service} --reason WHY` for each service, and push it again"
        ),
        Rejection::AllRolledBack { .. } => format!("name a target: {with_target}"),
        Rejection::ReleaseQueued { .. } => format!("replace it: {with_target}"),
        Rejection::RollingBackTo { .. } => {
            format!("wait for it to finish, or name a target: {with_target}")
        }
        Rejection::ReplacementStalled { .. } => {
            format!("see why: `deployinator status {service_name}`")
        }
        Rejection::UnknownRelease { service, .. } => {
            format!("list past releases: `deployinator history {service}`")
        }
        Rejection::AmbiguousQuarantine(_) => {
            format!("name the bad release: `{}`", rollback.leaving("RELEASE").quarantine())
        }
        Rejection::RollbackNeedsDowntime { .. } => {
            "choose another release with --to, or push this one".into()
        }
        Rejection::RollbacksDiffer { services, .. } => {
            format!("name one release for all with --to RELEASE, or {}", separately(services))
        }
        Rejection::SeparateDatabases { services } => separately(services),
        Rejection::OperatorRequired { .. } => {
            "nothing was changed; ask an operator, or check your role: `deployinator whoami`".into()
        }
        other => return other_rejection_hint(other, service_name),
    })
}

/// The suggested next step when `application` names a service that belongs to `owner`.
#[must_use]
pub fn second_application_hint(service: &ServiceName, owner: &str, application: &str) -> String {
    format!(
        "to run {application} beside {owner}, give it its own port and service in deployinator.toml, such as \
         [service.{application}-{service}], and add that to a host: `deployinator setup HOST --service {application}-{service}`. \
         Only if {application} is the new name of {owner}, push with --rename-from {owner}"
    )
}

fn other_rejection_hint(rejection: &Rejection, service_name: &str) -> Option<String> {
    Some(match rejection {
        Rejection::UnknownSecret { .. } | Rejection::NoStagedSecrets => {
            format!("list the secrets: `deployinator secrets list --service {service_name}`")
        }
        Rejection::NoRollbackForSecrets => format!(
            "to undo an unfinished push, omit the flag: its secrets go back with it. Let a rollback in progress end first. \
             To change only secrets: `deployinator secrets apply --service {service_name}`"
        ),
        Rejection::SkipsQuarantined { service, release } => format!(
            "if it failed only for lack of its secrets, first run `deployinator quarantine lift {release} --service {service} --reason WHY`; \
             or name the target with --to"
        ),
        Rejection::UrgentSystem => "omit --urgent".into(),
        Rejection::StillDeclared { service, .. } => {
            format!(
                "delete [service.{service}] from that host's files, reload its agent, and try again"
            )
        }
        Rejection::RemovalBeforeContract { service } => {
            format!(
                "keep {service} on a host until that has run; see `deployinator schema show {service}`"
            )
        }
        Rejection::ServiceRemoved { service } => {
            format!(
                "add it to a host, and push it again: `deployinator setup HOST --service {service}`"
            )
        }
        Rejection::UrgentPush => "omit --urgent, or name an earlier release with --to".into(),
        Rejection::TooManySecrets { .. } => {
            "unset some, or move settings that are not secret to deployinator.toml".into()
        }
        Rejection::SecretsDuringRollout { service, rollout } => format!(
            "wait for it, and try again: `deployinator watch {rollout} --service {service}`. Or add --stage, which also \
             gives the change to a push that is staging or halted. If a wrong secret has halted it: `deployinator abort {service}`"
        ),
        Rejection::SecretsWhileMixed { .. } => {
            "push or roll back first; or add --stage, and then push".into()
        }
        Rejection::SecretIsStaged { service, .. } => format!(
            "add --stage to replace it; or first drop all staged changes: `deployinator secrets discard --service {service}`"
        ),
        Rejection::SecretsOutdated { service } => {
            format!("first set all again: `deployinator secrets import FILE --service {service}`")
        }
        Rejection::GrantedToAllHosts { service } => {
            format!(
                "end that first: `deployinator secrets revoke --future-hosts --service {service}`"
            )
        }
        _ => return None,
    })
}

fn not_tolerated_hint(old: &ServiceName, service_name: &str) -> String {
    let together = if old.as_str() == service_name {
        String::new()
    } else {
        format!("push the services together (--service {service_name} --service {old}) and ")
    };
    format!(
        "first push the schema version in between to {old}; or {together}add --downtime, which stops all hosts for the migration"
    )
}
