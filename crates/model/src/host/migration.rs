//! The host's side of the migration lock: runs `bin/migrate`, `bin/contract` or the backup at most
//! once per grant.
//!
//! The host writes the grant to its *ledger*, the record on its disk, before it asks the keeper to
//! start the program. The keeper, which messages call the supervisor, has a record of each run. If
//! the program was started and that record is missing, the host reports an unknown result, and
//! does not start the program again. `fleet/database/migration/lock.rs` describes the whole flow.

use std::time::Duration;

use super::{
    Denied, Effect, Exit, FaultKind, HostMachine, MigrationEntry, MigrationProgress, MigrationRun,
    Observation, Stalls, Ticket, format_duration,
    retries::{KEEPER_BACKOFF, STAGE_BACKOFF},
};
use crate::{
    Fence, Timestamp,
    fleet::{MigrationEnd, MigrationGrant, Report},
};

/// How often the time that a migration has run is written to the ledger.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

/// How long the host has waited for a migration to start or to end. It is kept in memory.
#[derive(Debug, Default)]
pub(super) struct MigrationWait {
    since: Timestamp,
    prior_elapsed: Duration,
    checkpoint: Timestamp,
    /// Whether the elapsed time has been restored from the ledger.
    resumed: bool,
    /// The reason why the migration cannot start yet.
    blocked_by: Option<String>,
}

impl MigrationWait {
    fn new(now: Timestamp, prior_elapsed: Duration) -> Self {
        Self { since: now, prior_elapsed, checkpoint: now, resumed: true, blocked_by: None }
    }

    fn elapsed(&self, now: Timestamp) -> Duration {
        self.prior_elapsed + now.since(self.since)
    }

    pub(super) fn blocked_by(&self) -> Option<&str> {
        self.blocked_by.as_deref()
    }
}

impl HostMachine {
    fn migration_grant(&self) -> Option<&MigrationGrant> {
        self.assigned.as_ref()?.1.migrate.as_ref()
    }

    /// The keeper's record of this migration. A record for another release or fence counts as
    /// not started.
    fn migration_record(&self, entry: &MigrationEntry) -> MigrationRun {
        match self.latest.observed.as_ref().and_then(|observed| observed.migration.as_ref()) {
            Some((release, run))
                if *release == entry.release.id && fence_of(*run) == Some(entry.fence) =>
            {
                *run
            }
            _ => MigrationRun::NotStarted,
        }
    }

    /// Whether a migration is running under any grant.
    fn is_migration_running(&self) -> bool {
        let record = self.latest.observed.as_ref().and_then(|observed| observed.migration.as_ref());
        record.is_some_and(|(_, run)| matches!(run, MigrationRun::Running { .. }))
    }

    /// Advances the migration by comparing the host's ledger with the keeper's record. Both are on
    /// disk, so an agent that has crashed continues here too.
    pub(super) fn migrate(&mut self, now: Timestamp) {
        self.resume_migration(now);
        self.take_migration_grant(now);
        let Some(entry) = self.ledger.migration.clone() else { return };
        match (entry.state, self.migration_record(&entry)) {
            (MigrationProgress::Ended, _) => {}
            (MigrationProgress::Called, MigrationRun::NotStarted) => self.call_migrate(&entry, now),
            (
                MigrationProgress::Called,
                MigrationRun::Running { .. } | MigrationRun::Ended { .. },
            ) => {
                self.push_report(Report::MigrationStarted { fence: entry.fence }, None, now);
                self.set_migration_state(MigrationProgress::Started, now);
                self.migrate(now);
            }
            (MigrationProgress::Started | MigrationProgress::Overdue, MigrationRun::NotStarted) => {
                // The program may have run, so its result is unknown, and it is not started again.
                self.handle_missing_record(now);
            }
            (MigrationProgress::Started, MigrationRun::Running { .. }) => self.watch_migration(now),
            (MigrationProgress::Overdue, MigrationRun::Running { .. }) => {
                self.stop_migration(&entry, now);
            }
            (MigrationProgress::Started, MigrationRun::Ended { exit, .. }) => {
                self.end_migration(result_of(exit), now);
            }
            (MigrationProgress::Overdue, MigrationRun::Ended { .. }) => {
                self.end_migration(self.timeout_result(entry.stalls), now);
            }
        }
    }

    /// Extends the migration's deadline by the duration of a host stall, unless the host has
    /// stalled too often.
    pub(super) fn extend_migration_deadline(&mut self, gap: Duration) {
        let is_active =
            |state| matches!(state, MigrationProgress::Called | MigrationProgress::Started);
        let entry = self.ledger.migration.as_ref();
        if entry.is_none_or(|entry| !is_active(entry.state) || entry.stalls.are_too_many()) {
            return;
        }
        let Some(entry) = &mut self.ledger_mut().migration else { return };
        if entry.stalls.record(gap) {
            self.migration.since = self.migration.since + gap;
        }
    }

    fn resume_migration(&mut self, now: Timestamp) {
        if !self.migration.resumed {
            let prior_elapsed =
                self.ledger.migration.as_ref().map_or(Duration::ZERO, |entry| entry.elapsed);
            self.migration = MigrationWait::new(now, prior_elapsed);
        }
    }

    /// Writes a grant of the migration lock to the ledger, if its fence is newer than the last.
    fn take_migration_grant(&mut self, now: Timestamp) {
        let Some(grant) = self.migration_grant() else { return };
        if self.ledger.migration.as_ref().is_some_and(|entry| grant.fence <= entry.fence) {
            return;
        }
        let started = grant.started;
        let entry = MigrationEntry {
            fence: grant.fence,
            release: grant.release.clone(),
            // If the fleet already knows of a start, the host must not start the program again.
            // Only the keeper's record can give the result.
            state: if started { MigrationProgress::Started } else { MigrationProgress::Called },
            elapsed: Duration::ZERO,
            stalls: Stalls::default(),
        };
        self.ledger_mut().record_migration(entry);
        self.migration = MigrationWait::new(now, Duration::ZERO);
        self.calls.migrate.reset();
        self.calls.stop_migration.reset();
        self.calls.migrate.schedule(now);
    }

    fn set_migration_state(&mut self, state: MigrationProgress, now: Timestamp) {
        if let Some(entry) = &mut self.ledger_mut().migration {
            (entry.state, entry.elapsed) = (state, Duration::ZERO);
            if state == MigrationProgress::Started {
                entry.stalls = Stalls::default();
            }
        }
        self.migration = MigrationWait::new(now, Duration::ZERO);
        self.calls.stop_migration.reset();
        self.calls.stop_migration.schedule(now);
    }

    /// Rebuilds the final report of a migration whose result the fleet has lost, for example in a
    /// cluster rebuild. The result is unknown if this host has accepted another grant since.
    pub(super) fn lost_migration_report(&self) -> Option<Report> {
        let grant = self.migration_grant()?;
        let entry = self.ledger.migration.as_ref()?;
        if entry.fence < grant.fence {
            return None;
        }
        if (grant.fence, &grant.release.id) != (entry.fence, &entry.release.id) {
            let release = &entry.release.id;
            let fence = entry.fence;
            let reason = format!(
                "this host knows of {release} under fence {fence}, and no more of this one"
            );
            let end = MigrationEnd::Unknown { reason };
            return Some(Report::MigrationEnded { fence: grant.fence, end, tail: "".into() });
        }

        if entry.state != MigrationProgress::Ended {
            return None;
        }
        let end = match self.migration_record(entry) {
            // The signal may have come from a timeout, which the ledger does not record.
            MigrationRun::Ended { exit: Exit::Signal(signal), .. } => MigrationEnd::Unknown {
                reason: format!("killed by signal {signal}, perhaps at its deadline"),
            },
            MigrationRun::Ended { exit, .. } => result_of(exit),
            MigrationRun::Running { .. } => return None,
            MigrationRun::NotStarted => {
                let reason =
                    "the supervisor has no record of it, and its end was lost with the old cluster"
                        .to_owned();
                MigrationEnd::Unknown { reason }
            }
        };
        Some(Report::MigrationEnded { fence: entry.fence, end, tail: "".into() })
    }

    /// Starts the migration once its release is staged and no other migration is running, if the
    /// grant still holds.
    fn call_migrate(&mut self, entry: &MigrationEntry, now: Timestamp) {
        let fence = entry.fence;
        let limit = self.policy().deadlines.stage;
        // A restarted replica may lag behind the grant. Its assignment does not prove that the lock
        // was revoked.
        let is_caught_up =
            self.assigned.as_ref().is_some_and(|(revision, it)| it.has_reached(*revision, fence));
        let step = match self.migration_grant() {
            Some(grant) if grant.fence == fence && !grant.started => grant.step,
            Some(grant) if grant.fence == fence => return self.handle_missing_record(now),
            _ if !is_caught_up => return,
            _ => return self.set_migration_state(MigrationProgress::Ended, now),
        };

        // This migration has no record, so any running migration is a different one.
        let waits_for = if self.is_migration_running() {
            Some("another migration still runs here".to_owned())
        } else if !self.is_staged(&entry.release.id) {
            Some(format!("{} is not staged here", entry.release.id))
        } else {
            None
        };
        if limit <= self.migration.elapsed(now)
            && !self.calls.migrate.is_in_flight()
            && self.latest.confirmed
        {
            let why = waits_for
                .as_deref()
                .or(self.calls.migrate.fault())
                .unwrap_or("no answer from the supervisor");
            let reason = format!("not started within {}: {why}", format_duration(limit));
            return self.end_migration(MigrationEnd::NotStarted { reason }, now);
        }

        self.migration.blocked_by = waits_for;
        if self.migration.blocked_by.is_some() {
            return;
        }
        self.calls.migrate.schedule(now);
        if self.calls.migrate.is_due(now) {
            let ticket = self.ticket();
            self.calls.migrate.sent(ticket);
            self.emit(Effect::Migrate { ticket, fence, release: entry.release.clone(), step });
        }
    }

    /// Handles a migration that was started, but of which the keeper has no record. If a direct
    /// query confirms that the record is missing, the result is reported as unknown.
    fn handle_missing_record(&mut self, now: Timestamp) {
        if self.latest.confirmed {
            let reason = "it was started, and the supervisor has no record of it".to_owned();
            self.end_migration(MigrationEnd::Unknown { reason }, now);
        } else {
            self.calls.observe.schedule(now);
        }
    }

    /// Marks a running migration as overdue at its deadline, and otherwise saves its elapsed time.
    fn watch_migration(&mut self, now: Timestamp) {
        if self.policy().deadlines.migrate <= self.migration.elapsed(now) {
            self.set_migration_state(MigrationProgress::Overdue, now);
            self.migrate(now);
        } else if self.migration.checkpoint + CHECKPOINT_INTERVAL <= now {
            self.migration.checkpoint = now;
            let elapsed = self.migration.elapsed(now);
            if let Some(entry) = &mut self.ledger_mut().migration {
                entry.elapsed = elapsed;
            }
        }
    }

    fn stop_migration(&mut self, entry: &MigrationEntry, now: Timestamp) {
        self.calls.stop_migration.schedule(now);
        if self.calls.stop_migration.is_due(now) {
            let ticket = self.ticket();
            self.calls.stop_migration.sent(ticket);
            self.emit(Effect::StopMigration {
                ticket,
                fence: entry.fence,
                grace: self.policy().stop_grace,
            });
        }
    }

    /// The result after a timeout is unknown, because a database may still commit a statement whose
    /// client is gone.
    fn timeout_result(&self, stalls: Stalls) -> MigrationEnd {
        let deadline = format_duration(self.policy().deadlines.migrate);
        let is_backup = self.migration_grant().is_some_and(|grant| grant.step.task.is_backup());
        let risk = if is_backup { "" } else { ", but may still commit" };
        let reason =
            format!("deadline of {deadline} passed{}; it was stopped{risk}", stalls.suffix());
        MigrationEnd::Unknown { reason }
    }

    fn end_migration(&mut self, end: MigrationEnd, now: Timestamp) {
        let Some(entry) = &self.ledger.migration else { return };
        let fence = entry.fence;
        let tail = match end {
            MigrationEnd::NotStarted { .. } => None,
            _ => Some((fence, true)),
        };
        self.push_report(Report::MigrationEnded { fence, end, tail: "".into() }, tail, now);
        self.reports.suppress_end_corrections(now);
        self.set_migration_state(MigrationProgress::Ended, now);
        self.calls.migrate.reset();
        self.calls.stop_migration.reset();
    }

    pub(super) fn on_migrate_called(
        &mut self,
        ticket: Ticket,
        result: Result<Observation, Denied>,
        now: Timestamp,
    ) {
        if !self.calls.migrate.answered(ticket) {
            return;
        }
        match result {
            Ok(observed) => {
                self.calls.migrate.succeeded();
                self.record_observation(observed, now);
                let unrecorded = self.ledger.migration.as_ref().is_some_and(|entry| {
                    entry.state == MigrationProgress::Called
                        && self.migration_record(entry) == MigrationRun::NotStarted
                });
                if unrecorded {
                    self.retry_migrate(
                        "the supervisor has no record of the migration yet".to_owned(),
                        now,
                    );
                }
            }
            Err(Denied::Stale { newest }) => {
                let reason = format!("the supervisor has seen fence {newest}, which is newer");
                self.end_migration(MigrationEnd::NotStarted { reason }, now);
            }
            Err(Denied::Exec { text }) => {
                self.end_migration(MigrationEnd::Failed { reason: text }, now);
            }
            Err(Denied::Fault(fault)) if fault.kind == FaultKind::Permanent => {
                self.calls.query_staged.schedule(now);
                self.end_migration(MigrationEnd::NotStarted { reason: fault.text }, now);
            }
            Err(Denied::Fault(fault)) => self.retry_migrate(fault.text, now),
            Err(Denied::Occupied { text }) => self.retry_migrate(text, now),
        }
    }

    /// Schedules a retry, and queries the keeper first: the failed call may have started the
    /// migration.
    fn retry_migrate(&mut self, error: String, now: Timestamp) {
        self.latest.confirmed = false;
        self.calls.observe.schedule(now);
        self.calls.migrate.failed(error, now, STAGE_BACKOFF, self.setup.seed);
    }

    pub(super) fn on_migration_stopped(
        &mut self,
        ticket: Ticket,
        result: Result<Observation, Denied>,
        now: Timestamp,
    ) {
        if !self.calls.stop_migration.answered(ticket) {
            return;
        }
        let error = match result {
            Ok(observed) => return self.record_observation(observed, now),
            Err(Denied::Stale { newest }) => {
                format!("stop bin/migrate: the supervisor has seen fence {newest}")
            }
            Err(Denied::Exec { text } | Denied::Occupied { text }) => text,
            Err(Denied::Fault(fault)) => fault.text,
        };
        self.calls.observe.schedule(now);
        self.calls.stop_migration.failed(error, now, KEEPER_BACKOFF, self.setup.seed);
    }

    /// The migration's timeout and its next checkpoint.
    pub(super) fn migration_deadlines(&self) -> [Option<Timestamp>; 2] {
        let limit = match self.ledger.migration.as_ref().map(|entry| entry.state) {
            Some(MigrationProgress::Called) => self.policy().deadlines.stage,
            Some(MigrationProgress::Started) => self.policy().deadlines.migrate,
            Some(MigrationProgress::Overdue | MigrationProgress::Ended) | None => return [None; 2],
        };
        let deadline = self.migration.since + limit.saturating_sub(self.migration.prior_elapsed);
        [Some(deadline), Some(self.migration.checkpoint + CHECKPOINT_INTERVAL)]
    }
}

fn fence_of(run: MigrationRun) -> Option<Fence> {
    match run {
        MigrationRun::NotStarted => None,
        MigrationRun::Running { fence, .. } | MigrationRun::Ended { fence, .. } => Some(fence),
    }
}

fn result_of(exit: Exit) -> MigrationEnd {
    match exit {
        Exit::Code(0) => MigrationEnd::Succeeded,
        Exit::Code(code) => MigrationEnd::Failed { reason: format!("exit code {code}") },
        Exit::Signal(signal) => {
            MigrationEnd::Failed { reason: format!("killed by signal {signal}") }
        }
        Exit::Unknown => {
            MigrationEnd::Unknown { reason: "it was started, and nobody saw its end".to_owned() }
        }
    }
}
