//! Maps ELB target states to [`TargetHealth`].

use ports::TargetHealth;

/// One target's entry in a `DescribeTargetHealth` response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Health<'a> {
    /// `TargetHealth.State`.
    pub state: &'a str,
    /// `TargetHealth.Reason`; absent when healthy.
    pub reason: Option<&'a str>,
    /// `TargetHealth.Description`.
    pub description: Option<&'a str>,
    /// `AdministrativeOverride.State`, which is independent of the health.
    pub administrative_override: Option<&'a str>,
    /// The load balancer is an NLB.
    pub is_network: bool,
}

/// The override state of a target whose zone is being evacuated by a zonal shift.
const ZONAL_SHIFT_ACTIVE: &str = "zonal_shift_active";

/// The load balancer could not determine the target's health, or returned an unrecognized state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the balancer says {0}")]
pub struct UnknownHealth(pub String);

impl Health<'_> {
    /// The target's health in this group.
    ///
    /// # Errors
    /// The state is unrecognized, or results from an internal load balancer error.
    pub fn target_health(&self) -> Result<TargetHealth, UnknownHealth> {
        let unused = || TargetHealth::Unused { reason: self.message() };
        Ok(match (self.state, self.reason) {
            // An unregistered target is absent in any state.
            (_, Some("Target.NotRegistered")) => TargetHealth::Absent,
            // An NLB takes minutes to register a target and then run its checks, regardless of the
            // release's health. Report the target as unused, so that this delay is not
            // attributed to the release.
            ("initial", _) if self.is_network => unused(),
            ("initial", _) => TargetHealth::Initial,
            // A target also receives requests when health checks are disabled.
            ("healthy", _) | ("unavailable", Some("Target.HealthCheckDisabled")) => {
                match self.is_shifted() {
                    true => unused(),
                    false => TargetHealth::InService,
                }
            }
            ("draining", _) => TargetHealth::Draining,
            // The group has no listener, the zone is not enabled, or the instance is stopped.
            ("unused", _) => unused(),
            // `Elb.*` reasons are load balancer errors, not target failures.
            ("unhealthy", Some(reason)) if reason.starts_with("Elb.") => {
                return Err(UnknownHealth(self.message()));
            }
            ("unhealthy" | "unhealthy.draining", _) => {
                TargetHealth::Unhealthy { reason: self.message() }
            }
            _ => return Err(UnknownHealth(self.message())),
        })
    }

    fn is_shifted(&self) -> bool {
        self.administrative_override == Some(ZONAL_SHIFT_ACTIVE)
    }

    /// Joins the state, zonal shift, reason and description for display.
    #[must_use]
    pub fn message(&self) -> String {
        let mut message = self.state.to_owned();
        let shift = self.is_shifted().then_some(ZONAL_SHIFT_ACTIVE);
        for detail in [shift, self.reason, self.description].into_iter().flatten() {
            message.push_str(": ");
            message.push_str(detail.trim().trim_end_matches('.'));
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health_of(state: &str, reason: &str) -> Result<TargetHealth, UnknownHealth> {
        let reason = Some(reason).filter(|reason| !reason.is_empty());
        Health { state, reason, ..Health::default() }.target_health()
    }

    fn unused(message: &str) -> Result<TargetHealth, UnknownHealth> {
        Ok(TargetHealth::Unused { reason: message.into() })
    }

    fn unhealthy(message: &str) -> Result<TargetHealth, UnknownHealth> {
        Ok(TargetHealth::Unhealthy { reason: message.into() })
    }

    #[test]
    fn states_map_to_target_health() {
        let table = [
            ("initial", "Elb.RegistrationInProgress", Ok(TargetHealth::Initial)),
            ("initial", "Elb.InitialHealthChecking", Ok(TargetHealth::Initial)),
            ("healthy", "", Ok(TargetHealth::InService)),
            ("unhealthy", "Target.Timeout", unhealthy("unhealthy: Target.Timeout")),
            (
                "unhealthy.draining",
                "Target.FailedHealthChecks",
                unhealthy("unhealthy.draining: Target.FailedHealthChecks"),
            ),
            (
                "unhealthy",
                "Elb.InternalError",
                Err(UnknownHealth("unhealthy: Elb.InternalError".into())),
            ),
            ("draining", "Target.DeregistrationInProgress", Ok(TargetHealth::Draining)),
            ("unused", "Target.NotRegistered", Ok(TargetHealth::Absent)),
            ("unused", "Target.NotInUse", unused("unused: Target.NotInUse")),
            ("unused", "Target.InvalidState", unused("unused: Target.InvalidState")),
            ("unused", "Target.IpUnusable", unused("unused: Target.IpUnusable")),
            ("unavailable", "Target.HealthCheckDisabled", Ok(TargetHealth::InService)),
            ("unavailable", "Target.NotRegistered", Ok(TargetHealth::Absent)),
            (
                "unavailable",
                "Elb.InternalError",
                Err(UnknownHealth("unavailable: Elb.InternalError".into())),
            ),
            ("resting", "", Err(UnknownHealth("resting".into()))),
        ];
        for (state, reason, expected) in table {
            assert_eq!(health_of(state, reason), expected, "{state} {reason}");
        }
    }

    #[test]
    fn zonal_shift_marks_only_healthy_targets_unused() {
        let health_of = |state, administrative_override| {
            Health {
                state,
                administrative_override: Some(administrative_override),
                ..Health::default()
            }
            .target_health()
        };
        assert_eq!(
            health_of("healthy", "zonal_shift_active"),
            unused("healthy: zonal_shift_active")
        );
        for other in ["no_override", "zonal_shift_delegated_to_dns", "unknown"] {
            assert_eq!(health_of("healthy", other), Ok(TargetHealth::InService), "{other}");
        }
        assert_eq!(
            health_of("unhealthy", "zonal_shift_active"),
            unhealthy("unhealthy: zonal_shift_active")
        );
    }

    #[test]
    fn initial_nlb_target_is_unused() {
        let health_of =
            |state| Health { state, is_network: true, ..Health::default() }.target_health();
        assert_eq!(health_of("initial"), unused("initial"));
        assert_eq!(health_of("healthy"), Ok(TargetHealth::InService));
        assert_eq!(health_of("unhealthy"), unhealthy("unhealthy"));
    }

    #[test]
    fn reason_includes_balancer_description() {
        let health = Health {
            state: "unhealthy",
            reason: Some("Target.ResponseCodeMismatch"),
            description: Some("Health checks failed with these codes: [503]."),
            ..Health::default()
        };
        assert_eq!(
            health.target_health(),
            unhealthy(
                "unhealthy: Target.ResponseCodeMismatch: Health checks failed with these codes: [503]"
            )
        );
    }
}
