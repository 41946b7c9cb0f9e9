//! The entry point of every public API call. [`api::Call`] defines the rules for each call.
//!
//! The [`Dispatcher`] records the caller, checks that a reason is given where one is required,
//! proposes changes, and reports an unknown outcome in one uniform way. Queries are answered
//! locally or forwarded: see [`super::routing`]. Handlers only compute their own response.
//!
//! Connections are authenticated earlier, in [`crate::grpc::auth::principal`].

use std::{sync::Arc, time::Duration};

use api::{
    Call, Texts, refusal,
    v1::Warrant,
    warrant::{self, Signed},
};
use model::{
    Revision, Role,
    fleet::{Caller, Mutation, Operator, Refusal, Reply, Request as FleetRequest},
    key::KeyId,
};
use tonic::{Request, Response, Status};

use super::{forwarded::Forwarded, refusals, resolve_release::RecentFetches, staleness::stale};
use crate::{
    cluster::link::LinkError,
    context::Context,
    grpc::{
        auth::{
            audit::{Audit, Subject},
            principal::{PeerAuth, Principal, RemoteEnd},
            recorded_caller, scope, signed_calls,
        },
        backend::Backend,
    },
    membership::handle::Membership,
};

/// Short enough that the caller learns within five seconds that there is no quorum.
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(3500);

/// Authorises, audits and dispatches public API calls. Clones share their state.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    backend: Backend,
    pub(crate) fetches: RecentFetches,
}

/// An incoming call: its message, and everything known about its caller.
#[derive(Debug, Clone)]
pub(crate) struct Incoming<M> {
    pub(crate) call: Call,
    pub(crate) caller: Caller,
    pub(crate) principal: Principal,
    pub(crate) key: Option<KeyId>,
    /// The caller's signature, if any, to present to other agents.
    pub(crate) warrant: Option<Warrant>,
    /// The signed call, if the caller was identified by its signature rather than by its
    /// connection.
    pub(crate) signed: Option<Signed>,
    pub(crate) forwarded: Forwarded,
    pub(crate) audit: Audit,
    pub(crate) message: M,
}

impl<M> Incoming<M> {
    /// Converts the message, and keeps the caller's details.
    pub(crate) fn try_map<T, E>(
        self,
        convert: impl FnOnce(M) -> Result<T, E>,
    ) -> Result<Incoming<T>, E> {
        let Self { call, caller, principal, key, warrant, signed, forwarded, audit, message } =
            self;
        Ok(Incoming {
            call,
            caller,
            principal,
            key,
            warrant,
            signed,
            forwarded,
            audit,
            message: convert(message)?,
        })
    }

    /// Replaces the message.
    pub(crate) fn with_message<T>(self, message: T) -> Incoming<T> {
        let Ok(incoming) = self.try_map(|_| Ok::<_, std::convert::Infallible>(message));
        incoming
    }

    /// Refuses a request that the forwarding agent has altered.
    pub(crate) fn check_unaltered(
        &self,
        is_signed: impl FnOnce(&Signed) -> bool,
    ) -> Result<(), Status> {
        if self.signed.as_ref().is_none_or(is_signed) {
            return Ok(());
        }
        Err(refusal::refused(&Refusal::NotAllowed("the caller signed a different request".into())))
    }

    /// Redacts tokens in a response, unless it goes to another agent, which may need the full URL.
    pub(crate) fn redactor<R: Texts>(&self) -> impl Fn(R) -> R + use<M, R> {
        let is_for_agent = self.forwarded != Forwarded::Direct
            && matches!(
                self.principal,
                Principal::Host(_) | Principal::Plaintext | Principal::Anyone
            );
        move |mut response| {
            if !is_for_agent {
                response.redact();
            }
            response
        }
    }

    /// Checks the caller's role for the additional services that a request names.
    pub(crate) fn check_scope(&self, services: &[&str]) -> Result<(), Status> {
        services.iter().try_for_each(|service| check_role(self, Some(service)))
    }

    /// Whether the caller's role is limited to certain services.
    pub(crate) fn is_limited(&self) -> bool {
        matches!(&self.principal, Principal::Person(person) if !person.services.is_empty())
    }

    /// Validates the operator's reason, and attaches the authenticated caller for the event log.
    pub(crate) fn by(&self, by: Operator) -> Result<Operator, Status> {
        self.check_reason(&by.reason)?;
        Ok(Operator { caller: Some(Box::new(self.caller.clone())), ..by })
    }

    fn check_reason(&self, reason: &str) -> Result<(), Status> {
        if self.call.rules().requires_reason && reason.trim().is_empty() {
            return Err(refusal::refused(&Refusal::ReasonMissing));
        }
        Ok(())
    }
}

impl Dispatcher {
    pub(crate) fn new(backend: Backend) -> Self {
        Self { backend, fetches: RecentFetches::default() }
    }

    pub(crate) fn backend(&self) -> &Backend {
        &self.backend
    }

    pub(crate) fn context(&self) -> &Context {
        self.backend.handle.context()
    }

    /// Fails until this agent is in a cluster.
    pub(crate) fn membership(&self) -> Result<Arc<Membership>, Status> {
        self.backend
            .handle
            .get()
            .ok_or_else(|| refusals::not_formed(&self.backend.forming.borrow()))
    }

    /// Like [`Self::handle_for`], for a call that is not specific to a service.
    pub(crate) async fn handle<M, R, F: Future<Output = Result<R, Status>>>(
        &self,
        call: Call,
        request: Request<M>,
        handler: impl FnOnce(Incoming<M>) -> F,
    ) -> Result<Response<R>, Status> {
        self.handle_for(call, request, |_| None, handler).await
    }

    /// Authorises a call for the service that it names, runs its handler, and writes its audit
    /// line.
    pub(crate) async fn handle_for<M, R, F: Future<Output = Result<R, Status>>>(
        &self,
        call: Call,
        request: Request<M>,
        service: fn(&M) -> Option<&str>,
        handler: impl FnOnce(Incoming<M>) -> F,
    ) -> Result<Response<R>, Status> {
        // Without the message, `identify` is compiled once instead of for each call.
        let (metadata, extensions, message) = request.into_parts();
        let (incoming, verified) =
            self.identify(call, &Request::from_parts(metadata, extensions, ()));
        let incoming = incoming.with_message(message);

        let audit = incoming.audit.clone();
        let result = match verified.and_then(|()| check_role(&incoming, service(&incoming.message)))
        {
            Ok(()) => handler(incoming).await,
            Err(refusal) => Err(refusal),
        };
        audit.finish(None, &result);
        result.map(Response::new)
    }

    /// Identifies the caller. A forwarded call that needs more than the viewer role fails unless
    /// its caller signed it.
    fn identify(&self, call: Call, request: &Request<()>) -> (Incoming<()>, Result<(), Status>) {
        let mut principal = Principal::of(request);
        let forwarded = Forwarded::of(request);
        let rules = call.rules();
        let mut subject = recorded_caller::from_extensions(
            request.extensions(),
            Some(&self.context().settings.agent.host),
        );
        let mut warrant = warrant::from_metadata(request.metadata());
        let mut signed = None;
        let mut verified = Ok(());

        let is_forwarded = forwarded != Forwarded::Direct
            && call.is_forwarded()
            && matches!(principal, Principal::Host(_) | Principal::Plaintext);
        if is_forwarded && call.is_signed() {
            let fleet = self
                .backend
                .handle
                .get()
                .map(|membership| membership.link.node().state().borrow().clone());
            verified = signed_calls::verify_forwarded(
                self.context(),
                &fleet.unwrap_or_default(),
                call,
                &principal,
                warrant.as_ref(),
            )
            .map(|(call, person)| {
                subject = Subject {
                    caller: Caller::new(person.auth_method, &person.name),
                    identity: person.identity.clone(),
                    key: Some(call.key),
                };
                (principal, signed) = (Principal::Person(person), Some(call));
            });
        } else {
            warrant = match request.extensions().get() {
                Some(RemoteEnd { auth: PeerAuth::Certificate(certificate, _), .. }) => {
                    warrant.map(|signed| Warrant { certificates: certificate.chain(), ..signed })
                }
                _ => None,
            };
        }

        let caller = subject.caller.clone();
        let key = subject.key;
        let audit = Audit::new(rules.name, subject, Role::Viewer < rules.role);
        (
            Incoming {
                call,
                caller,
                principal,
                key,
                warrant,
                signed,
                forwarded,
                audit,
                message: (),
            },
            verified,
        )
    }

    /// Proposes the caller's mutation, and audits the result.
    pub(crate) async fn execute(
        &self,
        incoming: Incoming<Mutation>,
    ) -> Result<(Revision, Reply), Status> {
        incoming.check_reason(incoming.message.by().map_or("", |by| &by.reason))?;
        let Incoming { caller, principal, warrant, audit, message, .. } = incoming;
        let mutation = scope::with_rights(message.with_default_caller(|| caller), |service| {
            principal.is_operator_of(service)
        });
        let dispatcher = self.clone();
        // A separate task, so that a caller cannot avoid the audit trail by disconnecting.
        let task = tokio::spawn(async move {
            let result = match dispatcher.check_root(&principal, &mutation) {
                Ok(()) => dispatcher.propose(mutation.clone(), warrant.as_ref()).await,
                Err(refusal) => Err(refusal),
            };
            audit.finish(Some(&mutation), &result);
            result
        });
        task.await.map_err(|error| Status::internal(error.to_string()))?
    }

    /// Restricts root on the Unix socket: it may drain and admit its own host and, if that host is
    /// a voter, lift bans.
    fn check_root(&self, principal: &Principal, mutation: &Mutation) -> Result<(), Status> {
        let this_host = &self.context().settings.agent.host;
        match mutation {
            _ if !matches!(principal, Principal::Root { .. }) => Ok(()),
            Mutation::Request {
                request: FleetRequest::Drain { host } | FleetRequest::Admit { host },
                ..
            } if host == this_host => Ok(()),
            Mutation::LiftBan { .. }
                if self.membership()?.link.voter_hosts().contains(this_host) =>
            {
                Ok(())
            }
            Mutation::LiftBan { .. } => {
                let text =
                    format!("root may lift a ban only on a voter, and {this_host} is not a voter");
                Err(refusal::rejected(text, Some("`deployinator cluster show` lists the voters")))
            }
            _ => principal.check_role(Role::Operator, None),
        }
    }

    /// Builds a call that this agent makes on its own behalf.
    pub(crate) fn internal_call<M>(&self, call: Call, message: M) -> Incoming<M> {
        let host = &self.context().settings.agent.host;
        let caller = Caller::agent(host);
        let principal = Principal::Host(host.clone());
        let audit = Audit::new(
            call.rules().name,
            Subject { caller: caller.clone(), identity: String::new(), key: None },
            false,
        );
        Incoming {
            call,
            caller,
            principal,
            key: None,
            warrant: None,
            signed: None,
            forwarded: Forwarded::Direct,
            audit,
            message,
        }
    }

    /// Proposes a mutation. An error says why it failed, or that it may still take effect.
    pub(crate) async fn propose(
        &self,
        mutation: Mutation,
        warrant: Option<&Warrant>,
    ) -> Result<(Revision, Reply), Status> {
        let membership = self.membership()?;
        let command = membership.link.command(mutation);
        match membership.link.submit_with_warrant(&command, warrant, PROPOSAL_TIMEOUT).await {
            Ok((_, Reply::Refused(refused @ Refusal::NotAllowed(_)))) if warrant.is_none() => {
                let refused = refusal::refused(&refused);
                Err(membership
                    .link
                    .leader()
                    .into_iter()
                    .fold(refused, |refused, leader| refusal::with_redirect(leader, refused)))
            }
            Ok((_, Reply::Refused(refused))) => {
                let fleet = membership.link.node().state().borrow().clone();
                Err(refusals::for_mutation(&fleet, &command.mutation, &refused))
            }
            Ok(committed) => Ok(committed),
            Err(LinkError::AnswerLost { last }) => {
                Err(refusals::answer_lost(&last, &stale(&membership).await))
            }
            Err(error) => Err(refusals::no_quorum(&error.to_string(), &stale(&membership).await)),
        }
    }
}

fn check_role<M>(incoming: &Incoming<M>, service: Option<&str>) -> Result<(), Status> {
    let Incoming { call, principal, forwarded, .. } = incoming;
    match principal {
        // While a fleet switches to TLS, its older agents forward the queries that any host may
        // make.
        Principal::Plaintext
            if *forwarded != Forwarded::Direct && call.is_forwarded() && !call.is_signed() =>
        {
            Ok(())
        }
        // `check_root` checks the request itself.
        Principal::Root { .. }
            if matches!(call, Call::DrainHost | Call::AdmitHost | Call::LiftBan) =>
        {
            Ok(())
        }
        // These calls are never forwarded, so they affect only this host.
        Principal::Root { is_admin: true }
            if matches!(
                call,
                Call::Run
                    | Call::ListRuns
                    | Call::ReadRun
                    | Call::StopRun
                    | Call::ListData
                    | Call::SaveData
                    | Call::RestoreData
            ) =>
        {
            Ok(())
        }
        _ => principal.check_role(call.rules().role, service),
    }
}
