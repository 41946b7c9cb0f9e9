//! Decides when `--until held` stops waiting.

use api::v1::{Hold, RolloutWord, StatusResponse};
use model::RolloutId;

/// Short-lived holds that may decide the outcome. Waiting for them avoids asking for approval of a canary that an alarm
/// is about to roll back.
const IN_PROGRESS: [&str; 8] = [
    "alarm_firing",
    "alarm_unknown",
    "alarm_watch",
    "changing",
    "leader_learning",
    "migrating",
    "staging",
    "wave_soak",
];

/// Returns the holds of a rollout, of its rollback, and of the rollout or contract ahead of it, each with its service.
/// Empty if the rollout is halted, because the watch then ends with a fuller report.
pub(super) fn holds_of(status: &StatusResponse, rollout: Option<RolloutId>) -> Vec<(&str, &Hold)> {
    let Some(RolloutId(id)) = rollout else { return Vec::new() };
    let mut holds = Vec::new();
    for service in status.with_system() {
        if service
            .active
            .iter()
            .chain(&service.next)
            .any(|it| it.id == id && it.phase_word() == RolloutWord::Halted)
        {
            return Vec::new();
        }
        let has = |name| service.holds.iter().any(|hold| hold.rollout == Some(id) && hold.name == name);
        let ahead =
            service.active.as_ref().filter(|it| it.followed().0 == id || has("queued")).map(|it| it.id);
        let awaits_contract = has("contract_pending");
        let applies = |hold: &&Hold| match hold.rollout {
            Some(held) => held == id || Some(held) == ahead,
            None => awaits_contract && matches!(hold.name.as_str(), "contract_failed" | "frozen"),
        };
        holds.extend(service.holds.iter().filter(applies).map(|hold| (service.service.as_str(), hold)));
    }
    holds
}

/// Whether only a person can continue a rollout with these holds.
pub(super) fn needs_person(holds: &[(&str, &Hold)]) -> bool {
    holds.iter().any(|(_, hold)| hold.waits_for_person())
        && holds.iter().all(|(_, hold)| hold.waits_for_person() || !IN_PROGRESS.contains(&hold.name.as_str()))
}

#[cfg(test)]
mod tests {
    use api::v1::ServiceStatus;

    use super::*;

    #[test]
    fn a_joint_push_is_held_if_any_of_its_services_needs_a_person() {
        let service = |name: &str, person| ServiceStatus {
            holds: vec![Hold {
                name: name.into(),
                rollout: Some(1),
                needs_person: Some(person),
                ..Hold::default()
            }],
            ..ServiceStatus::default()
        };
        for (name, person) in [("gate_approval", true), ("gate_closed", false)] {
            let services = vec![service("other_service", false), service(name, person)];
            let status = StatusResponse { services, ..StatusResponse::default() };
            assert_eq!(needs_person(&holds_of(&status, Some(RolloutId(1)))), person, "{name}");
        }
    }
}
