//! Stages releases one at a time, and garbage-collects old ones.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Effect, HostMachine, ObservedFault, Ticket,
    retries::{STAGE_BACKOFF, jittered},
};
use crate::{Release, ReleaseId, Timestamp, fleet::ServiceAssignment};

#[derive(Debug, Default)]
pub(super) struct Staging {
    /// The release that is being staged.
    pub(super) current: Option<ReleaseId>,
    /// The store changed while it was being listed, so the response may be stale.
    outdated: bool,
    /// A signature arrived during the current attempt, which may have missed it.
    signed_meanwhile: bool,
    pub(super) failed: BTreeMap<ReleaseId, StageFailure>,
}

/// The retry state of a release that failed to stage.
#[derive(Debug)]
pub(super) struct StageFailure {
    failures: u32,
    pub(super) reason: String,
    pub(super) retry_at: Timestamp,
    /// This reason has been reported to the fleet.
    pub(super) reported: bool,
}

impl HostMachine {
    pub(super) fn is_staged(&self, release: &ReleaseId) -> bool {
        self.latest.staged.as_ref().is_some_and(|staged| staged.contains(release))
    }

    pub(super) fn on_staged_read(
        &mut self,
        ticket: Ticket,
        result: Result<BTreeSet<ReleaseId>, ObservedFault>,
        now: Timestamp,
    ) {
        if !self.calls.query_staged.answered(ticket) {
            return;
        }
        if std::mem::take(&mut self.staging.outdated) {
            return self.calls.query_staged.schedule(now);
        }
        match result {
            Ok(staged) => {
                self.calls.query_staged.succeeded();
                // An attempt may fail after it has stored the release. Forget that failure: if the
                // release cannot be started, the prestart check reports it.
                self.staging.failed.retain(|release, _| !staged.contains(release));
                self.latest.staged = Some(staged);
            }
            Err(fault) => {
                self.calls.query_staged.failed(fault.text, now, STAGE_BACKOFF, self.setup.seed);
            }
        }
    }

    pub(super) fn on_stage_ended(
        &mut self,
        ticket: Ticket,
        result: Result<(), ObservedFault>,
        now: Timestamp,
    ) {
        if !self.calls.stage.answered(ticket) {
            return;
        }
        let Some(release) = self.staging.current.take() else { return };
        let signed = std::mem::take(&mut self.staging.signed_meanwhile);
        self.staging.outdated |= self.calls.query_staged.is_in_flight();
        match result {
            Ok(()) => {
                self.staging.failed.remove(&release);
                // The host is down until this release starts, so retry the start immediately.
                if self.is_recovery_release(&release) {
                    self.calls.action.advance(now);
                }
                self.latest.staged.get_or_insert_default().insert(release);
            }
            Err(fault) => {
                let before = self.staging.failed.remove(&release);
                let failures = before.as_ref().map_or(0, |before| before.failures);
                let retry_at = if signed {
                    now
                } else {
                    now + jittered(STAGE_BACKOFF, failures, self.setup.seed)
                };
                let reported =
                    before.is_some_and(|before| before.reported && before.reason == fault.text);
                let failure =
                    StageFailure { failures: failures + 1, reason: fault.text, retry_at, reported };
                self.staging.failed.insert(release, failure);
            }
        }
    }

    /// Retries staging immediately when a release gets a new signature, because the signer is
    /// waiting for the result.
    pub(super) fn retry_newly_signed(&mut self, assignment: &ServiceAssignment, now: Timestamp) {
        for (release, signatures) in &assignment.signatures {
            let before =
                self.assigned.as_ref().and_then(|(_, before)| before.signatures.get(release));
            if before == Some(signatures) {
                continue;
            }
            self.staging.signed_meanwhile |= self.staging.current.as_ref() == Some(release);
            if let Some(failure) = self.staging.failed.get_mut(release) {
                failure.retry_at = now;
            }
        }
    }

    /// The releases to stage: first the one that the host needs to recover, in case the store lost
    /// it, then the assigned ones.
    pub(super) fn required_releases(&self) -> impl Iterator<Item = &Release> {
        let assigned = self.assigned.iter().flat_map(|(_, assigned)| &assigned.stage);
        self.recovery_release().into_iter().chain(assigned)
    }

    /// The release that the host is rolling back to, or restarting after a reboot.
    fn recovery_release(&self) -> Option<&Release> {
        match &self.ledger.change {
            Some(change) if change.phase.is_updating() => None,
            Some(change) => self.target(change),
            None if self.ledger.returning => self.ledger.serving.as_ref(),
            None => None,
        }
    }

    fn is_recovery_release(&self, release: &ReleaseId) -> bool {
        self.recovery_release().is_some_and(|recovery| recovery.id == *release)
    }

    /// The next required release that is neither staged nor in backoff.
    fn to_stage(&self, now: Timestamp) -> Option<&Release> {
        let staged = self.latest.staged.as_ref()?;
        let ready = |id| self.staging.failed.get(id).is_none_or(|failure| failure.retry_at <= now);
        self.required_releases().find(|release| !staged.contains(&release.id) && ready(&release.id))
    }

    pub(super) fn stage(&mut self, now: Timestamp) {
        if self.assigned.is_some() && !self.staging.failed.is_empty() {
            let wanted: BTreeSet<_> =
                self.required_releases().map(|release| release.id.clone()).collect();
            self.staging.failed.retain(|id, _| wanted.contains(id));
        }
        if self.calls.stage.is_in_flight() || self.calls.collect.is_in_flight() {
            return;
        }
        if let Some(release) = self.to_stage(now).cloned() {
            let ticket = self.ticket();
            self.calls.stage.sent(ticket);
            self.staging.current = Some(release.id.clone());
            // Recovery must not depend on the balancer being reachable (P8).
            let preflight = !self.is_recovery_release(&release.id);
            return self.emit(Effect::Stage { ticket, release, preflight });
        }
        if self.calls.collect.is_due(now) {
            self.collect();
        }
    }

    /// Removes old releases after a change, except those that the fleet or this host may still
    /// need.
    fn collect(&mut self) {
        // Without an assignment, the releases to keep are unknown.
        let Some((_, assigned)) = &self.assigned else { return };
        let mut keep = assigned.keep.clone();
        keep.extend(assigned.stage.iter().map(|release| release.id.clone()));
        keep.extend(self.ledger.other().map(|other| other.release.clone()));
        // After a failed batched rollback, instances may run a release that is not in the ledger.
        keep.extend(self.processes().filter_map(|(_, process)| Some(process.started()?.1.clone())));
        let change =
            self.ledger.change.iter().flat_map(|change| [&change.goal, &change.from]).flatten();
        let migration = self.ledger.migration.iter().map(|entry| &entry.release);
        keep.extend(
            self.ledger
                .serving
                .iter()
                .chain(change)
                .chain(migration)
                .map(|release| release.id.clone()),
        );
        let ticket = self.ticket();
        self.calls.collect.sent(ticket);
        self.emit(Effect::Collect { ticket, keep });
    }

    pub(super) fn on_collected(
        &mut self,
        ticket: Ticket,
        result: Result<Vec<ReleaseId>, ObservedFault>,
        now: Timestamp,
    ) {
        if !self.calls.collect.answered(ticket) {
            return;
        }
        match result {
            Ok(removed) => {
                self.calls.collect.succeeded();
                self.staging.outdated |= self.calls.query_staged.is_in_flight();
                if let Some(staged) = &mut self.latest.staged {
                    staged.retain(|release| !removed.contains(release));
                }
            }
            Err(fault) => {
                self.calls.collect.failed(fault.text, now, STAGE_BACKOFF, self.setup.seed);
            }
        }
    }

    /// The retry times of the releases that failed to stage.
    pub(super) fn staging_deadlines(&self) -> impl Iterator<Item = Timestamp> {
        self.staging.failed.values().map(|failure| failure.retry_at)
    }
}
