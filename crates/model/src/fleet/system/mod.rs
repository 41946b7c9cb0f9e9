//! The fleet's rules for `@system`, where they differ from those of a service. They need fleet
//! level 3.

mod canaries;
mod reports;
mod requests;
mod slot;

use std::collections::BTreeSet;

use super::{Fleet, Host, HostService, Outcome, Service, UpgradeLock};
use crate::{
    Release, ReleaseId, ServiceName,
    system::{SystemState, Verdict},
};

impl Host {
    /// The host's record for `@system`.
    #[must_use]
    pub fn system(&self) -> Option<&HostService> {
        self.services.get(&ServiceName::system()).map(Box::as_ref)
    }

    /// The host's system change, if it holds the slots of all the host's services.
    #[must_use]
    pub fn system_change(&self) -> Option<&UpgradeLock> {
        self.system()
            .filter(|host_service| host_service.system.as_ref().is_some_and(|it| it.has_services))?
            .change
            .as_ref()
    }
}

impl HostService {
    /// The host's last report, if this is `@system`.
    #[must_use]
    pub fn system_state(&self) -> Option<&SystemState> {
        self.system.as_ref().map(|system| &system.state)
    }

    /// The host's report on whether it can install a system release.
    #[must_use]
    pub fn verdict(&self, release: &Release) -> Option<&Verdict> {
        self.system_state()?.verdicts.get(&release.id)
    }

    /// Whether the host must reapply its current release. A rollback ignores manual changes.
    pub(super) fn needs_repair(&self, is_undo: bool) -> bool {
        self.system_state().is_some_and(|state| state.damaged || (state.drifted && !is_undo))
    }

    /// Whether a grant for `to` leaves the host's system as it is.
    pub(crate) fn keeps_system(&self, to: Option<&Release>, rolls_back: bool) -> bool {
        match to.and_then(|to| self.verdict(to)) {
            Some(Verdict::Ready { system }) => {
                self.system_state().is_some_and(|it| it.installed.as_ref() == Some(system))
            }
            Some(Verdict::Unnamed) => !rolls_back,
            _ => false,
        }
    }
}

impl Service {
    /// The releases that were pushed after `release` last completed.
    fn releases_after(&self, release: &Release) -> BTreeSet<ReleaseId> {
        let pushes = self.rollouts().values().rev().filter(|it| !it.is_rollback());
        pushes
            .take_while(|it| {
                (it.target.as_ref(), it.outcome()) != (Some(release), Some(&Outcome::Completed))
            })
            .filter_map(|it| Some(it.target.as_ref()?.id.clone()))
            .collect()
    }
}

impl Fleet {
    /// The highest fleet level at which every host could still go back to its previous system.
    #[must_use]
    pub fn level_limit(&self) -> u32 {
        let name = ServiceName::system();
        let Some(system) = self.services.get(&name) else { return u32::MAX };
        if system.active_id().is_some()
            || self.hosts_declaring(&name).any(|(_, host_service)| host_service.change.is_some())
        {
            return self.level;
        }
        let fallbacks = self
            .hosts_declaring(&name)
            .filter_map(|(_, host_service)| host_service.system_state()?.fallback_level);
        fallbacks.min().unwrap_or(u32::MAX).max(system.allowed_level)
    }
}
