//! The state of one target group: registrations, round-robin selection and request counters.
//!
//! Guarantees: only in-service targets are picked, and each picked request ends exactly once.
//!
//! Out of scope: I/O and clocks. The caller reports health check results and expired deregistration
//! delays.

use std::{collections::VecDeque, time::SystemTime};

use model::HostId;
use ports::Target;
use tokio_util::sync::CancellationToken;

use crate::{
    proxy::{RequestOutcome, Route},
    wire::{Change, Counters, GroupOptions, TargetState, TargetView},
};

/// Maximum length of the change history. The oldest entries are dropped first.
const MAX_CHANGES: usize = 10_000;

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) options: GroupOptions,
    members: Vec<Member>,
    last_id: u64,
    cursor: usize,
    counters: Counters,
    changes: VecDeque<Change>,
    /// Changes that [`Group::stamp`] has not yet timestamped.
    pending_changes: Vec<(HostId, TargetState)>,
}

#[derive(Debug)]
struct Member {
    /// Stable while the target is registered or draining.
    id: MemberId,
    /// Changes on every registration and deregistration, so that stale health checks and timers
    /// are ignored.
    epoch: Epoch,
    target: Target,
    phase: Phase,
    /// Consecutive passed checks.
    passed: u32,
    failed: u32,
    in_flight: u32,
    abort: CancellationToken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemberId(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    Initial,
    InService,
    Unhealthy { reason: String },
    Draining,
}

/// The target selected for a request.
#[derive(Debug)]
pub(crate) struct Pick {
    pub(crate) member: MemberId,
    pub(crate) route: Route,
}

impl Group {
    pub(crate) fn new(options: GroupOptions) -> Self {
        Self {
            options,
            members: Vec::new(),
            last_id: 0,
            cursor: 0,
            counters: Counters::default(),
            changes: VecDeque::new(),
            pending_changes: Vec::new(),
        }
    }

    /// Adds the pending changes to the history with the timestamp `now`.
    pub(crate) fn stamp(&mut self, now: SystemTime) {
        self.changes.extend(self.pending_changes.drain(..).map(|(host, state)| Change {
            at: now,
            host,
            state,
        }));
        let excess = self.changes.len().saturating_sub(MAX_CHANGES);
        self.changes.drain(..excess);
    }

    /// The change history, oldest first.
    pub(crate) fn changes(&self) -> Vec<Change> {
        self.changes.iter().cloned().collect()
    }

    /// Registers a target. Returns the epoch for which to start health checks, or `None` if it was
    /// already registered.
    pub(crate) fn register(&mut self, target: Target) -> Option<Epoch> {
        let id = self.next_id();
        let epoch = Epoch(id);
        let host = target.host.clone();
        if let Some(member) = self.members.iter_mut().find(|member| member.target == target) {
            if member.phase != Phase::Draining {
                return None;
            }
            (member.epoch, member.phase, member.passed, member.failed) =
                (epoch, Phase::Initial, 0, 0);
        } else {
            let id = MemberId(id);
            let phase = Phase::Initial;
            let abort = CancellationToken::new();
            self.members.push(Member {
                id,
                epoch,
                target,
                phase,
                passed: 0,
                failed: 0,
                in_flight: 0,
                abort,
            });
        }
        self.pending_changes.push((host, TargetState::Initial));
        Some(epoch)
    }

    /// Deregisters a target. If this starts a drain, returns the epoch for the deregistration
    /// timer.
    pub(crate) fn deregister(&mut self, target: &Target) -> Option<Epoch> {
        let epoch = Epoch(self.next_id());
        let index = self.members.iter().position(|member| member.target == *target)?;
        let member = &mut self.members[index];
        let draining = if member.phase == Phase::Draining {
            None
        } else if member.in_flight == 0 && !self.options.drains_in_full {
            self.members.remove(index);
            self.pending_changes.push((target.host.clone(), TargetState::Absent));
            None
        } else {
            (member.epoch, member.phase) = (epoch, Phase::Draining);
            self.pending_changes.push((target.host.clone(), TargetState::Draining));
            Some(epoch)
        };
        self.count_in_service();
        draining
    }

    /// Removes a target without a drain.
    pub(crate) fn remove(&mut self, target: &Target) {
        self.remove_where(|member| member.target == *target);
    }

    /// Removes all targets without a drain.
    pub(crate) fn clear(&mut self) {
        self.remove_where(|_| true);
    }

    /// Ends a drain whose deregistration delay has elapsed.
    pub(crate) fn expire(&mut self, epoch: Epoch) {
        self.remove_where(|member| member.epoch == epoch && member.phase == Phase::Draining);
    }

    /// Whether health checks for `epoch` should continue.
    pub(crate) fn should_check(&self, epoch: Epoch) -> bool {
        self.members.iter().any(|member| member.epoch == epoch && member.phase != Phase::Draining)
    }

    /// Records a health check result. It has no effect for a stale epoch or a draining target.
    pub(crate) fn record_check(&mut self, epoch: Epoch, outcome: Result<(), String>) {
        let healthy = self.options.healthy_threshold;
        let unhealthy = self.options.unhealthy_threshold;
        let Some(member) = self.members.iter_mut().find(|member| member.epoch == epoch) else {
            return;
        };
        (member.passed, member.failed) =
            if outcome.is_ok() { (member.passed + 1, 0) } else { (0, member.failed + 1) };
        match (&member.phase, outcome) {
            (Phase::Initial | Phase::Unhealthy { .. }, Ok(())) if member.passed >= healthy => {
                member.phase = Phase::InService;
                self.pending_changes.push((member.target.host.clone(), TargetState::InService));
            }
            (Phase::Initial | Phase::InService, Err(reason)) if member.failed >= unhealthy => {
                member.phase = Phase::Unhealthy { reason };
                self.pending_changes.push((member.target.host.clone(), TargetState::Unhealthy));
            }
            (Phase::Unhealthy { .. }, Err(reason)) => member.phase = Phase::Unhealthy { reason },
            (Phase::Initial | Phase::InService | Phase::Unhealthy { .. } | Phase::Draining, _) => {}
        }
        self.count_in_service();
    }

    /// Picks a target round-robin. The request counts as in flight until [`Group::finish_request`].
    pub(crate) fn pick(&mut self) -> Option<Pick> {
        self.counters.requests += 1;
        let in_service = self.counters.in_service as usize;
        if in_service == 0 {
            self.counters.no_target += 1;
            return None;
        }
        self.cursor = (self.cursor + 1) % in_service;
        let member =
            self.members.iter_mut().filter(|m| m.phase == Phase::InService).nth(self.cursor)?;
        member.in_flight += 1;
        Some(Pick {
            member: member.id,
            route: Route { address: member.target.address, abort: member.abort.clone() },
        })
    }

    /// Records the outcome of a request from [`Group::pick`].
    pub(crate) fn finish_request(&mut self, id: MemberId, outcome: RequestOutcome) {
        let counter = match outcome {
            RequestOutcome::Completed => &mut self.counters.completed,
            RequestOutcome::Unreachable => &mut self.counters.unreachable,
            RequestOutcome::NoAnswer => &mut self.counters.no_answer,
            RequestOutcome::BrokenAnswer => &mut self.counters.broken_answer,
            RequestOutcome::Aborted => &mut self.counters.cut,
            RequestOutcome::CallerGone => &mut self.counters.caller_gone,
        };
        *counter += 1;
        let Some(index) = self.members.iter().position(|member| member.id == id) else { return };
        let member = &mut self.members[index];
        member.in_flight -= 1;
        if member.in_flight == 0 && !self.options.drains_in_full && member.phase == Phase::Draining
        {
            let removed = self.members.remove(index);
            self.pending_changes.push((removed.target.host, TargetState::Absent));
        }
    }

    pub(crate) fn describe(&self, target: &Target) -> TargetView {
        let known = self.members.iter().find(|member| member.target == *target);
        known.map_or_else(|| absent(target), Member::view)
    }

    /// All registered and draining targets.
    pub(crate) fn list(&self) -> Vec<TargetView> {
        self.members.iter().map(Member::view).collect()
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters
    }

    pub(crate) fn reset_counters(&mut self) {
        let in_service = self.counters.in_service;
        self.counters = Counters { in_service, in_service_min: in_service, ..Counters::default() };
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn remove_where(&mut self, predicate: impl Fn(&Member) -> bool) {
        for member in self.members.extract_if(.., |member| predicate(member)) {
            member.abort.cancel();
            self.pending_changes.push((member.target.host, TargetState::Absent));
        }
        self.count_in_service();
    }

    fn count_in_service(&mut self) {
        let count = self.members.iter().filter(|member| member.phase == Phase::InService).count();
        self.counters.in_service = u32::try_from(count).unwrap_or(u32::MAX);
        self.counters.in_service_min = self.counters.in_service_min.min(self.counters.in_service);
    }
}

impl Member {
    fn view(&self) -> TargetView {
        let (state, reason) = match &self.phase {
            Phase::Initial => (TargetState::Initial, Some("health checks in progress".to_owned())),
            Phase::InService => (TargetState::InService, None),
            Phase::Unhealthy { reason } => (TargetState::Unhealthy, Some(reason.clone())),
            Phase::Draining => {
                (TargetState::Draining, Some(format!("{} in flight", self.in_flight)))
            }
        };
        let Target { host, address } = self.target.clone();
        TargetView { host, address, state, reason, in_flight: self.in_flight }
    }
}

pub(crate) fn absent(target: &Target) -> TargetView {
    let Target { host, address } = target.clone();
    TargetView { host, address, state: TargetState::Absent, reason: None, in_flight: 0 }
}

#[cfg(test)]
mod tests;
