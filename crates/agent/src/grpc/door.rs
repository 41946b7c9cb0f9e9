//! The one door: every call of people and tools comes in here, and [`api::Call`] says what holds for it.
//!
//! The door notes who asks, sees to it that a reason is there where one is owed, has the fleet do what was asked, and says in one way that it may
//! still be done. Questions are answered here or passed on: see `route`. What is behind the door only knows its own answer.
//!
//! Absent on purpose: who is at the other end of a connection. `who` finds that out.

use std::{sync::Arc, time::Duration};

use api::{Call, calls::Repeat, refusal, v1::Warrant, warrant};
use model::{
    Revision, Role,
    fleet::{Act, Caller, Operator, Refusal, Reply, Request as Wanted},
};
use tonic::{Request, Status};

use super::{
    audit,
    backend::Backend,
    caller,
    forwarded::Forwarded,
    refusals,
    stale::stale,
    who::{End, Showed, Who},
};
use crate::{
    core::{Core, Parts},
    link::LinkError,
};

/// Longest wait for a proposal: within five seconds the caller knows that there is no quorum.
const PROPOSAL: Duration = Duration::from_millis(3500);

/// The door of this agent. Clones are the same one.
#[derive(Clone)]
pub struct Door {
    backend: Backend,
}

/// A call that was let in.
#[derive(Debug, Clone)]
pub(super) struct Asked<M> {
    pub(super) call: Call,
    pub(super) caller: Caller,
    pub(super) who: Who,
    /// What the leader is shown, where the caller has signed the call.
    pub(super) warrant: Option<Warrant>,
    pub(super) passed: Forwarded,
    pub(super) message: M,
}

impl<M> Asked<M> {
    /// Reads the message. What is read keeps who made the call.
    pub(super) fn read<T, E>(self, read: impl FnOnce(M) -> Result<T, E>) -> Result<Asked<T>, E> {
        let Self { call, caller, who, warrant, passed, message } = self;
        Ok(Asked { call, caller, who, warrant, passed, message: read(message)? })
    }

    /// The same call with what became of its message.
    pub(super) fn with<T>(self, message: T) -> Asked<T> {
        let Self { call, caller, who, warrant, passed, .. } = self;
        Asked { call, caller, who, warrant, passed, message }
    }

    /// Writes down a refusal that comes before anything is proposed.
    pub(super) fn audited<T>(&self, checked: Result<T, Status>) -> Result<T, Status> {
        if checked.is_err() {
            audit::note(
                self.call.rules().name,
                &self.caller,
                &self.who.identity(),
                None,
                &result(&checked, ""),
            );
        }
        checked
    }

    /// Who asks, for the record, and why.
    pub(super) fn by(&self, by: Operator) -> Result<Operator, Status> {
        self.check_reason(&by.reason)?;
        Ok(Operator { caller: Some(Box::new(self.caller.clone())), ..by })
    }

    fn check_reason(&self, reason: &str) -> Result<(), Status> {
        if self.call.rules().owes_reason && reason.trim().is_empty() {
            return Err(refusal::refused(&Refusal::ReasonMissing));
        }
        Ok(())
    }
}

impl Door {
    /// Of this agent.
    #[must_use]
    pub fn new(backend: Backend) -> Self {
        Self { backend }
    }

    pub(super) fn backend(&self) -> &Backend {
        &self.backend
    }

    pub(super) fn parts(&self) -> &Parts {
        self.backend.cell.parts()
    }

    /// What an agent has once it is in a cluster.
    pub(super) fn core(&self) -> Result<Arc<Core>, Status> {
        self.backend.cell.get().ok_or_else(|| refusals::not_formed(&self.backend.forming.borrow()))
    }

    /// Lets a call in that is about no one service, if its caller may make it.
    pub(super) fn open<M>(&self, call: Call, request: Request<M>) -> Result<Asked<M>, Status> {
        self.open_for(call, request, |_| None)
    }

    /// Lets a call in, if its caller may make it about the service that it names.
    pub(super) fn open_for<M>(
        &self,
        call: Call,
        request: Request<M>,
        service: fn(&M) -> Option<&str>,
    ) -> Result<Asked<M>, Status> {
        let (who, passed, rules) = (Who::of(&request), Forwarded::of(&request), call.rules());
        let caller = caller::of(call, &request, &self.parts().settings.agent.host);
        let allowed = match &who {
            // Questions, and a recovery: that is refused while a majority answers.
            Who::Host(_) | Who::Plaintext if caller::is_passed_on(call, passed) => Ok(()),
            // Which host it names is looked at in `carry_out`.
            Who::Root if matches!(call, Call::DrainHost | Call::AdmitHost) => Ok(()),
            _ => who.check_role(rules.role, service(request.get_ref())),
        };
        // What becomes an entry of the log is written down with its result.
        if rules.repeat != Repeat::Question && (allowed.is_err() || !call.is_signed()) {
            audit::note(rules.name, &caller, &who.identity(), None, &result(&allowed, "allowed"));
        }
        allowed?;
        let warrant = match request.extensions().get() {
            Some(End { showed: Showed::Certificate(shown, _), .. }) => warrant::of(request.metadata())
                .map(|signed| Warrant { certificates: shown.chain(), ..signed }),
            _ => None,
        };
        Ok(Asked { call, caller, who, warrant, passed, message: request.into_inner() })
    }

    /// Has the fleet do what a caller asks for, and writes down what came of it.
    pub(super) async fn carry_out(&self, asked: Asked<Act>) -> Result<(Revision, Reply), Status> {
        asked.check_reason(asked.message.by().map_or("", |by| &by.reason))?;
        let Asked { call, caller, who, warrant, message, .. } = asked;
        let (door, act) = (self.clone(), message.asked_by(|| caller.clone()));
        // A caller who hangs up does not get out of the audit trail by that.
        let done = tokio::spawn(async move {
            let done = match door.check_own(&who, &act) {
                Ok(()) => door.propose(act.clone(), warrant.as_ref()).await,
                Err(refusal) => Err(refusal),
            };
            audit::note(call.rules().name, &caller, &who.identity(), Some(&act), &result(&done, "done"));
            done
        });
        done.await.map_err(|ended| Status::internal(ended.to_string()))?
    }

    /// Root on one host is nobody on the others.
    fn check_own(&self, who: &Who, act: &Act) -> Result<(), Status> {
        let own = &self.parts().settings.agent.host;
        match act {
            Act::Ask { request: Wanted::Drain { host } | Wanted::Admit { host }, .. }
            | Act::DrainHost { host, .. }
                if *who == Who::Root && host != own =>
            {
                who.check_role(Role::Operator, None)
            }
            _ => Ok(()),
        }
    }

    /// What this agent wants to know itself.
    pub(super) fn own<M>(&self, call: Call, message: M) -> Asked<M> {
        let caller = Caller::agent(&self.parts().settings.agent.host);
        Asked {
            call,
            caller,
            who: Who::Host(self.parts().settings.agent.host.clone()),
            warrant: None,
            passed: Forwarded::Not,
            message,
        }
    }

    /// Has the fleet do it, or says why not; also that it may still be done.
    pub(super) async fn propose(
        &self,
        act: Act,
        warrant: Option<&Warrant>,
    ) -> Result<(Revision, Reply), Status> {
        let core = self.core()?;
        let service = if let Act::Ask { service, .. } = &act { Some(service.clone()) } else { None };
        match core.link.submit_for(&core.link.command(act), warrant, PROPOSAL).await {
            Ok((_, Reply::Refused(refused))) => Err(match service {
                Some(service) => refusal::refused_of(&service, &refused),
                None => refusal::refused(&refused),
            }),
            Ok(done) => Ok(done),
            Err(LinkError::AnswerLost { last }) => Err(refusals::answer_lost(&last, &stale(&core).await)),
            Err(error) => Err(refusals::no_quorum(&error.to_string(), &stale(&core).await)),
        }
    }
}

fn result<T>(ended: &Result<T, Status>, good: &str) -> String {
    match ended {
        Ok(_) => good.into(),
        Err(status) if refusal::is_unsure(status) => format!("unknown: {}", status.message()),
        Err(status) => format!("refused: {}", status.message()),
    }
}
