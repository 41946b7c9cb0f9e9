//! Decides which changes skip the wait for a slot, and which skip their soak.
//!
//! A host that changes *together* with others stays in service (P13), so it needs no budget. It still counts as out
//! for every change that does take a host out of service, so P1 holds even if both of its releases fail.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    HostId, RolloutId,
    fleet::{
        Availability, Failure, HostService, Order, PhaseKind, Refusal, Rollout, View, context::ServiceContext,
    },
    policy::AfterCanary,
};

/// The shortcuts of one change. It has none below fleet level 5.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pace {
    /// The grant ignored `max_unavailable`. The host must decline it rather than stop its old release first.
    pub together: bool,
    pub soak: Soak,
}

/// The length of a change's soak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Soak {
    /// The policy's or the release's, whichever is longer.
    #[default]
    Full,
    Policy,
    Skipped,
}

impl Soak {
    pub(in crate::fleet) fn length(self, of_policy: Duration, of_release: Duration) -> Duration {
        match self {
            Self::Full => of_policy.max(of_release),
            Self::Policy => of_policy,
            Self::Skipped => Duration::ZERO,
        }
    }

    /// The nodes behind a target group lag behind its API, and only the soak waits for them.
    fn shortest(here: &HostService) -> Self {
        if here.declaration.has_target_group() { Self::Policy } else { Self::Skipped }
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
    /// The pace of a host's change in the zero-based `wave`.
    pub(crate) fn pace(&self, rollout: &Rollout, wave: u32, here: &HostService) -> Pace {
        let is_past_canary = !rollout.has_canary() || (wave > 0 && rollout.is_proven());
        let is_fast = self.changes_together() && is_past_canary;
        let together = is_fast
            && here.availability == Availability::In
            && here.change.is_none()
            && !rollout.tests_overlap()
            && self.order(here, Some(rollout), rollout.target.as_ref()) == Order::Beside;
        let soak = match (together || rollout.is_urgent(), is_fast) {
            (true, _) => Soak::shortest(here),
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
    /// Makes a rollback urgent. For a push, that applies to its undo.
    pub(in crate::fleet) fn make_urgent(&mut self, id: RolloutId) -> Result<(), Refusal> {
        self.rollout_mut(id)?.urgent = true;
        self.touch();
        self.shorten_soaks();
        Ok(())
    }

    /// The old process has served throughout a second copy's failed start, so the second attempt need not wait for its soak.
    pub(super) fn shorten_revert(&mut self, host: &HostId, failure: &Failure) -> Result<(), Refusal> {
        let here = self.host(host)?;
        let soak = Soak::shortest(here);
        if self.view().may_fall_back(here)
            && failure.phase <= PhaseKind::Probing
            && let Some(change) = self.host_mut(host)?.change.as_mut().filter(|it| it.order == Order::Trial)
        {
            change.pace.soak = soak;
        }
        Ok(())
    }

    /// An urgent rollback does not wait for the soaks that are in progress either.
    pub(in crate::fleet) fn shorten_soaks(&mut self) {
        if !self.service.active().is_some_and(Rollout::is_urgent) {
            return;
        }
        let changing = self.members().filter(|(_, here)| here.change.is_some());
        for host in changing.map(|(host, _)| host.clone()).collect::<Vec<HostId>>() {
            let Ok(here) = self.host_mut(&host) else { continue };
            let soak = Soak::shortest(here);
            if let Some(change) = &mut here.change {
                change.pace.soak = soak;
            }
        }
    }
}
