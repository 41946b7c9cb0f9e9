//! The text of each message: what happened, why, and which command helps. The logs of services are
//! never included.

use std::collections::{BTreeMap, BTreeSet};

use api::{Condition, application::Push, v1, view::hold_groups};
use config::NotifyEvent;
use model::{
    HostId, RolloutId, ServiceName,
    fleet::{
        EXIT_HALTED, EndedRollout, Fleet, Message, OutboxChange, Problem, Rollout, RolloutKind,
    },
    output::{redact, sanitize},
};

use crate::status::{outcome, silent_balancers::Outage};

/// Messages are stored in the replicated state, so their size is limited.
const MAX_LINES: usize = 5;
const MAX_LINE_BYTES: usize = 700;

const SILENT_BALANCER: &str = "silent_balancer";
const CATCH_UP_HINT: &str =
    "`deployinator status` shows the current state, and `deployinator events` what has happened";

/// One message for each ended push whose result is final.
pub(super) fn endings(fleet: &Fleet) -> Vec<OutboxChange> {
    let mut seen = BTreeSet::new();
    let messages = fleet.outbox.endings.iter().filter_map(|ending| ended(fleet, ending));
    let distinct = messages.filter(|it| seen.insert((it.rollout, it.services.clone())));
    distinct.map(|message| OutboxChange::Ended(Box::new(message))).collect()
}

/// Reports the same result as `push --wait`. `None` while another service of a joint push has not
/// ended.
fn ended(fleet: &Fleet, ending: &EndedRollout) -> Option<Message> {
    let service = &ending.service;
    let id = ending.rollout;
    let services = outcome::services(fleet, service, id);
    let rollout = fleet.services.get(service).and_then(|it| it.rollouts().get(&id));
    let mut message = Message {
        kind: NotifyEvent::Ended.label().into(),
        rollout: Some(id),
        ..Message::default()
    };
    let mut names = services.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(", ");
    let mut label = ending.outcome.label().to_owned();
    if let Some(rollout) = rollout {
        let result =
            outcome::combined(fleet, &services, id).filter(|it| it.exit() != EXIT_HALTED)?;
        label = result.outcome().to_string();
        message.release = rollout.target.as_ref().map(|target| target.id.clone());

        let records = services.iter().filter_map(|it| fleet.services.get(it)?.rollouts().get(&id));
        let rollouts: Vec<v1::Rollout> = records.map(|it| Rollout::clone(it).into()).collect();
        let mut states = Vec::new();
        if let [first, _, ..] = &rollouts[..] {
            let push = Push::of(first, &rollouts);
            names = push.title();
            let others = rollouts.iter().filter(|it| push.state_of(it) != label);
            states.extend(others.map(|it| format!("{}: {}", it.service, push.state_of(it))));
        }

        message.details = lines([
            result.reason,
            states.join("; "),
            origin(rollout),
            rollout.provenance.to_string(),
            decisions(rollout),
        ]);
        message.next = lines([result.next]);
    }
    let title = format!("rollout {id} of {names}: {label}");
    Some(Message { title, outcome: Some(label.replace(' ', "_")), services, ..message })
}

fn origin(rollout: &Rollout) -> String {
    let action = match rollout.kind {
        _ if rollout.reboot.is_some() => "reboot of",
        RolloutKind::Push => "push of",
        RolloutKind::Restart if rollout.changes_secrets() => "change of secrets for",
        RolloutKind::Restart => "restart of",
        RolloutKind::Rollback | RolloutKind::RollbackOf { .. } => "rollback to",
    };
    let release = rollout.target.as_ref().map_or("the hosts", |target| target.id.as_str());
    let reason = if rollout.by.reason.is_empty() {
        String::new()
    } else {
        format!(": {}", rollout.by.reason)
    };
    format!("{action} {release} by {}{reason}", rollout.by.attribution())
}

/// Lists a rollout's overrides and approvals. Overrides come first, because a long line is
/// truncated.
fn decisions(rollout: &Rollout) -> String {
    let gating = &rollout.gating;
    let overrides = gating
        .opened
        .iter()
        .map(|(gate, by)| format!("{gate} overridden by {}: {}", by.attribution(), by.reason));
    let approvals = gating
        .approvals
        .iter()
        .map(|it| format!("{} approved by {}", it.gate, it.by.attribution()));
    overrides.chain(approvals).collect::<Vec<_>>().join("; ")
}

/// Tells an approver what the rollout deploys, and who asked for it.
fn approval_subject(rollout: &v1::Rollout) -> [String; 2] {
    let release = rollout.target.as_ref().map_or("the hosts", |target| target.id.as_str());
    let action =
        if rollout.reboot.is_some() { "reboot".to_owned() } else { rollout.kind().to_string() };
    let by = rollout.by.as_ref().map(v1::Operator::attribution).unwrap_or_default();
    [
        format!("{action} of {release} by {by}"),
        rollout.provenance.as_ref().map(ToString::to_string).unwrap_or_default(),
    ]
}

pub(super) fn needs_person(name: &ServiceName, status: &v1::ServiceStatus) -> Message {
    let mut groups = hold_groups(&status.holds);
    groups.retain(|group| group.first.waits_for_person());
    let holds: BTreeSet<String> = groups.iter().map(|group| group.first.name.clone()).collect();
    let reasons = groups.iter().map(|group| with_others(&group.first.text, group.others.len()));
    let remedies = groups.iter().map(|group| format!("it waits until {}", group.first.ends_when));
    let runbooks =
        holds.iter().map(|hold| format!("`deployinator explain {hold}` prints the runbook"));
    let rollout = groups.iter().find_map(|group| group.first.rollout);
    let waiting = status.active.iter().chain(&status.next).find(|it| Some(it.id) == rollout);
    let failure =
        waiting.and_then(|it| it.failures.last()).map(|it| format!("{}: {}", it.host, it.reason));
    let release = waiting.map_or(&status.completed, |it| &it.target);
    let is_approval = holds.iter().all(|hold| hold == "gate_approval");
    let subject = waiting.filter(|_| is_approval).into_iter().flat_map(approval_subject);
    Message {
        kind: NotifyEvent::NeedsPerson.label().into(),
        title: format!("{name} needs {}", if is_approval { "an approval" } else { "action" }),
        rollout: rollout.map(RolloutId),
        details: lines(reasons.chain(failure).chain(subject)),
        next: lines(remedies.chain(runbooks)),
        holds,
        ..base_message(name, release.as_ref())
    }
}

/// The message about a load balancer that has stopped sending health checks. It is keyed as
/// `Problem::Hold` instead of a new variant, so that agents of every fleet level can read the
/// outbox.
pub(super) fn silent_balancer(outage: &Outage) -> (Problem, Message) {
    let message = Message {
        kind: NotifyEvent::NeedsPerson.label().into(),
        title: outage.summary(),
        services: outage.services.iter().cloned().collect(),
        details: vec!["requests that are sent to it may fail".to_owned()],
        next: lines([outage.remedy()]),
        ..Message::default()
    };
    (Problem::Hold { name: format!("{SILENT_BALANCER} {}", outage.source), rollout: None }, message)
}

/// The message that a service is down. If a silent balancer is the cause, the matching `warnings`
/// are repeated in it, because a receiver may subscribe only to `service_down`.
pub(super) fn down(
    name: &ServiceName,
    status: &v1::ServiceStatus,
    warnings: &BTreeMap<Problem, Message>,
) -> Message {
    let awaits_balancer =
        status.hosts.iter().any(|host| host.silent_ms.is_none() && host.awaits_balancer());
    let balancer_warnings = warnings.iter().filter(
        |(problem, _)| matches!(problem, Problem::Hold { name, .. } if name.starts_with(SILENT_BALANCER)),
    );
    let warnings = balancer_warnings
        .map(|(_, message)| message)
        .filter(|it| awaits_balancer && it.services.contains(name));
    let logs = if awaits_balancer {
        String::new()
    } else {
        format!(", and `deployinator logs --service {name}` the output")
    };
    let inspect = format!("`deployinator status --service {name}` shows each host{logs}");
    let mut causes = BTreeMap::<&str, Vec<&str>>::new();
    for host in status.needed_hosts() {
        let cause = match host.trouble.as_str() {
            _ if host.silent_ms.is_some() => "its agent does not answer",
            "" if host.is_crash_looping() => "the service keeps exiting",
            "" => "it is not in service",
            problem => problem,
        };
        causes.entry(cause).or_default().push(&host.host);
    }
    let causes = causes
        .iter()
        .map(|(cause, hosts)| with_others(&format!("{}: {cause}", hosts[0]), hosts.len() - 1));
    let causes = warnings.clone().map(|it| it.title.clone()).chain(causes);
    Message {
        kind: NotifyEvent::ServiceDown.label().into(),
        title: format!("{name} is down: {}", in_service(status)),
        details: lines(
            causes.chain(status.hosts.is_empty().then(|| "no host declares it".to_owned())),
        ),
        next: lines(
            warnings
                .flat_map(|it| it.next.clone())
                .chain(status.rollback_advice.clone())
                .chain([inspect]),
        ),
        ..base_message(name, status.completed.as_ref())
    }
}

pub(super) fn recovered(name: &ServiceName, status: &v1::ServiceStatus) -> Message {
    let capacity = status.capacity();
    let title = match capacity.condition {
        Condition::Stopped => format!("{name} was down, and an operator has stopped it"),
        _ if !capacity.serves() => {
            format!("{name} was down, and an operator has now drained it")
        }
        _ => format!("{name} is up again: {}", in_service(status)),
    };
    Message {
        kind: "service_recovered".into(),
        title,
        ..base_message(name, status.completed.as_ref())
    }
}

pub(super) fn overflow(count: u64) -> Message {
    dropped(
        format!("notifications were dropped: {count}"),
        "the queue filled up before they could be delivered".into(),
    )
}

/// Replaces a message that the receiver rejects, omitting the text that may be the cause.
pub(super) fn rejected(original: &Message, status: u16) -> Message {
    dropped(
        format!("a notification was dropped: {}", original.title),
        format!("the receiver kept answering {status}"),
    )
}

fn dropped(title: String, reason: String) -> Message {
    Message {
        kind: "dropped".into(),
        title,
        details: vec![reason],
        next: vec![CATCH_UP_HINT.into()],
        ..Message::default()
    }
}

pub(super) fn test(host: &HostId) -> Message {
    Message {
        kind: "test".into(),
        title: format!("test message from {host}"),
        ..Message::default()
    }
}

fn base_message(name: &ServiceName, release: Option<&v1::Release>) -> Message {
    Message {
        services: vec![name.clone()],
        release: release.and_then(|it| it.id.parse().ok()),
        ..Message::default()
    }
}

fn in_service(status: &v1::ServiceStatus) -> String {
    let capacity = status.capacity();
    format!("{} of {} in service{}", capacity.serving, capacity.expected, capacity.suffix())
}

fn with_others(text: &str, others: usize) -> String {
    match others {
        0 => text.to_owned(),
        1 => format!("{text} (and 1 more host)"),
        _ => format!("{text} (and {others} more hosts)"),
    }
}

/// A few short lines without control characters or tokens.
pub(super) fn lines(texts: impl IntoIterator<Item = String>) -> Vec<String> {
    let shorten = |text: String| {
        let line = sanitize(&redact(&text)).into_owned();
        let end = line.floor_char_boundary(MAX_LINE_BYTES);
        if end < line.len() { format!("{}…", &line[..end]) } else { line }
    };
    let mut texts = texts.into_iter().filter(|text| !text.is_empty()).fuse();
    let mut lines: Vec<String> = texts.by_ref().take(MAX_LINES).map(shorten).collect();
    let omitted = texts.count();
    lines.extend((omitted > 0).then(|| format!("and {omitted} more")));
    lines
}

#[cfg(test)]
mod tests {
    use model::fleet::Outcome;

    use super::*;

    #[test]
    fn large_outage_message_is_short_and_has_no_tokens() {
        let host = |number| v1::HostStatus {
            host: format!("h{number}"),
            trouble: format!(
                "{}\nhttps://example.com/?token=hush {}",
                number % 10,
                "é".repeat(900)
            ),
            ..Default::default()
        };
        let status =
            v1::ServiceStatus { hosts: (0..1000).map(host).collect(), ..Default::default() };
        let text = down(&"web".parse().unwrap(), &status, &BTreeMap::new()).details.concat();
        assert!(text.len() < 4000 && text.ends_with("and 5 more"), "{text}");
        assert!(!text.contains("hush") && !text.contains('\n'), "{text}");
    }

    #[test]
    fn pruned_rollout_still_gets_a_message() {
        let ending = EndedRollout {
            service: ServiceName::system(),
            rollout: RolloutId(7),
            outcome: Outcome::RolledBack,
        };
        assert_eq!(
            ended(&Fleet::default(), &ending).unwrap().title,
            "rollout r7 of @system: rolled back"
        );
    }
}
