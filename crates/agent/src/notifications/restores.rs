//! The message about a restore of persistent folders.

use config::NotifyEvent;
use model::{
    fleet::{EventKind, Fleet, Message, Problem},
    time::WallTime,
};

use super::messages::lines;

const PROBLEM_PREFIX: &str = "data_restore ";
/// Long enough to outlast an election.
const RECENT_MS: u64 = 15 * 60 * 1000;

pub(super) fn messages(fleet: &Fleet, now: WallTime) -> impl Iterator<Item = (Problem, Message)> {
    let recent = fleet.events.iter().filter(move |it| now.0.abs_diff(it.at.0) < RECENT_MS);
    recent.filter_map(|event| {
        let EventKind::DataRestore { restore } = &event.kind else { return None };
        let service = event.service.as_ref()?;
        let result = if restore.error.is_some() { "failed" } else { "completed" };
        let message = Message {
            kind: NotifyEvent::NeedsPerson.label().into(),
            title: format!(
                "restore of the data of {service} on {}: {result}",
                event.host.as_ref()?
            ),
            services: vec![service.clone()],
            details: lines([restore.to_string()]),
            next: lines([format!("`deployinator status {service}` shows whether it serves")]),
            ..Message::default()
        };
        let name = format!("{PROBLEM_PREFIX}{}", event.revision);
        Some((Problem::Hold { name, rollout: None }, message))
    })
}

/// A restore is final, so its message does not wait for a target's `after`.
pub(super) fn is_restore(problem: &Problem) -> bool {
    matches!(problem, Problem::Hold { name, .. } if name.starts_with(PROBLEM_PREFIX))
}
