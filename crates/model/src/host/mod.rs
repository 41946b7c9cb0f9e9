//! The host machine: changes the release of one service on one host, and monitors the service
//! between changes.
//!
//! Guarantees:
//! - Every change and every rollback takes its steps in the order of P4.
//! - The service is disrupted only under a grant that the fleet has just confirmed, or because
//!   its data has moved away.
//! - A change that has begun finishes without any response from the fleet.
//! - After a crash at any point, the machine resumes from the [`Ledger`] and from new observations
//!   (P8).
//!
//! Out of scope: I/O, clocks, randomness, async. The agent calls [`HostMachine::handle`] and
//! executes the [`Effect`]s.

mod beside;
mod change;
mod effect;
mod event;
mod hangs;
mod instances;
mod ledger;
mod migration;
mod observation;
mod reporting;
mod retries;
mod staging;
mod steady_state;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use self::{
    beside::{OtherSideRelease, Retirement, Side, Sides},
    change::{ChangeStep, Phase, Presence, RevertReason, ServiceStatus},
    effect::Effect,
    event::{Answer, Denied, Event, ObservedFault, PrestartResult, ProbeError, ReportId, Ticket},
    instances::{Batches, Instances, merge_observations},
    ledger::{Change, Ledger, MigrationEntry, MigrationProgress, PendingReport, Stalls, Stored},
    observation::{
        BalancerRefusal, Exit, FaultKind, MigrationRun, Observation, Process, Symptom, TargetHealth,
    },
    reporting::{Health, Instance, Probe, Sighting},
};
use self::{
    change::{Prestart, Suspension},
    instances::{Monitor, Monitors},
    observation::{Observations, Survivors, Wait},
    reporting::Reports,
    retries::{Call, Calls},
    staging::Staging,
    steady_state::Watch,
};
use crate::{
    Policy, Release, Revision, Timestamp,
    fleet::{DataReceipt, ReceiptState, ServiceAssignment},
};

/// Maximum size of the program output attached to a report.
pub const TAIL_LIMIT_BYTES: usize = 16 * 1024;

/// Maximum time for the fleet to confirm a grant. After a slower response, the host requests
/// confirmation again.
pub const MAX_GRANT_AGE: Duration = Duration::from_secs(3);

/// The service's settings from the host's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setup {
    /// The service is behind a load balancer.
    pub has_balancer: bool,
    /// The service has a health probe.
    pub probe: bool,
    /// The service must send a readiness notification.
    pub notifies_ready: bool,
    /// The number of instances from the next start on. At least 1.
    pub instances: u32,
    /// How many instances a change may take out of service at a time. `None` means all.
    pub instances_at_once: Option<u32>,
    /// The first port of side B, if new releases are to start beside old ones.
    pub beside: Option<u16>,
    /// A random seed for retry jitter.
    pub seed: u64,
}

/// The host machine of one service.
#[derive(Debug)]
pub struct HostMachine {
    setup: Setup,
    ledger: Ledger,
    /// The ledger has changed and must be persisted before the next effect.
    dirty: bool,
    outbox: Vec<Effect>,
    last_ticket: u64,
    /// The time of the last event. All deadlines up to this time have been handled.
    last_event_at: Timestamp,
    assigned: Option<(Revision, ServiceAssignment)>,
    latest: Observations,
    wait: Wait,
    other_wait: Wait,
    calls: Calls,
    monitors: Monitors,
    stall_survivors: Survivors,
    staging: Staging,
    prestart: Prestart,
    reports: Reports,
    watch: Watch,
    migration: migration::MigrationWait,
    suspension: Suspension,
    has_data_moved: bool,
    hang_limit: Option<Duration>,
}

impl HostMachine {
    /// Creates a machine from the stored ledger, or from an empty one. The first event must be
    /// [`Event::Booted`].
    #[must_use]
    pub fn new(setup: Setup, ledger: Ledger) -> Self {
        Self {
            setup,
            ledger,
            dirty: false,
            outbox: Vec::new(),
            last_ticket: 0,
            last_event_at: Timestamp::default(),
            assigned: None,
            latest: Observations::default(),
            wait: Wait::default(),
            other_wait: Wait::default(),
            calls: Calls::default(),
            monitors: Monitors::default(),
            stall_survivors: Survivors::new(),
            staging: Staging::default(),
            prestart: Prestart::default(),
            reports: Reports::default(),
            watch: Watch::default(),
            migration: migration::MigrationWait::default(),
            suspension: Suspension::default(),
            has_data_moved: false,
            hang_limit: None,
        }
    }

    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    #[must_use]
    pub fn setup(&self) -> Setup {
        self.setup
    }

    /// Handles an event and returns the effects to execute. [`Effect::Persist`] must finish before
    /// later effects begin.
    #[must_use]
    pub fn handle(&mut self, event: Event, now: Timestamp) -> Vec<Effect> {
        if self.has_stalled(now) {
            self.on_stall(now);
        }
        self.dispatch(event, now);
        if self.latest.observed.is_some() {
            self.make_progress(now);
        }
        self.send_queries(now);
        self.stage(now);
        self.run_prestart_check(now);
        self.report(now);
        self.save();
        self.last_event_at = now;
        std::mem::take(&mut self.outbox)
    }

    /// The time at which the caller must deliver [`Event::DeadlinePassed`], unless another event
    /// arrives first.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        let monitors = self.monitors.values().flat_map(Monitor::calls);
        let calls = self.calls.all().into_iter().chain(monitors).filter_map(Call::deadline);
        let steps = self.change_deadlines().into_iter().chain(self.migration_deadlines()).flatten();
        let others =
            self.staging_deadlines().chain(self.reports.deadlines()).chain(self.heartbeat());
        calls
            .chain(self.retirement_deadline())
            .chain(steps)
            .chain(others)
            .filter(|due| self.last_event_at < *due)
            .min()
    }

    fn dispatch(&mut self, event: Event, now: Timestamp) {
        if self.handle_monitor_response(&event, now) {
            return;
        }
        match event {
            Event::Booted => self.boot(now),
            Event::DeadlinePassed => {}
            Event::Suspend(fence) => self.request_suspension(fence),
            Event::DataMoved(has_moved) => self.has_data_moved = has_moved,
            Event::Assigned { revision, assignment } => self.assign(revision, *assignment, now),
            Event::ReportAnswered { id, answer, took } => {
                self.on_report_answered(id, answer, took, now);
            }
            Event::ProcessChanged(observed) => self.on_process_changed(observed, now),
            Event::Observed { ticket, result } => self.on_observed(ticket, result, now),
            Event::TargetHealthRead { ticket, result, .. }
                if self.calls.other_target_health.answered(ticket) =>
            {
                self.on_other_health_read(result, now);
            }
            Event::Left { ticket, result } if self.calls.other_action.answered(ticket) => {
                self.on_other_left(result, now);
            }
            Event::Stopped { ticket, result } if self.calls.other_action.answered(ticket) => {
                self.on_other_stopped(result, now);
            }
            // The call was sent before the sides were swapped. Its response only unblocks the next
            // call.
            Event::Joined { ticket, .. } | Event::Started { ticket, .. }
                if self.calls.other_action.answered(ticket) => {}
            Event::TargetHealthRead { ticket, age, result } => {
                self.on_target_health_read(ticket, age, result, now);
            }
            Event::StagedRead { ticket, result } => self.on_staged_read(ticket, result, now),
            Event::StageEnded { ticket, result } => self.on_stage_ended(ticket, result, now),
            Event::Collected { ticket, result } => self.on_collected(ticket, result, now),
            Event::PrestartChecked { ticket, obstacles } => {
                self.on_prestart_checked(ticket, obstacles, now);
            }
            Event::Left { ticket, result } => self.on_left(ticket, result, now),
            Event::Joined { ticket, result } => self.on_joined(ticket, result, now),
            Event::Stopped { ticket, result } => self.on_stopped(ticket, result, now),
            Event::Started { ticket, result } => self.on_started(ticket, result, now),
            Event::KeepRunningSet { ticket, result } => {
                self.on_keep_running_set(ticket, result, now);
            }
            Event::Probed { ticket, result } => self.on_probed(ticket, result, now),
            Event::MigrateCalled { ticket, result } => self.on_migrate_called(ticket, result, now),
            Event::MigrationStopped { ticket, result } => {
                self.on_migration_stopped(ticket, result, now);
            }
            Event::TailRead { ticket, result } => self.on_tail_read(ticket, result),
        }
    }

    /// Schedules the initial queries. The balancer is not among them, so a service can start after
    /// a reboot even if the balancer is unreachable.
    fn boot(&mut self, now: Timestamp) {
        self.wait = Wait::new(now);
        self.calls.observe.schedule(now);
        self.calls.query_staged.schedule(now);
        self.calls.prestart.schedule(now);
    }

    fn assign(&mut self, revision: Revision, mut assignment: ServiceAssignment, now: Timestamp) {
        if self.assigned.as_ref().is_some_and(|(newest, _)| revision < *newest) {
            return self.log(format!("ignored an outdated assignment of revision {revision}"));
        }
        match assignment.data_receipt {
            Some(ReceiptState::Awaited { since })
                if self.ledger.data_receipt.is_none_or(|own| own.since < since) =>
            {
                self.ledger_mut().data_receipt = Some(DataReceipt { since, written: now });
            }
            // P27: nothing may start on a disk from before this host got the data.
            Some(ReceiptState::Recorded(receipt)) if receipt.is_missing_from(&self.ledger) => {
                (assignment.change, assignment.migrate) = (None, None);
                assignment.parked = true;
            }
            _ => (),
        }

        let expected_overlap = self.expects_overlap();
        // P4: after a restart, a lagging replica may lack the grant, and with it the release's soak.
        let predates_change = self.ledger.change.as_ref().is_some_and(|change| {
            change.fence.incarnation == assignment.incarnation
                && revision < change.fence.revision
                && assignment.change.as_ref().is_none_or(|grant| grant.fence < change.fence)
        });
        if self.ledger.policy != assignment.policy && !predates_change {
            self.ledger_mut().policy = assignment.policy.clone();
        }
        if let (Some(change), Some(grant)) = (&self.ledger.change, &assignment.change)
            && change.fence == grant.fence
            // The target of a rollback is fixed once the rollback has begun.
            && change.phase.is_updating()
            && (change.fallback, change.park) != (grant.fallback, grant.park)
        {
            let fallback = grant.fallback;
            let park = grant.park;
            if let Some(change) = &mut self.ledger_mut().change {
                (change.fallback, change.park) = (fallback, park);
            }
        }
        if let (Some(change), Some(grant)) = (&self.ledger.change, &assignment.change)
            && change.fence == grant.fence
            && grant.to.is_none()
            && change.goal.is_some()
            && change.phase.is_before_start()
            && let Some(change) = &mut self.ledger_mut().change
        {
            change.goal = None;
        }
        let orphaned = self
            .ledger
            .change
            .as_ref()
            .filter(|change| change.is_parked_without_grant(revision, &assignment));
        if let Some(revert_path) = orphaned.map(|change| self.revert_path(change))
            && let Some(change) = &mut self.ledger_mut().change
        {
            change.park = false;
            // Without a grant, the fleet cannot withdraw a quarantined release, so the host clears
            // the goal itself (P6). Nor would a downtime stop a release that the fleet has no
            // record of (P14). The host then waits for a grant, as a new host does.
            let is_barred = assignment.bars_restart || assignment.current.is_none();
            change.goal.take_if(|_| is_barred || !revert_path.restores());
        }
        if self.needs_store_refresh(&assignment) {
            self.calls.query_staged.schedule(now);
        }
        self.retry_newly_signed(&assignment, now);
        self.assigned = Some((revision, assignment));
        if expected_overlap != self.expects_overlap() {
            self.invalidate_prestart_check(now);
        }
    }

    /// Whether the assignment has a new release to stage or different grants, so the store must be
    /// listed again.
    fn needs_store_refresh(&self, assignment: &ServiceAssignment) -> bool {
        let Some((_, before)) = &self.assigned else { return true };
        let is_new = |release: &Release| !before.stage.contains(release);
        let grants = |assigned: &ServiceAssignment| {
            let change = assigned.change.as_ref();
            let migrate = assigned.migrate.as_ref();
            (change.map(|change| change.fence), migrate.map(|migrate| migrate.fence))
        };
        assignment.stage.iter().any(is_new) || grants(assignment) != grants(before)
    }

    /// Advances the state as far as possible without another event.
    fn make_progress(&mut self, now: Timestamp) {
        self.update_soak_timer(now);
        if self.has_data_moved {
            self.stop_old_copy(now);
        } else {
            self.follow_suspension(now);
        }
        self.merge_for_maintenance(now);
        // The bound is never reached: a change has at most a dozen steps, and one event never
        // repeats a step.
        for _ in 0..32 {
            let Some(outcome) = self.step_outcome(now) else { break };
            self.proceed(outcome, now);
        }
        self.request_final_check(now);
        self.checkpoint(now);
        self.read_tails();
        self.send_action(now);
        self.monitor(now);
        self.retire(now);
        self.monitor_availability(now);
        self.migrate(now);
    }

    /// Sends the read-only calls that are due.
    fn send_queries(&mut self, now: Timestamp) {
        if self.calls.observe.is_due(now) {
            let ticket = self.ticket();
            self.calls.observe.sent(ticket);
            self.emit(Effect::Observe { ticket });
        }
        if self.calls.query_staged.is_due(now) {
            let ticket = self.ticket();
            self.calls.query_staged.sent(ticket);
            self.emit(Effect::QueryStaged { ticket });
        }
        if self.setup.has_balancer && self.calls.target_health.is_due(now) {
            let ticket = self.ticket();
            self.calls.target_health.sent(ticket);
            self.wait.query_sent_at = now;
            self.emit_front(Effect::QueryTargetHealth {
                ticket,
                age: self.max_target_health_age(now),
            });
        }
        if self.setup.probe && self.calls.probe.is_due(now) {
            let ticket = self.ticket();
            self.calls.probe.sent(ticket);
            self.wait.probe_sent_at = now;
            self.emit_front(Effect::Probe { ticket, is_new_release: self.starts_new_release() });
        }
    }

    fn policy(&self) -> &Policy {
        &self.ledger.policy
    }

    fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Returns the ledger for modification, and marks it to be persisted before the next effect.
    fn ledger_mut(&mut self) -> &mut Ledger {
        self.dirty = true;
        &mut self.ledger
    }

    fn save(&mut self) {
        if self.dirty {
            self.dirty = false;
            self.outbox.push(Effect::Persist(Box::new(self.ledger.clone())));
        }
    }

    fn emit(&mut self, effect: Effect) {
        self.save();
        self.outbox.push(effect);
    }

    fn log(&mut self, text: String) {
        self.outbox.push(Effect::Log(text));
    }
}

/// Formats a duration with its two largest units.
pub(crate) fn format_duration(duration: Duration) -> String {
    let ms = duration.as_millis();
    let seconds = ms / 1000;
    let minutes = ms / 60_000;
    let hours = ms / 3_600_000;
    let two_units = |large: u128, unit: &str, small: u128, small_unit: &str| {
        if small == 0 {
            format!("{large}{unit}")
        } else {
            format!("{large}{unit} {small}{small_unit}")
        }
    };
    match () {
        () if hours > 0 => two_units(hours, "h", minutes % 60, "m"),
        () if minutes > 0 => two_units(minutes, "m", seconds % 60, "s"),
        () if seconds > 0 => two_units(seconds, "s", ms % 1000, "ms"),
        () => format!("{ms}ms"),
    }
}
