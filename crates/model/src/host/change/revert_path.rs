//! Decides which release or process a host can restore if its change fails or is cancelled.
//!
//! [`HostMachine::revert_path`] derives the answer from the grant, the ledger and the observed
//! processes. It is never stored.

use crate::{
    Fence, Release,
    host::{Change, HostMachine, observation::Liveness},
};

/// The state of a change's old release, [`Change::from`], as the target of a rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RevertPath {
    /// The old process runs on the other side under this fence, and still serves requests.
    StillServing(Fence),
    /// The old process runs on the other side under this fence. It is out of service, but can
    /// rejoin without a restart.
    Rejoin(Fence),
    /// The other side has no old process to reuse. If the old release was stopped, a rollback
    /// starts it again.
    Restart,
    /// The old release must not be started again, because it is quarantined (P6) or below the
    /// floor. A failure leaves the host stuck.
    Barred {
        /// The fence of the old process, if it still runs on the other side. An abort returns to
        /// that process.
        survivor: Option<Fence>,
        /// That process still serves requests.
        serving: bool,
    },
    /// The grant names no old release, but the release in the ledger still runs. This happens after
    /// `locks break`. An abort puts that process back in service; a rollback stops it and
    /// starts nothing.
    Unlisted,
    /// There is no old release. A rollback leaves the service stopped.
    Empty,
}

impl RevertPath {
    /// Whether a rollback puts the old release back in service, restarting it if necessary.
    pub(crate) fn restores(self) -> bool {
        match self {
            Self::StillServing(_) | Self::Rejoin(_) | Self::Restart => true,
            Self::Barred { .. } | Self::Unlisted | Self::Empty => false,
        }
    }

    pub(crate) fn is_barred(self) -> bool {
        matches!(self, Self::Barred { .. })
    }
}

impl HostMachine {
    pub(crate) fn revert_path(&self, change: &Change) -> RevertPath {
        let Some(from) = &change.from else {
            let is_running =
                |release: &Release| self.liveness(&release.id, None) == Liveness::Running;
            let has_process = self.ledger.serving.as_ref().is_some_and(is_running);
            return if has_process { RevertPath::Unlisted } else { RevertPath::Empty };
        };
        // The other side has the old release only until a rollback swaps the sides.
        let is_overlapping = !change.order.replaces() && change.phase.is_updating();
        // A first overlap stops the old process before the change ends.
        let is_stopping = change.first_overlap && self.is_other_ending();
        let survivor = self.fence_on_other_side(from).filter(|_| is_overlapping && !is_stopping);
        let serving = survivor.is_some() && self.other_serves();
        match survivor {
            _ if !change.fallback => RevertPath::Barred { survivor, serving },
            Some(fence) if serving => RevertPath::StillServing(fence),
            Some(fence) => RevertPath::Rejoin(fence),
            None => RevertPath::Restart,
        }
    }

    /// The release that should run at the end of the current phase: the new one, or the old one in
    /// a rollback.
    pub(crate) fn target<'a>(&self, change: &'a Change) -> Option<&'a Release> {
        if change.phase.is_updating() {
            change.goal.as_ref()
        } else {
            change.from.as_ref().filter(|_| self.revert_path(change).restores())
        }
    }
}
