//! Gates, alarms and the freeze, in a status and in a watch.

use api::{
    Exit,
    v1::{Freeze, GatePoint, GateState, GateStatus, Hold, ServiceStatus},
};
use model::{RolloutId, ServiceName};
use serde_json::Value;

use super::{Printer, holds, json, paint::Paint, status::RenderOptions, text};

/// Formats a freeze as "since DATE UTC, by ann: REASON".
pub(crate) fn frozen_by(freeze: &Freeze) -> String {
    format!(
        "since {} UTC, by {}",
        text::date(freeze.at_ms),
        freeze.by.as_ref().map(text::by).unwrap_or_default()
    )
}

/// The state of a gate or an alarm, and the point at which a gate applies.
pub(crate) fn gate_line(gate: &GateStatus) -> String {
    let point = match gate.at() {
        GatePoint::Start => " (at the start)",
        GatePoint::Wave => " (between waves)",
        GatePoint::Done => " (before completion)",
        GatePoint::Unspecified => "",
    };
    format!("{}{point}", gate.text)
}

pub(super) fn painted(gate: &GateStatus, paint: Paint) -> String {
    let line = gate_line(gate);
    match gate.state() {
        GateState::Firing => paint.bad(&line),
        GateState::Closed | GateState::Overridden | GateState::Unknown => paint.busy(&line),
        _ => line,
    }
}

/// The gates, alarm readings and warnings of a service's rollouts. Omits gates that a hold shows.
pub(super) fn lines(service: &ServiceStatus, paint: Paint) -> Vec<String> {
    let mut lines = Vec::new();
    for rollout in service.active.iter().chain(&service.next) {
        let prefix = if service.next.is_some() {
            format!("{}: ", RolloutId(rollout.id))
        } else {
            String::new()
        };
        let has_hold = |name| {
            service
                .holds
                .iter()
                .any(|it| it.rollout == Some(rollout.id) && it.gate.as_ref() == Some(name))
        };
        let gates = rollout.gates.iter().filter(|gate| !has_hold(&gate.name));
        lines.extend(gates.map(|gate| format!("{prefix}{}", painted(gate, paint))));
        for alarm in &rollout.gates {
            if let (Some(reading), Some(query)) = (alarm.reading(), &alarm.query) {
                lines.push(
                    paint.faint(&format!(
                        "{prefix}alarm {}: {reading}; source: {query}",
                        alarm.name
                    )),
                );
            }
        }
        lines.extend(
            rollout.warnings.iter().map(|warning| format!("{prefix}{}", paint.busy(warning))),
        );
    }
    if let (None, Some(policy)) = (&service.active, &service.policy) {
        let gates: Vec<&str> = policy.gates.iter().map(|gate| gate.name.as_str()).collect();
        let alarms = policy.alarms.iter().map(|alarm| alarm.name.as_str()).collect();
        let lists = [("gates", gates), ("alarms", alarms)]
            .into_iter()
            .filter(|(_, names)| !names.is_empty());
        lines.extend(lists.map(|(kind, names)| format!("{kind}: {}", names.join(", "))));
    }
    lines
}

fn spans_services(holds: &[(&str, &Hold)]) -> bool {
    holds.windows(2).any(|pair| pair[0].0 != pair[1].0)
}

fn hold_json(service: &str, hold: &Hold) -> Value {
    let mut object = json::hold(hold);
    object["service"] = service.into();
    object
}

impl Printer {
    /// Prints each gate hold once. Reaching a gate emits no event, so a CI log would otherwise stop
    /// without explanation.
    pub(crate) fn gate_holds(&mut self, all: &[(&str, &Hold)]) {
        if self.live.is_some() {
            return;
        }
        self.names_services |= spans_services(all);
        let before = std::mem::take(&mut self.announced);
        for &(service, hold) in all.iter().filter(|(_, hold)| hold.gate.is_some()) {
            let key = (service.to_owned(), hold.text.clone());
            if !before.contains(&key) {
                let mut object = hold_json(service, hold);
                let text = self.hold_lines(&[(service, hold)], false);
                object["item"] = "hold".into();
                self.print(|| object, |_| text);
            }
            self.announced.push(key);
        }
    }

    /// Ends a watch with `--until held`.
    pub(crate) fn held(
        &mut self,
        service: &ServiceName,
        rollout: RolloutId,
        all: &[(&str, &Hold)],
        watch_command: &str,
    ) {
        if let Some(live) = &mut self.live {
            // Clear the live view, which shows the same holds.
            live.draw("");
        }
        self.end_live_view();
        let lines = self.hold_lines(all, true);
        let code = Exit::Halted.code();
        let holds: Vec<Value> =
            all.iter().map(|(service, hold)| hold_json(service, hold)).collect();
        self.print(
            || json!({ "item": "held", "service": service, "rollout": rollout.to_string(), "holds": holds, "exit_code": code }),
            |paint| {
                let name = paint.strong(&format!("rollout {rollout}"));
                let exit = paint.faint(&format!("exit code {code}"));
                format!("\n{name} {}\n{lines}  then follow it: `{watch_command}`\n  {exit}", paint.busy("is blocked"))
            },
        );
    }

    pub(super) fn hold_lines(&self, all: &[(&str, &Hold)], detailed: bool) -> String {
        let names_services = self.names_services || spans_services(all);
        let named = |&(service, hold): &(&str, &Hold)| {
            let prefix = if names_services { format!("{service}: ") } else { String::new() };
            Hold { text: prefix + &hold.text, ..hold.clone() }
        };
        let options = RenderOptions { detailed, summary: false, ..self.status_options(false) };
        let mut text = String::new();
        holds::lines(&all.iter().map(named).collect::<Vec<_>>(), options, &mut text);
        text
    }
}
