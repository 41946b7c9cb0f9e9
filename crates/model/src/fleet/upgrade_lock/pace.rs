//! Decides which changes skip the wait for a slot, and which skip their soak.
//!
//! A host that changes *together* with others stays in service (P13), so it may exceed
//! `max_unavailable`. It still counts as unavailable when another host asks to leave service, so P1
//! holds even if both of its releases fail.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Release, RolloutId,
    fleet::{
        Availability, Failure, HostService, Order, PhaseKind, Refusal, Rollout, View,
        context::ServiceContext, since,
    },
    policy::AfterCanary,
};

/// The waits that one change may skip. It skips none below fleet level 5.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pace {
    /// The grant ignored `max_unavailable`. The host must decline it rather than stop its old
    /// release first.
    pub together: bool,
    pub soak: Soak,
}

/// The length of a change's soak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Soak {
    /// The policy's soak or the release's soak, whichever is longer.
    #[default]
    Full,
    Policy,
    Skipped,
}

impl Soak {
    pub(in crate::fleet) fn length(
        self,
        policy_soak: Duration,
        release_soak: Duration,
    ) -> Duration {
        match self {
            Self::Full => policy_soak.max(release_soak),
            Self::Policy => policy_soak,
            Self::Skipped => Duration::ZERO,
        }
    }

    /// The shortest safe soak. With a target group it cannot be skipped: the load balancer's nodes
    /// learn of a new target later than its API reports, and only the soak covers that delay.
    pub(in crate::fleet) fn shortest(host_service: &HostService) -> Self {
        if host_service.declaration.has_target_group() { Self::Policy } else { Self::Skipped }
    }
}

impl Rollout {
    /// Whether this rollback skips soaks, and changes its services at once.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.urgent && !self.has_canary()
    }
}

impl View<'_> {
    /// The maximum number of concurrent slots. An urgent rollback has no limit, but hosts that serve
    /// still need P1's budget.
    pub(crate) fn upgrade_lock_limit(&self, rollout: &Rollout, max_unavailable: u32) -> u32 {
        if self.level >= since::URGENT_SLOTS && rollout.is_urgent() {
            return u32::MAX;
        }
        rollout.slots(&self.service.policy, max_unavailable)
    }

    /// The pace of a host's change in the zero-based `wave`.
    pub(crate) fn pace(&self, rollout: &Rollout, wave: u32, host_service: &HostService) -> Pace {
        let is_past_canary = !rollout.has_canary() || (wave > 0 && rollout.is_proven());
        let is_fast = self.changes_together() && is_past_canary;
        let together = is_fast
            && host_service.availability == Availability::In
            && host_service.change.is_none()
            && !rollout.tests_overlap()
            && self.order(host_service, Some(rollout), rollout.target.as_ref()) == Order::Beside;
        let soak = match (together || rollout.is_urgent(), is_fast) {
            (true, _) => Soak::shortest(host_service),
            (false, true) => Soak::Policy,
            (false, false) => Soak::Full,
        };
        Pace { together, soak }
    }

    pub(super) fn changes_together(&self) -> bool {
        self.service.policy.after_canary == AfterCanary::Together && !self.name.is_system()
    }
}

impl ServiceContext<'_> {
    /// Makes a rollback urgent. If `id` is a push, the rollback that undoes it will be urgent.
    pub(in crate::fleet) fn make_urgent(&mut self, id: RolloutId) -> Result<(), Refusal> {
        self.rollout_mut(id)?.urgent = true;
        self.touch();
        self.shorten_soaks();
        Ok(())
    }

    /// Shortens the soak of the revert after either attempt of the fallback has failed to start. The
    /// old release has served throughout, or until seconds ago.
    pub(super) fn shorten_revert(
        &mut self,
        host: &HostId,
        failure: &Failure,
    ) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        let soak = Soak::shortest(host_service);
        let is_probed = |release: &Release| {
            host_service.declaration.probe.is_some()
                || release.service(self.name).is_some_and(|it| it.keys.contains_key("probe"))
        };
        let is_second_attempt = self.level >= since::QUICK_REVERTS
            && soak == Soak::Skipped
            && self.service.active().is_some_and(|it| {
                it.deploys_new_code() && self.view().has_fallen_back(host_service, Some(it))
            })
            && host_service.current.as_ref().is_some_and(is_probed);
        if self.view().may_fall_back(host_service)
            && failure.phase <= PhaseKind::Probing
            && let Some(change) = self
                .host_mut(host)?
                .change
                .as_mut()
                .filter(|it| it.order == Order::Trial || is_second_attempt)
        {
            change.pace.soak = soak;
        }
        Ok(())
    }

    /// If the active rollout is an urgent rollback, shortens the soaks of the changes that are
    /// already in progress.
    pub(in crate::fleet) fn shorten_soaks(&mut self) {
        if !self.service.active().is_some_and(Rollout::is_urgent) {
            return;
        }
        let changing = self.members().filter(|(_, host_service)| host_service.change.is_some());
        for host in changing.map(|(host, _)| host.clone()).collect::<Vec<HostId>>() {
            let Ok(host_service) = self.host_mut(&host) else { continue };
            let soak = Soak::shortest(host_service);
            if let Some(change) = &mut host_service.change {
                change.pace.soak = soak;
            }
        }
    }
}
