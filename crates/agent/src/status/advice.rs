//! Suggests the next step after a rollout has ended.

use std::time::Duration;

use model::{
    ServiceName,
    advice::{Advice, Part, Remedy, Rollback, SetPolicy},
    fleet::{
        Failure, Fleet, Halt, Outcome, PhaseKind, Rollout, Service, Warning,
        stored_reason::StoredReason,
    },
    planner::{Hold, HoldReason},
};

use super::output_advice;

/// The advice for a missed deadline doubles it, and proposes at least this.
const MIN_LONGER_DEADLINE_MINUTES: u64 = 5;

/// The suggested next step. `quarantined` is the reason that the release is quarantined, if it is.
pub(super) fn next_step(
    fleet: &Fleet,
    rollout: &Rollout,
    outcome: &Outcome,
    quarantined: Option<&str>,
) -> String {
    let service = &rollout.service;
    match (outcome, quarantined) {
        (Outcome::Failed | Outcome::RolledBack, _)
            if rollout.is_rollback()
                && let Some(bad) = &rollout.before =>
        {
            let mut command = further_rollback(fleet, rollout);
            let mut state = "";
            if rollout.quarantines.is_some() {
                (command, state) = (command.quarantine(), ", which is not quarantined");
            }
            format!(
                "the rollback failed, and {service} is still on {}{state}. Push a fix, or choose another target: `{command}`{}",
                bad.id,
                changed_secrets(fleet, rollout).unwrap_or_default()
            )
        }
        (Outcome::Completed | Outcome::Aborted, _) => String::new(),
        (Outcome::Failed | Outcome::RolledBack, _) if rollout.changes_secrets() => {
            "the change has not taken effect. Correct it, and make it again".to_owned()
        }
        (Outcome::Superseded { by }, _) if rollout.changes_secrets() => format!(
            "{by} has replaced the change of secrets. A push takes it over only if a host has run with it; to check: `deployinator secrets list --service {service}`"
        ),
        (Outcome::Superseded { by }, _) => {
            // A push to another service can supersede a joint push that has not started.
            let has_successor = |name: &&_| {
                fleet.services.get(*name).is_some_and(|it| it.rollouts().contains_key(by))
            };
            let service =
                [service].into_iter().chain(&rollout.joint).find(has_successor).unwrap_or(service);
            format!(
                "`deployinator watch {by} --service {service}` follows the rollout that superseded it"
            )
        }
        (Outcome::FailedInMigration | Outcome::Failed | Outcome::RolledBack, Some(why)) => {
            retry_advice(fleet, rollout, outcome, why) + &staged_secrets(rollout)
        }
        (Outcome::RolledBack, None)
            if rollout.gating.fired.is_some()
                && let Some(release) = &rollout.target =>
        {
            format!(
                "an alarm quarantines nothing. If the release was the cause, keep it out: \
             `deployinator quarantine add {} --service {service} --reason WHY`",
                release.id
            )
        }
        (Outcome::FailedInMigration | Outcome::Failed | Outcome::RolledBack, None) => {
            format!("`deployinator status --service {service}` shows the current state")
        }
        (Outcome::RollbackFailed, _) => {
            format!(
                "`deployinator status --service {service}` lists the hosts that did not recover"
            )
        }
    }
}

/// The planner advises a fix or a rollback for one service, which would split an application.
pub(super) fn for_hold(fleet: &Fleet, hold: &Hold) -> Advice {
    let mut advice = hold.ends_when();
    for part in &mut advice.0 {
        if let Part::Remedy(Remedy::RollBack(to, services)) = part {
            *services = fleet.rollback_group(&hold.service, Some(to));
        }
    }

    let Some(record) = fleet.services.get(&hold.service) else { return advice };
    let last_push = || record.last_push_of(record.last_completed()?);
    let Some(push) = record.active().filter(|it| !it.joint.is_empty()).or_else(last_push) else {
        return advice;
    };

    let takes_pushes = |name: &&ServiceName| {
        let Some(partner) = fleet.services.get(*name) else { return false };
        // A fix for a dropped service would take its former partners back to old code.
        let newest =
            partner.active().and_then(|it| it.target.as_ref()).or(partner.last_completed());
        let has_dropped_it = newest
            .is_some_and(|it| it.service(name).is_some() && it.service(&hold.service).is_none());
        !has_dropped_it
            && partner.stopped().is_none()
            && fleet.hosts_declaring(name).next().is_some()
    };
    let partners: Vec<_> = push.services().iter().filter(takes_pushes).cloned().collect();
    for part in &mut advice.0 {
        if let Part::Remedy(Remedy::PushFix(services)) = part
            && services.iter().all(|it| partners.contains(it))
        {
            services.clone_from(&partners);
        }
    }
    advice
}

/// The suggested next step for a halted rollout.
pub(super) fn after_halt(
    fleet: &Fleet,
    record: &Service,
    rollout: &Rollout,
    halt: &Halt,
) -> String {
    let service = &rollout.service;
    let hold = Hold::for_halt(fleet, record, rollout, halt);
    let condition = api::render_advice(&for_hold(fleet, &hold));
    match halt {
        // `condition` is worded to follow "until", as in "you push a fix". Without "you", it is an
        // instruction.
        _ if matches!(hold.why, HoldReason::NoRevertPath { .. }) => {
            condition.trim_start_matches("you ").to_owned()
        }
        Halt::BackupFailed { .. } | Halt::WrongSystem { .. } if rollout.is_protected() => {
            format!("the halt lasts until {condition}")
        }
        Halt::BackupFailed { host, .. } => format!(
            "the migration was not started. Fix the backup on {host}, and retry: `deployinator resume --service {service}`; \
             or give up: `deployinator abort --service {service}`"
        ),
        Halt::WrongSystem { host, .. } => format!(
            "no host has changed. Push a correct system, or give up: `deployinator system abort`. If the cause is on \
             {host}, fix it, wait 30 s for its next check, and run `deployinator system resume`"
        ),
        Halt::Trial { host, .. } if fleet.present().all(|(present, _)| present != host) => format!(
            "the system change may have killed {host}: check its console output, if you still can. The halt lasts until {condition}"
        ),
        Halt::Trial { host, .. } => {
            format!(
                "read `journalctl -t deployinator-guard` on {host}. The halt lasts until {condition}"
            )
        }
        Halt::Alarm { alarm } => format!(
            "roll back: `deployinator abort --service {service}`; or go on once {alarm} is quiet: \
             `deployinator resume --service {service}`. To go on while it fires, first run \
             `deployinator gate open {alarm} --rollout {} --service {service} --reason WHY`",
            rollout.id
        ),
        _ => condition.trim_start_matches("you ").to_owned(),
    }
}

/// Extra advice after a failed rollback if the secrets have changed since its target ran: the
/// target may have failed only because it needs the old values.
fn changed_secrets(fleet: &Fleet, rollback: &Rollout) -> Option<String> {
    let target = rollback.target.as_ref()?;
    let service = &rollback.service;
    let changed = fleet.services.get(service)?.secrets_changed_since(target);
    let first = changed.first()?;
    let command = Rollback::of(rollback.services()).to(&target.id).with("--with-staged-secrets");
    Some(format!(
        ". If the target needs the old values of {names}: stage each with `deployinator secrets set {first} --stage --service {service}` (`unset` if it had none), run \
         `deployinator quarantine lift {id} --service {service} --reason WHY`, and then `{command}`",
        names = model::secrets::list(&changed),
        id = target.id,
    ))
}

/// Extra advice if the failed rollout applied staged secrets. They may be the cause, and the next
/// push would apply them again.
fn staged_secrets(rollout: &Rollout) -> String {
    let is_changed = rollout
        .target
        .as_ref()
        .zip(rollout.before.as_ref())
        .is_some_and(|(new, old)| new.secrets != old.secrets);
    if !is_changed
        && !rollout.warnings.iter().any(|warning| matches!(warning, Warning::StagedSecrets { .. }))
    {
        return String::new();
    }
    format!(
        ". It ran with staged secrets, which stay staged; if they were the cause, correct them with `--stage`, \
         run `deployinator quarantine lift {} --service {} --reason WHY`, and push it again",
        rollout.target.as_ref().map_or("RELEASE", |target| target.id.as_str()),
        rollout.service
    )
}

/// Explains how to deploy a quarantined release after all.
fn retry_advice(fleet: &Fleet, rollout: &Rollout, outcome: &Outcome, why: &str) -> String {
    let full_disk = rollout.failures.iter().find(|(_, it)| StoredReason(&it.reason).is_full_disk());
    if let Some(((host, _), release)) = full_disk.zip(rollout.target.as_ref()) {
        return format!(
            "free disk space on {host}. Unless this release filled the disk, lift its quarantine, and push it again: \
             `deployinator quarantine lift {} --service {} --reason WHY`",
            release.id, rollout.service
        );
    }

    let mut reasons = rollout.failures.iter().map(|(_, failure)| StoredReason(&failure.reason));
    let listens_elsewhere = reasons.any(StoredReason::listens_elsewhere);
    let remedy = output_advice::remedy(rollout).or_else(|| {
        listens_elsewhere.then(|| {
            "make the program listen on PORT, the environment variable, at the address 0.0.0.0"
                .into()
        })
    });
    let fix = match &remedy {
        Some(remedy) => format!("{remedy}. Then push again; this release is quarantined"),
        None => "fix the release and push it again; this one is quarantined".to_owned(),
    };
    let timed_out = |(_, failure): &(_, Failure)| {
        failure.phase == PhaseKind::Probing && StoredReason(&failure.reason).is_missed_deadline()
    };
    // A program that listens on other ports may still be starting, but not one that has its own.
    let is_wrong_address =
        |(_, failure): &(_, Failure)| StoredReason(&failure.reason).has_wrong_address();
    let release = rollout.target.as_ref().map_or("RELEASE", |target| target.id.as_str());
    let lift = format!(
        "`deployinator quarantine lift {release} --service {} --reason WHY`",
        rollout.service
    );
    // `migration retry` needs fleet level 4, and only rollouts from that level on have an `intent`.
    // With downtime, a failed migration ends in a rollback, so it shows as a rollout that
    // stopped the service but ran no wave.
    let may_retry = rollout.intent.is_some()
        && (*outcome == Outcome::FailedInMigration
            || (rollout.downtime.stopped && rollout.waves == 0));
    let deadlines = &fleet.services[&rollout.service].policy.deadlines;
    let (key, deadline) = match outcome {
        _ if rollout.failures.iter().any(is_wrong_address) => return fix,
        Outcome::FailedInMigration if StoredReason(why).is_missed_deadline() => {
            ("migrate", deadlines.migrate)
        }
        _ if !rollout.service.is_system() && rollout.failures.iter().any(timed_out) => {
            ("healthy", deadlines.healthy)
        }
        _ if may_retry => {
            let service = &rollout.service;
            return format!(
                "{fix}. If the cause was elsewhere, retry: `deployinator migration retry {release} --service {service} --reason WHY`. \
                 If no migration is needed, push again after `deployinator migration resolve {release} succeeded --service {service} --reason WHY`"
            );
        }
        Outcome::FailedInMigration => {
            return format!("{fix}. If the cause was elsewhere, push it again after {lift}");
        }
        _ => return fix,
    };
    let minutes = (deadline.as_secs() * 2).div_ceil(60).max(MIN_LONGER_DEADLINE_MINUTES);
    let to = Duration::from_secs(minutes * 60);
    let set = SetPolicy::Deadline { service: rollout.service.as_str(), key, to };
    format!("{fix}. If it only needs more time, run `{set}` and {lift}, and push it again")
}

/// The command that takes all services of a failed rollback to the push before its target.
fn further_rollback(fleet: &Fleet, rollback: &Rollout) -> Rollback {
    let services = super::outcome::services(fleet, &rollback.service, rollback.id);
    let release = rollback.before.as_ref().filter(|it| it.services().count() == services.len());
    let application = release.and_then(|it| it.application()).map(|it| it.as_str());
    let application =
        application.filter(|name| fleet.services.keys().all(|it| it.as_str() != *name));

    let record = &fleet.services[&rollback.service];
    let failed = rollback.target.as_ref().map(|it| &it.id);
    let is_usable = |release: &&model::Release| {
        let mut partners = services.iter().filter_map(|name| fleet.services.get(name));
        Some(&release.id) != failed
            && release.generation() >= record.database().floor.generation
            && partners.all(|it| !it.quarantine().contains_key(&release.id))
    };
    let push = record.rollback_candidates().find(is_usable).and_then(|it| record.last_push_of(it));
    let target = push.map_or("RELEASE".into(), |it| it.id.to_string());
    Rollback::of(&services).named(application).to(target)
}
