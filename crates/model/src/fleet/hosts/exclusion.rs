//! Excludes a host from rollouts and from the capacity count (P1), and includes it again.

use crate::{
    HostId,
    fleet::{EventKind, Operator, PartState, Refusal, Reply, context::ServiceContext},
    termination::Initiator,
};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn exclude(
        &mut self,
        host: &HostId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        self.host_mut(host)?.excluded = Some(by.clone());
        // A terminating host excludes itself, which is no operator's choice.
        if Initiator::from_operator(by).is_none() {
            self.host_mut(host)?.end_claim();
        }
        self.revoke(host);
        for id in [self.service.active_id(), self.service.next_id()].into_iter().flatten() {
            if self.part(id, host).is_some_and(|part| part != PartState::Changed) {
                self.set_part(id, host, PartState::Dropped);
            }
        }
        self.revoke_after_shrinking();
        self.emit(
            None,
            Some(host),
            EventKind::OperatorAction { action: "exclude".into(), by: by.clone() },
        );
        Ok(Reply::Done)
    }

    pub(in crate::fleet) fn include(
        &mut self,
        host: &HostId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        self.host_mut(host)?.excluded = None;
        self.add_to_rollback(host);
        self.revoke_over_budget();
        self.emit(
            None,
            Some(host),
            EventKind::OperatorAction { action: "include".into(), by: by.clone() },
        );
        Ok(Reply::Done)
    }
}
