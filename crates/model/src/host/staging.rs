//! Stages releases one at a time, and garbage-collects old ones.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Effect, FaultSeen, Host, Ticket,
    retries::{STAGE_BACKOFF, jittered},
};
use crate::{Release, ReleaseId, Timestamp, fleet::ServiceAssignment};

#[derive(Debug, Default)]
pub(super) struct Staging {
    /// The release that is being staged.
    pub(super) now: Option<ReleaseId>,
    /// The store changed while it was being listed, so the response may be stale.
    outdated: bool,
    /// A signature arrived during the current attempt, which may have missed it.
    signed_meanwhile: bool,
    pub(super) troubles: BTreeMap<ReleaseId, Trouble>,
}

/// The retry state of a release that failed to stage.
#[derive(Debug)]
pub(super) struct Trouble {
    failures: u32,
    pub(super) reason: String,
    pub(super) again: Timestamp,
    /// This reason has been reported to the fleet.
    pub(super) told: bool,
}

impl Host {
    pub(super) fn is_staged(&self, release: &ReleaseId) -> bool {
        self.seen.staged.as_ref().is_some_and(|staged| staged.contains(release))
    }

    pub(super) fn staged_read(
        &mut self,
        ticket: Ticket,
        result: Result<BTreeSet<ReleaseId>, FaultSeen>,
        now: Timestamp,
    ) {
        if !self.calls.query_staged.answered(ticket) {
            return;
        }
        if std::mem::take(&mut self.staging.outdated) {
            return self.calls.query_staged.plan(now);
        }
        match result {
            Ok(staged) => {
                self.calls.query_staged.worked();
                self.seen.staged = Some(staged);
            }
            Err(fault) => self.calls.query_staged.failed(fault.text, now, STAGE_BACKOFF, self.setup.seed),
        }
    }

    pub(super) fn stage_ended(&mut self, ticket: Ticket, result: Result<(), FaultSeen>, now: Timestamp) {
        if !self.calls.stage.answered(ticket) {
            return;
        }
        let Some(release) = self.staging.now.take() else { return };
        let signed = std::mem::take(&mut self.staging.signed_meanwhile);
        self.staging.outdated |= self.calls.query_staged.is_out();
        match result {
            Ok(()) => {
                self.staging.troubles.remove(&release);
                // The host is down until this release starts, so retry the start immediately.
                if self.is_back(&release) {
                    self.calls.act.advance(now);
                }
                self.seen.staged.get_or_insert_default().insert(release);
            }
            Err(fault) => {
                let before = self.staging.troubles.remove(&release);
                let failures = before.as_ref().map_or(0, |before| before.failures);
                let again =
                    if signed { now } else { now + jittered(STAGE_BACKOFF, failures, self.setup.seed) };
                let told = before.is_some_and(|before| before.told && before.reason == fault.text);
                let trouble = Trouble { failures: failures + 1, reason: fault.text, again, told };
                self.staging.troubles.insert(release, trouble);
            }
        }
    }

    /// Retries staging immediately when a release gets a new signature, because the signer is waiting for the result.
    pub(super) fn note_signatures(&mut self, assignment: &ServiceAssignment, now: Timestamp) {
        for (release, signatures) in &assignment.signatures {
            let before = self.assigned.as_ref().and_then(|(_, before)| before.signatures.get(release));
            if before == Some(signatures) {
                continue;
            }
            self.staging.signed_meanwhile |= self.staging.now.as_ref() == Some(release);
            if let Some(trouble) = self.staging.troubles.get_mut(release) {
                trouble.again = now;
            }
        }
    }

    /// The releases to stage: first the one that the host needs to recover, in case the store lost it, then the assigned ones.
    pub(super) fn wanted_here(&self) -> impl Iterator<Item = &Release> {
        let assigned = self.assigned.iter().flat_map(|(_, assigned)| &assigned.stage);
        self.comes_back_with().into_iter().chain(assigned)
    }

    /// The release that the host is rolling back to, or restarting after a reboot.
    fn comes_back_with(&self) -> Option<&Release> {
        match &self.ledger.change {
            Some(change) if change.phase.is_going() => None,
            Some(change) => self.target(change),
            None => self.ledger.serving.as_ref().filter(|_| self.ledger.returning),
        }
    }

    fn is_back(&self, release: &ReleaseId) -> bool {
        self.comes_back_with().is_some_and(|back| back.id == *release)
    }

    /// The next required release that is neither staged nor in backoff.
    fn to_stage(&self, now: Timestamp) -> Option<&Release> {
        let staged = self.seen.staged.as_ref()?;
        let ready = |id| self.staging.troubles.get(id).is_none_or(|trouble| trouble.again <= now);
        self.wanted_here().find(|release| !staged.contains(&release.id) && ready(&release.id))
    }

    pub(super) fn stage(&mut self, now: Timestamp) {
        if self.assigned.is_some() {
            let wanted: BTreeSet<_> = self.wanted_here().map(|release| release.id.clone()).collect();
            self.staging.troubles.retain(|id, _| wanted.contains(id));
        }
        if self.calls.stage.is_out() || self.calls.collect.is_out() {
            return;
        }
        if let Some(release) = self.to_stage(now).cloned() {
            let ticket = self.ticket();
            self.calls.stage.sent(ticket);
            self.staging.now = Some(release.id.clone());
            // Recovery must not depend on the balancer being reachable (P8).
            let preflight = !self.is_back(&release.id);
            return self.emit(Effect::Stage { ticket, release, preflight });
        }
        if self.calls.collect.is_due(now) {
            self.collect();
        }
    }

    /// Removes old releases after a change, except those that the fleet or this host may still need.
    fn collect(&mut self) {
        // Without an assignment, the releases to keep are unknown.
        let Some((_, assigned)) = &self.assigned else { return };
        let mut keep = assigned.keep.clone();
        keep.extend(assigned.stage.iter().map(|release| release.id.clone()));
        keep.extend(self.ledger.other().map(|other| other.release.clone()));
        // A rollback in batches that failed leaves instances on a release that the ledger may not name.
        keep.extend(self.processes().filter_map(|(_, process)| Some(process.started()?.1.clone())));
        let change = self.ledger.change.iter().flat_map(|change| [&change.goal, &change.from]).flatten();
        let migration = self.ledger.migration.iter().map(|note| &note.release);
        keep.extend(
            self.ledger.serving.iter().chain(change).chain(migration).map(|release| release.id.clone()),
        );
        let ticket = self.ticket();
        self.calls.collect.sent(ticket);
        self.emit(Effect::Collect { ticket, keep });
    }

    pub(super) fn collected(
        &mut self,
        ticket: Ticket,
        result: Result<Vec<ReleaseId>, FaultSeen>,
        now: Timestamp,
    ) {
        if !self.calls.collect.answered(ticket) {
            return;
        }
        match result {
            Ok(removed) => {
                self.calls.collect.worked();
                self.staging.outdated |= self.calls.query_staged.is_out();
                if let Some(staged) = &mut self.seen.staged {
                    staged.retain(|release| !removed.contains(release));
                }
            }
            Err(fault) => self.calls.collect.failed(fault.text, now, STAGE_BACKOFF, self.setup.seed),
        }
    }

    /// The retry times of the releases that failed to stage.
    pub(super) fn staging_deadlines(&self) -> impl Iterator<Item = Timestamp> {
        self.staging.troubles.values().map(|trouble| trouble.again)
    }
}
