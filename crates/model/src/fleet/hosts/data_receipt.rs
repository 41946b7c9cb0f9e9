//! P27: detects a data host that was restored from a snapshot older than its data (fleet level 7).
//!
//! A new data host writes a *receipt* to its ledger, and the fleet keeps a copy, also in the
//! checkpoints. A disk that lacks the receipt has empty or obsolete folders.

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Timestamp,
    fleet::{HostService, Service, ServiceAssignment, context::ServiceContext, since},
    host::Ledger,
};

/// A host's record that it has become the data host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataReceipt {
    /// When the host got the data.
    pub since: Fence,
    /// A restored host may write a second receipt while it replays the log. This tells them apart.
    pub written: Timestamp,
}

/// Whether the fleet has the data host's receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReceiptState {
    Awaited { since: Fence },
    Recorded(DataReceipt),
}

impl DataReceipt {
    pub(crate) fn is_missing_from(self, ledger: &Ledger) -> bool {
        match ledger.data_receipt {
            Some(own) if own == self => false,
            // With a later receipt, the assignment is outdated.
            Some(own) if own.since != self.since => own.since < self.since,
            // A snapshot from fleet level 6 has no receipt, but a grant from after the move.
            _ => ledger.fence < Some(self.since),
        }
    }
}

impl ServiceAssignment {
    /// Whether the fleet takes this host for the data host, but its disk is older than the data.
    #[must_use]
    pub fn lacks_data(&self, ledger: &Ledger) -> bool {
        matches!(self.data_receipt, Some(ReceiptState::Recorded(it)) if it.is_missing_from(ledger))
    }
}

impl HostService {
    /// `None` unless this is the service's data host.
    pub(in crate::fleet) fn receipt_state(
        &self,
        service: &Service,
        level: u32,
    ) -> Option<ReceiptState> {
        if level < since::RESTORED_DATA_HOSTS || self.stands_by {
            return None;
        }

        let since = service.data_host.as_ref()?.since;
        Some(match service.data_receipt {
            Some(receipt) if receipt.since == since => ReceiptState::Recorded(receipt),
            _ => ReceiptState::Awaited { since },
        })
    }
}

impl ServiceContext<'_> {
    fn receipt_state(&self, host: &HostId) -> Option<ReceiptState> {
        self.host(host).ok()?.receipt_state(self.service, self.level)
    }

    pub(in crate::fleet) fn on_data_received(&mut self, host: &HostId, receipt: DataReceipt) {
        if self.receipt_state(host) == Some(ReceiptState::Awaited { since: receipt.since }) {
            self.service.data_receipt = Some(receipt);
            self.touch();
        }
    }

    pub(in crate::fleet) fn on_data_missing(&mut self, host: &HostId, receipt: DataReceipt) {
        if self.receipt_state(host) == Some(ReceiptState::Recorded(receipt))
            && let Some(record) = &mut self.service.data_host
        {
            record.since = self.writer.fence();
            record.state.clear();
            self.mark_standby_hosts();
        }
    }
}
