//! Derives a service's health from its status.

use std::fmt;

use model::fleet::Operator;

use crate::{
    Call,
    sentences::BalancerState,
    v1::{Availability, Health, Hold, HostPhase, HostStatus, RolloutWord, ServiceStatus},
};

/// A service's overall health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// Every expected host is in service, or in a change that is proceeding normally.
    Ok,
    /// An operator has stopped the service.
    Stopped,
    /// Some expected hosts are out of service or have just been crashing, an excluded one serves a
    /// quarantined release, or a disk is ahead of the log.
    Degraded,
    /// No instance serves on any host, and no drain or update explains that.
    Down,
}

/// A service's condition and host counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    pub condition: Condition,
    /// The expected hosts that are in service.
    pub serving: usize,
    /// Hosts that should be in service: they have a release, failed to start one, or wait to be
    /// granted the secrets. Drained and excluded hosts do not count.
    pub expected: usize,
    /// Instances that still serve on the hosts that are out of service.
    pub remaining_instances: u32,
    /// Hosts that serve although they are not expected to, such as excluded ones.
    pub others_serving: usize,
    /// Hosts that serve, but have not stayed up for long since a crash loop.
    pub recovering: usize,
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
        self.serving > 0 || self.others_serving > 0 || self.remaining_instances > 0
    }

    /// A suffix for the host count, where that count alone would not explain the condition.
    #[must_use]
    pub fn suffix(&self) -> String {
        let still_serve = |count: usize, noun: &str| match count {
            1 => format!(" (1 {noun} still serves)"),
            _ => format!(" ({count} {noun}s still serve)"),
        };
        if self.recovering > 0 {
            format!(" ({} recovering from crashes)", self.recovering)
        } else if self.serving == 0 && self.others_serving > 0 {
            still_serve(self.others_serving, "other host")
        } else if self.serving == 0 && self.remaining_instances > 0 {
            still_serve(self.remaining_instances as usize, "instance")
        } else {
            String::new()
        }
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let condition = self.condition.label().to_uppercase();
        write!(f, "{condition}, {} of {} in service{}", self.serving, self.expected, self.suffix())
    }
}

impl ServiceStatus {
    /// Counts the hosts in service, and derives the condition.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        if self.is_system() {
            return self.system_capacity();
        }
        let expected = self.expected_hosts();
        let count =
            |test: fn(&HostStatus) -> bool| self.hosts.iter().filter(|host| test(host)).count();
        let serving = expected.iter().filter(|host| host.serves()).count();
        let out = self.hosts.iter().filter(|host| !host.serves() && host.silent_ms.is_none());
        let mut capacity = Capacity {
            condition: Condition::Ok,
            serving,
            expected: expected.len(),
            remaining_instances: out
                .filter_map(|host| host.health.as_ref()?.serving)
                .fold(0, u32::saturating_add),
            others_serving: count(HostStatus::serves) - serving,
            recovering: count(HostStatus::is_recovering),
        };

        let has_failure =
            expected.iter().any(|host| !host.serves() && !host.is_changing_normally());
        // A standby cannot take the place of the host that has the data.
        let is_unserved = self.completed.is_some()
            && !self
                .hosts
                .iter()
                .any(|host| !host.stands_by && (host.serves() || host.is_out_as_planned()));
        let is_disk_ahead = self.disk_ahead().is_some();
        let is_unsound = is_disk_ahead
            || capacity.recovering > 0
            || self.excluded_on_quarantined().next().is_some();
        capacity.condition = match has_failure || is_unserved {
            _ if self.stopped.is_some() && !is_disk_ahead => Condition::Stopped,
            true if !capacity.serves() => Condition::Down,
            false if !is_unsound => Condition::Ok,
            _ => Condition::Degraded,
        };
        capacity
    }

    /// The hosts that should be in service.
    fn expected_hosts(&self) -> Vec<&HostStatus> {
        // A host that is still fetching its first release counts only if no other host serves.
        let none_serves = self.completed.is_some() && !self.hosts.iter().any(HostStatus::serves);
        let is_deserted = none_serves && !self.hosts.iter().any(HostStatus::is_included);
        let should_serve = |host: &&HostStatus| {
            let has_release = host.current.is_some()
                || (self.completed.is_some() && (host.counted || host.last_failure.is_some()));
            let is_due = has_release || none_serves || self.awaits_grant_for(host);
            let is_stranded =
                host.has_dead_transfer() && !host.stands_by && host.excluded.is_none();
            (is_due && host.is_included()) || (is_deserted && is_stranded)
        };
        self.hosts.iter().filter(should_serve).collect()
    }

    /// The hosts whose failure matters. An excluded host is one of them if no other is left.
    pub fn needed_hosts(&self) -> impl Iterator<Item = &HostStatus> {
        let is_deserted = !self.hosts.iter().any(HostStatus::is_included);
        self.hosts.iter().filter(move |host| {
            host.is_included() || (is_deserted && host.parked.is_none() && !host.stands_by)
        })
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
        Capacity {
            condition,
            serving,
            expected,
            remaining_instances: 0,
            others_serving: 0,
            recovering: 0,
        }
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
        is_lost || (self.is_transferring() && self.silent_ms.is_some())
    }

    /// Whether a drain, a running transfer or an update explains why the host does not serve.
    fn is_out_as_planned(&self) -> bool {
        self.is_changing_normally() || (self.parked.is_some() && !self.has_dead_transfer())
    }

    /// Whether the service is healthy on this host, but its balancer sends it no requests. The
    /// service's logs will not show the cause.
    #[must_use]
    pub fn awaits_balancer(&self) -> bool {
        let Some(health) = &self.health else { return false };
        match health.balancer_state() {
            BalancerState::Unknown | BalancerState::InService => false,
            BalancerState::Unhealthy => health.passes_probe(),
            BalancerState::Initial | BalancerState::Absent | BalancerState::Other => {
                health.passes_probe()
                    || (health.is_up() && health.probe.is_none() && !health.crash_loop)
            }
        }
    }

    /// Whether the service keeps exiting, though it may be up at this moment.
    #[must_use]
    pub fn is_crash_looping(&self) -> bool {
        self.health.as_ref().is_some_and(|health| health.crash_loop)
    }

    /// Whether the service has been crashing, but now passes its probe and is in its balancer.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.is_crash_looping() && self.serves()
    }

    /// Whether the host has a release and no change, and is reachable, but does not serve.
    pub(crate) fn is_out(&self) -> bool {
        let is_steady = self.change.is_none() && self.system.is_none() && self.silent_ms.is_none();
        self.current.is_some() && is_steady && !self.serves()
    }

    /// Whether the host is out of service because of its own processes, so that the release may be
    /// at fault.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.is_out()
            && !self.awaits_balancer()
            && !self.health.as_ref().is_some_and(Health::passes_probe)
    }

    /// Whether it is in service and reachable. A process in a crash loop is often up for a moment,
    /// so its probe and its balancer must confirm that it serves.
    #[must_use]
    pub fn serves(&self) -> bool {
        let is_confirmed = |health: &Health| {
            health.passes_probe()
                && matches!(
                    health.balancer_state(),
                    BalancerState::InService | BalancerState::Unknown
                )
        };
        self.availability() == Availability::In
            && self.silent_ms.is_none()
            && self.health.as_ref().is_none_or(|health| !health.crash_loop || is_confirmed(health))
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

impl Health {
    fn is_up(&self) -> bool {
        self.up() == self.instances.len() && self.ready != Some(false)
    }

    fn passes_probe(&self) -> bool {
        self.is_up() && self.probe.as_ref().is_some_and(|probe| probe.passed)
    }
}

#[cfg(test)]
pub(crate) mod tests;
