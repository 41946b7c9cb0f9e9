//! Checks who may propose a command. A host reports only on itself, only the leader plans, and a
//! forwarded request must identify its caller.
//!
//! The leader runs these checks before it appends to the log. Replicas trust committed entries.

use crate::fleet::{
    Caller, Command, Evidence, Fleet, Mutation, Operator, Refusal, Report, Rights, since,
};

impl Fleet {
    /// Returns `by` without the fields that are not stored in the state.
    pub(in crate::fleet) fn stored_operator(&self, by: &Operator) -> Operator {
        let caller = by.caller.clone().filter(|_| self.level >= since::CALLERS);
        let caller = caller.map(|caller| Box::new(Caller { ticket: None, ..*caller }));
        Operator { caller, expected_policy: None, rights: Rights::default(), ..by.clone() }
    }

    /// Checks that a follower may propose this command.
    ///
    /// # Errors
    /// The command is reserved for the leader or another host, or lacks a caller. Not enforced
    /// below fleet level 2, because older agents forward requests without a caller.
    pub fn check_proposer(&self, command: &Command) -> Result<(), Refusal> {
        self.check_readable(&command.mutation)?;
        if let Mutation::Key(_) | Mutation::RequireTls { .. } = command.mutation {
            self.check_supports_keyring()?;
        }
        if self.level < since::CALLERS {
            return Ok(());
        }
        let proposer = command.proposer.split_once('/').map_or("", |(host, _)| host);
        let require_host = |host: &crate::HostId| {
            if host.as_str() == proposer {
                return Ok(());
            }
            Err(Refusal::NotNow(format!("the agent of {proposer} speaks for {host}")))
        };
        let require_caller = |by: &Operator| {
            let unknown = || format!("the agent of {proposer} does not say who made the call");
            by.caller.as_ref().map(drop).ok_or_else(|| Refusal::NotNow(unknown()))
        };
        match &command.mutation {
            Mutation::Enrol(enrolment) => require_host(&enrolment.host),
            Mutation::Request { by, .. }
            | Mutation::DrainHost { by, .. }
            | Mutation::MarkReplaced { by, .. }
            | Mutation::RequireTls { by, .. }
            | Mutation::Freeze { by }
            | Mutation::Thaw { by }
            | Mutation::Choose { by, .. }
            | Mutation::SetLost { by, .. }
            | Mutation::Ban { by, .. }
            | Mutation::LiftBan { by, .. } => require_caller(by),
            Mutation::Depart { evidence: Evidence::Removed(by), .. } => require_caller(by),
            Mutation::Depart { evidence: Evidence::Terminated, .. }
            | Mutation::Report { report: Report::HandedOff { .. }, .. }
            | Mutation::MarkSilent { .. }
            | Mutation::LogReverted { .. }
            | Mutation::SetOrigin { .. }
            | Mutation::Plan { .. }
            | Mutation::Job { .. }
            | Mutation::ParkHost { .. }
            | Mutation::Outbox(_)
            | Mutation::Key(_)
            | Mutation::RaiseLevel { .. } => Err(Refusal::NotNow(format!(
                "the agent of {proposer} does not lead, and only the leader says this"
            ))),
            Mutation::Report { host, .. } => require_host(host),
        }
    }
}
