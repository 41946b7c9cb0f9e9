//! A rollout begins only because a caller asked for it: not from a state that the caller never saw, and not twice for
//! one pointer.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Revision, ServiceName,
    fleet::{Act, EventKind, LEVEL_3, Request},
};

use super::{Applied, Verdict};

#[derive(Default)]
pub(crate) struct Intent {
    /// When a rollout of each service last began.
    began: BTreeMap<ServiceName, Revision>,
    /// Pointers that have begun a rollout. Each scenario writes its channel once.
    pushed: BTreeSet<(ServiceName, String)>,
}

impl Intent {
    pub(crate) fn on_entry(&mut self, applied: &Applied<'_>) -> Verdict {
        let Applied { before, after, act, .. } = applied;
        let events = after.events.iter().rev().take_while(|event| event.revision == after.revision);
        let mut began = events.filter(|event| matches!(event.kind, EventKind::RolloutBegan { .. }));
        let began = began.find_map(|event| event.service.clone());
        if let Act::Ask { service, by, request } = act
            && before.level >= LEVEL_3
        {
            let is_outdated =
                by.basis.zip(self.began.get(service)).is_some_and(|(basis, began)| basis.revision < *began);
            if is_outdated
                && !applied.follows_deferred_undo()
                && before.services.get(service) != after.services.get(service)
            {
                return Err((
                    "P12",
                    format!("{request:?} of {} acts on a rollout that its caller never saw", by.name),
                ));
            }
            if let Request::Follow(word) = request
                && began.is_some()
                && !self.pushed.insert((service.clone(), word.mark.clone()))
            {
                return Err(("P11", format!("the unchanged pointer to {} is pushed again", word.mark)));
            }
        }
        self.began.extend(began.map(|service| (service, after.revision)));
        Ok(())
    }
}
