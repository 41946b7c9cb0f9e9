//! P28: keeps a rollout open until `plan_joiners` has added its stragglers.

use std::time::Duration;

use super::{HoldReason, ServicePlanner};
use crate::{
    HostId,
    fleet::{Availability, HostService, Obstacle, Rollout},
};

/// A status report does not wake the planner.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

impl ServicePlanner<'_> {
    /// Whether a reachable host still has to join this rollout, which may be another service's.
    pub(super) fn has_straggler(&self, rollout: &Rollout) -> bool {
        self.index.members(&rollout.service).iter().any(|(host, record)| {
            self.is_reachable(host, record) && self.view.is_straggler(rollout, host, record)
        })
    }

    /// Returns whether the push must stay open, and records a hold unless a host has its own.
    pub(super) fn awaits_stragglers(&mut self, rollout: &Rollout) -> bool {
        if self.has_straggler(rollout) {
            return true;
        }

        let other = self.view.joint_members(rollout).find(|member| self.has_straggler(member));
        if let Some(other) = other {
            let obstacle = Obstacle::OtherService { service: other.service.clone() };
            self.hold(Some(rollout), HoldReason::Blocked { obstacle });
            return true;
        }

        if self.view.push_members(rollout).any(|member| self.may_have_unrecorded_process(member)) {
            self.hold_until(None, HoldReason::LeaderLearning, Some(RECHECK_INTERVAL));
            return true;
        }
        false
    }

    /// A removed host that rejoins looks like a new one, until it has reported its old process.
    fn may_have_unrecorded_process(&self, rollout: &Rollout) -> bool {
        if !self.view.covers_stragglers(rollout) {
            return false;
        }
        self.index.members(&rollout.service).iter().any(|(host, record)| {
            let looks_new = record.current.is_none() && record.change.is_none();
            looks_new
                && record.is_included()
                && !rollout.has_host(host)
                && self.is_reachable(host, record)
                && self.sightings.may_serve(&rollout.service, host)
        })
    }

    /// A new leader counts no host as silent yet, so it relies on the log until a host reports.
    fn is_reachable(&self, host: &HostId, record: &HostService) -> bool {
        !self.is_silent(host)
            && (record.availability != Availability::Unknown || self.sightings.has_reported(host))
    }
}
