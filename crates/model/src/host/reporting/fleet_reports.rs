//! Sends reports to the fleet in order, one at a time. Unacknowledged reports are sent again after a restart.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crate::host::{
    Answer, Effect, FaultSeen, GRANT_FRESH, Host, Phase, ReportId, Side, Ticket, Unanswered, change::Way,
    end_of,
};
use crate::{
    Fence, ReleaseId, Timestamp,
    fleet::{
        Overlap,
        assignment::{ChangeGrant, ServiceAssignment},
        command::Report,
        host::{Availability, PhaseKind},
    },
};

/// A report is sent without the program's output if reading that takes longer than this.
const TAIL_PATIENCE: Duration = Duration::from_secs(2);
/// Delay before repeating a refused request, or a correction that has had no effect.
const AGAIN: Duration = Duration::from_secs(5);
/// Maximum number of queued availability reports. The oldest are dropped.
const AVAILABILITIES: usize = 2;

/// In-memory reporting state. Durable reports are queued in the ledger; the others are derived from the assignment.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    in_flight: Option<(ReportId, Kind)>,
    tails: Vec<Tail>,
    /// The time at which each correction was last acknowledged.
    told: BTreeMap<Topic, Timestamp>,
    ask_at: Timestamp,
    /// The last confirmation from the fleet. If it came too late, the next request continues from its phase.
    asked: Option<(Fence, PhaseKind)>,
    refused: Option<String>,
}

/// The origin of the report in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    /// The head of the ledger's queue.
    Queued,
    /// A request to begin a change in this phase.
    Ask(Fence, PhaseKind),
    /// A correction of the fleet's view of this host.
    Difference(Topic),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Ended,
    MigrationEnded,
    Runs,
    Overlap(Overlap),
    Availability,
    Staged(ReleaseId),
    NotStaged(ReleaseId),
}

impl Topic {
    /// Whether the assignment reflects the correction, or no longer needs it. The topic can then be reported again
    /// without delay, for example if a release is assigned a second time.
    fn is_heard(&self, assigned: Option<&ServiceAssignment>) -> bool {
        if let Self::Overlap(told) = self {
            return assigned.and_then(|assigned| assigned.overlap.as_ref()) == Some(told);
        }
        let Self::Staged(id) = self else { return false };
        assigned.is_some_and(|assigned| {
            assigned.staged.contains(id) || !assigned.stage.iter().any(|release| release.id == *id)
        })
    }
}

/// A pending read of program output to attach to a report.
#[derive(Debug)]
struct Tail {
    report: ReportId,
    fence: Fence,
    migration: bool,
    side: Side,
    ticket: Option<Ticket>,
    until: Timestamp,
}

impl Reports {
    /// The times at which a report is due again, or an output read times out.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Timestamp> {
        let tails = self.tails.iter().map(|tail| tail.until);
        let again = self.told.values().map(|told| *told + AGAIN);
        tails.chain(again).chain([self.ask_at])
    }

    /// Suppresses corrections while the final report of a change or a migration is on its way.
    pub(crate) fn ended(&mut self, now: Timestamp) {
        self.told.insert(Topic::Ended, now);
        self.told.insert(Topic::MigrationEnded, now);
    }

    /// The fleet's reason for refusing to begin a change.
    pub(crate) fn refused(&self) -> Option<&str> {
        self.refused.as_deref()
    }
}

impl Host {
    /// Queues a report. `tail` selects output to attach: its fence, and whether it is a migration's.
    pub(crate) fn push_report(&mut self, report: Report, tail: Option<(Fence, bool)>, now: Timestamp) {
        if self.is_for_system(&report) {
            return;
        }
        let first_unsent = usize::from(matches!(&self.reports.in_flight, Some((_, Kind::Queued))));
        let ledger = self.remember();
        if matches!(report, Report::Availability { .. }) {
            let is_one = |waiting: &Unanswered| matches!(waiting.report, Report::Availability { .. });
            let waiting: Vec<_> =
                (first_unsent..ledger.reports.len()).filter(|at| is_one(&ledger.reports[*at])).collect();
            for at in waiting.iter().take((waiting.len() + 1).saturating_sub(AVAILABILITIES)).rev() {
                ledger.reports.remove(*at);
            }
        }
        ledger.last_report.0 += 1;
        let id = ledger.last_report;
        ledger.reports.push_back(Unanswered { id, report });
        if let Some((fence, migration)) = tail {
            let until = now + TAIL_PATIENCE;
            let side = if migration { Side::A } else { self.ledger.front() };
            self.reports.tails.push(Tail { report: id, fence, migration, side, ticket: None, until });
        }
    }

    /// Starts the pending output reads, before another process logs under the same fence.
    pub(crate) fn read_tails(&mut self) {
        for at in 0..self.reports.tails.len() {
            if self.reports.tails[at].ticket.is_none() {
                let ticket = self.ticket();
                let tail = &mut self.reports.tails[at];
                tail.ticket = Some(ticket);
                let (fence, migration, side) = (tail.fence, tail.migration, tail.side);
                self.emit(Effect::ReadTail { ticket, fence, migration }.on(side));
            }
        }
    }

    pub(crate) fn reads_tail(&self, now: Timestamp) -> bool {
        self.reports.tails.iter().any(|tail| tail.ticket.is_some() && now < tail.until)
    }

    pub(crate) fn tail_read(&mut self, ticket: Ticket, result: Result<String, FaultSeen>) {
        let Some(at) = self.reports.tails.iter().position(|tail| tail.ticket == Some(ticket)) else { return };
        let id = self.reports.tails.swap_remove(at).report;
        let text = match result {
            Ok(text) => Arc::from(end_of(&text)),
            Err(fault) => return self.log(fault.text),
        };
        let queued = self.remember().reports.iter_mut().find(|queued| queued.id == id);
        match queued.map(|queued| &mut queued.report) {
            Some(Report::Failed { failure, .. } | Report::Stuck { failure, .. }) => failure.tail = text,
            Some(Report::Availability { tail, .. } | Report::MigrationEnded { tail, .. }) => *tail = text,
            _ => {}
        }
    }

    /// Proposes the next report if none is in flight: queued reports first, then a request to begin, then corrections.
    pub(crate) fn report(&mut self, now: Timestamp) {
        self.reports.tails.retain(|tail| now < tail.until);
        let assigned = self.assigned.as_ref().map(|(_, assigned)| assigned);
        self.reports.told.retain(|topic, told| now < *told + AGAIN && !topic.is_heard(assigned));
        self.read_tails();
        if self.reports.in_flight.is_some() {
            return;
        }
        if let Some(first) = self.ledger.reports.front() {
            let (id, report) = (first.id, first.report.clone());
            if !self.reports.tails.iter().any(|tail| tail.report == id) {
                self.propose(id, report, Kind::Queued);
            }
            return;
        }
        if self.seen.observed.is_none() {
            return;
        }
        let overlap = self.overlap();
        let believed = self.believed_overlap().unwrap_or(&overlap);
        let topic = Topic::Overlap(overlap.clone());
        let next = match self.grant_to_begin() {
            // Report the sides first, because a grant's `Order` depends on them.
            _ if *believed != overlap && !self.reports.told.contains_key(&topic) => {
                Some((Report::Overlap(overlap), Kind::Difference(topic)))
            }
            Some(grant) if grant.revert => {
                return self.decline(grant.fence, "asked to go back before it had begun", now);
            }
            Some(grant) if believed.port != overlap.port || self.lacks_a_side(&grant) => None,
            // Wait for the store to confirm that the release is still staged.
            Some(_) if self.calls.query_staged.is_out() => None,
            Some(grant) if !self.may_ask(&grant) => {
                let text = "the release is not staged here";
                return self.decline(grant.fence, text, now);
            }
            Some(grant) if self.reports.ask_at <= now && self.seen.staged.is_some() => {
                match self.way_of(&grant, now) {
                    Way::Clear => Some(self.ask(&grant)),
                    Way::Unknown => None,
                    Way::Blocked(why) => return self.decline(grant.fence, &why, now),
                }
            }
            Some(_) => None,
            None => self.difference(),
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
        (is_new && free).then(|| grant.clone())
    }

    /// The grant for which a request to begin is due now.
    pub(crate) fn about_to_ask(&self, now: Timestamp) -> Option<ChangeGrant> {
        let free = self.reports.in_flight.is_none() && self.reports.ask_at <= now;
        self.grant_to_begin().filter(|grant| free && !grant.revert && !self.lacks_a_side(grant))
    }

    /// Whether the grant's release is staged or not needed. Also true until the store has responded, so that the host waits.
    fn may_ask(&self, grant: &ChangeGrant) -> bool {
        let needed = grant.to.as_ref().filter(|_| !grant.park);
        self.seen.staged.is_none() || needed.is_none_or(|release| self.is_staged(&release.id))
    }

    fn decline(&mut self, fence: Fence, reason: &str, now: Timestamp) {
        self.remember().fence = Some(fence);
        self.reports.ended(now);
        self.push_report(Report::Abandoned { fence, reason: reason.to_owned() }, None, now);
        self.report(now);
    }

    fn ask(&self, grant: &ChangeGrant) -> (Report, Kind) {
        let fence = grant.fence;
        let told =
            self.reports.asked.filter(|(asked, _)| *asked == fence).map_or(grant.phase, |(_, told)| told);
        let order = self.order_of(grant);
        let old = grant.from.as_ref().filter(|_| !order.replaces());
        let reason = old.map(|old| format!("beside {}", old.id));
        (Report::Moved { fence, from: told, to: order.first(), reason }, Kind::Ask(fence, order.first()))
    }

    /// The next correction of the fleet's view of this host. A mismatch that persists is reported again after a delay.
    fn difference(&mut self) -> Option<(Report, Kind)> {
        let (_, assigned) = self.assigned.as_ref()?;
        let untold = |topic: &Topic| !self.reports.told.contains_key(topic);
        if let Some(report) = self.ended_unheard(assigned).filter(|_| untold(&Topic::Ended)) {
            return Some((report, Kind::Difference(Topic::Ended)));
        }
        if let Some(report) = self.migration_ended_unheard().filter(|_| untold(&Topic::MigrationEnded)) {
            return Some((report, Kind::Difference(Topic::MigrationEnded)));
        }
        let steady = self.ledger.change.is_none() && assigned.change.is_none() && !assigned.held_by_system;
        if steady && assigned.current != self.ledger.serving && untold(&Topic::Runs) {
            let report = Report::Runs { release: self.ledger.serving.clone() };
            return Some((report, Kind::Difference(Topic::Runs)));
        }
        if let Some(mine) = self.watch.mine.filter(|mine| steady && *mine != assigned.availability)
            && untold(&Topic::Availability)
        {
            return Some((self.availability_report(mine), Kind::Difference(Topic::Availability)));
        }
        let staged = self.seen.staged.iter().flatten();
        let wanted = |id: &&ReleaseId| assigned.stage.iter().any(|release| release.id == **id);
        let news = staged.filter(wanted).find(|id| {
            !assigned.staged.contains(*id) && untold(&Topic::Staged((*id).clone())) && self.is_startable(id)
        });
        if let Some(release) = news.cloned() {
            let kind = Kind::Difference(Topic::Staged(release.clone()));
            return Some((Report::Staged { release }, kind));
        }
        if let Some(release) = self.lost(assigned).filter(|id| untold(&Topic::NotStaged((*id).clone()))) {
            let (release, reason) =
                (release.clone(), "it is gone from the host, and fetched again".to_owned());
            let kind = Kind::Difference(Topic::NotStaged(release.clone()));
            return Some((Report::NotStaged { release, reason }, kind));
        }
        if let Some((release, reason)) = self.blocked_news() {
            let kind = Kind::Difference(Topic::NotStaged(release.clone()));
            return Some((Report::NotStaged { release, reason }, kind));
        }
        let (_, assigned) = self.assigned.as_ref()?;
        let wanted = |id: &ReleaseId| assigned.stage.iter().any(|release| release.id == *id);
        let mut troubles = self.staging.troubles.iter_mut();
        let (release, trouble) = troubles.find(|(release, trouble)| !trouble.told && wanted(release))?;
        trouble.told = true;
        let report = Report::NotStaged { release: release.clone(), reason: trouble.reason.clone() };
        Some((report, Kind::Difference(Topic::NotStaged(release.clone()))))
    }

    /// Rebuilds the final report of a change whose end the fleet has lost, for example in a cluster rebuild.
    fn ended_unheard(&self, assigned: &ServiceAssignment) -> Option<Report> {
        let grant = assigned.change.as_ref()?;
        let fence = grant.fence;
        if self.ledger.change.is_some() || self.ledger.fence.is_none_or(|begun| begun < fence) {
            return None;
        }
        // `Changed` implies that the host is in service, so its current availability must be known first.
        let serves = match self.watch.mine {
            Some(mine) => mine == Availability::In,
            None if self.ledger.serving.is_some() => return None,
            None => true,
        };
        if grant.to == self.ledger.serving && (serves || grant.to.is_none()) {
            return Some(Report::Changed { fence });
        }
        let reason = "it ended before the cluster was rebuilt".to_owned();
        Some(Report::Abandoned { fence, reason })
    }

    /// An assigned release that the fleet lists as staged, but that is missing from the store.
    fn lost<'a>(&self, assigned: &'a ServiceAssignment) -> Option<&'a ReleaseId> {
        let here = self.seen.staged.as_ref()?;
        let wanted = assigned.stage.iter().map(|release| &release.id);
        wanted.into_iter().find(|id| assigned.staged.contains(*id) && !here.contains(*id))
    }

    pub(crate) fn report_answered(&mut self, id: ReportId, answer: Answer, took: Duration, now: Timestamp) {
        let Some((_, kind)) = self.reports.in_flight.take_if(|(under_way, _)| *under_way == id) else {
            return self.log(format!("ignored an unexpected response to report {}", id.0));
        };
        match (kind, answer) {
            (Kind::Ask(fence, first), answer) => self.ask_answered((fence, first), answer, took, now),
            (Kind::Queued, answer) => {
                // During a change, the next step persists the ledger anyway, so avoid a write that would delay it. A crash before
                // then only causes a duplicate report.
                let changes = self.ledger.change.is_some();
                let ledger = if changes { &mut self.ledger } else { self.remember() };
                if let Some(told) = ledger.reports.pop_front()
                    && let Answer::Refused(why) = answer
                {
                    self.log(format!("the fleet refused the report {}: {why}", told.report.subject()));
                }
            }
            (Kind::Difference(topic), answer) => {
                if let Answer::Refused(why) = answer {
                    self.log(format!("the fleet refused the report {topic:?}: {why}"));
                }
                self.reports.told.insert(topic, now);
            }
        }
    }

    fn ask_answered(
        &mut self,
        (fence, first): (Fence, PhaseKind),
        answer: Answer,
        took: Duration,
        now: Timestamp,
    ) {
        if let Answer::Refused(why) = answer {
            self.reports.ask_at = now + AGAIN;
            self.reports.refused = Some(format!("the fleet refused to start change {fence}: {why}"));
            self.reports.asked = None;
            return;
        }
        self.reports.refused = None;
        self.reports.asked = Some((fence, first));
        let grant = self.grant_to_begin().filter(|grant| grant.fence == fence && !grant.revert);
        match grant.filter(|grant| self.order_of(grant).first() == first && !self.lacks_a_side(grant)) {
            Some(grant) if took <= GRANT_FRESH => self.begin(grant, false, now),
            Some(_) => {
                self.log(format!("permission to start change {fence} took {took:?}: requesting it again"));
            }
            None => {}
        }
    }
}
