//! A target's health and deregistration.

use super::Uptime;

/// Identifies a target until it is removed. Registering it again while it drains keeps this id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberId(pub(crate) u64);

/// Changes with each registration, so that health checks of an earlier one are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegistrationId(pub(crate) u64);

#[derive(Debug, Clone)]
pub(crate) struct Target {
    /// Instance id or IP address.
    pub(crate) id: String,
    pub(crate) port: u16,
    pub(crate) member: MemberId,
    pub(crate) registration_id: RegistrationId,
    pub(crate) registered_at: Uptime,
    pub(crate) health: Health,
    /// When `health` last changed.
    pub(crate) since: Uptime,
    /// Consecutive passed checks.
    pub(crate) passed: u32,
    pub(crate) failed: u32,
    pub(crate) deregistration: Option<Deregistration>,
    pub(crate) attributes: TargetAttributes,
}

/// Optional registration parameters, which `DescribeTargetHealth` returns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TargetAttributes {
    /// The zone that sends it requests, or `all`.
    pub(crate) zone: Option<String>,
    pub(crate) quic_server_id: Option<String>,
}

/// The result of the health checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    Unchecked,
    Healthy,
    Unhealthy(Failure),
}

/// Why a health check failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    Code(u16),
    Timeout,
    /// The connection failed, or the response was invalid.
    Broken,
}

/// A deregistration in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Deregistration {
    pub(crate) since: Uptime,
    /// The end of the deregistration delay.
    pub(crate) until: Uptime,
    /// Whether the target was receiving requests.
    pub(crate) was_healthy: bool,
}

/// A target's state as the API reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TargetState {
    Registering,
    /// The initial health checks are in progress.
    Checking,
    Healthy,
    Unhealthy(Failure),
    Draining,
    NotRegistered,
    /// Its group is not attached, or its zone is not one of the load balancer's.
    NotInUse,
    /// Its instance is not running.
    InvalidState,
}

impl TargetState {
    /// The API's state, reason code and description.
    pub(crate) fn api_fields(&self) -> (&'static str, Option<&'static str>, Option<String>) {
        let (state, reason, text) = match self {
            Self::Healthy => return ("healthy", None, None),
            Self::Registering => {
                ("initial", "Elb.RegistrationInProgress", "Target registration is in progress")
            }
            Self::Checking => {
                ("initial", "Elb.InitialHealthChecking", "Initial health checks in progress")
            }
            Self::Unhealthy(Failure::Code(code)) => {
                let text = format!("Health checks failed with these codes: [{code}]");
                return ("unhealthy", Some("Target.ResponseCodeMismatch"), Some(text));
            }
            Self::Unhealthy(Failure::Timeout) => {
                ("unhealthy", "Target.Timeout", "Request timed out")
            }
            Self::Unhealthy(Failure::Broken) => {
                ("unhealthy", "Target.FailedHealthChecks", "Health checks failed")
            }
            Self::Draining => (
                "draining",
                "Target.DeregistrationInProgress",
                "Target deregistration is in progress",
            ),
            Self::NotRegistered => {
                ("unused", "Target.NotRegistered", "Target is not registered to the target group")
            }
            Self::NotInUse => (
                "unused",
                "Target.NotInUse",
                "Target group is not configured to receive traffic from the load balancer",
            ),
            Self::InvalidState => {
                ("unused", "Target.InvalidState", "Target is in the stopped state")
            }
        };
        (state, Some(reason), Some(text.to_owned()))
    }
}

impl Target {
    pub(crate) fn new(id: &str, port: u16, number: u64, now: Uptime) -> Self {
        Self {
            id: id.to_owned(),
            port,
            member: MemberId(number),
            registration_id: RegistrationId(number),
            registered_at: now,
            health: Health::Unchecked,
            since: now,
            passed: 0,
            failed: 0,
            deregistration: None,
            attributes: TargetAttributes::default(),
        }
    }

    /// Resets the target, when it is registered again while draining or its checks restart.
    pub(crate) fn reset(&mut self, registration_id: RegistrationId, now: Uptime) {
        *self = Self {
            registration_id,
            member: self.member,
            ..Self::new(&self.id, self.port, registration_id.0, now)
        };
    }

    pub(crate) fn is_drained(&self, now: Uptime) -> bool {
        self.deregistration.is_some_and(|leaving| leaving.until <= now)
    }

    /// Deregisters the target. Does nothing if it is already draining.
    pub(crate) fn deregister(&mut self, delay: Uptime, now: Uptime) {
        let was_healthy = self.health == Health::Healthy;
        self.deregistration.get_or_insert(Deregistration {
            since: now,
            until: now + delay,
            was_healthy,
        });
    }

    /// Records a health check. Returns whether the health changed.
    pub(crate) fn record_check(
        &mut self,
        outcome: Result<(), Failure>,
        thresholds: (u32, u32),
        now: Uptime,
    ) -> bool {
        (self.passed, self.failed) =
            if outcome.is_ok() { (self.passed + 1, 0) } else { (0, self.failed + 1) };
        let (healthy, unhealthy) = thresholds;
        let next = match (&self.health, outcome) {
            // A new target needs to pass one check, whatever the threshold.
            (Health::Unchecked, Ok(())) => Health::Healthy,
            (Health::Unhealthy(_), Ok(())) if self.passed >= healthy => Health::Healthy,
            (Health::Unchecked | Health::Healthy, Err(failure)) if self.failed >= unhealthy => {
                Health::Unhealthy(failure)
            }
            (Health::Unhealthy(_), Err(failure)) => Health::Unhealthy(failure),
            (Health::Unchecked | Health::Healthy | Health::Unhealthy(_), _) => return false,
        };
        let changed = next != self.health;
        if changed {
            self.health = next;
            self.since = now;
        }
        changed
    }
}
