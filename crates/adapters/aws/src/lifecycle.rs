//! Termination notices in an instance's metadata: the target lifecycle state, and spot
//! interruptions.
//!
//! The values are documented in "Retrieve the target lifecycle state through instance metadata"
//! (EC2 Auto Scaling user guide) and "Spot Instance interruption notices" (EC2 user guide).

use model::termination::{Initiator, Notice};
use serde_json::Value;

/// Returns why an instance in this target lifecycle state must not be registered. Unknown states
/// allow registration, so that a new AWS state does not block the agent.
#[must_use]
pub fn registration_blocker(state: &str) -> Option<&'static str> {
    match state {
        "Terminated" | "Warmed:Terminated" => Some("is about to terminate it"),
        "Standby" => Some("has put it on standby"),
        _ if state.starts_with("Warmed:") => Some("keeps it in its warm pool"),
        _ => None,
    }
}

/// Derives a termination notice from the target lifecycle state and the spot instance action. The
/// Auto Scaling notice takes precedence, because a lifecycle hook may be waiting for the host.
#[must_use]
pub fn notice(state: Option<&str>, spot: Option<&str>) -> Option<Notice> {
    if let Some("Terminated" | "Warmed:Terminated") = state {
        let reason = "it is about to terminate the instance".to_owned();
        return Some(Notice { initiator: Initiator::Group, reason });
    }
    let json: Value = serde_json::from_str(spot?).unwrap_or_default();
    let reason = match (json["action"].as_str(), json["time"].as_str()) {
        (Some(action), Some(time)) => format!("EC2 is to {action} the instance at {time}"),
        // The metadata path exists only during an interruption, so an unparsable value still
        // counts.
        _ => "EC2 is to take the instance back".to_owned(),
    };
    Some(Notice { initiator: Initiator::Spot, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_termination_and_spot_produce_notices() {
        for state in
            [None, Some("InService"), Some("Detached"), Some("Standby"), Some("Warmed:Stopped")]
        {
            assert_eq!(notice(state, None), None, "{state:?}");
        }
        let spot = r#"{"action": "stop", "time": "2026-09-18T08:22:00Z"}"#;
        let found = notice(Some("InService"), Some(spot)).expect("missing notice");
        let reason = "EC2 is to stop the instance at 2026-09-18T08:22:00Z";
        assert_eq!((found.initiator, found.reason.as_str()), (Initiator::Spot, reason));
        assert_eq!(notice(None, Some("soon")).expect("missing notice").initiator, Initiator::Spot);
        for state in ["Terminated", "Warmed:Terminated"] {
            assert_eq!(
                notice(Some(state), Some(spot)).expect("missing notice").initiator,
                Initiator::Group,
                "{state}"
            );
        }
    }

    #[test]
    fn non_serving_states_block_registration() {
        for state in ["InService", "Detached", "", "SomethingNew"] {
            assert_eq!(registration_blocker(state), None, "{state:?}");
        }
        for (state, why) in [
            ("Terminated", "terminate"),
            ("Warmed:Terminated", "terminate"),
            ("Standby", "standby"),
            ("Warmed:Stopped", "warm pool"),
            ("Warmed:Running", "warm pool"),
            ("Warmed:Hibernated", "warm pool"),
        ] {
            assert!(
                registration_blocker(state).is_some_and(|message| message.contains(why)),
                "{state:?}"
            );
        }
    }
}
