//! Records which releases the hosts have staged.

use super::{EventKind, Refusal, context::ServiceContext};
use crate::{HostId, ReleaseId, RolloutId};

impl ServiceContext<'_> {
    pub(super) fn staged(&mut self, host: &HostId, release: &ReleaseId) -> Result<(), Refusal> {
        let here = self.host_mut(host)?;
        here.stage_trouble.remove(release);
        if here.staged.insert(release.clone()) {
            let rollout = self.rollout_with(release);
            self.note(rollout, Some(host), EventKind::Staged { release: release.clone() });
        }
        Ok(())
    }

    pub(super) fn not_staged(
        &mut self,
        host: &HostId,
        release: &ReleaseId,
        reason: &str,
    ) -> Result<(), Refusal> {
        let here = self.host_mut(host)?;
        let was_staged = here.staged.remove(release);
        let before = here.stage_trouble.insert(release.clone(), reason.to_owned());
        // Troubles of releases that nobody wants any more would pile up.
        while 16 < here.stage_trouble.len() {
            here.stage_trouble.pop_first();
        }
        if was_staged || before.as_deref() != Some(reason) {
            let rollout = self.rollout_with(release);
            let kind = EventKind::NotStaged { release: release.clone(), reason: reason.to_owned() };
            self.note(rollout, Some(host), kind);
        }
        Ok(())
    }

    pub(super) fn rollout_with(&self, release: &ReleaseId) -> Option<RolloutId> {
        let open = [self.service.next(), self.service.active()].into_iter().flatten();
        open.into_iter()
            .find(|rollout| rollout.target.as_ref().is_some_and(|target| target.id == *release))
            .map(|rollout| rollout.id)
    }
}
