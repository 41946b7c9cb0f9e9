//! Keeps a host that was removed as lost from enrolling again (fleet level 7).
//!
//! Its settings, roles and sites are outdated, so it gets neither a vote nor work until a command
//! over SSH has renewed them.

use crate::{
    HostId,
    fleet::{
        Enrolment, EventKind, Evidence, Fleet, Operator, Refusal, Rejection, Reply,
        context::EventWriter,
    },
};

impl Fleet {
    pub fn lost_hosts(&self) -> impl Iterator<Item = &HostId> {
        self.lost_hosts.keys()
    }

    pub(in crate::fleet) fn set_lost(
        &mut self,
        host: &HostId,
        is_lost: bool,
        by: Operator,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        if by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }

        let action = if is_lost {
            // After an adoption, the cluster has no record of the host.
            let states = self.lost_hosts.entry(host.clone()).or_default();
            if let Some(record) = self.hosts.get(host) {
                // A snapshot can bring an earlier id back.
                *states = record.former_states.iter().chain([&record.state]).cloned().collect();
                self.depart(host, &Evidence::Removed(by.clone()), writer)?;
            }
            "mark as lost"
        } else {
            self.lost_hosts.remove(host);
            "take back"
        };
        let event = EventKind::OperatorAction { action: action.into(), by };
        writer.emit(None, None, Some(host), event);
        Ok(Reply::Done)
    }

    /// A new machine may take the name of a lost host.
    pub(super) fn check_not_lost(&self, enrolment: &Enrolment) -> Result<(), Rejection> {
        let Enrolment { host, state, former_states, .. } = enrolment;
        let Some(lost) = self.lost_hosts.get(host) else { return Ok(()) };
        if lost.is_empty() || former_states.iter().chain([state]).any(|it| lost.contains(it)) {
            return Err(Rejection::HostLost { host: host.clone() });
        }
        Ok(())
    }
}
