//! A fake host for planner tests. It follows its assignment with fixed delays, and supports fault
//! injection.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use crate::{
    Fence, HostId, Release, ReleaseId, ServiceName, Timestamp,
    fleet::{
        Availability, Cause, ChangeGrant, Failure, MigrationEnd, PhaseKind, Reply, Report,
        ServiceAssignment,
    },
};

const NEVER: Timestamp = Timestamp(u64::MAX);
/// The delay before a refused or ignored report is repeated.
const RESEND_DELAY: Duration = Duration::from_secs(2);
/// A reply that takes longer than this does not authorise the start of a change.
const REPLY_TTL: Duration = Duration::from_secs(3);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// The host's scripted timing and faults.
#[derive(Debug, Clone)]
pub(super) struct Behaviour {
    /// The time to fetch a release; `None` if fetching fails.
    pub(super) stage: Option<Duration>,
    /// The duration of `bin/migrate`; `None` if it hangs.
    pub(super) migrate: Option<Duration>,
    pub(super) migration_end: MigrationEnd,
    /// Releases that fail their probe on this host.
    pub(super) fails: BTreeSet<ReleaseId>,
    /// Whether reverting to the old release fails.
    pub(super) stuck: bool,
    /// The number of upcoming drains that fail with a balancer fault.
    pub(super) drain_failures: u32,
    pub(super) drain: Duration,
}

impl Default for Behaviour {
    fn default() -> Self {
        Self {
            stage: Some(secs(2)),
            migrate: Some(secs(4)),
            migration_end: MigrationEnd::Succeeded,
            fails: BTreeSet::new(),
            stuck: false,
            drain_failures: 0,
            drain: secs(5),
        }
    }
}

#[derive(Debug, Clone)]
struct ActiveChange {
    grant: ChangeGrant,
    phase: PhaseKind,
    until: Timestamp,
}

#[derive(Debug, Clone)]
struct MigrationRun {
    fence: Fence,
    until: Timestamp,
}

/// One service on one host.
#[derive(Debug, Clone)]
pub(super) struct FakeHost {
    pub(super) host: HostId,
    pub(super) service: ServiceName,
    pub(super) behaviour: Behaviour,
    assignment: Option<ServiceAssignment>,
    pub(super) serving: Option<Release>,
    in_service: bool,
    cause: Cause,
    started_fence: Option<Fence>,
    active: Option<ActiveChange>,
    staged: BTreeSet<ReleaseId>,
    fetch: Option<(ReleaseId, Timestamp)>,
    failed_fetch: Option<ReleaseId>,
    run: Option<MigrationRun>,
    migration_fence: Option<Fence>,
    outbox: VecDeque<Report>,
    /// When the host asked to start its change, and whether the previous reply came too late.
    start_request: Option<(Timestamp, bool)>,
    awaits_reply: bool,
    retry_at: Timestamp,
}

impl FakeHost {
    pub(super) fn new(host: HostId, service: ServiceName) -> Self {
        Self {
            host,
            service,
            behaviour: Behaviour::default(),
            assignment: None,
            serving: None,
            in_service: false,
            cause: Cause::Infrastructure,
            started_fence: None,
            active: None,
            staged: BTreeSet::new(),
            fetch: None,
            failed_fetch: None,
            run: None,
            migration_fence: None,
            outbox: VecDeque::new(),
            start_request: None,
            awaits_reply: false,
            retry_at: Timestamp(0),
        }
    }

    /// The time of the host's next timer.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let active = self.active.as_ref().map(|active| active.until);
        let run = self.run.as_ref().map(|run| run.until);
        let fetch = self.fetch.as_ref().map(|(_, until)| *until);
        let times = [active, run, fetch, Some(self.retry_at)];
        times.into_iter().flatten().filter(|at| *at != NEVER).min()
    }

    /// Takes the service down.
    pub(super) fn go_down(&mut self, cause: Cause) {
        self.in_service = false;
        self.cause = cause;
    }

    pub(super) fn recover(&mut self) {
        self.in_service = self.serving.is_some();
    }

    /// Restores the service, unless a change is in progress.
    pub(super) fn recover_if_steady(&mut self) {
        if self.active.is_none() {
            self.recover();
        }
    }

    /// Applies the latest assignment.
    pub(super) fn assign(&mut self, assignment: ServiceAssignment, now: Timestamp) {
        self.follow_grant(&assignment, now);
        if let Some(grant) = &assignment.migrate
            && self.migration_fence.is_none_or(|last| last < grant.fence)
        {
            self.migration_fence = Some(grant.fence);
            let refuses = matches!(self.behaviour.migration_end, MigrationEnd::NotStarted { .. });
            if self.staged.contains(&grant.release.id) && !refuses {
                let until = self.behaviour.migrate.map_or(NEVER, |time| now + time);
                self.run = Some(MigrationRun { fence: grant.fence, until });
                self.outbox.push_back(Report::MigrationStarted { fence: grant.fence });
            } else {
                let end = MigrationEnd::NotStarted { reason: "it is not staged here".into() };
                self.outbox.push_back(Report::MigrationEnded {
                    fence: grant.fence,
                    end,
                    tail: "".into(),
                });
            }
        }
        let wanted = assignment
            .stage
            .iter()
            .map(|release| &release.id)
            .find(|id| !self.staged.contains(*id));
        match (wanted, &self.fetch, self.behaviour.stage) {
            (None, ..) => self.fetch = None,
            (Some(_), Some((id, _)), _)
                if assignment.stage.iter().any(|release| release.id == *id) => {}
            (Some(id), _, Some(time)) => self.fetch = Some((id.clone(), now + time)),
            (Some(id), _, None) if self.failed_fetch.as_ref() != Some(id) => {
                self.failed_fetch = Some(id.clone());
                let reason = "no space left on device".to_owned();
                self.outbox.push_back(Report::NotStaged { release: id.clone(), reason });
            }
            _ => (),
        }
        self.assignment = Some(assignment);
    }

    fn follow_grant(&mut self, assignment: &ServiceAssignment, now: Timestamp) {
        let Some(active) = &self.active else { return };
        let current_grant =
            assignment.change.as_ref().filter(|grant| grant.fence == active.grant.fence);
        let Some(grant) = current_grant else {
            // The slot was force-released and the maintenance is over, so no grant will restart the
            // service.
            if active.phase == PhaseKind::Parked
                && !assignment.parked
                && assignment.change.is_none()
            {
                self.enter(PhaseKind::Starting, now);
            }
            return;
        };
        let may_revert = grant.from.is_none() || grant.fallback;
        match active.phase {
            PhaseKind::Parked if !grant.park && grant.to.is_none() => {
                self.finish(Report::Changed { fence: grant.fence }, None);
            }
            PhaseKind::Parked if !grant.park => self.enter(PhaseKind::Starting, now),
            PhaseKind::Draining if grant.revert => self.enter(PhaseKind::Aborting, now),
            PhaseKind::Stopping
            | PhaseKind::Starting
            | PhaseKind::Probing
            | PhaseKind::Joining
            | PhaseKind::Soaking
                if grant.revert && may_revert =>
            {
                self.enter(PhaseKind::Reverting, now);
            }
            _ => (),
        }
        if let Some(active) = &mut self.active {
            active.grant.park = grant.park;
        }
    }

    /// Enters a phase and reports it.
    fn enter(&mut self, to: PhaseKind, now: Timestamp) {
        let soak = self.assignment.as_ref().map_or(secs(5), |assignment| assignment.policy.soak);
        let Some(active) = &mut self.active else { return };
        let from = active.phase;
        let fence = active.grant.fence;
        active.phase = to;
        active.until = match to {
            PhaseKind::Draining => now + self.behaviour.drain,
            PhaseKind::Probing => now + secs(2),
            PhaseKind::Joining | PhaseKind::Aborting => now + secs(3),
            PhaseKind::Soaking => now + soak,
            PhaseKind::Reverting => now + secs(8),
            PhaseKind::Parked | PhaseKind::Stuck => NEVER,
            _ => now + secs(1),
        };
        let report = match to {
            PhaseKind::Parked => Report::Parked { fence },
            PhaseKind::Stuck => {
                Report::Stuck { fence, failure: failure(from, "the old release is not healthy") }
            }
            _ => Report::PhaseChanged { fence, from, to, reason: None },
        };
        self.outbox.push_back(report);
    }

    fn finish(&mut self, report: Report, serving: Option<Release>) {
        self.in_service = serving.is_some();
        self.serving = serving;
        self.active = None;
        self.outbox.push_back(report);
        if let Some(assignment) = &self.assignment {
            self.staged.retain(|release| assignment.keep.contains(release));
        }
    }

    /// Fires all timers that are due.
    pub(super) fn tick(&mut self, now: Timestamp) {
        if let Some(active) = self.active.as_mut().filter(|active| active.phase == PhaseKind::Stuck)
            && !self.behaviour.stuck
            && active.until == NEVER
        {
            active.until = now + secs(5);
        }
        while let Some(active) = self.active.clone().filter(|active| active.until <= now) {
            self.finish_phase(&active, now);
        }
        if let Some(run) = self.run.take_if(|run| run.until <= now) {
            let end = self.behaviour.migration_end.clone();
            self.outbox.push_back(Report::MigrationEnded {
                fence: run.fence,
                end,
                tail: "log".into(),
            });
        }
        if let Some((release, _)) = self.fetch.take_if(|(_, until)| *until <= now) {
            self.staged.insert(release);
        }
        if self.retry_at <= now {
            self.retry_at = NEVER;
        }
    }

    fn finish_phase(&mut self, active: &ActiveChange, now: Timestamp) {
        let ChangeGrant { fence, to, from, fallback, park, .. } = active.grant.clone();
        match active.phase {
            PhaseKind::Draining if self.behaviour.drain_failures > 0 => {
                self.behaviour.drain_failures -= 1;
                self.enter(PhaseKind::Aborting, now);
            }
            PhaseKind::Draining => self.enter(PhaseKind::Stopping, now),
            PhaseKind::Aborting => {
                self.finish(
                    Report::Abandoned { fence, reason: "the drain did not end".into() },
                    from,
                );
            }
            PhaseKind::Stopping if park => self.enter(PhaseKind::Parked, now),
            PhaseKind::Stopping if to.is_none() => self.finish(Report::Changed { fence }, None),
            PhaseKind::Stopping => self.enter(PhaseKind::Starting, now),
            PhaseKind::Starting => self.enter(PhaseKind::Probing, now),
            PhaseKind::Probing
                if to.as_ref().is_some_and(|to| self.behaviour.fails.contains(&to.id)) =>
            {
                let failure = failure(PhaseKind::Probing, "the probe answered 503");
                self.outbox.push_back(Report::Failed { fence, failure });
                let can_revert = from.is_none() || fallback;
                let to = if can_revert { PhaseKind::Reverting } else { PhaseKind::Stuck };
                let reports = self.outbox.len();
                self.enter(to, now);
                if can_revert {
                    self.outbox.truncate(reports);
                }
            }
            PhaseKind::Probing => self.enter(PhaseKind::Joining, now),
            PhaseKind::Joining => self.enter(PhaseKind::Soaking, now),
            PhaseKind::Soaking => self.finish(Report::Changed { fence }, to),
            PhaseKind::Reverting if self.behaviour.stuck && from.is_some() => {
                self.enter(PhaseKind::Stuck, now);
            }
            PhaseKind::Reverting | PhaseKind::Stuck => {
                self.finish(Report::Reverted { fence }, from.filter(|_| fallback));
            }
            phase => panic!("{} cannot finish phase {phase}", self.host),
        }
    }

    /// The next report to send, unless one is still in flight.
    pub(super) fn next_report(&mut self, now: Timestamp) -> Option<Report> {
        if self.awaits_reply {
            return None;
        }
        let queued = self.outbox.front().cloned();
        let report = queued.or_else(|| self.request_start(now)).or_else(|| self.correction(now))?;
        self.awaits_reply = true;
        Some(report)
    }

    fn request_start(&mut self, now: Timestamp) -> Option<Report> {
        let grant = self.assignment.as_ref()?.change.clone()?;
        let accepts_grant = |phase| matches!(phase, PhaseKind::Stuck | PhaseKind::Parked);
        let free = self.active.as_ref().is_none_or(|active| accepts_grant(active.phase));
        if !free
            || self.started_fence.is_some_and(|started_fence| grant.fence <= started_fence)
            || self.retry_at != NEVER
        {
            return None;
        }
        let fence = grant.fence;
        let is_unstaged =
            grant.to.as_ref().is_some_and(|to| !grant.park && !self.staged.contains(&to.id));
        if grant.revert || is_unstaged {
            self.started_fence = Some(fence);
            let reason = "not staged here, or not wanted any more".to_owned();
            self.outbox.push_back(Report::Abandoned { fence, reason });
            return self.outbox.front().cloned();
        }
        let (_, late) = self.start_request.unwrap_or_default();
        let from = if late { PhaseKind::Draining } else { grant.phase };
        self.start_request = Some((now, late));
        Some(Report::PhaseChanged { fence, from, to: PhaseKind::Draining, reason: None })
    }

    /// A report that corrects the fleet's view of this host, if that is out of date.
    fn correction(&mut self, now: Timestamp) -> Option<Report> {
        let assignment = self.assignment.as_ref()?;
        let is_wanted = |id: &ReleaseId| assignment.stage.iter().any(|release| release.id == *id);
        let unreported =
            self.staged.iter().find(|id| !assignment.staged.contains(*id) && is_wanted(id));
        if let Some(release) = unreported {
            return Some(Report::Staged { release: release.clone() });
        }
        let steady = self.active.is_none() && assignment.change.is_none();
        if !steady || self.retry_at != NEVER {
            return None;
        }
        self.retry_at = now + RESEND_DELAY;
        if assignment.current != self.serving {
            return Some(Report::CurrentRelease { release: self.serving.clone() });
        }
        let actual = if self.in_service { Availability::In } else { Availability::Out };
        if assignment.availability != actual {
            let cause = self.cause;
            let reason = "reported by its health check".to_owned();
            return Some(Report::Availability {
                availability: actual,
                cause,
                reason,
                tail: "".into(),
                release: None,
            });
        }
        self.retry_at = NEVER;
        None
    }

    /// Handles the fleet's reply to the last report.
    pub(super) fn handle_reply(&mut self, report: &Report, reply: &Reply, now: Timestamp) {
        self.awaits_reply = false;
        if self.outbox.front() == Some(report) {
            self.outbox.pop_front();
            return;
        }
        let Report::PhaseChanged { fence, .. } = report else { return };
        let Some((sent_at, _)) = self.start_request.take() else { return };
        let grant = self.assignment.as_ref().and_then(|assignment| assignment.change.clone());
        match (reply, grant) {
            (Reply::Done, _) if now.since(sent_at) > REPLY_TTL => {
                self.start_request = Some((now, true));
            }
            (Reply::Done, Some(grant)) if grant.fence == *fence => {
                self.started_fence = Some(*fence);
                self.in_service = false;
                self.active = Some(ActiveChange {
                    grant,
                    phase: PhaseKind::Draining,
                    until: now + self.behaviour.drain,
                });
            }
            // The fleet accepted the start, but has since withdrawn or replaced the grant.
            (Reply::Done, _) => (),
            _ => self.retry_at = now + RESEND_DELAY,
        }
    }
}

fn failure(phase: PhaseKind, reason: &str) -> Failure {
    Failure { phase, cause: Cause::Release, reason: reason.to_owned(), tail: "".into() }
}
