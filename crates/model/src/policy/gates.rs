//! Gates and alarms as a policy states them. Windows, addresses and queries stay text here; the
//! leader evaluates them.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Policy, WAIT_LIMIT};

/// The name by which `gate open` exempts a rollout from a freeze. No gate or alarm may have it.
pub const FREEZE: &str = "freeze";
/// The query placeholder for the hosts that the rollout has updated.
pub const CHANGED: &str = "$changed";
/// The query placeholder for the hosts that are in service and not updated yet.
pub const UNCHANGED: &str = "$unchanged";
/// The default of [`Alarm::lasting`].
pub const DEFAULT_LASTING: Duration = Duration::from_secs(60);
/// The maximum number of gates in a policy, and likewise of alarms.
pub const GATES_LIMIT: usize = 16;
/// The maximum number of approvals that a gate may require.
pub const APPROVALS_LIMIT: u32 = 10;
const NAME_LIMIT: usize = 64;
/// The maximum size in bytes of a window or an alarm source. Limited because the policy is
/// replicated.
const TEXT_LIMIT: usize = 8192;

/// A condition for a rollout to proceed. If it has both approvals and a window, both must be met.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Gate {
    /// Unique among the policy's gates and alarms.
    pub name: String,
    pub at: GatePoint,
    /// The number of people who must approve the rollout.
    pub approvals: u32,
    /// Whether approvals by the pusher and by unauthenticated callers count.
    pub self_approval: bool,
    /// The times at which the gate is open.
    pub window: Option<Window>,
}

/// The point of a rollout at which a gate applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GatePoint {
    /// After staging, before the migration and the first wave.
    #[default]
    Start,
    /// Before each later wave.
    Wave,
    /// Before the rollout completes.
    Done,
}

impl GatePoint {
    /// The value as written in a policy file.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Wave => "wave",
            Self::Done => "done",
        }
    }
}

/// A time window, as written in the policy file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Window {
    /// Weekdays and hours; always open if empty.
    pub open: Vec<String>,
    /// Dates and date ranges on which the window is closed.
    pub closed: Vec<String>,
    /// The time zone; UTC if absent.
    pub zone: Option<String>,
    /// The window opens only in one week out of this many.
    pub every_weeks: Option<u32>,
    /// The first day of the first such week.
    pub starting: Option<String>,
}

/// An external check that must be quiet throughout a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// Unique among the policy's gates and alarms.
    pub name: String,
    /// The source that the leader reads.
    pub source: AlarmSource,
    /// How long the alarm must fire to stop the rollout, and how long it must be quiet after a
    /// wave.
    pub lasting: Duration,
    /// The action once the alarm has fired for `lasting`.
    pub then: AlarmAction,
}

/// The source of an alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmSource {
    /// A query that returns one number.
    Prometheus {
        /// The server's base URL.
        url: String,
        /// May contain [`CHANGED`] and [`UNCHANGED`].
        query: String,
    },
    /// An alarm on AWS.
    CloudWatch { arn: String },
    /// The status of a GET request.
    Url { url: String },
    /// The exit code of a program.
    Program {
        /// The program's name in the hosts' configuration.
        name: String,
    },
}

impl AlarmSource {
    pub(crate) fn mentions(&self, placeholder: &str) -> bool {
        matches!(self, Self::Prometheus { query, .. } if query.contains(placeholder))
    }
}

/// The reaction to an alarm that fires during a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmAction {
    /// The rollout halts, and a person decides.
    #[default]
    Halt,
    /// The changed hosts roll back.
    Rollback,
}

impl AlarmAction {
    /// The value as written in a policy file.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Halt => "halt",
            Self::Rollback => "rollback",
        }
    }
}

impl Policy {
    /// Whether the policy has gates or alarms.
    #[must_use]
    pub fn is_gated(&self) -> bool {
        !self.gates.is_empty() || !self.alarms.is_empty()
    }

    /// Validates gates, alarms and percentages, and returns each error with its key. Does not check
    /// the syntax of windows and sources. `apply` stores the first error in the replicated
    /// state, so the rules and their wording must never change.
    #[must_use]
    pub fn problems(&self) -> Vec<(String, String)> {
        let mut problems = Vec::new();
        for (key, percent) in
            [("max_unavailable", self.max_unavailable_percent), ("wave", self.wave_percent)]
        {
            if percent.is_some_and(|percent| !(1..=100).contains(&percent)) {
                problems.push((key.to_owned(), "must be between 1% and 100%".to_owned()));
            }
        }
        for (key, count) in [("gate", self.gates.len()), ("alarm", self.alarms.len())] {
            if count > GATES_LIMIT {
                problems.push((
                    key.to_owned(),
                    format!("at most {GATES_LIMIT} are allowed, not {count}"),
                ));
            }
        }
        let gates = self.gates.iter().map(|gate| ("gate", &gate.name, gate.problem()));
        let alarms = self.alarms.iter().map(|alarm| ("alarm", &alarm.name, alarm.problem()));
        let mut names = BTreeSet::new();
        for (table, name, problem) in gates.chain(alarms) {
            let duplicate =
                (!names.insert(name)).then(|| "another gate or alarm has this name".to_owned());
            let key = format!("{table}.{}", name.escape_debug());
            let found = [name_problem(name), duplicate, problem].into_iter().flatten();
            problems.extend(found.map(|text| (key.clone(), text)));
        }
        problems
    }
}

/// Validates a name. Names appear in commands that people copy, so they must not need quoting or
/// look like a flag.
fn name_problem(name: &str) -> Option<String> {
    if name == FREEZE {
        return Some("this name is reserved; choose another".into());
    }
    let is_valid = name.len() <= NAME_LIMIT
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it));
    (!is_valid).then(|| {
        format!("the name must have 1 to {NAME_LIMIT} letters, digits, '_', '.' or '-', and begin with a letter or digit")
    })
}

impl Gate {
    fn problem(&self) -> Option<String> {
        let texts = self
            .window
            .iter()
            .flat_map(|it| it.open.iter().chain(&it.closed).chain(&it.zone).chain(&it.starting));
        if self.approvals == 0 && self.window.is_none() {
            Some("it has no condition; set approvals, open or closed".into())
        } else if self.approvals == 0 && self.self_approval {
            Some("self_approval needs approvals".into())
        } else if self.approvals > APPROVALS_LIMIT {
            Some(format!("approvals must be at most {APPROVALS_LIMIT}"))
        } else {
            (texts.map(String::len).sum::<usize>() > TEXT_LIMIT)
                .then(|| format!("its window must be at most {TEXT_LIMIT} bytes long"))
        }
    }
}

impl Alarm {
    fn problem(&self) -> Option<String> {
        let texts = match &self.source {
            AlarmSource::Prometheus { url, query } => vec![("prometheus", url), ("query", query)],
            AlarmSource::CloudWatch { arn } => vec![("cloudwatch", arn)],
            AlarmSource::Url { url } => vec![("url", url)],
            AlarmSource::Program { name } => vec![("program", name)],
        };
        match texts.iter().find(|(_, text)| text.trim().is_empty() || text.len() > TEXT_LIMIT) {
            Some((key, _)) => {
                Some(format!("{key} must not be empty or longer than {TEXT_LIMIT} bytes"))
            }
            None => (self.lasting > WAIT_LIMIT).then(|| "lasting must be at most 24h".into()),
        }
    }
}
