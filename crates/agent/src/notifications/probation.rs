//! The message about a failed probation.

use std::collections::BTreeMap;

use api::v1::StatusResponse;
use config::NotifyEvent;
use model::fleet::{Fleet, Message, ProbationState, Problem};

use super::messages::lines;

const PROBLEM_NAME: &str = "probation_failed";

/// One message for each push, also if it has several services.
pub(super) fn warnings(fleet: &Fleet, status: &StatusResponse) -> BTreeMap<Problem, Message> {
    let mut warnings = BTreeMap::new();
    for (push, probation) in
        fleet.listed_services().filter_map(|(_, it)| fleet.current_probation(it))
    {
        let (failure, action) = match probation.state() {
            ProbationState::RolledBack { failure, .. } => (failure, "the fleet began a rollback"),
            ProbationState::Failed { failure, .. } => (failure, "it was not rolled back"),
            _ => continue,
        };

        let name = &failure.service;
        let way_back = status.service(name.as_str()).and_then(|it| it.rollback_advice.clone());
        let inspect = format!(
            "`deployinator status {name}` shows its state, and `deployinator logs --service {name}` its output"
        );
        let message = Message {
            kind: NotifyEvent::NeedsPerson.label().into(),
            title: format!("rollout {} of {name} failed its probation; {action}", push.id),
            services: push.services().to_vec(),
            rollout: Some(push.id),
            release: push.target.as_ref().map(|release| release.id.clone()),
            details: lines([probation.state().to_string()]),
            next: lines(way_back.into_iter().chain([inspect])),
            ..Message::default()
        };
        warnings
            .insert(Problem::Hold { name: PROBLEM_NAME.into(), rollout: Some(push.id) }, message);
    }
    warnings
}

/// A failed probation is final, so its message does not wait for a target's `after`.
pub(super) fn is_failure(problem: &Problem) -> bool {
    matches!(problem, Problem::Hold { name, .. } if name == PROBLEM_NAME)
}
