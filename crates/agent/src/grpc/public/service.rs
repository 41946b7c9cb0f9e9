//! The public API, call by call. Any agent takes any call; [the door](super::dispatch) finds out who answers it.

use api::{Call, Operation, Push, Texts, refusal, serve_operations, v1};
use model::{
    HostId, Release, Revision, RolloutId,
    fleet::{Act, Reply, Request as Wanted},
};
use tokio::sync::oneshot;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};
use v1::deployinator_server::Deployinator;

use super::{
    dispatch::{Asked, Dispatcher},
    dry_run, logs, recover,
    resolve_release::check_joined,
    routing::Streamed,
    streams,
};
use crate::cluster::forming::request::FormingRequest;
use crate::grpc::auth::principal::Principal;

type Answer<T> = Result<Response<T>, Status>;

impl Dispatcher {
    /// Has the fleet do what is answered with "done".
    async fn serve(&self, request: Request<Operation>) -> Answer<v1::OperateResponse> {
        self.handle_for(request.get_ref().call(), request, Operation::service, |asked| async {
            let asked = asked.read(Act::try_from)?;
            match &asked.message {
                Act::RequireTls { required, .. } => self.check_all_have_tls(*required).await?,
                Act::Ban { ban, .. } => self.check_enforceable(ban).await?,
                _ => (),
            }
            self.check_readable(&asked.message).await?;
            self.check_signature(&asked.message).await?;
            let (revision, _) = self.carry_out(asked).await?;
            Ok(v1::OperateResponse { revision: revision.0 })
        })
        .await
    }

    /// Refuses what older agents could not read. The leader checks what other agents propose, but not its own proposals.
    async fn check_readable(&self, act: &Act) -> Result<(), Status> {
        let Some((what, level)) = act.needs() else { return Ok(()) };
        let membership = self.membership()?;
        if membership.link.has_replica() {
            let fleet = membership.link.node().state().borrow().clone();
            return fleet.check_readable(act).map_err(|refused| refusal::refused(&refused));
        }
        if self.ask_cluster(self.own(Call::ClusterShow, v1::ClusterShowRequest {})).await?.fleet_level < level
        {
            // An older leader could not even say why it refuses.
            let next = "upgrade all agents; `deployinator cluster show` has their levels";
            return Err(refusal::rejected(format!("{what} need fleet level {level}"), Some(next)));
        }
        Ok(())
    }

    /// A host without TLS would be cut off, and an agent of the first release could not read the entry.
    async fn check_all_have_tls(&self, required: bool) -> Result<(), Status> {
        if required {
            let cluster = self.ask_cluster(self.own(Call::ClusterShow, v1::ClusterShowRequest {})).await?;
            let mut without =
                self.ask_status(self.own(Call::Status, v1::StatusRequest::default())).await?.plaintext;
            let unheard = cluster.hosts.into_iter().filter(|host| host.quiet_ms.is_none());
            without.extend(unheard.map(|host| host.host).chain(cluster.silent));
            without.extend(
                self.context().trust.is_none().then(|| self.context().settings.agent.host.to_string()),
            );
            without.sort();
            without.dedup();
            if !without.is_empty() {
                let text = format!("{} could be cut off: not heard over TLS", without.join(", "));
                let next = "set transport.tls there and restart the agent, or `deployinator hosts remove HOST --reason WHY` for one that is gone";
                return Err(refusal::rejected(text, Some(next)));
            }
        }
        // The leader checks the level of what others propose, but not of its own proposals.
        let link = &self.membership()?.link;
        let checked = if link.is_member() { link.node().state().borrow().check_knows_keys() } else { Ok(()) };
        checked.map_err(|refused| refusal::refused(&refused))
    }

    /// Has the fleet begin a rollout.
    async fn begin(&self, asked: Asked<Act>, release: Option<Release>) -> Result<v1::PushResponse, Status> {
        self.check_readable(&asked.message).await?;
        let (_, reply) = self.carry_out(asked).await?;
        let (rollout, joined) = match reply {
            Reply::Accepted(rollout) => (rollout, false),
            Reply::Joined(rollout) => (rollout, true),
            other => return Err(Status::internal(format!("unexpected reply {other:?}"))),
        };
        // A rollout is named by the log entry that made it: everything of it comes after the entry before.
        let after = Some(v1::Cursor::end_of(Revision(rollout.0.saturating_sub(1))));
        let release = release.map(Into::into);
        Ok(v1::PushResponse { rollout: rollout.0, joined, release, after })
    }

    async fn begin_push(&self, asked: Asked<v1::PushRequest>) -> Result<v1::PushResponse, Status> {
        let asked = asked.read(Push::try_from)?;
        let release = self.named(&asked, &asked.message).await?;
        let Push { service, policy, by, provenance, .. } = asked.message.clone();
        let request = Wanted::Push { release: release.clone(), policy, provenance };
        let act = Act::Ask { service: service.clone(), by, request };
        let begun = self.begin(asked.with(act), Some(release.clone())).await?;
        if begun.joined {
            check_joined(&*self.membership()?, &service, RolloutId(begun.rollout), &release)?;
        }
        Ok(begun)
    }

    async fn bootstrap(
        &self,
        asked: Asked<v1::ClusterBootstrapRequest>,
    ) -> Result<v1::ClusterBootstrapResponse, Status> {
        asked.audit.announce();
        let v1::ClusterBootstrapRequest { without, by } = asked.message.clone();
        let by = api::asker(by)?;
        // Without anybody it only has this agent ask the others again.
        let by = if without.is_empty() { by } else { asked.by(by)? };
        let named = |host: &String| {
            host.parse::<HostId>().map_err(|error| refusal::rejected(error.to_string(), None))
        };
        let without = without.iter().map(named).collect::<Result<_, _>>()?;
        let (done, answer) = oneshot::channel();
        let stopping = || Status::unavailable("this agent is stopping");
        let request = FormingRequest::Bootstrap(without, by.reason, done);
        self.backend().requests.send(request).await.map_err(|_| stopping())?;
        let answer = answer.await.map_err(|_| stopping())?;
        answer.map_err(|why| refusal::rejected(why, None))?;
        Ok(v1::ClusterBootstrapResponse {})
    }

    fn identity_of<M>(&self, asked: Asked<M>) -> v1::WhoAmIResponse {
        let Asked { who, caller, key, .. } = asked;
        let services = if let Principal::Person(person) = &who { Some(&person.services) } else { None };
        let agent_key = self.context().trust.as_ref().and_then(|trust| trust.credentials.own_key());
        v1::WhoAmIResponse {
            name: caller.name,
            known_by: caller.known_by,
            role: who.role().to_string(),
            answered_by: self.context().settings.agent.host.to_string(),
            services: services.into_iter().flatten().map(ToString::to_string).collect(),
            identity: who.identity(),
            agent_key: agent_key.map(String::from).unwrap_or_default(),
            key: key.map(String::from).unwrap_or_default(),
        }
    }
}

/// Answers without the tokens in addresses.
async fn redacted<M, R: Texts, F: Future<Output = Result<R, Status>>>(
    asked: Asked<M>,
    answer: impl FnOnce(Asked<M>) -> F,
) -> Result<R, Status> {
    let redact = asked.redactor();
    answer(asked).await.map(redact)
}

/// The same for each message of a stream.
async fn each_redacted<M: 'static, R: Texts + 'static, F: Future<Output = Result<Streamed<R>, Status>>>(
    asked: Asked<M>,
    answer: impl FnOnce(Asked<M>) -> F,
) -> Result<Streamed<R>, Status> {
    let redact = asked.redactor();
    Ok(Box::pin(answer(asked).await?.map(move |message| message.map(&redact))))
}

#[tonic::async_trait]
impl Deployinator for Dispatcher {
    async fn push(&self, request: Request<v1::PushRequest>) -> Answer<v1::PushResponse> {
        let answer = |asked| redacted(asked, |asked| self.begin_push(asked));
        self.handle_for(Call::Push, request, |it| Some(&it.service), answer).await
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> Answer<v1::FetchResponse> {
        self.handle_for(Call::Fetch, request, |it| Some(&it.service), |asked| self.prefetch(asked)).await
    }

    async fn preview_push(
        &self,
        request: Request<v1::PreviewPushRequest>,
    ) -> Answer<v1::PreviewPushResponse> {
        let answer = |asked| redacted(asked, |asked| dry_run::push(self, asked));
        self.handle_for(Call::PreviewPush, request, |it| Some(&it.service), answer).await
    }

    async fn statement(&self, request: Request<v1::StatementRequest>) -> Answer<v1::StatementResponse> {
        self.handle(Call::Statement, request, |asked| self.what_to_sign(asked.message)).await
    }

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> Answer<v1::PushResponse> {
        let answer = |asked: Asked<_>| async { self.begin(asked.read(Act::try_from)?, None).await };
        self.handle_for(Call::Rollback, request, |it| Some(&it.service), answer).await
    }

    async fn restart(&self, request: Request<v1::RestartRequest>) -> Answer<v1::PushResponse> {
        let answer = |asked: Asked<_>| async { self.begin(asked.read(Act::try_from)?, None).await };
        self.handle_for(Call::Restart, request, |it| Some(&it.service), answer).await
    }

    type WatchStream = Streamed<v1::WatchResponse>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Answer<Self::WatchStream> {
        self.handle(Call::Watch, request, |asked| each_redacted(asked, |asked| streams::watch(self, asked)))
            .await
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Answer<v1::StatusResponse> {
        self.handle(Call::Status, request, |asked| redacted(asked, |asked| self.ask_status(asked))).await
    }

    async fn history(&self, request: Request<v1::HistoryRequest>) -> Answer<v1::HistoryResponse> {
        self.handle(Call::History, request, |asked| redacted(asked, |asked| self.ask_history(asked))).await
    }

    type EventsStream = Streamed<v1::EventsResponse>;

    async fn events(&self, request: Request<v1::EventsRequest>) -> Answer<Self::EventsStream> {
        self.handle(Call::Events, request, |asked| each_redacted(asked, |asked| streams::events(self, asked)))
            .await
    }

    type LogsStream = Streamed<v1::LogsResponse>;

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Answer<Self::LogsStream> {
        self.handle(Call::Logs, request, |asked| logs::all_hosts(self, asked.message)).await
    }

    api::operations!(serve_operations);

    async fn list_bans(&self, request: Request<v1::ListBansRequest>) -> Answer<v1::ListBansResponse> {
        self.handle(Call::ListBans, request, |asked| self.ask_bans(asked)).await
    }

    async fn cluster_bootstrap(
        &self,
        request: Request<v1::ClusterBootstrapRequest>,
    ) -> Answer<v1::ClusterBootstrapResponse> {
        self.handle(Call::ClusterBootstrap, request, |asked| self.bootstrap(asked)).await
    }

    type ClusterBackupStream = Streamed<v1::ClusterBackupResponse>;

    async fn cluster_backup(
        &self,
        request: Request<v1::ClusterBackupRequest>,
    ) -> Answer<Self::ClusterBackupStream> {
        self.handle(Call::ClusterBackup, request, |asked| self.ask_backup(asked)).await
    }

    async fn cluster_recover(
        &self,
        request: Request<Streaming<v1::ClusterRecoverRequest>>,
    ) -> Answer<v1::ClusterRecoverResponse> {
        self.handle(Call::ClusterRecover, request, |asked| recover::recover(self, asked)).await
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Answer<v1::WhoAmIResponse> {
        self.handle(Call::WhoAmI, request, |asked| async { Ok(self.identity_of(asked)) }).await
    }

    async fn cluster_show(
        &self,
        request: Request<v1::ClusterShowRequest>,
    ) -> Answer<v1::ClusterShowResponse> {
        self.handle(Call::ClusterShow, request, |asked| redacted(asked, |asked| self.ask_cluster(asked)))
            .await
    }
}
