//! Whether a service is running, stopped or removed.

pub(super) mod kept_data;
pub(super) mod removal;
mod stop;

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    ApplicationName, Fence, HostId,
    fleet::{
        Operator, Outcome, Removal, Service, Summary,
        service::{Merge, stored_as},
        since,
    },
};

/// A service's stop or removal.
#[derive(Debug, Clone, PartialEq, Default)]
pub(in crate::fleet) struct Presence {
    /// The operator who stopped the service. No host runs it while this is set.
    stopped: Option<Operator>,
    /// An admin has removed the service, and no host has declared it since.
    is_removed: bool,
    /// The application whose data stayed on the hosts when the service was removed. Relevant until
    /// a release completes.
    data_owner: Option<ApplicationName>,
    /// After the service's removal: the hosts that must still delete its files, or that have kept
    /// some of them.
    removals: BTreeMap<HostId, Removal>,
    /// The application that had the service when it was removed. Set until the next rollout.
    former_owner: Option<ApplicationName>,
    /// The newest record of kept data that a host has brought from another log.
    kept: Option<Arc<Summary>>,
    /// The position of the newest adopted checkpoint that a removal has discarded.
    removed_adoption: Option<Fence>,
}

stored_as!(Presence {
    stopped: stopped,
    is_removed: is_removed,
    data_owner: data_owner,
    removals: removals,
    former_owner: former_owner,
    kept: kept,
    removed_adoption: removed_adoption
});

impl Service {
    pub(in crate::fleet) fn former_owner(&self) -> Option<&ApplicationName> {
        self.presence.former_owner.as_ref()
    }

    /// Records the former owner, if the service was removed and has had no rollout since.
    pub(in crate::fleet) fn derive_former_owner(&mut self) {
        let last = self.rollouts().values().rfind(|it| it.outcome() == Some(&Outcome::Completed));
        let mut rollouts = last.into_iter().chain(self.rollouts().values().rev());
        let deployed = rollouts.find_map(|it| it.target.as_ref()).and_then(|it| it.application());
        if self.completed().is_empty() && self.active().is_none() {
            self.presence.former_owner =
                self.data_owner().or(self.former_owner()).or(deployed).cloned();
        }
    }

    pub fn stopped(&self) -> Option<&Operator> {
        self.presence.stopped.as_ref()
    }

    pub fn is_removed(&self) -> bool {
        self.presence.is_removed
    }

    pub fn data_owner(&self) -> Option<&ApplicationName> {
        self.presence.data_owner.as_ref()
    }

    pub(in crate::fleet) fn may_have_kept_data(&self) -> bool {
        self.presence.data_owner.is_some() || self.presence.kept.is_some()
    }

    pub(in crate::fleet) fn removed_adoption(&self) -> Option<Fence> {
        self.presence.removed_adoption
    }

    pub fn removals(&self) -> &BTreeMap<HostId, Removal> {
        &self.presence.removals
    }
}

impl Presence {
    /// The adopted record of kept data, if it is older than `summary`.
    pub(in crate::fleet) fn kept_before(&self, summary: &Summary) -> Option<&Summary> {
        self.kept.as_deref().filter(|kept| kept.milestone() < summary.milestone())
    }

    pub(in crate::fleet) fn forget_former_owner(&mut self) {
        self.former_owner = None;
    }

    pub(in crate::fleet) fn remove_host(&mut self, host: &HostId) {
        self.removals.remove(host);
    }

    pub(in crate::fleet) fn checkpoint(&self, summary: &mut Summary) {
        // Hosts save a removal as `KeptData`. A pending deletion must not outlive its log.
        let Self {
            stopped,
            is_removed: _,
            data_owner: _,
            removals: _,
            former_owner: _,
            kept: _,
            removed_adoption: _,
        } = self;
        summary.is_stopped = stopped.is_some();
    }

    pub(in crate::fleet) fn adopt(
        &mut self,
        summary: &Summary,
        before: Option<&Summary>,
        by: &Operator,
    ) {
        let Self {
            stopped,
            is_removed: _,
            data_owner: _,
            removals: _,
            former_owner,
            kept: _,
            removed_adoption: _,
        } = self;
        // An outdated host may have reported the service as removed.
        if summary.safeguards.level >= since::KEPT_DATA && !summary.completed.is_empty() {
            *former_owner = None;
        }
        if summary.is_stopped && before.is_none_or(|before| !before.is_stopped) {
            *stopped = Some(by.clone());
        }
    }

    /// Cancels unfinished removals: the lost part of the log may have added the service again, with
    /// new data. Finished ones delete nothing more, and record which data is left.
    pub(in crate::fleet) fn cancel_pending_removals(&mut self) {
        self.removals.retain(|_, removal| removal.is_done());
    }

    /// `is_deployed` says whether the log has a deployment, which then undoes a removal.
    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, merge: Merge, is_deployed: bool) {
        // Hosts offer their records of kept data to the restored log too.
        let Self {
            stopped,
            is_removed,
            data_owner,
            removals,
            former_owner,
            kept: _,
            removed_adoption: _,
        } = self;
        removals
            .extend(adopted.removals.clone().into_iter().filter(|(_, removal)| removal.is_done()));
        if adopted.data_owner.is_some() {
            data_owner.clone_from(&adopted.data_owner);
        }
        if merge.is_newer || (adopted.is_removed && !is_deployed) {
            *is_removed = adopted.is_removed;
            stopped.clone_from(&adopted.stopped);
        }
        if merge.is_newer {
            *former_owner = None;
        }
    }

    pub(in crate::fleet) fn remove(&mut self, owner: Option<ApplicationName>, by: &Operator) {
        let Self {
            stopped,
            is_removed,
            data_owner,
            removals: _,
            former_owner: _,
            kept: _,
            removed_adoption: _,
        } = self;
        *stopped = Some(by.clone());
        *is_removed = true;
        *data_owner = owner;
    }
}
