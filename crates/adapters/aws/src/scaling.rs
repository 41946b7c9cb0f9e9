//! Selects the agent's lifecycle hooks, and checks the Auto Scaling group's configuration.

use std::time::Duration;

use crate::error::CallError;

/// The instance tag that holds the Auto Scaling group's name.
pub const TAG: &str = "aws:autoscaling:groupName";
/// The lifecycle transition of termination hooks.
const TERMINATING: &str = "autoscaling:EC2_INSTANCE_TERMINATING";
const LAUNCHING: &str = "autoscaling:EC2_INSTANCE_LAUNCHING";
/// The agent handles the hook whose name contains this string.
const HOOK_NAME_MARKER: &str = "deployinator";

/// A lifecycle hook. An instance waits until the hook is completed or times out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    pub name: String,
    /// The lifecycle transition that the hook delays.
    pub transition: String,
    /// The heartbeat timeout.
    pub timeout: Duration,
}

impl Hook {
    /// The heartbeat interval: half the timeout, which leaves time for a retry.
    #[must_use]
    pub fn heartbeat_interval(&self) -> Duration {
        // AWS requires a timeout of at least 30 s.
        (self.timeout / 2).max(Duration::from_secs(1))
    }
}

/// Finds the agent's termination hook by name. Completing another program's hook would interrupt
/// that program's work on the instance.
#[must_use]
pub fn agent_hook(hooks: &[Hook]) -> Option<&Hook> {
    hooks.iter().find(|hook| hook.transition == TERMINATING && hook.name.contains(HOOK_NAME_MARKER))
}

/// Finds the agent's launch hook by name.
#[must_use]
pub fn launch_hook(hooks: &[Hook]) -> Option<&Hook> {
    hooks.iter().find(|hook| hook.transition == LAUNCHING && hook.name.contains(HOOK_NAME_MARKER))
}

/// Whether the error means that no lifecycle action is active. Either the action has completed or
/// timed out, or it has not started because the group is still draining its own targets.
#[must_use]
pub fn is_no_active_action(error: &CallError) -> bool {
    matches!(error, CallError::Refused { code, message, .. }
        if code == "ValidationError" && message.contains("No active Lifecycle Action"))
}

/// Warns if the group has no termination hook for the agent.
#[must_use]
pub fn hook_warning(group: &str, hooks: &[Hook]) -> Option<String> {
    if agent_hook(hooks).is_some() {
        return None;
    }
    Some(format!(
        "Auto Scaling group {group} has no termination hook with {HOOK_NAME_MARKER} in its name, so this host may be terminated before it has drained: aws autoscaling \
         put-lifecycle-hook --auto-scaling-group-name '{group}' --lifecycle-hook-name {HOOK_NAME_MARKER} --lifecycle-transition \
         {TERMINATING} --heartbeat-timeout 300"
    ))
}

/// Warns if the group uses ELB health checks.
#[must_use]
pub fn health_check_warning(group: &str, health_check_type: &str) -> Option<String> {
    health_check_type.split(',').any(|kind| kind.trim() == "ELB").then(|| {
        format!(
            "Auto Scaling group {group} has the health check type ELB, and may terminate hosts that are out during their \
             change: aws autoscaling update-auto-scaling-group --auto-scaling-group-name '{group}' --health-check-type EC2"
        )
    })
}

/// Warns if `cluster.bootstrap_expect` is not a majority of the group.
#[must_use]
pub fn bootstrap_size_warning(group: &str, size: usize, expected: usize) -> Option<String> {
    let majority = size / 2 + 1;
    (expected < majority).then(|| {
        format!(
            "cluster.bootstrap_expect is {expected}, and Auto Scaling group {group} has {size} hosts: they could form two clusters; before they form the first \
             one, set it to {majority} to {size}, which is more than half of them"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hook(name: &str) -> Hook {
        let transition = TERMINATING.to_owned();
        let timeout = Duration::from_secs(300);
        Hook { name: name.into(), transition, timeout }
    }

    #[test]
    fn agent_hook_is_selected_by_name() {
        let launch = Hook {
            transition: "autoscaling:EC2_INSTANCE_LAUNCHING".into(),
            ..hook("deployinator-launch")
        };
        let hooks = [launch.clone(), hook("logs"), hook("my-deployinator")];
        assert_eq!(agent_hook(&hooks).map(|hook| hook.name.as_str()), Some("my-deployinator"));
        assert_eq!(hook_warning("web", &hooks), None);
        assert_eq!(launch_hook(&hooks), Some(&launch));
        assert_eq!(
            launch_hook(&[Hook { name: "other".into(), ..launch.clone() }, hook("deployinator")]),
            None
        );
        for hooks in [vec![], vec![launch], vec![hook("logs")]] {
            assert_eq!(agent_hook(&hooks), None, "{hooks:?}");
            let warning = hook_warning("web", &hooks).expect("missing warning");
            assert!(warning.contains("--lifecycle-hook-name deployinator"), "{warning}");
        }
    }

    #[test]
    fn no_active_action_error_is_recognized() {
        let is_match = |code: &str, message: &str| {
            is_no_active_action(&CallError::Refused {
                code: code.into(),
                message: message.into(),
                status: 400,
            })
        };
        assert!(is_match(
            "ValidationError",
            "No active Lifecycle Action found with instance ID i-1"
        ));
        assert!(!is_match("ValidationError", "AutoScalingGroup name not found"));
        assert!(!is_match("AccessDenied", "No active Lifecycle Action"));
    }

    #[test]
    fn bootstrap_size_below_majority_warns() {
        for (size, expected, warns) in
            [(0, 1, false), (1, 1, false), (2, 1, true), (5, 2, true), (5, 3, false)]
        {
            assert_eq!(
                bootstrap_size_warning("web", size, expected).is_some(),
                warns,
                "{expected} of {size}"
            );
        }
    }

    #[test]
    fn only_elb_health_check_type_warns() {
        for (kind, warns) in
            [("EC2", false), ("ELB", true), ("EC2,ELB", true), ("VPC_LATTICE", false)]
        {
            assert_eq!(health_check_warning("web", kind).is_some(), warns, "{kind}");
        }
    }
}
