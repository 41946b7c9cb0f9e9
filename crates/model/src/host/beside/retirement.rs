//! Drains and stops the release on the *other* side: the old release, or a new release that failed.
//! The *front* side is the side that serves, or is about to.
//!
//! Guarantees:
//! - The other side stays registered until the front side is in service. The exception is a failed
//!   release whose process may be preventing the old release from starting again.
//! - The other side is not stopped before it has drained.
//! - The old release is not stopped before the new release has soaked.
//!
//! Limit: a rollback after `locks break` may deregister a serving target before the other one is in
//! service (P13).
//!
//! The drain needs no slot, and can outlast its change.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ReleaseId, Timestamp,
    fleet::{Availability, Order, Report},
    host::{
        ChangeStep, Denied, Effect, HostMachine, Observation, ObservedFault, Side, TargetHealth,
        change::{DRAIN_MARGIN, REPEAT_AFTER},
        format_duration,
        observation::{Liveness, MIN_POLL_INTERVAL, Wait},
        retries::{BALANCER_BACKOFF, KEEPER_BACKOFF},
    },
};

/// Both sides serve for half of the soak, up to this limit. Each node of a balancer runs its own
/// health checks, so some nodes may lag behind the first in-service reading.
const MAX_BOTH_SERVING: Duration = Duration::from_secs(5);
/// In a service's first overlap, how long the new release must run after the old process has ended.
/// This reveals a dependency on that process.
const MIN_TIME_ALONE: Duration = Duration::from_secs(2);

/// The release that remains on the other side.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherSideRelease {
    pub release: ReleaseId,
    /// The version of the secrets that its process was started with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<crate::Fence>,
    pub step: Retirement,
    /// The release has soaked here and was running when it left the balancer, so it can rejoin
    /// without a restart.
    pub warm: bool,
}

/// The steps of retiring the other side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Retirement {
    /// Stays registered until the front side is in service.
    Serving,
    /// Deregisters.
    Leaving,
    /// Receives no new requests while those in flight finish.
    Draining,
    /// Has drained, and waits for `settle` and the end of the soak.
    Idle,
    Stopping,
}

impl Retirement {
    /// The display name.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Leaving => "leaving",
            Self::Draining => "draining",
            Self::Idle => "idle",
            Self::Stopping => "stopping",
        }
    }
}

impl HostMachine {
    fn retirement(&self) -> Option<Retirement> {
        self.ledger.other().map(|other| other.step)
    }

    /// Whether the other side may still receive new requests, which prevents the change from
    /// completing (P12).
    pub(crate) fn other_is_registered(&self) -> bool {
        self.retirement().is_some_and(|step| step < Retirement::Draining)
    }

    /// Whether the old release on the other side keeps the host in service.
    pub(crate) fn other_serves(&self) -> bool {
        let stays = self
            .ledger
            .other()
            .is_some_and(|other| other.warm && other.step == Retirement::Serving);
        stays && !self.other_is_dead() && self.watch.availability != Some(Availability::Out)
    }

    fn other_is_dead(&self) -> bool {
        self.other_side().is_some_and(Observation::nothing_runs)
    }

    fn retire_to(&mut self, step: Retirement) {
        let has_exited = step == Retirement::Leaving && self.other_is_dead();
        if let Some(other) = self.ledger_mut().sides.as_mut().and_then(|sides| sides.other.as_mut())
        {
            (other.step, other.warm) = (step, other.warm && !has_exited);
        }
    }

    /// Enters the current retirement step. After an agent crash, this may repeat the step's call.
    pub(crate) fn enter_retirement(&mut self, now: Timestamp) {
        self.other_wait = Wait::new(now);
        self.calls.other_action.supersede(now);
        self.calls.other_target_health.reset();
        if matches!(
            self.retirement(),
            Some(Retirement::Leaving | Retirement::Draining | Retirement::Stopping)
        ) {
            self.calls.other_action.schedule(now);
        }
    }

    /// Retires a side that a stuck change left in service. Called when a stop-first change begins.
    pub(crate) fn retire_leftover_side(&mut self, now: Timestamp) {
        if self.retirement() == Some(Retirement::Serving)
            && let Some(other) =
                self.ledger_mut().sides.as_mut().and_then(|sides| sides.other.as_mut())
        {
            (other.step, other.warm) = (Retirement::Leaving, false);
            self.enter_retirement(now);
        }
    }

    /// Whether the front side is known to be healthy and in service.
    fn front_serves(&self) -> bool {
        let Some(change) = &self.ledger.change else { return true };
        let overlap_time = (self.soak() / 2).min(MAX_BOTH_SERVING);
        let is_confirmed =
            !self.setup.has_balancer || self.wait.checked_after(self.wait.read_at, overlap_time);
        change.phase.step() == Some(ChangeStep::Soaking)
            && is_confirmed
            && self.is_in_service()
            && self.is_healthy()
    }

    /// Whether the failed release may be blocking the rollback: the old release does not come up
    /// beside it, and the service may be unable to run two copies.
    fn other_may_block_revert(&self, now: Timestamp) -> bool {
        self.ledger.change.as_ref().is_some_and(|change| {
            change.order == Order::Trial && change.is_stuck() && self.revert_path(change).restores()
        }) && self.ledger.other().is_some_and(|other| !other.warm)
            && self.front_is_failing(now)
    }

    /// Whether the front side's process has exited, or fails its checks past their deadline. A
    /// refused start or a probe that cannot run does not count, because stopping the other side
    /// would not fix those.
    fn front_is_failing(&self, now: Timestamp) -> bool {
        let Some((release, fence)) = self.expected_process() else { return false };
        let deadlines = &self.policy().deadlines;
        let is_unhealthy =
            matches!(self.latest.target_health, Some(TargetHealth::Unhealthy { .. }));
        matches!(self.liveness(&release, fence), Liveness::Exited(_))
            || (self.wait.probe_failures > 0 && self.has_elapsed(deadlines.healthy, now))
            || (is_unhealthy && self.has_elapsed(deadlines.join, now))
    }

    /// Whether the current change may still roll back to the other side.
    fn may_reverse_overlap(&self) -> bool {
        self.ledger
            .change
            .as_ref()
            .is_some_and(|change| !change.order.replaces() && change.phase.is_updating())
    }

    /// Whether the current change is a first overlap that is not rolling back.
    pub(crate) fn is_first_overlap(&self) -> bool {
        self.ledger
            .change
            .as_ref()
            .is_some_and(|change| change.first_overlap && change.phase.is_updating())
    }

    /// Whether a first overlap has soaked, but has not yet shown that the new release works without
    /// the old process.
    pub(crate) fn awaits_old_exit(&self, now: Timestamp) -> bool {
        self.is_first_overlap() && self.front_serves() && self.has_soaked(now)
    }

    /// Whether the new release of a first overlap has run without the old process for long enough,
    /// and was probed after that.
    pub(crate) fn has_outlived_other(&self, now: Timestamp) -> bool {
        let checked = if self.setup.probe { self.wait.probed_at } else { Some(now) };
        let is_proven =
            |alone_since| checked.is_some_and(|checked| alone_since + MIN_TIME_ALONE <= checked);
        self.ledger.other().is_none() && self.wait.alone_since.is_none_or(is_proven)
    }

    /// Advances the retirement and sends its calls.
    pub(crate) fn retire(&mut self, now: Timestamp) {
        let Some(step) = self.retirement() else { return };
        let settled = self.policy().settle <= self.other_wait.elapsed(now);
        let next = match step {
            Retirement::Serving if self.front_serves() => Some(Retirement::Leaving),
            Retirement::Serving if self.other_is_dead() && !self.may_reverse_overlap() => {
                Some(Retirement::Leaving)
            }
            Retirement::Serving if self.other_may_block_revert(now) => Some(Retirement::Leaving),
            // The balancer has been removed from the configuration.
            Retirement::Leaving | Retirement::Draining if !self.setup.has_balancer => {
                Some(Retirement::Idle)
            }
            Retirement::Idle
                if settled && (!self.may_reverse_overlap() || self.awaits_old_exit(now)) =>
            {
                Some(Retirement::Stopping)
            }
            _ => None,
        };
        if let Some(next) = next {
            self.retire_to(next);
            if next == Retirement::Leaving && self.is_first_overlap() && self.overlap().warm {
                // The report shows that the new port works. Queue it durably: a correction would be
                // lost if the agent restarted and the drain ended meanwhile.
                self.push_report(Report::Overlap(self.overlap()), None, now);
            }
            self.enter_retirement(now);
            return self.retire(now);
        }
        let side = self.ledger.front().other();
        if self.calls.other_action.is_due(now) {
            let ticket = self.ticket();
            self.calls.other_action.sent(ticket);
            let effect = match step {
                Retirement::Stopping => Effect::Stop {
                    ticket,
                    fence: self.newest_fence(side),
                    grace: self.policy().stop_grace,
                    close_socket: false,
                },
                _ => Effect::Leave { ticket, next: None },
            };
            self.emit(effect.on(side));
        }
        if self.calls.other_target_health.is_due(now) {
            let ticket = self.ticket();
            self.calls.other_target_health.sent(ticket);
            self.other_wait.query_sent_at = now;
            self.emit(Effect::QueryTargetHealth { ticket, age: Duration::ZERO }.on(side));
        }
    }

    /// The end of the other side's `settle` time.
    pub(crate) fn retirement_deadline(&self) -> Option<Timestamp> {
        (self.retirement()? == Retirement::Idle)
            .then(|| self.other_wait.deadline_after(self.policy().settle))
    }

    pub(crate) fn on_other_left(
        &mut self,
        result: Result<Option<Duration>, ObservedFault>,
        now: Timestamp,
    ) {
        match result {
            Ok(drain) => {
                self.calls.other_action.succeeded();
                let wait = &mut self.other_wait;
                wait.acted_at = Some(now);
                wait.drain_limit =
                    wait.drain_limit.or(drain.map(|drain| wait.elapsed(now).saturating_add(drain)));
                self.calls.other_target_health.schedule_by(now + MIN_POLL_INTERVAL);
            }
            Err(fault) => {
                let mut text = fault.text;
                if fault.kind.is_permanent() {
                    text.push_str("; fix that, or deregister the target by hand");
                    self.calls.other_target_health.schedule(now + MIN_POLL_INTERVAL);
                }
                self.calls.other_action.failed(text, now, BALANCER_BACKOFF, self.setup.seed);
            }
        }
    }

    pub(crate) fn on_other_health_read(
        &mut self,
        result: Result<TargetHealth, ObservedFault>,
        now: Timestamp,
    ) {
        let target_health = match result {
            Ok(target_health) => target_health,
            Err(fault) => {
                return self.calls.other_target_health.failed(
                    fault.text,
                    now,
                    BALANCER_BACKOFF,
                    self.setup.seed,
                );
            }
        };
        self.calls.other_target_health.succeeded();
        let draining = target_health == TargetHealth::Draining;
        if target_health == TargetHealth::Absent || (draining && self.other_is_dead()) {
            self.retire_to(Retirement::Idle);
            return self.enter_retirement(now);
        }
        if draining && self.other_is_registered() {
            self.retire_to(Retirement::Draining);
        }
        if !draining
            && self
                .other_wait
                .acted_at
                .take_if(|acted_at| now.since(*acted_at) >= REPEAT_AFTER)
                .is_some()
        {
            self.calls.other_action.schedule(now);
        }
        self.calls.other_target_health.schedule(now + self.other_poll_interval(draining, now));
    }

    /// Polls rarely while the end of the drain is far off, because many hosts drain at once and
    /// share the balancer's API.
    fn other_poll_interval(&self, draining: bool, now: Timestamp) -> Duration {
        let wait = &self.other_wait;
        let elapsed = wait.elapsed(now);
        let left =
            wait.drain_limit.filter(|_| draining).unwrap_or_default().saturating_sub(elapsed);
        wait.poll_interval(wait.query_sent_at, now).max(left.min(elapsed))
    }

    pub(crate) fn on_other_stopped(&mut self, result: Result<Observation, Denied>, now: Timestamp) {
        let error = match result {
            Ok(observed) => {
                self.calls.other_action.succeeded();
                self.record_observation(observed, now);
                // Keep `sides` during a first overlap: its change has not ended, and a rollback
                // would swap them.
                let is_first = self.is_first_overlap();
                self.ledger_mut().sides.take_if(|sides| {
                    sides.other = None;
                    sides.front == Side::A && !is_first
                });
                if is_first {
                    self.wait.alone_since = Some(now);
                }
                return self.invalidate_prestart_check(now);
            }
            Err(Denied::Fault(fault)) => fault.text,
            Err(Denied::Occupied { text } | Denied::Exec { text }) => text,
            Err(Denied::Stale { newest }) => {
                self.calls.observe.schedule(now);
                format!("stop: the supervisor has seen fence {newest}, which is newer")
            }
        };
        self.calls.other_action.failed(error, now, KEEPER_BACKOFF, self.setup.seed);
    }

    /// Describes an overdue drain. The drain is not cut short, because the process may still
    /// receive requests.
    pub(crate) fn overdue_drain(&self, now: Timestamp) -> Option<String> {
        let other = self.ledger.other()?;
        let expected = self.other_wait.drain_limit.unwrap_or_default().saturating_add(DRAIN_MARGIN);
        let limit = self.policy().deadlines.drain.max(expected);
        let drains = matches!(other.step, Retirement::Leaving | Retirement::Draining);
        (drains && limit < self.other_wait.elapsed(now)).then(|| {
            format!(
                "{} has not drained within {}: check whether something keeps registering its port",
                other.release,
                format_duration(limit)
            )
        })
    }
}
