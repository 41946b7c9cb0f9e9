//! Derives a service's health from its status.

use std::fmt;

use model::fleet::Operator;

use crate::{
    Call,
    v1::{Availability, Hold, HostPhase, HostStatus, RolloutWord, ServiceStatus},
};

/// A service's overall health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// Every expected host is in service, or in a change that is proceeding normally.
    Ok,
    /// An operator has stopped the service.
    Stopped,
    /// Some expected hosts are out of service, an excluded one serves a quarantined release, or a
    /// disk is ahead of the log.
    Degraded,
    /// No instance serves on any host.
    Down,
}

/// A service's condition and host counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    pub condition: Condition,
    /// Hosts in service.
    pub serving: usize,
    /// Hosts that should be in service: they have a release, failed to start one, or wait to be
    /// granted the secrets. Drained and excluded hosts do not count.
    pub expected: usize,
    /// Instances that still serve on the expected hosts that are out of service.
    pub remaining_instances: u32,
}

impl Condition {
    /// The machine-readable name.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Stopped => "stopped",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }

    /// Whether this condition makes `status --check` fail.
    #[must_use]
    pub fn is_alarming(self) -> bool {
        matches!(self, Self::Degraded | Self::Down)
    }
}

impl Capacity {
    /// Whether any instance serves.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.serving > 0 || self.remaining_instances > 0
    }

    /// A suffix for the host count, which explains why a service without a host in service is not
    /// down.
    #[must_use]
    pub fn instances_suffix(&self) -> String {
        match (self.serving, self.remaining_instances) {
            (0, 1) => " (1 instance still serves)".to_owned(),
            (0, count @ 2..) => format!(" ({count} instances still serve)"),
            _ => String::new(),
        }
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let condition = self.condition.label().to_uppercase();
        let instances = self.instances_suffix();
        write!(f, "{condition}, {} of {} in service{instances}", self.serving, self.expected)
    }
}

impl ServiceStatus {
    /// Counts the hosts in service, and derives the condition.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        if self.is_system() {
            return self.system_capacity();
        }
        // A host that is still fetching its first release counts as expected only if no other host
        // serves.
        let none_serves = self.completed.is_some() && !self.hosts.iter().any(HostStatus::serves);
        let is_deserted = none_serves && !self.hosts.iter().any(HostStatus::is_included);
        let should_serve = |host: &&HostStatus| {
            let has_release = host.current.is_some()
                || (self.completed.is_some() && (host.counted || host.last_failure.is_some()));
            let is_due = has_release || none_serves || self.awaits_grant_for(host);
            (is_due && host.is_included()) || (is_deserted && host.has_dead_transfer())
        };
        let hosts: Vec<&HostStatus> = self.hosts.iter().filter(should_serve).collect();
        let serving = hosts.iter().filter(|host| host.serves()).count();
        let failing =
            hosts.iter().filter(|host| !host.serves() && !host.is_changing_normally()).count();
        let out = hosts.iter().filter(|host| !host.serves() && host.silent_ms.is_none());
        let remaining_instances =
            out.filter_map(|host| host.health.as_ref()?.serving).fold(0, u32::saturating_add);
        let condition = match (failing, serving) {
            (0, _) if self.disk_ahead().is_some() => Condition::Degraded,
            _ if self.stopped.is_some() && self.disk_ahead().is_none() => Condition::Stopped,
            _ if self.completed.is_some() && self.hosts.iter().all(|host| host.stands_by) => {
                Condition::Down
            }
            (0, _) if self.excluded_on_quarantined().next().is_none() => Condition::Ok,
            (0, _) => Condition::Degraded,
            (_, 0) if remaining_instances == 0 => Condition::Down,
            _ => Condition::Degraded,
        };
        Capacity { condition, serving, expected: hosts.len(), remaining_instances }
    }

    /// The hold of a host whose disk is ahead of the cluster's log.
    #[must_use]
    pub fn disk_ahead(&self) -> Option<&Hold> {
        self.holds.iter().find(|hold| hold.name == "disk_ahead")
    }

    /// Whether the host cannot start the service until an operator grants it the secrets.
    fn awaits_grant_for(&self, host: &HostStatus) -> bool {
        let mut remedies = self.holds.iter().flat_map(|hold| &hold.remedies);
        remedies.any(|it| {
            it.call == Call::GrantSecrets.rules().name && it.host.as_ref() == Some(&host.host)
        })
    }

    /// The excluded hosts that serve a quarantined release. Rollouts skip excluded hosts, so they
    /// stay on that release.
    pub fn excluded_on_quarantined(&self) -> impl Iterator<Item = &HostStatus> {
        let excluded = self.hosts.iter().filter(|host| host.excluded.is_some() && host.serves());
        excluded.filter(|host| {
            host.current
                .as_ref()
                .is_some_and(|current| self.quarantine.iter().any(|it| it.release == current.id))
        })
    }

    /// For `@system`, a host is healthy even without a release, and may be silent while it reboots.
    fn system_capacity(&self) -> Capacity {
        let is_halted =
            self.active.as_ref().is_some_and(|it| it.phase_kind() == RolloutWord::Halted);
        let is_healthy = |host: &&HostStatus| match host.phase() {
            _ if host.system.as_ref().is_some_and(|system| system.damaged) => false,
            Some(HostPhase::Stuck) => false,
            None | Some(HostPhase::Granted) => host.silent_ms.is_none(),
            Some(_) => host.silent_ms.is_none() || (!is_halted && self.awaits_return_of(host)),
        };
        let hosts = || self.hosts.iter().filter(|host| host.excluded.is_none());
        let serving = hosts().filter(is_healthy).count();
        let expected = hosts().count();
        let condition = if serving == expected && self.disk_ahead().is_none() {
            Condition::Ok
        } else {
            Condition::Degraded
        };
        Capacity { condition, serving, expected, remaining_instances: 0 }
    }

    /// Whether the host is expected to be unreachable, because its system change is still within
    /// its deadlines.
    fn awaits_return_of(&self, host: &HostStatus) -> bool {
        self.holds
            .iter()
            .any(|hold| hold.name == "system_change" && hold.host.as_ref() == Some(&host.host))
    }
}

impl HostStatus {
    /// Whether the host should run the service: it is not drained, excluded or standing by.
    #[must_use]
    pub fn is_included(&self) -> bool {
        self.parked.is_none() && self.excluded.is_none() && !self.stands_by
    }

    /// Whether the host is drained only until a save or restore ends.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.parked.as_ref().is_some_and(|by| by.name == Operator::DATA_TRANSFER)
    }

    /// Whether the host stays drained for a transfer that its agent or the log has not survived.
    fn has_dead_transfer(&self) -> bool {
        let is_lost = self.parked.as_ref().is_some_and(|by| by.name == Operator::LOST_TRANSFER);
        let is_dead = is_lost || (self.is_transferring() && self.silent_ms.is_some());
        is_dead && !self.stands_by && self.excluded.is_none()
    }

    /// Whether the service is healthy on this host, but its balancer sends it no requests. The
    /// service's logs will not show the cause.
    #[must_use]
    pub fn awaits_balancer(&self) -> bool {
        let Some(health) = &self.health else { return false };
        let is_healthy = health.up() == health.instances.len()
            && !health.crash_loop
            && health.ready != Some(false)
            && health.probe.as_ref().is_none_or(|probe| probe.passed);
        // `standing` is the target's health in the balancer, which agents of all versions report
        // only as text.
        is_healthy && (health.standing() == "initial" || crate::sentences::gets_no_requests(health))
    }

    /// Whether the service keeps exiting, though it may be up at this moment.
    #[must_use]
    pub fn is_crash_looping(&self) -> bool {
        self.health.as_ref().is_some_and(|health| health.crash_loop)
    }

    /// Whether the host is reachable and should serve its release, but does not.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        let is_expected = self.current.is_some() && self.is_included();
        let is_steady = self.change.is_none() && self.system.is_none() && self.silent_ms.is_none();
        is_expected && is_steady && !self.serves()
    }

    /// Whether it is in service, reachable, and not in a crash loop.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.availability() == Availability::In
            && self.silent_ms.is_none()
            && !self.is_crash_looping()
    }

    fn is_changing_normally(&self) -> bool {
        let is_progressing = |phase| !matches!(phase, HostPhase::Granted | HostPhase::Stuck);
        // If the host does not return from a system change, `@system` raises the alarm.
        let may_be_silent = self.change.as_ref().is_some_and(|change| change.for_system);
        self.phase().is_some_and(is_progressing)
            && !self.has_dead_transfer()
            && (self.silent_ms.is_none() || may_be_silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    fn host(state: &str) -> HostStatus {
        let change =
            |phase: HostPhase| Some(v1::Change { phase: phase.into(), ..Default::default() });
        let out = HostStatus {
            current: Some(v1::Release::default()),
            availability: Availability::Out.into(),
            ..Default::default()
        };
        let serving = HostStatus { availability: Availability::In.into(), ..out.clone() };
        let drained_by = |name| HostStatus {
            parked: Some(Operator::new(name, "").into()),
            change: change(HostPhase::Parked),
            ..out.clone()
        };
        match state {
            "in" => serving,
            "looping" => HostStatus {
                health: Some(v1::Health { crash_loop: true, ..Default::default() }),
                ..serving
            },
            "partly" => HostStatus {
                health: Some(v1::Health { serving: Some(2), ..Default::default() }),
                ..out
            },
            "partly-silent" => HostStatus { silent_ms: Some(9_000), ..host("partly") },
            "silent" => HostStatus { silent_ms: Some(9_000), ..serving },
            "changing" => HostStatus { change: change(HostPhase::Probing), ..out },
            "stuck" => HostStatus { change: change(HostPhase::Stuck), ..out },
            "drained" => HostStatus { parked: Some(v1::Operator::default()), ..out },
            "saving" => drained_by(Operator::DATA_TRANSFER),
            "saving-silent" => HostStatus { silent_ms: Some(9_000), ..host("saving") },
            "interrupted" => drained_by(Operator::LOST_TRANSFER),
            "new" => HostStatus { current: None, ..out },
            _ => out,
        }
    }

    #[test]
    fn host_awaiting_secrets_grant_degrades_service() {
        let grant = v1::Remedy {
            call: "GrantSecrets".into(),
            host: Some("h2".into()),
            ..Default::default()
        };
        let service = ServiceStatus {
            hosts: vec![host("in"), HostStatus { host: "h2".into(), ..host("new") }],
            completed: Some(v1::Release::default()),
            holds: vec![v1::Hold { remedies: vec![grant], ..Default::default() }],
            ..Default::default()
        };
        assert_eq!(service.capacity().to_string(), "DEGRADED, 1 of 2 in service");
    }

    #[test]
    fn capacity_counts_only_hosts_expected_to_serve() {
        for (hosts, expected) in [
            ("in changing drained new", "OK, 1 of 2 in service"),
            ("changing", "OK, 0 of 1 in service"),
            ("drained", "OK, 0 of 0 in service"),
            ("saving", "OK, 0 of 0 in service"),
            ("saving-silent", "DOWN, 0 of 1 in service"),
            ("interrupted", "DOWN, 0 of 1 in service"),
            ("in interrupted", "OK, 1 of 1 in service"),
            ("new new", "DOWN, 0 of 2 in service"),
            ("", "DOWN, 0 of 0 in service"),
            ("partly out", "DEGRADED, 0 of 2 in service (2 instances still serve)"),
            ("partly-silent", "DOWN, 0 of 1 in service"),
            ("in out", "DEGRADED, 1 of 2 in service"),
            ("in silent", "DEGRADED, 1 of 2 in service"),
            ("out looping stuck", "DOWN, 0 of 3 in service"),
        ] {
            let service = ServiceStatus {
                hosts: hosts.split_whitespace().map(host).collect(),
                completed: Some(v1::Release::default()),
                ..Default::default()
            };
            assert_eq!(service.capacity().to_string(), expected, "{hosts}");
        }
    }
}
