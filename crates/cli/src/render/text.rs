//! Text output for events and rollouts, and shared formatting helpers.

use std::{collections::BTreeMap, fmt::Write as _};

use api::{
    enum_label,
    v1::{Ended, Event, HostFailure, HostPhase, Operator, Outcome, PushResponse},
};
use model::{RolloutId, ServiceName, fleet::PhaseKind};

use super::{
    failure_output,
    paint::{Paint, pad},
};
pub(crate) use api::format::{date, join_truncated, seconds};

/// The column at which an event's message starts.
pub(crate) const EVENT_INDENT: usize = 29;

/// Time of day in UTC: "14:03:59.120".
pub(crate) fn clock(at_ms: u64) -> String {
    let ms = at_ms % 86_400_000;
    format!("{:02}:{:02}:{:02}.{:03}", ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60, ms % 1000)
}

/// Puts each alternative of an advice on its own line, if there are more than two.
pub(super) fn choices(advice: &str, indent: &str) -> String {
    const SEPARATOR: &str = "`; or";
    if advice.matches(SEPARATOR).count() < 2 {
        return advice.to_owned();
    }
    advice.replace(SEPARATOR, &format!("`\n{indent}or"))
}

/// The display name of a host's phase. JSON output uses the API's name.
pub(crate) fn host_phase(phase: i32) -> String {
    match HostPhase::try_from(phase) {
        Ok(HostPhase::Steady) => PhaseKind::Steady.label().to_owned(),
        Ok(HostPhase::Granted) => "about to begin".to_owned(),
        Ok(HostPhase::Parked) => PhaseKind::Parked.label().to_owned(),
        _ => enum_label::<HostPhase>(phase),
    }
}

pub(crate) fn event(event: &Event, paint: Paint) -> String {
    let host = event.host.as_deref().unwrap_or_default();
    let sentence = match event.kind.as_str() {
        "host_failed" | "quarantined" | "not_staged" | "stops_first" | "alarm_fired" => {
            paint.bad(&event.text)
        }
        "host_settled" | "rollout_ended" => paint.good(&event.text),
        "rollout_moved" | "rollout_began" | "wave_started" => paint.strong(&event.text),
        _ => event.text.clone(),
    };
    let rollout = event.rollout.map(|rollout| RolloutId(rollout).to_string()).unwrap_or_default();
    let mut line = format!(
        "{}  {} {} {sentence}",
        paint.faint(&clock(event.at_ms)),
        paint.faint(&pad(&rollout, 5)),
        pad(host, 8)
    );
    line.push_str(&tail(&event.tail, paint));
    line
}

pub(super) fn tail(text: &str, paint: Paint) -> String {
    failure_output::shown_part(text).lines().fold(String::new(), |mut out, line| {
        let _ = write!(out, "\n      {} {line}", paint.faint("│"));
        out
    })
}

pub(crate) fn rollout_started(
    services: &[ServiceName],
    pushed: &PushResponse,
    waits: bool,
) -> String {
    let service = &services[0];
    let all = services.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(", ");
    let release =
        pushed.release.as_ref().map(|release| format!(": {}", release.id)).unwrap_or_default();
    let verb = if pushed.joined { "joined" } else { "accepted as" };
    let rollout = RolloutId(pushed.rollout);
    let hint = if waits {
        String::new()
    } else {
        format!("\nfollow it: `deployinator watch {rollout} --service {service}`")
    };
    format!("{verb} rollout {rollout} of {all}{release}{hint}")
}

pub(crate) fn ended(
    ended: &Ended,
    states: &BTreeMap<String, String>,
    is_system: bool,
    summary: Option<String>,
    log_commands: &[&str],
    paint: Paint,
) -> String {
    let outcome = enum_label::<Outcome>(ended.outcome);
    let outcome = if ended.exit() == 0 { paint.good(&outcome) } else { paint.bad(&outcome) };
    let mut text =
        format!("\n{} {outcome}", paint.strong(&format!("rollout {}", RolloutId(ended.rollout))));
    if let Some(by) = ended.superseded_by {
        let _ = write!(text, " by {}", RolloutId(by));
    }
    if !ended.reason.is_empty() {
        let _ = write!(text, ": {}", ended.reason);
    }
    text.push_str(&tail(&ended.tail, paint));
    for service in &ended.services {
        let outcome =
            service.outcome.map_or_else(|| "not finished".to_owned(), enum_label::<Outcome>);
        let outcome = states.get(&service.service).unwrap_or(&outcome);
        let _ = write!(text, "\n  {}: {outcome}", service.service);
    }
    if let Some(rollback) = ended.rollback {
        let outcome =
            ended.rollback_outcome.map_or_else(|| "in progress".to_owned(), enum_label::<Outcome>);
        let _ = write!(text, "\n  rollback {}: {outcome}", RolloutId(rollback));
    }
    for failure in &ended.failures {
        let _ = write!(text, "\n{}", failed(failure, is_system, paint));
    }
    if let Some(summary) = summary {
        let _ = write!(text, "\n  {summary}");
    }
    for command in log_commands.iter().filter(|_| ended.exit() != 0) {
        let _ = write!(text, "\n  full output: `{command}`");
    }
    if !ended.next.is_empty() {
        let _ = write!(text, "\n  next: {}", choices(&ended.next, "    "));
    }
    text
}

pub(crate) fn failed(failure: &HostFailure, is_system: bool, paint: Paint) -> String {
    let HostFailure { host, phase, reason, tail: lines, .. } = failure;
    format!(
        "  {host} failed while {}: {reason}{}",
        super::system::phase(*phase, is_system),
        tail(lines, paint)
    )
}

/// The caller, and the reason if there is one.
pub(super) fn by(by: &Operator) -> String {
    if by.reason.is_empty() {
        by.attribution()
    } else {
        format!("{}: {}", by.attribution(), by.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_in_utc() {
        assert_eq!(clock(86_400_000 + 3_723_004), "01:02:03.004");
        assert_eq!(date(0), "1970-01-01 00:00:00");
    }

    #[test]
    fn only_the_end_of_a_long_output_is_shown() {
        let long: String = (0..40).map(|n| format!("line {n}\n")).collect();
        let shown = tail(&long, Paint { colored: false });
        assert_eq!(shown.lines().count(), failure_output::TAIL_LINES + 1);
        assert!(shown.ends_with("line 39"), "{shown}");
    }
}
