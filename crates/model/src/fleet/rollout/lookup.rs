//! Finds a service's open rollouts, and checks their phase.

use crate::{
    ReleaseId, RolloutId,
    fleet::{Refusal, Rollout, RolloutPhase, context::ServiceContext},
};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn check_idle(&self) -> Result<(), Refusal> {
        self.service.active().map_or(Ok(()), |it| {
            Err(Refusal::Busy { rollout: it.id, phase: it.phase.label().into() })
        })
    }

    pub(super) fn active_id(&self) -> Result<RolloutId, Refusal> {
        self.service
            .active()
            .filter(|active| active.outcome().is_none())
            .map(|active| active.id)
            .ok_or(Refusal::NoRollout)
    }

    pub(in crate::fleet) fn check_phase(
        &self,
        id: RolloutId,
        phase: &RolloutPhase,
    ) -> Result<(), Refusal> {
        let actual = &self.rollout(id)?.phase;
        if actual == phase {
            return Ok(());
        }
        Err(Refusal::Outdated {
            assumed: format!("{id} is {}", phase.label()),
            actual: actual.label().into(),
        })
    }

    /// The active rollout, if this release is its target.
    pub(in crate::fleet) fn rollout_to(&self, release: &ReleaseId) -> Option<&Rollout> {
        let active = self.service.active()?;
        active.target.as_ref().is_some_and(|target| target.id == *release).then_some(active)
    }

    /// The queued or active rollout whose target is this release.
    pub(in crate::fleet) fn rollout_with(&self, release: &ReleaseId) -> Option<RolloutId> {
        let open = [self.service.next(), self.service.active()].into_iter().flatten();
        open.into_iter()
            .find(|rollout| rollout.target.as_ref().is_some_and(|target| target.id == *release))
            .map(|rollout| rollout.id)
    }
}
