//! Who says what: a host speaks of itself, the leader plans, and an agent that took a call says who made it.
//!
//! The leader checks what other agents propose. Replicas do not: what is in the log was let in.

use crate::fleet::{Act, Caller, Command, Evidence, Fleet, Operator, Refusal, Report, Rights};

/// The level from which on the fleet remembers who made a call, and no agent passes a call on without saying it.
const KNOWS_CALLERS: u32 = 2;

impl Fleet {
    /// What is remembered of whoever asks.
    pub(in crate::fleet) fn recorded(&self, by: &Operator) -> Operator {
        let caller = by.caller.clone().filter(|_| KNOWS_CALLERS <= self.level);
        let caller = caller.map(|caller| Box::new(Caller { ticket: None, ..*caller }));
        Operator { caller, rights: Rights::default(), ..by.clone() }
    }

    /// Whether an agent that does not lead may propose this.
    ///
    /// # Errors
    /// Whose it is to say. Agents of the first release pass calls on as if they were their own, so that it is no error while one may be there.
    pub fn check_proposer(&self, command: &Command) -> Result<(), Refusal> {
        self.check_readable(&command.act)?;
        if let Act::Key(_) | Act::RequireTls { .. } = command.act {
            self.check_knows_keys()?;
        }
        if self.level < KNOWS_CALLERS {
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
