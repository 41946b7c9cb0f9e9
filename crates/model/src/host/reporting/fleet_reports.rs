//! Sends reports to the fleet in order, one at a time. Unacknowledged reports are sent again after
//! a restart.

use std::{collections::BTreeMap, time::Duration};

use super::output_tails::Tail;
use crate::{
    Fence, ReleaseId, Timestamp,
    fleet::{
        Availability, Cause, ChangeGrant, DataReceipt, Overlap, PhaseKind, ReceiptState, Report,
        ServiceAssignment,
    },
    host::{
        Answer, Effect, HostMachine, MAX_GRANT_AGE, PendingReport, Phase, ReportId, Side,
        change::Clearance,
    },
};

/// A report is sent without the program's output if reading that takes longer than this.
const TAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before repeating a refused request, or a correction that has had no effect.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of queued availability reports. The oldest are dropped.
const MAX_QUEUED_AVAILABILITY: usize = 2;

/// In-memory reporting state. Durable reports are queued in the ledger; the others are derived from
/// the assignment.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    in_flight: Option<(ReportId, Kind)>,
    pub(super) tails: Vec<Tail>,
    /// The time at which each correction was last acknowledged.
    reported: BTreeMap<Topic, Timestamp>,
    next_request_at: Timestamp,
    /// The last confirmation from the fleet. If it came too late, the next request continues from
    /// its phase.
    confirmed: Option<(Fence, PhaseKind)>,
    refused: Option<String>,
}

/// The origin of the report in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    /// The head of the ledger's queue.
    Queued,
    /// A request to begin a change in this phase.
    Begin(Fence, PhaseKind),
    /// A correction of the fleet's view of this host.
    Correction(Topic),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Ended,
    MigrationEnded,
    DataReceived,
    DataMissing,
    /// The release that the host is running.
    Runs,
    Overlap(Overlap),
    Availability,
    Staged(ReleaseId),
    NotStaged(ReleaseId),
}

impl Topic {
    /// Whether the assignment reflects the correction, or no longer needs it. The topic can then be
    /// reported again without delay, for example if a release is assigned a second time.
    fn is_resolved(&self, assigned: Option<&ServiceAssignment>) -> bool {
        if let Self::Overlap(reported) = self {
            return assigned.and_then(|assigned| assigned.overlap.as_ref()) == Some(reported);
        }
        let Self::Staged(id) = self else { return false };
        assigned.is_some_and(|assigned| {
            assigned.staged.contains(id) || !assigned.stage.iter().any(|release| release.id == *id)
        })
    }
}

impl Reports {
    /// The times at which a report is due again, or an output read times out.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Timestamp> {
        let tails = self.tails.iter().map(|tail| tail.until);
        let retries = self.reported.values().map(|reported| *reported + RETRY_DELAY);
        tails.chain(retries).chain([self.next_request_at])
    }

    /// Suppresses corrections until the assignment has had time to reflect the final report of a
    /// change or migration.
    pub(crate) fn suppress_end_corrections(&mut self, now: Timestamp) {
        self.reported.insert(Topic::Ended, now);
        self.reported.insert(Topic::MigrationEnded, now);
    }

    /// The fleet's reason for refusing to begin a change.
    pub(crate) fn refused(&self) -> Option<&str> {
        self.refused.as_deref()
    }
}

impl HostMachine {
    /// Queues a report. `tail` selects output to attach: its fence, and whether it is a
    /// migration's.
    pub(crate) fn push_report(
        &mut self,
        report: Report,
        tail: Option<(Fence, bool)>,
        now: Timestamp,
    ) {
        if self.is_for_system(&report) {
            return;
        }
        let first_unsent = usize::from(matches!(&self.reports.in_flight, Some((_, Kind::Queued))));
        let ledger = self.ledger_mut();
        if matches!(report, Report::Availability { .. }) {
            let is_availability =
                |waiting: &PendingReport| matches!(waiting.report, Report::Availability { .. });
            let waiting: Vec<_> = (first_unsent..ledger.reports.len())
                .filter(|at| is_availability(&ledger.reports[*at]))
                .collect();
            for at in waiting
                .iter()
                .take((waiting.len() + 1).saturating_sub(MAX_QUEUED_AVAILABILITY))
                .rev()
            {
                ledger.reports.remove(*at);
            }
        }

        ledger.last_report.0 += 1;
        let id = ledger.last_report;
        ledger.reports.push_back(PendingReport { id, report });
        if let Some((fence, migration)) = tail {
            let until = now + TAIL_TIMEOUT;
            let side = if migration { Side::A } else { self.ledger.front() };
            self.reports.tails.push(Tail {
                report: id,
                fence,
                migration,
                side,
                ticket: None,
                until,
            });
        }
    }

    /// Proposes the next report if none is in flight: queued reports first, then a request to
    /// begin, then corrections.
    pub(crate) fn report(&mut self, now: Timestamp) {
        self.reports.tails.retain(|tail| now < tail.until);
        let assigned = self.assigned.as_ref().map(|(_, assigned)| assigned);
        self.reports.reported.retain(|topic, reported| {
            now < *reported + RETRY_DELAY && !topic.is_resolved(assigned)
        });
        self.read_tails();

        if self.reports.in_flight.is_some() {
            return;
        }
        if let Some(first) = self.ledger.reports.front() {
            let id = first.id;
            let report = first.report.clone();
            if !self.reports.tails.iter().any(|tail| tail.report == id) {
                self.propose(id, report, Kind::Queued);
            }
            return;
        }

        if self.latest.observed.is_none() {
            return;
        }
        let overlap = self.overlap();
        let known = self.reported_overlap().unwrap_or(&overlap);
        let topic = Topic::Overlap(overlap.clone());
        let next = match self.grant_to_begin() {
            // Report the sides first, because a grant's `Order` depends on them.
            _ if *known != overlap && !self.reports.reported.contains_key(&topic) => {
                Some((Report::Overlap(overlap), Kind::Correction(topic)))
            }
            Some(grant) if grant.revert => {
                return self.decline(grant.fence, "asked to go back before it had begun", now);
            }
            Some(grant) if self.has_forgotten(&grant) => {
                return self.decline(grant.fence, "this host has no record of it", now);
            }
            Some(grant) if known.port != overlap.port || self.awaits_free_side(&grant) => None,
            Some(grant) if grant.together && self.order_of(&grant).replaces() => {
                return self.decline(grant.fence, "the old release would have to stop first", now);
            }
            // Wait for the store to confirm that the release is still staged.
            Some(_) if self.calls.query_staged.is_in_flight() => None,
            Some(grant) if !self.may_have_release(&grant) => {
                let text = "the release is not staged here";
                return self.decline(grant.fence, text, now);
            }
            Some(grant) if self.reports.next_request_at <= now && self.latest.staged.is_some() => {
                match self.clearance(&grant, now) {
                    Clearance::Clear => Some(self.begin_request(&grant)),
                    Clearance::Unknown => None,
                    Clearance::Blocked(why) => return self.decline(grant.fence, &why, now),
                }
            }
            Some(_) => None,
            None => self.next_correction(),
        };

        if let Some((report, kind)) = next {
            // The report is not persisted, so its id need not be either.
            self.ledger.last_report.0 += 1;
            self.propose(self.ledger.last_report, report, kind);
        }
    }

    fn propose(&mut self, id: ReportId, report: Report, kind: Kind) {
        self.reports.in_flight = Some((id, kind));
        self.emit(Effect::Propose { id, report });
    }

    /// A grant that has not been begun yet, provided that the host is steady, stuck or parked.
    pub(crate) fn grant_to_begin(&self) -> Option<ChangeGrant> {
        let grant = self.assigned.as_ref()?.1.change.as_ref()?;
        let is_new = self.ledger.fence.is_none_or(|begun| begun < grant.fence);
        let free = self
            .ledger
            .change
            .as_ref()
            .is_none_or(|change| matches!(change.phase, Phase::Stuck { .. } | Phase::Parked));
        if is_new && free { Some(grant.clone()) } else { None }
    }

    /// The grant for which a request to begin is due now.
    pub(crate) fn grant_to_confirm(&self, now: Timestamp) -> Option<ChangeGrant> {
        let free = self.reports.in_flight.is_none() && self.reports.next_request_at <= now;
        self.grant_to_begin().filter(|grant| free && !grant.revert && !self.awaits_free_side(grant))
    }

    /// Whether the grant's release is staged or not needed. Also true until the store has
    /// responded, so that the host waits.
    fn may_have_release(&self, grant: &ChangeGrant) -> bool {
        let needed = if grant.park { None } else { grant.to.as_ref() };
        self.latest.staged.is_none() || needed.is_none_or(|release| self.is_staged(&release.id))
    }

    /// Whether a recovered log counts a grant as begun that is new to the ledger. The lost part of
    /// the log may have revoked it, or removed the service from this host.
    fn has_forgotten(&self, grant: &ChangeGrant) -> bool {
        grant.phase != PhaseKind::Granted
            && self
                .assigned
                .as_ref()
                .is_some_and(|(_, it)| grant.fence.incarnation < it.incarnation)
    }

    fn decline(&mut self, fence: Fence, reason: &str, now: Timestamp) {
        self.ledger_mut().fence = Some(fence);
        self.reports.suppress_end_corrections(now);
        self.push_report(Report::Abandoned { fence, reason: reason.to_owned() }, None, now);
        self.report(now);
    }

    fn begin_request(&self, grant: &ChangeGrant) -> (Report, Kind) {
        let fence = grant.fence;
        let reported = self
            .reports
            .confirmed
            .filter(|(confirmed, _)| *confirmed == fence)
            .map_or(grant.phase, |(_, reported)| reported);
        let order = self.order_of(grant);
        let old = if order.replaces() { None } else { grant.from.as_ref() };
        let reason = old.map(|old| format!("beside {}", old.id));
        (
            Report::PhaseChanged { fence, from: reported, to: order.first(), reason },
            Kind::Begin(fence, order.first()),
        )
    }

    /// The next correction of the fleet's view of this host. A mismatch that persists is reported
    /// again after a delay.
    fn next_correction(&mut self) -> Option<(Report, Kind)> {
        let (_, assigned) = self.assigned.as_ref()?;
        let unreported = |topic: &Topic| !self.reports.reported.contains_key(topic);
        if let Some(ReceiptState::Recorded(receipt)) = assigned.data_receipt
            && receipt.is_missing_from(&self.ledger)
        {
            let correction = (Report::DataMissing(receipt), Kind::Correction(Topic::DataMissing));
            return unreported(&Topic::DataMissing).then_some(correction);
        }
        if let Some(receipt @ DataReceipt { since, .. }) = self.ledger.data_receipt
            && assigned.data_receipt == Some(ReceiptState::Awaited { since })
            && unreported(&Topic::DataReceived)
        {
            return Some((Report::DataReceived(receipt), Kind::Correction(Topic::DataReceived)));
        }
        if let Some(report) = self.lost_change_report(assigned)
            && unreported(&Topic::Ended)
        {
            return Some((report, Kind::Correction(Topic::Ended)));
        }
        if let Some(report) = self.lost_migration_report()
            && unreported(&Topic::MigrationEnded)
        {
            return Some((report, Kind::Correction(Topic::MigrationEnded)));
        }

        let steady =
            self.ledger.change.is_none() && assigned.change.is_none() && !assigned.held_by_system;
        if steady && assigned.current != self.ledger.serving && unreported(&Topic::Runs) {
            let report = Report::CurrentRelease { release: self.ledger.serving.clone() };
            return Some((report, Kind::Correction(Topic::Runs)));
        }
        if let Some(availability) = self.watch.availability
            && steady
            && availability != assigned.availability
            && unreported(&Topic::Availability)
        {
            return Some((
                self.availability_report(availability),
                Kind::Correction(Topic::Availability),
            ));
        }

        // A stuck host that has lost its slot would otherwise stay recorded as silent.
        if let Some(Phase::Stuck { failure, .. }) =
            self.ledger.change.as_ref().map(|change| &change.phase)
            && assigned.change.is_none()
            && !assigned.held_by_system
            && assigned.availability == Availability::Unknown
            && unreported(&Topic::Availability)
        {
            let report = Report::Availability {
                availability: Availability::Out,
                cause: Cause::Infrastructure,
                reason: failure.reason.clone(),
                tail: "".into(),
                release: None,
            };
            return Some((report, Kind::Correction(Topic::Availability)));
        }

        self.next_staging_correction()
    }

    fn next_staging_correction(&mut self) -> Option<(Report, Kind)> {
        let (_, assigned) = self.assigned.as_ref()?;
        let unreported = |topic: &Topic| !self.reports.reported.contains_key(topic);
        let newly_staged = assigned.stage.iter().map(|release| &release.id).filter(|id| {
            !assigned.staged.contains(*id)
                && self.is_staged(id)
                && unreported(&Topic::Staged((*id).clone()))
                && self.is_startable(id)
        });
        if let Some(release) = newly_staged.min().cloned() {
            let kind = Kind::Correction(Topic::Staged(release.clone()));
            return Some((Report::Staged { release }, kind));
        }
        if let Some(release) =
            self.missing_release(assigned).filter(|id| unreported(&Topic::NotStaged((*id).clone())))
        {
            let release = release.clone();
            let reason = "it is gone from the host, and fetched again".to_owned();
            let kind = Kind::Correction(Topic::NotStaged(release.clone()));
            return Some((Report::NotStaged { release, reason }, kind));
        }
        if let Some((release, reason)) = self.next_blocked_release() {
            let kind = Kind::Correction(Topic::NotStaged(release.clone()));
            return Some((Report::NotStaged { release, reason }, kind));
        }

        let (_, assigned) = self.assigned.as_ref()?;
        let wanted = |id: &ReleaseId| assigned.stage.iter().any(|release| release.id == *id);
        let mut failed = self.staging.failed.iter_mut();
        let (release, failure) =
            failed.find(|(release, failure)| !failure.reported && wanted(release))?;
        failure.reported = true;
        let report = Report::NotStaged { release: release.clone(), reason: failure.reason.clone() };
        Some((report, Kind::Correction(Topic::NotStaged(release.clone()))))
    }

    /// Rebuilds the final report of a change whose end the fleet has lost, for example in a cluster
    /// rebuild.
    fn lost_change_report(&self, assigned: &ServiceAssignment) -> Option<Report> {
        let grant = assigned.change.as_ref()?;
        let fence = grant.fence;
        if self.ledger.fence.is_none_or(|begun| begun < fence) {
            return None;
        }

        let reason = "it ended before the cluster was rebuilt".to_owned();
        let abandoned = Report::Abandoned { fence, reason };
        if let Some(change) = &self.ledger.change {
            // A parked or stuck host sends no further report that would correct an outdated log.
            let is_at_rest = matches!(change.phase, Phase::Parked | Phase::Stuck { .. });
            let is_outdated = fence.incarnation < assigned.incarnation
                && (fence, grant.phase) != (change.fence, change.phase.kind());
            return (is_at_rest && is_outdated).then_some(abandoned);
        }

        // `Changed` implies that the host is in service, so its current availability must be known
        // first.
        let serves = match self.watch.availability {
            Some(availability) => availability == Availability::In,
            None if self.ledger.serving.is_some() => return None,
            None => true,
        };
        if grant.to == self.ledger.serving && (serves || grant.to.is_none()) {
            return Some(Report::Changed { fence });
        }
        Some(abandoned)
    }

    /// An assigned release that the fleet lists as staged, but that is missing from the store.
    fn missing_release<'a>(&self, assigned: &'a ServiceAssignment) -> Option<&'a ReleaseId> {
        let staged = self.latest.staged.as_ref()?;
        let wanted = assigned.stage.iter().map(|release| &release.id);
        wanted.into_iter().find(|id| assigned.staged.contains(*id) && !staged.contains(*id))
    }

    pub(crate) fn on_report_answered(
        &mut self,
        id: ReportId,
        answer: Answer,
        took: Duration,
        now: Timestamp,
    ) {
        let Some((_, kind)) = self.reports.in_flight.take_if(|(in_flight, _)| *in_flight == id)
        else {
            return self.log(format!("ignored an unexpected response to report {}", id.0));
        };
        match (kind, answer) {
            (Kind::Begin(fence, first), answer) => {
                self.on_begin_answered((fence, first), answer, took, now);
            }
            (Kind::Queued, answer) => {
                // During a change, the next step persists the ledger anyway, so avoid a write that
                // would delay it. A crash before then only causes a duplicate
                // report.
                let is_changing = self.ledger.change.is_some();
                let ledger = if is_changing { &mut self.ledger } else { self.ledger_mut() };
                if let Some(reported) = ledger.reports.pop_front()
                    && let Answer::Refused(why) = answer
                {
                    self.log(format!(
                        "the fleet refused the report {}: {why}",
                        reported.report.subject()
                    ));
                }
            }
            (Kind::Correction(topic), answer) => {
                if let Answer::Refused(why) = answer {
                    self.log(format!("the fleet refused the report {topic:?}: {why}"));
                }
                self.reports.reported.insert(topic, now);
            }
        }
    }

    fn on_begin_answered(
        &mut self,
        (fence, first): (Fence, PhaseKind),
        answer: Answer,
        took: Duration,
        now: Timestamp,
    ) {
        if let Answer::Refused(why) = answer {
            self.reports.next_request_at = now + RETRY_DELAY;
            self.reports.refused =
                Some(format!("the fleet refused to start change {fence}: {why}"));
            self.reports.confirmed = None;
            return;
        }

        self.reports.refused = None;
        self.reports.confirmed = Some((fence, first));
        let grant = self.grant_to_begin().filter(|grant| grant.fence == fence && !grant.revert);
        match grant
            .filter(|grant| self.order_of(grant).first() == first && !self.awaits_free_side(grant))
        {
            Some(grant) if took <= MAX_GRANT_AGE => self.begin(grant, false, now),
            Some(_) => {
                self.log(format!(
                    "permission to start change {fence} took {took:?}: requesting it again"
                ));
            }
            None => {}
        }
    }
}
