//! The status report that a host periodically sends to the leader. It is not replicated.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, ReleaseId, Revision, StageProgress, Timestamp,
    fleet::{Availability, PhaseKind},
    host::{
        Change, ChangeStep, Health, HostMachine, Phase, Process, TargetHealth, format_duration,
        observation::describe_target_health,
    },
};

const OTHER_DRAIN: &str = "the other port to drain";

/// The status of one service on one host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Sighting {
    /// The revision of the host's newest assignment.
    pub revision: Option<Revision>,
    pub phase: PhaseKind,
    /// The fence of the current or pending change.
    pub fence: Option<Fence>,
    /// The release that is running or about to run.
    pub release: Option<ReleaseId>,
    /// The time spent in the current step, or in the steady state.
    pub since: Duration,
    /// The host's own view of its availability. Unknown until the first checks complete.
    pub availability: Availability,
    /// The current problem, if any, and the time of the next retry.
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
    /// An obstacle found by the prestart check.
    #[serde(default)]
    pub obstacle: Option<String>,
    /// An obstacle to starting beside the running release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle_beside: Option<String>,
    /// The condition that the host is waiting for, and the time left.
    pub waits_for: Option<String>,
    /// The process id of the first instance.
    pub pid: Option<u32>,
    /// The number of restarts by the keeper.
    pub restarts: u32,
    #[serde(default)]
    pub health: Health,
    pub staged: BTreeSet<ReleaseId>,
    /// The release that is being staged now.
    pub staging: Option<ReleaseId>,
    /// Staging progress, if the store reports it. The driver fills this in.
    #[serde(default)]
    pub staging_progress: Option<StageProgress>,
    /// The number of reports that the fleet has not acknowledged.
    pub unanswered: usize,
}

impl HostMachine {
    /// Builds the status report.
    #[must_use]
    pub fn sighting(&self, now: Timestamp) -> Sighting {
        let (pid, restarts) = match self.process() {
            Some(Process::Running { pid, restarts, .. }) => (Some(*pid), *restarts),
            Some(Process::Exited { restarts, .. }) => (None, *restarts),
            Some(Process::Stopped) | None => (None, 0),
        };
        let change = self.ledger.change.as_ref();
        let pending_grant = self.grant_to_begin();
        let phase = match (change, &pending_grant) {
            // Each batch repeats the steps, but the phase reported to the fleet never moves
            // backwards.
            (Some(change), _) if change.batches.is_some() => change.reported_phase,
            (Some(change), _) => change.kind_of(&change.phase),
            (None, Some(_)) => PhaseKind::Granted,
            (None, None) => PhaseKind::Steady,
        };
        let release = match (self.process(), change) {
            (Some(Process::Running { release, .. }), _) => Some(release),
            (_, Some(change)) => self.target(change).map(|release| &release.id),
            (_, None) => self.ledger.serving.as_ref().map(|release| &release.id),
        };
        Sighting {
            revision: self.assigned.as_ref().map(|(revision, _)| *revision),
            phase,
            fence: change.map(|change| change.fence).or(pending_grant.map(|grant| grant.fence)),
            release: release.cloned(),
            since: self.wait.elapsed(now),
            availability: match (change, self.watch.availability) {
                (Some(change), _)
                    if !change.order.replaces() && self.is_either_side_serving(change) =>
                {
                    Availability::In
                }
                (Some(_), _) => Availability::Out,
                (None, availability) => availability.unwrap_or(Availability::Unknown),
            },
            problem: self.current_problem(now),
            obstacle: self.obstacle(),
            obstacle_beside: self.prestart_result().and_then(|obstacles| obstacles.beside.clone()),
            waits_for: self.waits_for(now),
            pid,
            restarts,
            health: self.health(now),
            staged: self.latest.staged.clone().unwrap_or_default(),
            staging: self.staging.current.clone(),
            staging_progress: None,
            unanswered: self.ledger.reports.len(),
        }
    }

    /// A message suffix that names the current batch. Empty if there is none.
    fn batch_suffix(&self) -> String {
        let batch = self.ledger.change.as_ref().and_then(Change::describe_batch);
        batch.map(|batch| format!(" on {batch}")).unwrap_or_default()
    }

    /// Whether either side is in service during an overlap.
    fn is_either_side_serving(&self, change: &Change) -> bool {
        let front = match &self.latest.target_health {
            Some(target_health) => *target_health == TargetHealth::InService,
            // There has been no balancer reading since the sides were swapped back.
            None => !change.phase.is_updating() && change.rejoins.is_some(),
        };
        self.other_serves() || (front && !self.nothing_runs())
    }

    /// Describes the most relevant current problem.
    fn current_problem(&self, now: Timestamp) -> Option<String> {
        let calls = self.calls.all().into_iter().find_map(|call| call.describe_error(now));
        // A refusal matters only while a grant is pending.
        let pending_grant = self.grant_to_begin().is_some();
        let probe_error = || {
            self.wait.probe_error.as_ref().map(|probe_error| {
                format!("the probe is failing{}: {probe_error}", self.batch_suffix())
            })
        };
        let stuck = || match self.ledger.change.as_ref().map(|change| &change.phase) {
            Some(Phase::Stuck { failure, .. }) => {
                Some(format!("rollback failed: {}", failure.reason))
            }
            _ => None,
        };
        let unused = || match (&self.ledger.change, &self.latest.target_health) {
            (Some(_), Some(target_health @ TargetHealth::Unused { .. })) if self.is_unused(now) => {
                Some(format!("the balancer says {}", describe_target_health(target_health)))
            }
            _ => None,
        };
        let out = || match (&self.ledger.change, self.watch.availability, &self.watch.why) {
            (None, Some(Availability::Out), Some((_, why))) if self.ledger.serving.is_some() => {
                Some(why.clone())
            }
            _ => None,
        };
        let staging = || {
            let (release, failure) = self.staging.failed.iter().next()?;
            let retry_in = format_duration(failure.retry_at.since(now));
            Some(format!("{release} is not staged: {}; retrying in {retry_in}", failure.reason))
        };
        calls
            .or_else(|| self.reports.refused().filter(|_| pending_grant).map(str::to_owned))
            .or_else(probe_error)
            .or_else(unused)
            .or_else(stuck)
            .or_else(|| self.overdue_drain(now))
            .or_else(|| self.unreported_obstacle())
            .or_else(out)
            .or_else(|| self.migration.blocked_by().map(str::to_owned))
            .or_else(staging)
    }

    /// Describes the condition that ends the current wait.
    fn waits_for(&self, now: Timestamp) -> Option<String> {
        if self.latest.observed.is_none() {
            return Some("the supervisor's status".to_owned());
        }
        let Some(change) = &self.ledger.change else {
            if let Some(grant) = self.grant_to_begin() {
                let condition =
                    if self.awaits_free_side(&grant) { OTHER_DRAIN } else { "permission to start" };
                return Some(condition.to_owned());
            }
            return self.ledger.returning.then(|| "its return to service".to_owned());
        };
        let condition = match (&change.phase, change.phase.step()) {
            (Phase::Parked, _) => "an operator to end the maintenance",
            (Phase::Aborting { .. }, _) | (_, Some(ChangeStep::Joining)) => {
                "the balancer to report it in service"
            }
            (_, Some(ChangeStep::Checking)) => "its registration state from the balancer",
            (_, Some(ChangeStep::Leaving)) => "connections to drain",
            (_, Some(ChangeStep::Settling)) => "in-flight work to settle",
            (_, Some(ChangeStep::Stopping)) if self.wait.acted_at.is_some() => {
                return Some(OTHER_DRAIN.to_owned());
            }
            (_, Some(ChangeStep::Stopping)) => "the process to stop",
            (_, Some(ChangeStep::Starting)) => "the process to start",
            (_, Some(ChangeStep::Probing | ChangeStep::Soaking))
                if self.probe_error_deadline().is_some() =>
            {
                "the probe to become runnable"
            }
            (_, Some(ChangeStep::Probing)) => "the probe to pass",
            (_, Some(ChangeStep::Soaking))
                if !self.is_in_service()
                    && (self.has_soaked(now) || self.wait.not_in_service > 0) =>
            {
                "the balancer to report it in service"
            }
            (_, Some(ChangeStep::Soaking))
                if self.has_soaked(now) && self.is_healthy() && self.other_is_registered() =>
            {
                "the other port to leave the balancer"
            }
            (_, Some(ChangeStep::Soaking))
                if self.awaits_old_exit(now) && self.ledger.other().is_some() =>
            {
                "the old release to drain and exit (first blue-green update)"
            }
            (_, Some(ChangeStep::Soaking)) if self.has_soaked(now) => "the probe to pass",
            (_, Some(ChangeStep::Soaking)) => "the soak to end",
            (_, Some(ChangeStep::Idle) | None) => "its next turn",
        };
        let condition = format!("{condition}{}", self.batch_suffix());
        let is_paused =
            change.phase.step() == Some(ChangeStep::Soaking) && self.wait.not_in_service > 0;
        let left = match self.probe_error_deadline() {
            _ if is_paused || self.is_unused(now) => None,
            Some(until) => Some(until.since(now)),
            None => self.limit().map(|limit| limit.saturating_sub(self.wait.elapsed(now))),
        };
        let stall_suffix = self.wait.stalls.suffix();
        Some(match left.filter(|left| !left.is_zero()) {
            Some(left) => {
                // Round up, because this is an upper bound.
                let left =
                    Duration::from_secs(left.as_secs() + u64::from(left.subsec_nanos() != 0));
                format!("{condition}, up to {} left{stall_suffix}", format_duration(left))
            }
            None => format!("{condition}{stall_suffix}"),
        })
    }
}
