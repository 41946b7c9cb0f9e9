//! Lets a restored cluster replace one that formed on empty disks in the meantime and has no rollouts.
//!
//! Guarantees: no acknowledged push is lost (P11). Log order decides: replacement is refused after a push, and
//! requests are refused once the cluster is marked for replacement.

use crate::{
    ClusterId,
    fleet::{Fleet, Operator, Refusal, Rejection, Reply},
};

impl Fleet {
    pub(in crate::fleet) fn mark_for_replacement(
        &mut self,
        to: &ClusterId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }
        if let Some((service, _)) = self.services.iter().find(|(_, known)| !known.rollouts.is_empty()) {
            return Err(Rejection::ClusterInUse { service: service.clone(), to: to.clone() }.into());
        }
        self.gives_way = Some(to.clone());
        Ok(Reply::Done)
    }

    /// Fails if this cluster is marked for replacement, because anything it accepts would be lost.
    pub(in crate::fleet) fn check_not_replaced(&self) -> Result<(), Refusal> {
        self.gives_way.as_ref().map_or(Ok(()), |to| Err(Refusal::GivesWay { to: to.clone() }))
    }
}
