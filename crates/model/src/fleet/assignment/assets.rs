//! Decides whose assets may be shared. A running release serves them at once, so that publishes them.

use std::collections::BTreeSet;

use crate::{
    Release, ReleaseId, ServiceName,
    fleet::{Advance, Fleet, RolloutPhase},
};

impl Fleet {
    /// The quarantined releases, and the new ones whose last rollout has changed no host and may not
    /// do so now. `None` if the service has no assets.
    pub(super) fn withheld_assets(&self, name: &ServiceName) -> Option<BTreeSet<ReleaseId>> {
        let service = self.services.get(name)?;
        let targets =
            || service.rollouts().values().filter_map(|it| Some((it, it.target.as_ref()?)));
        let has_assets = |release: &Release| {
            release.service(name).is_some_and(|it| it.keys.contains_key("assets"))
        };
        if !targets().map(|(_, target)| target).chain(service.completed()).any(has_assets) {
            return None;
        }

        let mut withheld = BTreeSet::new();
        for (rollout, target) in targets() {
            let may_begin = rollout.phase == RolloutPhase::Rolling
                && rollout.paused.is_none()
                && !self.view(name, service).is_held_at_start(rollout)
                && self.view(name, service).check_gates(rollout, Advance::Turn).is_ok();
            if may_begin || !rollout.has_changed_no_host() {
                withheld.remove(&target.id);
            } else {
                withheld.insert(target.id.clone());
            }
        }
        withheld.retain(|id| service.completed().iter().all(|release| release.id != *id));
        withheld.extend(service.quarantine().keys().cloned());

        // A rollback quarantines only when it completes, after the old release has started.
        let mut open = [service.active(), service.next()].into_iter().flatten();
        if open.any(|rollout| rollout.quarantines.is_some()) {
            withheld.extend(service.last_completed().map(|release| release.id.clone()));
        }
        Some(withheld)
    }
}
