//! The one door: every call of people and tools comes in here, and [`api::Call`] says what holds for it.
//!
//! The door notes who asks, sees to it that a reason is there where one is owed, has the fleet do what was asked, and says in one way that it may
//! still be done. Questions are answered here or passed on: see `route`. What is behind the door only knows its own answer.
//!
//! Absent on purpose: who is at the other end of a connection. `who` finds that out.

use std::{sync::Arc, time::Duration};

use api::{
    Call, Texts, refusal,
    v1::Warrant,
    warrant::{self, Signed},
};
use model::{
    Revision, Role,
    fleet::{Act, Caller, Operator, Refusal, Reply, Request as Wanted},
    key::KeyId,
};
use tonic::{Request, Response, Status};

use super::{forwarded::Forwarded, refusals, resolve_release::RecentFetches, staleness::stale};
use crate::grpc::{
    auth::{
        audit::{Audit, Subject},
        principal::{Presented, Principal, RemoteEnd},
        recorded_caller, signed_calls,
    },
    backend::Backend,
};
use crate::{
    cluster::link::LinkError,
    context::{Context, Membership},
};

/// Longest wait for a proposal: within five seconds the caller knows that there is no quorum.
const PROPOSAL: Duration = Duration::from_millis(3500);

/// The door of this agent. Clones are the same one.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    backend: Backend,
    pub(crate) fetches: RecentFetches,
}

/// A call that was let in.
#[derive(Debug, Clone)]
pub(crate) struct Asked<M> {
    pub(crate) call: Call,
    pub(crate) caller: Caller,
    pub(crate) who: Principal,
    pub(crate) key: Option<KeyId>,
    /// What another agent is shown, where the caller has signed the call.
    pub(crate) warrant: Option<Warrant>,
    /// What the caller has signed, if it is known by that and not by its connection.
    pub(crate) signed: Option<Signed>,
    pub(crate) passed: Forwarded,
    pub(crate) audit: Audit,
    pub(crate) message: M,
}

impl<M> Asked<M> {
    /// Reads the message. What is read keeps who made the call.
    pub(crate) fn read<T, E>(self, read: impl FnOnce(M) -> Result<T, E>) -> Result<Asked<T>, E> {
        let Self { call, caller, who, key, warrant, signed, passed, audit, message } = self;
        Ok(Asked { call, caller, who, key, warrant, signed, passed, audit, message: read(message)? })
    }

    /// The same call with what became of its message.
    pub(crate) fn with<T>(self, message: T) -> Asked<T> {
        let Ok(asked) = self.read(|_| Ok::<_, std::convert::Infallible>(message));
        asked
    }

    /// Refuses a request that the forwarding agent has altered.
    pub(crate) fn check_unaltered(&self, is_signed: impl FnOnce(&Signed) -> bool) -> Result<(), Status> {
        if self.signed.as_ref().is_none_or(is_signed) {
            return Ok(());
        }
        Err(refusal::refused(&Refusal::NotAllowed("the caller has signed another request".into())))
    }

    /// Hides tokens in an answer, unless it goes to another agent, which may need the whole address.
    pub(crate) fn redactor<R: Texts>(&self) -> impl Fn(R) -> R + use<M, R> {
        let is_for_agent = self.passed != Forwarded::Not
            && matches!(self.who, Principal::Host(_) | Principal::Plaintext | Principal::Anyone);
        move |mut answer| {
            if !is_for_agent {
                answer.redact();
            }
            answer
        }
    }

    /// Whether the caller's role is for some services only.
    pub(crate) fn is_limited(&self) -> bool {
        matches!(&self.who, Principal::Person(person) if !person.services.is_empty())
    }

    /// Who asks, for the record, and why.
    pub(crate) fn by(&self, by: Operator) -> Result<Operator, Status> {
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

impl Dispatcher {
    /// Of this agent.
    pub(crate) fn new(backend: Backend) -> Self {
        Self { backend, fetches: RecentFetches::default() }
    }

    pub(crate) fn backend(&self) -> &Backend {
        &self.backend
    }

    pub(crate) fn context(&self) -> &Context {
        self.backend.handle.context()
    }

    /// What an agent has once it is in a cluster.
    pub(crate) fn membership(&self) -> Result<Arc<Membership>, Status> {
        self.backend.handle.get().ok_or_else(|| refusals::not_formed(&self.backend.forming.borrow()))
    }

    /// Answers a call that is about no one service, if its caller may make it.
    pub(crate) async fn handle<M, R, F: Future<Output = Result<R, Status>>>(
        &self,
        call: Call,
        request: Request<M>,
        answer: impl FnOnce(Asked<M>) -> F,
    ) -> Result<Response<R>, Status> {
        self.handle_for(call, request, |_| None, answer).await
    }

    /// Answers a call, if its caller may make it about the service that it names, and writes its audit line.
    pub(crate) async fn handle_for<M, R, F: Future<Output = Result<R, Status>>>(
        &self,
        call: Call,
        request: Request<M>,
        service: fn(&M) -> Option<&str>,
        answer: impl FnOnce(Asked<M>) -> F,
    ) -> Result<Response<R>, Status> {
        let (asked, proven) = self.identify(call, request);
        let audit = asked.audit.clone();
        let answered = match proven.and_then(|()| check_role(&asked, service(&asked.message))) {
            Ok(()) => answer(asked).await,
            Err(refusal) => Err(refusal),
        };
        audit.end(None, &answered);
        answered.map(Response::new)
    }

    /// Finds out whose call it is. A forwarded call that needs more than a viewer fails unless its caller has signed it.
    fn identify<M>(&self, call: Call, request: Request<M>) -> (Asked<M>, Result<(), Status>) {
        let (mut who, passed, rules) = (Principal::of(&request), Forwarded::of(&request), call.rules());
        let mut subject =
            recorded_caller::of(request.extensions(), Some(&self.context().settings.agent.host));
        let (mut warrant, mut signed, mut proven) = (warrant::of(request.metadata()), None, Ok(()));
        let is_forwarded = passed != Forwarded::Not
            && call.is_forwarded()
            && matches!(who, Principal::Host(_) | Principal::Plaintext);
        if is_forwarded && call.is_signed() {
            let fleet =
                self.backend.handle.get().map(|membership| membership.link.node().state().borrow().clone());
            proven = signed_calls::forwarded(
                self.context(),
                &fleet.unwrap_or_default(),
                call,
                &who,
                warrant.as_ref(),
            )
            .map(|(call, person)| {
                subject = Subject {
                    caller: Caller::new(person.known_by, &person.name),
                    identity: person.identity.clone(),
                    key: Some(call.key),
                };
                (who, signed) = (Principal::Person(person), Some(call));
            });
        } else {
            warrant = match request.extensions().get() {
                Some(RemoteEnd { presented: Presented::Certificate(shown, _), .. }) => {
                    warrant.map(|signed| Warrant { certificates: shown.chain(), ..signed })
                }
                _ => None,
            };
        }
        let (caller, key) = (subject.caller.clone(), subject.key);
        let audit = Audit::new(rules.name, subject, Role::Viewer < rules.role);
        (
            Asked { call, caller, who, key, warrant, signed, passed, audit, message: request.into_inner() },
            proven,
        )
    }

    /// Has the fleet do what a caller asks for, and writes down what came of it.
    pub(crate) async fn carry_out(&self, asked: Asked<Act>) -> Result<(Revision, Reply), Status> {
        asked.check_reason(asked.message.by().map_or("", |by| &by.reason))?;
        let Asked { caller, who, warrant, audit, message, .. } = asked;
        let (door, act) = (self.clone(), message.asked_by(|| caller));
        // A caller who hangs up does not get out of the audit trail by that.
        let done = tokio::spawn(async move {
            let done = match door.check_root(&who, &act) {
                Ok(()) => door.propose(act.clone(), warrant.as_ref()).await,
                Err(refusal) => Err(refusal),
            };
            audit.end(Some(&act), &done);
            done
        });
        done.await.map_err(|ended| Status::internal(ended.to_string()))?
    }

    /// Root's socket may drain and admit its own host, and on a voter lift a ban.
    fn check_root(&self, who: &Principal, act: &Act) -> Result<(), Status> {
        let own = &self.context().settings.agent.host;
        match act {
            _ if *who != Principal::Root => Ok(()),
            Act::Ask { request: Wanted::Drain { host } | Wanted::Admit { host }, .. } if host == own => {
                Ok(())
            }
            Act::LiftBan { .. } if self.membership()?.link.voter_hosts().contains(own) => Ok(()),
            Act::LiftBan { .. } => {
                let text = format!("root may lift a ban only on a voter, and {own} is none");
                Err(refusal::rejected(text, Some("`deployinator cluster show` names the voters")))
            }
            _ => who.check_role(Role::Operator, None),
        }
    }

    /// What this agent wants to know itself.
    pub(crate) fn own<M>(&self, call: Call, message: M) -> Asked<M> {
        let host = &self.context().settings.agent.host;
        let (caller, who) = (Caller::agent(host), Principal::Host(host.clone()));
        let audit = Audit::new(
            call.rules().name,
            Subject { caller: caller.clone(), identity: String::new(), key: None },
            false,
        );
        Asked {
            call,
            caller,
            who,
            key: None,
            warrant: None,
            signed: None,
            passed: Forwarded::Not,
            audit,
            message,
        }
    }

    /// Has the fleet do it, or says why not; also that it may still be done.
    pub(crate) async fn propose(
        &self,
        act: Act,
        warrant: Option<&Warrant>,
    ) -> Result<(Revision, Reply), Status> {
        let membership = self.membership()?;
        let service = if let Act::Ask { service, .. } = &act { Some(service.clone()) } else { None };
        match membership.link.submit_for(&membership.link.command(act), warrant, PROPOSAL).await {
            Ok((_, Reply::Refused(refused @ Refusal::NotAllowed(_)))) if warrant.is_none() => {
                let refused = refusal::refused(&refused);
                Err(membership
                    .link
                    .leader()
                    .into_iter()
                    .fold(refused, |refused, leader| refusal::asking(leader, refused)))
            }
            Ok((_, Reply::Refused(refused))) => Err(match service {
                Some(service) => refusal::refused_of(&service, &refused),
                None => refusal::refused(&refused),
            }),
            Ok(done) => Ok(done),
            Err(LinkError::AnswerLost { last }) => {
                Err(refusals::answer_lost(&last, &stale(&membership).await))
            }
            Err(error) => Err(refusals::no_quorum(&error.to_string(), &stale(&membership).await)),
        }
    }
}

fn check_role<M>(asked: &Asked<M>, service: Option<&str>) -> Result<(), Status> {
    let Asked { call, who, passed, .. } = asked;
    match who {
        // While a fleet goes over to TLS, its older agents forward what any host may see.
        Principal::Plaintext if *passed != Forwarded::Not && call.is_forwarded() && !call.is_signed() => {
            Ok(())
        }
        // `check_root` looks at the request.
        Principal::Root if matches!(call, Call::DrainHost | Call::AdmitHost | Call::LiftBan) => Ok(()),
        _ => who.check_role(call.rules().role, service),
    }
}
