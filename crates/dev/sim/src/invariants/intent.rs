//! Checks that a rollout begins only as its caller intended. A request must have no effect if
//! another rollout has begun since the caller read the state. An unchanged release pointer in a
//! channel must not start a second rollout.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Revision, ServiceName,
    fleet::{EventKind, LEVEL_3, Mutation, Request},
};

use super::{AppliedEntry, Verdict};

#[derive(Default)]
pub(crate) struct Intent {
    /// When a rollout of each service last began.
    last_started: BTreeMap<ServiceName, Revision>,
    /// Pointers that have begun a rollout. Each scenario writes its channel once.
    pushed: BTreeSet<(ServiceName, String)>,
}

impl Intent {
    pub(crate) fn on_entry(&mut self, applied: &AppliedEntry<'_>) -> Verdict {
        let AppliedEntry { before, after, mutation, .. } = applied;
        let events = after.events.iter().rev().take_while(|event| event.revision == after.revision);
        let mut starts =
            events.filter(|event| matches!(event.kind, EventKind::RolloutBegan { .. }));
        let started_service = starts.find_map(|event| event.service.clone());
        if let Mutation::Request { service, by, request } = mutation
            && before.level >= LEVEL_3
        {
            let is_outdated = by
                .basis
                .zip(self.last_started.get(service))
                .is_some_and(|(basis, started_at)| basis.revision < *started_at);
            if is_outdated
                && !applied.follows_deferred_undo()
                && before.services.get(service) != after.services.get(service)
            {
                return Err((
                    "P12",
                    format!(
                        "{request:?} of {} acts on a rollout that its caller never saw",
                        by.name
                    ),
                ));
            }
            if let Request::Follow(pointer) = request
                && started_service.is_some()
                && !self.pushed.insert((service.clone(), pointer.fingerprint.clone()))
            {
                return Err((
                    "P11",
                    format!("the unchanged pointer to {} is pushed again", pointer.fingerprint),
                ));
            }
        }
        self.last_started.extend(started_service.map(|service| (service, after.revision)));
        Ok(())
    }
}
