//! Reads facts that arrive only as sentences. Released agents send these, so their wording is fixed.
//!
//! No other module of a client may match a message's text.

use model::definition::NewKey;

use crate::{
    FailureKind,
    advice::{Advice, Command, Part},
    format::GUTTER,
    v1::{Health, Hold},
};

/// The start of each single step, and the option of `recover` that takes its hosts.
const RECOVERY_STEPS: [(&str, &str); 5] = [
    ("hosts remove", "--lost"),
    ("cluster recover --lost", "--lost"),
    ("cluster bootstrap --without", "--lost"),
    ("cluster choose --host", "--keep"),
    ("cluster choose --log", "--keep-log"),
];

/// Finds the commands in backquotes. A program's output stays text.
#[must_use]
pub fn advice(message: &str) -> Advice {
    // The hint for an outdated voter names the log to discard, but `recover` takes the other.
    let host_after = |start: &str| message.split_once(start)?.1.split([' ', '`']).next();
    let logs = host_after(" cluster recover --lost ").zip(host_after("`--lost "));

    let mut parts = Vec::new();
    for line in message.split_inclusive('\n') {
        let (ours, output) = line.split_at(line.find(GUTTER).unwrap_or(line.len()));
        let mut pieces = ours.split('`');
        let mut before = pieces.next().unwrap_or_default();
        parts.push(Part::Text(before.into()));
        for piece in pieces {
            parts.push(Part::Text("`".into()));
            parts.push(match (piece.strip_prefix("deployinator "), logs) {
                (Some(step), Some((_, ahead))) if step.starts_with("cluster recover --lost ") => {
                    Part::Command(Command::RecoveryStep {
                        step: step.into(),
                        recover: format!("--keep {ahead}"),
                    })
                }
                (Some(arguments), _) => Part::Command(command(arguments, before)),
                (None, Some((voter, ahead))) if piece.strip_prefix("--lost ") == Some(ahead) => {
                    Part::OtherLog { discarded: ahead.into(), kept: voter.into() }
                }
                (None, _) => Part::Text(piece.into()),
            });
            before = piece;
        }
        parts.push(Part::Text(output.into()));
    }
    Advice(parts)
}

fn command(arguments: &str, text_before: &str) -> Command {
    // `--lost` is only for a dead host, but `hosts remove` also has other uses.
    let may_be_alive =
        arguments.starts_with("hosts remove") && !text_before.contains("permanently");
    if let Some((step, rest)) = arguments.split_once(" --reason WHY").filter(|_| !may_be_alive) {
        for (start, option) in RECOVERY_STEPS {
            if let Some(hosts) = step.strip_prefix(start) {
                return Command::RecoveryStep {
                    step: arguments.into(),
                    recover: format!("{option}{hosts}{rest}"),
                };
            }
        }
    }

    match arguments.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["ca", "new", ..] | ["fleets" | "--fleet", ..] => Command::Local(arguments.into()),
        ["rollback", service, options] if options.starts_with("--") => {
            Command::Rollback { service: service.into(), options: options.into() }
        }
        ["history", service] => Command::History { service: service.into() },
        _ => Command::Other(without_aliases(arguments)),
    }
}

/// Agents suggest the names that every command line has.
#[must_use]
pub fn without_aliases(command: &str) -> String {
    command.replace("quarantine release ", "quarantine lift ")
}

pub(crate) fn refusal_kind(reason: &str) -> FailureKind {
    let unknown =
        reason.split_once("no host declares service ").and_then(|it| it.1.split_once(';'));
    if let Some((name, _)) = unknown {
        FailureKind::UnknownService(name.into())
    } else if reason.contains("the job is still running") {
        FailureKind::JobRunning
    } else {
        FailureKind::Other
    }
}

/// Whether an older agent has refused a manifest for this key.
#[must_use]
pub fn refuses_key(message: &str, key: NewKey) -> bool {
    let separator = if key.name() == key.path { ' ' } else { '.' };
    message.contains("deployinator.toml")
        && message.contains(&format!("{separator}{}: unknown key", key.name()))
}

#[must_use]
pub fn counts_signatures(trouble: &str) -> bool {
    trouble.contains("too few signatures")
}

pub(crate) fn ends_with_an_admit(hold: &Hold) -> bool {
    hold.ends_when.contains("hosts admit")
}

pub(crate) fn gets_no_requests(health: &Health) -> bool {
    health.standing().starts_with("it gets no requests")
}

/// Rewords an event for people. JSON keeps the agent's text.
#[must_use]
pub fn in_plain_words(text: &str) -> String {
    if let Some(rest) = text.strip_prefix("slot of ") {
        return format!("rollout lock of {rest}");
    }
    // That a host has its turn shows in its first step.
    text.trim_start_matches("granted → ").replace("failed while granted", "failed while preparing")
}
