//! Compares the fleet with a fleet file, and asks whether to apply it.

use api::Failure;

use crate::{
    Session,
    edit::fleet_file::FleetFile,
    options::Setup,
    plan::{Plan, summary},
    record::{FleetRecord, Origin, view},
};

/// How a fleet differs from a file.
pub(crate) struct Comparison {
    changes: Vec<String>,
    pub(crate) kept: Vec<String>,
    is_partial: bool,
}

/// Refuses a stale file.
pub(crate) fn compare(
    session: &Session,
    file: &FleetFile,
    stored: &FleetRecord,
    plan: &Plan,
) -> Result<Comparison, Failure> {
    for host in plan.hosts.iter().map(|it| &it.host).filter(|it| it.facts.record.is_some()) {
        let name = host.name();
        if session.members.is_ok() && !session.is_member(&name) {
            let cause = format!(
                "{name} was removed from the fleet; to take it back: `deployinator setup {}`",
                host.ssh
            );
            return Err(file.refusal(&["host", name.as_str()], &cause));
        }
    }

    let mut wanted = plan.record.clone();
    let mut current = stored.clone();
    let default = session.frontend.policy_text(&model::Policy::default().into());
    for (name, service) in &mut wanted.services {
        let text = service.policy.clone().unwrap_or_else(|| default.clone());
        if let Some(policy) = file.policy(name, &text)? {
            service.policy = Some(session.frontend.policy_text(&policy.into()));
            current.services.entry(name.clone()).or_default().policy = Some(text);
        }
    }

    let differences = view::differences(&current, &wanted);
    let serial = file.serial.as_ref().map_or(u64::MAX, |it| *it.get_ref());
    if file.serial.is_some() && serial > stored.serial && !stored.hosts.is_empty() {
        let cause = format!(
            "the fleet is only at serial {}; take the line from `deployinator setup --export`",
            stored.serial
        );
        return Err(file.refusal(&["serial"], &cause));
    }
    let origin = Origin { admin: session.local.own_admin(), serial };
    let newer = differences.iter().filter(|it| stored.has_changed_since(serial, it));
    let undone = view::describe(newer.filter(|it| !stored.was_changed_by(&origin, it)));
    if !undone.is_empty() {
        let cause = format!(
            "these keys have changed since serial {serial}, and the file would overwrite them:\n  {}",
            undone.join("\n  ")
        );
        let next = "take the values that you want to keep, and the serial, from `deployinator setup --export`. If an attachment is listed, get it from its author, or add a comment to yours to go back";
        return Err(Failure { next: Some(next.into()), ..file.refusal(&["serial"], &cause) });
    }

    let mut lines = view::describe(&differences);
    for edit in plan.hosts.iter().filter(|it| it.is_change() || !it.host.facts.is_running) {
        let action = if edit.host.facts.is_running {
            summary::refreshing(edit)
        } else {
            "starting the agent"
        };
        lines.push(format!("this includes {}: {action}", edit.host.name()));
    }
    lines.extend(
        plan.fronts
            .iter()
            .filter(|it| it.will_reload())
            .map(|it| format!("this includes {}: reloading Caddy", it.host.name())),
    );

    let mut kept = file.kept(&wanted.to_fleet_file(&default), origin.admin.as_str());
    kept.iter_mut().for_each(|line| line.insert_str(0, "  "));
    if !kept.is_empty() {
        kept.insert(0, "the fleet keeps these, which the file lacks. To remove one:".to_owned());
    }
    for name in file.missing_attachments() {
        session.progress(&format!(
            "{} is not on this machine, so the fleet keeps its copy",
            name.display()
        ));
    }
    Ok(Comparison { changes: lines, kept, is_partial: file.missing_attachments().next().is_some() })
}

/// Shows the difference, and asks whether to apply it.
pub(crate) fn confirm(
    session: &Session,
    args: &Setup,
    comparison: &Comparison,
) -> Result<(), Failure> {
    let lines = &comparison.changes;
    let fleet = &session.local.fleet;
    if lines.is_empty() {
        let verdict = match (comparison.kept.is_empty(), comparison.is_partial) {
            (false, _) => "needs no change, but has more than the file",
            (true, true) => {
                "already matches the file, but the missing attachments were not compared"
            }
            (true, false) => "already matches the file",
        };
        session.progress(&format!("fleet {fleet} {verdict}"));
        return Ok(());
    }
    session.progress(&format!("changes to fleet {fleet}:"));
    lines.iter().for_each(|line| session.progress(&format!("  {line}")));
    if args.ssh.dry_run || args.yes {
        return Ok(());
    }
    if !session.frontend.is_interactive() {
        let text = "these changes need a confirmation, and there is no terminal to ask on";
        return Err(Failure::usage(text, "add --yes"));
    }
    session.frontend.confirm(&format!("change fleet {fleet}"))
}
