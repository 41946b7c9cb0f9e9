//! Attaches the end of a program's output to a queued report.

use std::sync::Arc;

use crate::{
    Fence, Timestamp,
    fleet::Report,
    host::{Effect, HostMachine, ObservedFault, ReportId, Side, TAIL_LIMIT_BYTES, Ticket},
};

/// A pending read of program output to attach to a report.
#[derive(Debug)]
pub(super) struct Tail {
    pub(super) report: ReportId,
    pub(super) fence: Fence,
    pub(super) migration: bool,
    pub(super) side: Side,
    pub(super) ticket: Option<Ticket>,
    pub(super) until: Timestamp,
}

impl HostMachine {
    /// Starts the pending output reads, before another process logs under the same fence.
    pub(crate) fn read_tails(&mut self) {
        for at in 0..self.reports.tails.len() {
            if self.reports.tails[at].ticket.is_none() {
                let ticket = self.ticket();
                let tail = &mut self.reports.tails[at];
                tail.ticket = Some(ticket);
                let fence = tail.fence;
                let migration = tail.migration;
                let side = tail.side;
                self.emit(Effect::ReadTail { ticket, fence, migration }.on(side));
            }
        }
    }

    pub(crate) fn reads_tail(&self, now: Timestamp) -> bool {
        self.reports.tails.iter().any(|tail| tail.ticket.is_some() && now < tail.until)
    }

    pub(crate) fn on_tail_read(&mut self, ticket: Ticket, result: Result<String, ObservedFault>) {
        let Some(at) = self.reports.tails.iter().position(|tail| tail.ticket == Some(ticket))
        else {
            return;
        };
        let id = self.reports.tails.swap_remove(at).report;
        let text = match result {
            Ok(text) => Arc::from(output_tail(&text)),
            Err(fault) => return self.log(fault.text),
        };
        let queued = self.ledger_mut().reports.iter_mut().find(|queued| queued.id == id);
        match queued.map(|queued| &mut queued.report) {
            Some(Report::Failed { failure, .. } | Report::Stuck { failure, .. }) => {
                failure.tail = text;
            }
            Some(Report::Availability { tail, .. } | Report::MigrationEnded { tail, .. }) => {
                *tail = text;
            }
            _ => {}
        }
    }
}

/// Returns at most the last [`TAIL_LIMIT_BYTES`] of `text`, cut at a character boundary.
fn output_tail(text: &str) -> &str {
    let from = text.len().saturating_sub(TAIL_LIMIT_BYTES);
    (from..=text.len()).find_map(|at| text.get(at..)).unwrap_or_default()
}
