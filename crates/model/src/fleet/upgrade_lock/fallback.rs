//! With `beside_fallback`, a service that cannot run two copies on one host stops its old release
//! first.
//!
//! The failure of a second copy looks like that of a bad release. The canary therefore tries again,
//! stopping the old release first, and only this second attempt can quarantine the release.

use serde::{Deserialize, Serialize};

use crate::{
    HostId, RolloutId, ServiceName,
    advice::SetPolicy,
    fleet::{
        EventKind, Failure, Fleet, HostService, PhaseKind, Rollout, RolloutKind, RolloutPhase,
        UpgradeLock, View, context::ServiceContext, stored_reason::OTHER_PORT_UNREACHABLE,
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
    /// Whether the release has yet to show that it can run beside the old one. A canary that
    /// stopped its old release first has not shown that.
    pub(super) fn tests_overlap(&self) -> bool {
        self.has_canary() && self.overlap_test == OverlapTest::Pending
    }

    /// The way out of a halt after a failed second copy, in case the release is not at fault.
    #[must_use]
    pub fn stop_first_advice(&self, reason: &str) -> String {
        let service = self.target.as_ref().and_then(|target| target.service(&self.service));
        let may_lock_data = service.is_some_and(|service| service.undeclared_data().is_some());
        let remedy = if may_lock_data && !reason.contains(OTHER_PORT_UNREACHABLE) {
            "set data = \"exclusive\" in deployinator.toml".to_owned()
        } else {
            format!(
                "check that it listens on PORT; or run `{}`, and resume. Updates then stop the old release first, so a single host is down meanwhile",
                SetPolicy::StopFirst(self.service.as_str())
            )
        };
        if self.kind == RolloutKind::Restart && self.changes_secrets() {
            return format!(
                "If a new secret is wrong, abort, and set it again. If the service fails only beside its old process, {remedy}"
            );
        }
        format!("If the release is good, and fails only beside the old one, {remedy}")
    }

    pub(in crate::fleet) fn stops_first(&self) -> bool {
        matches!(self.overlap_test, OverlapTest::Failed | OverlapTest::Declined)
    }

    /// Whether this is a plain `restart`, with which an operator tests again whether two copies can
    /// run on one host.
    fn retests_overlap(&self) -> bool {
        self.kind == RolloutKind::Restart && !self.changes_secrets()
    }
}

/// Whether at least two hosts count toward capacity, so that one can stop without taking the
/// service down.
fn has_several_counted<'a>(hosts: impl Iterator<Item = (&'a HostId, &'a HostService)>) -> bool {
    hosts.filter(|(_, host_service)| host_service.counts_toward_capacity()).nth(1).is_some()
}

impl Fleet {
    /// Whether the host stops the service's old release first if it cannot run a second copy.
    #[must_use]
    pub fn falls_back(&self, host: &HostId, service: &ServiceName) -> bool {
        let host_service = self.hosts.get(host).and_then(|record| record.services.get(service));
        host_service.is_some_and(|host_service| host_service.declaration.beside_fallback)
            && self.has_several_hosts(service)
    }

    pub(in crate::fleet) fn has_several_hosts(&self, service: &ServiceName) -> bool {
        has_several_counted(self.hosts_declaring(service))
    }
}

impl View<'_> {
    /// A service's only host never falls back, because that would take the service down.
    pub(in crate::fleet) fn may_fall_back(&self, host_service: &HostService) -> bool {
        host_service.declaration.beside_fallback && has_several_counted(self.members(self.name))
    }

    pub(in crate::fleet) fn has_fallen_back(
        &self,
        host_service: &HostService,
        rollout: Option<&Rollout>,
    ) -> bool {
        let service_stops_first =
            self.service.stops_first().is_some() && !rollout.is_some_and(Rollout::retests_overlap);
        (service_stops_first || rollout.is_some_and(Rollout::stops_first))
            && self.may_fall_back(host_service)
    }
}

impl ServiceContext<'_> {
    /// Makes the rollout's remaining changes stop the old release first, if `host` may fall back
    /// and the rollout is rolling. Returns whether both conditions hold.
    pub(super) fn fall_back(&mut self, id: RolloutId, host: &HostId, result: OverlapTest) -> bool {
        if !self.host(host).is_ok_and(|host_service| self.view().may_fall_back(host_service)) {
            return false;
        }
        let Some(rollout) =
            self.rollout_mut(id).ok().filter(|it| it.phase == RolloutPhase::Rolling)
        else {
            return false;
        };
        if !rollout.stops_first() {
            rollout.overlap_test = result;
            self.emit(Some(id), Some(host), EventKind::StopsFirst);
        }
        true
    }

    /// Gives a rollback's target a second attempt if it has failed to start beside the running
    /// release. Returns whether there will be a second attempt.
    pub(super) fn retries_rollback(&mut self, host: &HostId, failure: &Failure) -> bool {
        let Some(change) =
            self.host(host).ok().and_then(|host_service| host_service.change.as_ref())
        else {
            return false;
        };
        let Some(id) = change.purpose.rollout() else { return false };
        let can_revert = change.from.as_ref().is_some_and(|from| {
            !self.service.quarantine().contains_key(&from.id) && self.service.fits(from)
        });
        can_revert
            && !change.order.replaces()
            && failure.phase < PhaseKind::Soaking
            && self.rollout(id).is_ok_and(|rollout| rollout.kind == RolloutKind::Rollback)
            && self.fall_back(id, host, OverlapTest::Failed)
    }

    /// Gives a release a second attempt if it has failed in the service's first overlap. This
    /// includes the soak, because a component that cannot run twice may fail after the probe
    /// has passed. In later overlaps a failed soak is not retried, so that users are exposed to
    /// a crashing release only once.
    pub(super) fn retries_first_overlap(&mut self, host: &HostId) -> bool {
        let change = self.host(host).ok().and_then(|host_service| host_service.change.as_ref());
        let rollout = change.filter(|it| it.first_overlap).and_then(|it| it.purpose.rollout());
        rollout.is_some_and(|id| self.fall_back(id, host, OverlapTest::Failed))
    }

    /// Records whether a successful change has shown that two copies of the service can run on one
    /// host.
    pub(super) fn record_overlap_test(&mut self, host: &HostId, change: &UpgradeLock) {
        let Some(id) = change.purpose.rollout() else { return };
        let (Ok(host_service), Ok(rollout)) = (self.host(host), self.rollout(id)) else { return };
        if !host_service.declaration.beside_fallback && !self.view().changes_together() {
            return;
        }
        let result = rollout.overlap_test;
        let is_restart = rollout.kind == RolloutKind::Restart;
        let has_canary = rollout.has_canary();
        if rollout.retests_overlap() && !change.order.replaces() {
            self.service.overlaps.stops_first = None;
        }
        match (result, change.order.replaces()) {
            (OverlapTest::Pending, false) => {
                if let Ok(rollout) = self.rollout_mut(id) {
                    rollout.overlap_test = OverlapTest::Passed;
                }
            }
            (OverlapTest::Failed, true) if has_canary => {
                self.service.overlaps.ports.clear();
                // Two copies of one release share their writable folders, so they can fail where
                // two releases do not.
                if !is_restart {
                    self.service.overlaps.stops_first = Some(id);
                }
            }
            _ => (),
        }
    }
}
