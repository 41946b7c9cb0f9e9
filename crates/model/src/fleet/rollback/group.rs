//! Chooses the services of a suggested rollback. `apply` does not use this.

use crate::{
    ReleaseId, ServiceName,
    fleet::{Fleet, Rollout, Service},
};

impl Fleet {
    /// The service, and those that a rollback of it must move too, in the order of their push.
    /// `release` is the one that the rollback names, if that is known.
    #[must_use]
    pub fn rollback_group(
        &self,
        name: &ServiceName,
        release: Option<&ReleaseId>,
    ) -> Vec<ServiceName> {
        let Some(service) = self.services.get(name) else { return vec![name.clone()] };
        let completed = service.last_completed();
        let last_push = completed.and_then(|it| service.last_push_of(it));
        let pushes = service.active().into_iter().chain(last_push);
        let pushed = pushes.filter(|it| !it.joint.is_empty()).flat_map(Rollout::services);
        // The history may have lost the push.
        let defined = completed.iter().flat_map(|it| it.services()).map(|it| &it.name);

        let is_in_step = |other: &Service| {
            other.last_completed().zip(completed).is_some_and(|(a, b)| a.id == b.id)
                || other.active_id().is_some_and(|id| service.active_id() == Some(id))
        };
        // A service that the last push has added has nothing to go back to.
        let can_go_back = |other: &Service| {
            other.completed().len() + usize::from(other.active().is_some()) > 1
                && release.is_none_or(|id| other.release(id).is_some())
        };
        let mut group = Vec::new();
        for other in pushed.chain(defined).chain([name]) {
            let moves =
                self.services.get(other).is_some_and(|it| is_in_step(it) && can_go_back(it))
                    && self.hosts_declaring(other).next().is_some();
            if (moves || other == name) && !group.contains(other) {
                group.push(other.clone());
            }
        }
        group
    }
}
