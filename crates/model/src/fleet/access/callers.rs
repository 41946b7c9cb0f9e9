//! Checks who may propose a command. A host reports only on itself, only the leader plans, and a forwarded request
//! must identify its caller.
//!
//! The leader runs these checks before it appends to the log. Replicas trust committed entries.

use crate::fleet::{Act, Caller, Command, Evidence, Fleet, Operator, Refusal, Report, Rights};

/// The first fleet level that records callers, and requires them on forwarded requests.
const CALLERS_LEVEL: u32 = 2;

impl Fleet {
    /// Returns `by` without the fields that are not stored in the state.
    pub(in crate::fleet) fn recorded(&self, by: &Operator) -> Operator {
        let caller = by.caller.clone().filter(|_| CALLERS_LEVEL <= self.level);
        let caller = caller.map(|caller| Box::new(Caller { ticket: None, ..*caller }));
        Operator { caller, rights: Rights::default(), ..by.clone() }
    }

    /// Checks that a follower may propose this command.
    ///
    /// # Errors
    /// The command is reserved for the leader or another host, or lacks a caller. Not enforced below fleet level 2,
    /// because older agents forward requests without a caller.
    pub fn check_proposer(&self, command: &Command) -> Result<(), Refusal> {
        self.check_readable(&command.act)?;
        if let Act::Key(_) | Act::RequireTls { .. } = command.act {
            self.check_supports_keyring()?;
        }
        if self.level < CALLERS_LEVEL {
            return Ok(());
        }
        let proposer = command.proposer.split_once('/').map_or("", |(host, _)| host);
        let of_host = |host: &crate::HostId| {
            if host.as_str() == proposer {
                return Ok(());
            }
            Err(Refusal::NotNow(format!("the agent of {proposer} speaks for {host}")))
        };
        let of_caller = |by: &Operator| {
            let unknown = || format!("the agent of {proposer} does not say who made the call");
            by.caller.as_ref().map(drop).ok_or_else(|| Refusal::NotNow(unknown()))
        };
        match &command.act {
            Act::Enrol(enrolment) => of_host(&enrolment.host),
            Act::Ask { by, .. }
            | Act::DrainHost { by, .. }
            | Act::GiveWay { by, .. }
            | Act::RequireTls { by, .. }
            | Act::Freeze { by }
            | Act::Thaw { by }
            | Act::Ban { by, .. }
            | Act::LiftBan { by, .. } => of_caller(by),
            Act::Depart { evidence: Evidence::Removed(by), .. } => of_caller(by),
            Act::Depart { evidence: Evidence::Terminated, .. }
            | Act::Report { report: Report::HandedOff { .. }, .. }
            | Act::Silent { .. }
            | Act::Plan { .. }
            | Act::Job { .. }
            | Act::ParkHost { .. }
            | Act::Outbox(_)
            | Act::Key(_)
            | Act::RaiseLevel { .. } => Err(Refusal::NotNow(format!(
                "the agent of {proposer} does not lead, and only the leader says this"
            ))),
            Act::Report { host, .. } => of_host(host),
        }
    }
}
