//! Reads the tables `[[gate]]` and `[[alarm]]` of a policy file.

use std::time::Duration;

use model::policy::{
    APPROVALS_LIMIT, Alarm, AlarmAction, AlarmSource, DEFAULT_LASTING, Gate, GatePoint, WAIT_LIMIT,
    Window,
};
use ports::alarm::AlarmArn;
use toml::Value;

use super::reject_sub_millisecond;
use crate::{
    alarms::{check_base_url, check_url},
    section::Section,
    values::{boolean, duration, kind, label, number, one_of, text, texts},
};

pub(super) fn gate(mut section: Section<'_>) -> Option<Gate> {
    let name = section.read("name", text).required(section.sink());
    let points = [GatePoint::Start, GatePoint::Wave, GatePoint::Done].map(|it| (it.label(), it));
    let at = section.read("at", one_of(points)).or(GatePoint::default());
    let approvals = section.read("approvals", number(0..=APPROVALS_LIMIT)).or(0);
    let self_approval = section.read("self_approval", boolean).or(false);
    let window = window(&mut section);
    section.finish(misplaced);
    Some(Gate {
        name: name?,
        at: at?,
        approvals: approvals?,
        self_approval: self_approval?,
        window: window?,
    })
}

/// The hint for a top-level key that was appended to the file, and so ended up in its last table.
fn misplaced(key: &str) -> Option<String> {
    super::POLICY_KEYS
        .contains(&key)
        .then(|| "belongs to the whole policy; move it above the first table".into())
}

fn window(section: &mut Section<'_>) -> Option<Option<Window>> {
    let open = section.read("open", periods).or(Vec::new());
    let closed = section.read("closed", dates).or(Vec::new());
    let zone = section.read("zone", text).optional();
    let every_weeks = section.read("every_weeks", number(schedule::EVERY_WEEKS)).optional();
    let starting = section.read("starting", date).optional();
    let window = Window {
        open: open?,
        closed: closed?,
        zone: zone?,
        every_weeks: every_weeks?,
        starting: starting?,
    };
    let window = (window != Window::default()).then_some(window);
    for problem in window.iter().flat_map(schedule::problems) {
        section.report_key(problem.key, problem.text);
    }
    Some(window)
}

fn periods(value: &Value) -> Result<Vec<String>, String> {
    let periods = texts(value)?;
    if periods.is_empty() {
        return Err(
            "is empty, so the window never opens; list a period, such as \"Mon-Fri 09:00-17:00\""
                .into(),
        );
    }
    Ok(periods)
}

fn dates(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Array(items) => items.iter().map(date).collect(),
        other => Err(format!(
            "must be a list, such as [\"2026-12-21..2027-01-03\"], not {}",
            kind(other)
        )),
    }
}

fn date(value: &Value) -> Result<String, String> {
    value.as_datetime().map_or_else(|| text(value), |date| Ok(date.to_string()))
}

pub(super) fn alarm(mut section: Section<'_>) -> Option<Alarm> {
    let name = section.read("name", text).required(section.sink());
    let source = source(&mut section);
    let lasting = section
        .read("lasting", reject_sub_millisecond(duration(Duration::ZERO..=WAIT_LIMIT)))
        .or(DEFAULT_LASTING);
    let actions = [AlarmAction::Halt, AlarmAction::Rollback].map(|it| (it.label(), it));
    let then = section.read("then", one_of(actions)).or(AlarmAction::default());
    section.finish(misplaced);
    Some(Alarm { name: name?, source: source?, lasting: lasting?, then: then? })
}

fn source(section: &mut Section<'_>) -> Option<AlarmSource> {
    let prometheus = section.read("prometheus", checked(check_base_url)).optional();
    let query = section.read("query", text).optional();
    let cloudwatch = section.read("cloudwatch", checked(str::parse::<AlarmArn>)).optional();
    let url = section.read("url", checked(check_url)).optional();
    let program = section.read("program", program_name).optional();
    match (prometheus?, query?, cloudwatch?, url?, program?) {
        (Some(url), Some(query), None, None, None) => {
            return Some(AlarmSource::Prometheus { url, query });
        }
        (None, None, Some(arn), None, None) => return Some(AlarmSource::CloudWatch { arn }),
        (None, None, None, Some(url), None) => return Some(AlarmSource::Url { url }),
        (None, None, None, None, Some(name)) => return Some(AlarmSource::Program { name }),
        (Some(_), None, None, None, None) => {
            section.report_key("query", "is required with prometheus");
        }
        (None, Some(_), ..) => section.report_key("query", "needs prometheus = \"URL\""),
        _ => {
            section.sink().at(
                section.location(),
                "needs exactly one of prometheus, cloudwatch, url and program",
            );
        }
    }
    None
}

fn checked<T, E: ToString>(
    check: fn(&str) -> Result<T, E>,
) -> impl FnOnce(&Value) -> Result<String, String> {
    move |value| {
        let text = text(value)?;
        check(&text).map_err(|problem| problem.to_string())?;
        Ok(text)
    }
}

fn program_name(value: &Value) -> Result<String, String> {
    label(value).map_err(|_| {
        "must be the NAME of an [alarms.program.NAME] in the hosts' files, not a command".into()
    })
}
