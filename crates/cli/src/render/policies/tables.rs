//! The `[[gate]]` and `[[alarm]]` tables of a policy.

use std::fmt::Write as _;

use api::{
    enum_label,
    v1::{Alarm, AlarmAction, Gate, GatePoint, Policy},
};
use model::output;

struct Table<'a> {
    kind: &'static str,
    name: &'a str,
    /// All keys of this kind of table, each with its TOML value if it is set.
    keys: Vec<(&'static str, Option<String>)>,
}

pub(super) fn text(policy: &Policy) -> String {
    let mut text = String::new();
    for Table { kind, name, keys } in tables(policy) {
        let _ = writeln!(text, "\n[[{kind}]]\nname = {}", quoted(name));
        text.extend(
            keys.into_iter().filter_map(|(key, value)| Some(format!("{key} = {}\n", value?))),
        );
    }
    text
}

pub(super) fn changes(before: &Policy, after: &Policy) -> Vec<String> {
    let mut old = tables(before);
    let mut lines = Vec::new();
    for Table { kind, name, keys } in tables(after) {
        let Some(position) = old.iter().position(|it| (it.kind, it.name) == (kind, name)) else {
            lines.push(format!("{kind} {name}: added"));
            continue;
        };
        let pairs = old.remove(position).keys.into_iter().zip(keys);
        for ((key, before), (_, after)) in pairs.filter(|(before, after)| before != after) {
            let [before, after] =
                [before, after].map(|value| value.unwrap_or_else(|| "not set".to_owned()));
            let change =
                if key == "query" { "changed".to_owned() } else { format!("{before} → {after}") };
            lines.push(format!("{kind} {name}: {key}: {change}"));
        }
    }
    lines.extend(old.iter().map(|gone| format!("{} {}: removed", gone.kind, gone.name)));
    lines
}

fn tables(policy: &Policy) -> Vec<Table<'_>> {
    policy.gates.iter().map(gate).chain(policy.alarms.iter().map(alarm)).collect()
}

fn gate(gate: &Gate) -> Table<'_> {
    let window = gate.window.clone().unwrap_or_default();
    let list = |items: &[String]| {
        let items: Vec<String> = items.iter().map(|item| quoted(item)).collect();
        (!items.is_empty()).then(|| format!("[{}]", items.join(", ")))
    };
    let keys = vec![
        ("at", Some(quoted(&enum_label::<GatePoint>(gate.at)))),
        ("approvals", (0 < gate.approvals).then(|| gate.approvals.to_string())),
        ("self_approval", gate.self_approval.then(|| "true".to_owned())),
        ("open", list(&window.open)),
        ("closed", list(&window.closed)),
        ("zone", window.zone.as_deref().map(quoted)),
        ("every_weeks", window.every_weeks.map(|weeks| weeks.to_string())),
        ("starting", window.starting.as_deref().map(quoted)),
    ];
    Table { kind: "gate", name: &gate.name, keys }
}

fn alarm(alarm: &Alarm) -> Table<'_> {
    let keys = vec![
        ("prometheus", alarm.prometheus.as_deref().map(quoted)),
        ("query", alarm.query.as_deref().map(quoted)),
        ("cloudwatch", alarm.cloudwatch.as_deref().map(quoted)),
        ("url", alarm.url.as_deref().map(quoted)),
        ("program", alarm.program.as_deref().map(quoted)),
        ("lasting", Some(super::time(alarm.lasting_ms))),
        ("then", Some(quoted(&enum_label::<AlarmAction>(alarm.then)))),
    ];
    Table { kind: "alarm", name: &alarm.name, keys }
}

/// Quotes `text` as a TOML string, escaped so that output sanitizing for terminals and CI logs
/// leaves it unchanged.
fn quoted(text: &str) -> String {
    let value = toml::Value::from(text).to_string();
    if output::without_commands(&output::sanitize_lines(&value)) == value {
        return value;
    }
    // These JSON escapes are also valid in TOML.
    output::sanitize_json(&serde_json::Value::from(text).to_string()).into_owned()
}
