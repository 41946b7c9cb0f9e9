//! With `beside_fallback`, a service that cannot run twice stops its old release first.
//!
//! Such a service fails like a bad release. So the canary tries again in the usual order, and only that attempt can
//! quarantine the release.

use serde::{Deserialize, Serialize};

use crate::{
    HostId, RolloutId, ServiceName,
    fleet::{
        Change, EventKind, Failure, Fleet, HostService, PhaseKind, Rollout, RolloutKind, RolloutPhase, View,
        context::ServiceContext,
    },
};

/// Whether a rollout's release can run beside the old one. Recorded from fleet level 5 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OverlapTest {
    #[default]
    Pending,
    Passed,
    /// The second copy has failed.
    Failed,
    /// A host could not start a second copy, for example for lack of memory.
    Declined,
}

impl Rollout {
    /// Whether the release has yet to show that it runs beside the old one. A canary that stopped first does not show it.
    pub(super) fn tests_overlap(&self) -> bool {
        self.has_canary() && self.overlap_test == OverlapTest::Pending
    }

    pub(in crate::fleet) fn stops_first(&self) -> bool {
        matches!(self.overlap_test, OverlapTest::Failed | OverlapTest::Declined)
    }

    /// `restart` is the operator's test of whether the service can run twice.
    fn retests_overlap(&self) -> bool {
        self.kind == RolloutKind::Restart && !self.changes_secrets()
    }
}

/// Only hosts that count toward capacity keep another one from taking the service down.
fn are_several<'a>(hosts: impl Iterator<Item = (&'a HostId, &'a HostService)>) -> bool {
    hosts.filter(|(_, here)| here.counts_toward_capacity()).nth(1).is_some()
}

impl Fleet {
    /// Whether the host stops the service's old release first if it cannot run a second copy.
    #[must_use]
    pub fn falls_back(&self, host: &HostId, service: &ServiceName) -> bool {
        let here = self.hosts.get(host).and_then(|record| record.services.get(service));
        here.is_some_and(|here| here.declaration.beside_fallback) && self.has_several_hosts(service)
    }

    pub(in crate::fleet) fn has_several_hosts(&self, service: &ServiceName) -> bool {
        are_several(self.declaring(service))
    }
}

impl View<'_> {
    /// The only host never falls back, because that would take the service down.
    pub(in crate::fleet) fn may_fall_back(&self, here: &HostService) -> bool {
        here.declaration.beside_fallback && are_several(self.members(self.name))
    }

    pub(in crate::fleet) fn has_fallen_back(&self, here: &HostService, rollout: Option<&Rollout>) -> bool {
        let is_known = self.service.stops_first.is_some() && !rollout.is_some_and(Rollout::retests_overlap);
        (is_known || rollout.is_some_and(Rollout::stops_first)) && self.may_fall_back(here)
    }
}

impl ServiceContext<'_> {
    /// Lets the rest of the rollout stop first, if the host allows it. Returns whether it does.
    pub(super) fn fall_back(&mut self, id: RolloutId, host: &HostId, result: OverlapTest) -> bool {
        if !self.host(host).is_ok_and(|here| self.view().may_fall_back(here)) {
            return false;
        }
        let Some(rollout) = self.rollout_mut(id).ok().filter(|it| it.phase == RolloutPhase::Rolling) else {
            return false;
        };
        if !rollout.stops_first() {
            rollout.overlap_test = result;
            self.emit(Some(id), Some(host), EventKind::StopsFirst);
        }
        true
    }

    /// Gives a rollback's target a second attempt if it has failed to start beside the other release. Returns whether it does.
    pub(super) fn retries_rollback(&mut self, host: &HostId, failure: &Failure) -> bool {
        let Some(change) = self.host(host).ok().and_then(|here| here.change.as_ref()) else { return false };
        let Some(id) = change.purpose.rollout() else { return false };
        let can_revert = change
            .from
            .as_ref()
            .is_some_and(|from| !self.service.quarantine.contains_key(&from.id) && self.service.fits(from));
        can_revert
            && !change.order.replaces()
            && failure.phase < PhaseKind::Soaking
            && self.rollout(id).is_ok_and(|rollout| rollout.kind == RolloutKind::Rollback)
            && self.fall_back(id, host, OverlapTest::Failed)
    }

    /// Gives a release a second attempt if it has failed in the service's first overlap, even during the soak: a part that
    /// cannot run twice may fail after the probe has passed. Later overlaps do not, so a crash reaches visitors only once.
    pub(super) fn retries_first_overlap(&mut self, host: &HostId) -> bool {
        let change = self.host(host).ok().and_then(|here| here.change.as_ref());
        let rollout = change.filter(|it| it.first_overlap).and_then(|it| it.purpose.rollout());
        rollout.is_some_and(|id| self.fall_back(id, host, OverlapTest::Failed))
    }

    /// Records what a successful change has shown about running twice.
    pub(super) fn record_overlap_test(&mut self, host: &HostId, change: &Change) {
        let Some(id) = change.purpose.rollout() else { return };
        let (Ok(here), Ok(rollout)) = (self.host(host), self.rollout(id)) else { return };
        if !here.declaration.beside_fallback && !self.view().changes_together() {
            return;
        }
        let result = rollout.overlap_test;
        let is_restart = rollout.kind == RolloutKind::Restart;
        let has_canary = rollout.has_canary();
        if rollout.retests_overlap() && !change.order.replaces() {
            self.service.stops_first = None;
        }
        match (result, change.order.replaces()) {
            (OverlapTest::Pending, false) => {
                if let Ok(rollout) = self.rollout_mut(id) {
                    rollout.overlap_test = OverlapTest::Passed;
                }
            }
            (OverlapTest::Failed, true) if has_canary => {
                self.service.overlapped.clear();
                // Two copies of one release share their writable folders, so they can fail where two releases do not.
                if !is_restart {
                    self.service.stops_first = Some(id);
                }
            }
            _ => (),
        }
    }
}
