//! Decides when `--until held` stops waiting.

use api::{
    Client,
    v1::{Hold, RolloutWord, StatusResponse},
};
use model::RolloutId;

/// Short-lived holds that may decide the outcome. Waiting for them avoids asking for approval of a
/// canary that an alarm is about to roll back.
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

/// Returns the holds of a rollout, of its rollback, and of the rollouts or contracts ahead of it,
/// each with its service. Empty if the rollout is halted, because the watch then ends with a fuller
/// report.
pub(super) fn holds_of(status: &StatusResponse, rollout: Option<RolloutId>) -> Vec<(&str, &Hold)> {
    let Some(RolloutId(id)) = rollout else { return Vec::new() };
    let mut holds = Vec::new();
    for service in status.with_system() {
        if service
            .active
            .iter()
            .chain(&service.next)
            .any(|it| it.id == id && it.phase_kind() == RolloutWord::Halted)
        {
            return Vec::new();
        }
        let has =
            |name| service.holds.iter().any(|hold| hold.rollout == Some(id) && hold.name == name);
        let ahead = service
            .active
            .as_ref()
            .filter(|it| it.watched_id().0 == id || has("queued"))
            .map(|it| it.id);
        let awaits_contract = has("contract_pending");
        let applies = |hold: &&Hold| match hold.rollout {
            Some(held) => held == id || Some(held) == ahead,
            None => awaits_contract && blocks_contract(hold),
        };
        holds.extend(
            service.holds.iter().filter(applies).map(|hold| (service.service.as_str(), hold)),
        );
    }
    let mut next = 0;
    while let Some(&(_, hold)) = holds.get(next) {
        for cause in causes(status, hold, id) {
            if !holds.contains(&cause) {
                holds.push(cause);
            }
        }
        next += 1;
    }
    holds
}

/// The holds of the service that `hold` waits for, unless that service takes part in the push `id`.
fn causes<'a>(status: &'a StatusResponse, hold: &Hold, id: u64) -> Vec<(&'a str, &'a Hold)> {
    let Some(other) = hold.behind.as_deref().and_then(|name| status.service(name)) else {
        return Vec::new();
    };
    let active = other.active.as_ref().map(|active| active.id);
    let awaits_contract = hold.name == "contract_pending";
    let applies = |cause: &&Hold| match cause.rollout {
        _ if IN_PROGRESS.contains(&cause.name.as_str()) && !cause.waits_for_person() => true,
        // A contract can run while its service's rollout is held.
        Some(_) => !awaits_contract && cause.rollout == active,
        None => awaits_contract && blocks_contract(cause),
    };
    let holds = other.holds.iter().filter(|_| active != Some(id));
    holds.filter(applies).map(|cause| (other.service.as_str(), cause)).collect()
}

fn blocks_contract(hold: &Hold) -> bool {
    matches!(hold.name.as_str(), "contract_failed" | "frozen")
}

/// Adds to `status` the other services that the rollout waits for, because a watch reports only the
/// services of its own push. A failed query is ignored, and retried with the next snapshot.
pub(super) async fn add_blockers(
    client: &Client,
    status: &mut StatusResponse,
    rollout: Option<RolloutId>,
) {
    loop {
        let mut ahead =
            holds_of(status, rollout).into_iter().filter_map(|(_, hold)| hold.behind.as_deref());
        let Some(Ok(name)) = ahead.find(|name| status.service(name).is_none()).map(str::parse)
        else {
            return;
        };
        let Ok(other) = client.status(Some(&name)).await else { return };
        let Some(service) = other.service(name.as_str()) else { return };
        status.services.push(service.clone());
    }
}

/// Whether only a person can continue a rollout with these holds.
pub(super) fn needs_person(holds: &[(&str, &Hold)]) -> bool {
    holds.iter().any(|(_, hold)| hold.waits_for_person())
        && holds
            .iter()
            .all(|(_, hold)| hold.waits_for_person() || !IN_PROGRESS.contains(&hold.name.as_str()))
}

#[cfg(test)]
mod tests {
    use api::v1::{Rollout, ServiceStatus};

    use super::*;

    #[test]
    fn only_the_blocking_holds_of_another_service_count() {
        let hold = |name: &str, rollout| Hold {
            name: name.into(),
            rollout,
            needs_person: Some(["gate_approval", "frozen"].contains(&name)),
            ..Hold::default()
        };
        let is_held = |name, holds| {
            let own = Hold { behind: Some("worker".into()), ..hold(name, Some(9)) };
            let active = Some(Rollout { id: 1, ..Rollout::default() });
            let services = vec![
                ServiceStatus { holds: vec![own], ..ServiceStatus::default() },
                ServiceStatus {
                    service: "worker".into(),
                    active,
                    holds,
                    ..ServiceStatus::default()
                },
            ];
            needs_person(&holds_of(
                &StatusResponse { services, ..StatusResponse::default() },
                Some(RolloutId(9)),
            ))
        };
        let gate = || hold("gate_approval", Some(1));
        assert!(is_held("other_service", vec![gate()]));
        assert!(
            !is_held("other_service", vec![gate(), hold("staging", Some(2))]),
            "a newer push may replace it"
        );
        assert!(!is_held("contract_pending", vec![gate()]));
        assert!(is_held("contract_pending", vec![hold("frozen", None)]));
    }

    #[test]
    fn joint_push_is_held_if_any_of_its_services_needs_a_person() {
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
