//! The public API, call by call. Any agent takes any call; [the door](super::door) finds out who answers it.

use std::time::Duration;

use api::{Call, Operation, Push, refusal, serve_operations, v1};
use model::{
    HostId, Release, Revision, RolloutId,
    fleet::{Act, Reply, Request as Wanted},
};
use ports::ReleaseStore as _;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status, Streaming};
use v1::deployinator_server::Deployinator;

use super::{
    door::{Asked, Door},
    logs, preview, recover, refusals,
    releases::{check_declared, check_joined},
    route::Streamed,
    streams,
    who::Who,
};
use crate::forming::request::FormingRequest;

/// Longest wait for an archive before its caller is told how far it is.
const FETCH: Duration = Duration::from_secs(1);

type Answer<T> = Result<Response<T>, Status>;

impl Door {
    /// Has the fleet do what is answered with "done".
    async fn serve(&self, request: Request<Operation>) -> Answer<v1::OperateResponse> {
        let asked =
            self.open_for(request.get_ref().call(), request, Operation::service)?.read(Act::try_from)?;
        if let Act::RequireTls { required, .. } = asked.message {
            asked.audited(self.check_all_have_tls(required).await)?;
        }
        asked.audited(self.check_readable(&asked.message).await)?;
        asked.audited(self.check_signature(&asked.message).await)?;
        let (revision, _) = self.carry_out(asked).await?;
        Ok(Response::new(v1::OperateResponse { revision: revision.0 }))
    }

    /// Refuses what older agents could not read. The leader checks what other agents propose, but not its own proposals.
    async fn check_readable(&self, act: &Act) -> Result<(), Status> {
        let Some((what, level)) = act.needs() else { return Ok(()) };
        let core = self.core()?;
        if core.link.has_replica() {
            let fleet = core.link.node().state().borrow().clone();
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
            without
                .extend(self.parts().trust.is_none().then(|| self.parts().settings.agent.host.to_string()));
            without.sort();
            without.dedup();
            if !without.is_empty() {
                let text = format!("{} could be cut off: not heard over TLS", without.join(", "));
                let next = "set transport.tls there and restart the agent, or `deployinator hosts remove HOST --reason WHY` for one that is gone";
                return Err(refusal::rejected(text, Some(next)));
            }
        }
        // The leader checks the level of what others propose, but not of its own proposals.
        let link = &self.core()?.link;
        let checked = if link.is_member() { link.node().state().borrow().check_knows_keys() } else { Ok(()) };
        checked.map_err(|refused| refusal::refused(&refused))
    }

    /// Has the fleet begin a rollout.
    async fn begin(&self, asked: Asked<Act>, release: Option<Release>) -> Answer<v1::PushResponse> {
        asked.audited(self.check_readable(&asked.message).await)?;
        let (_, reply) = self.carry_out(asked).await?;
        let (rollout, joined) = match reply {
            Reply::Accepted(rollout) => (rollout, false),
            Reply::Joined(rollout) => (rollout, true),
            other => return Err(Status::internal(format!("unexpected reply {other:?}"))),
        };
        // A rollout is named by the log entry that made it: everything of it comes after the entry before.
        let after = Some(v1::Cursor::end_of(Revision(rollout.0.saturating_sub(1))));
        let release = release.map(Into::into);
        Ok(Response::new(v1::PushResponse { rollout: rollout.0, joined, release, after }))
    }
}

#[tonic::async_trait]
impl Deployinator for Door {
    async fn push(&self, request: Request<v1::PushRequest>) -> Answer<v1::PushResponse> {
        let asked = self.open_for(Call::Push, request, |it| Some(&it.service))?.read(Push::try_from)?;
        let core = self.core()?;
        asked.audited(check_declared(&core, &asked.message))?;
        let Push { service, source, policy, by, provenance } = asked.message.clone();
        let release = asked.audited(self.named(&service, &source).await)?;
        let request = Wanted::Push { release: release.clone(), policy, provenance };
        let act = Act::Ask { service: service.clone(), by, request };
        let begun = self.begin(asked.with(act), Some(release.clone())).await?;
        if begun.get_ref().joined {
            check_joined(&core, &service, RolloutId(begun.get_ref().rollout), &release)?;
        }
        Ok(begun)
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> Answer<v1::FetchResponse> {
        let v1::FetchRequest { service, source } =
            self.open_for(Call::Fetch, request, |it| Some(&it.service))?.message;
        let push = Push::try_from(v1::PushRequest { service, source, ..Default::default() })?;
        check_declared(&*self.core()?, &push)?;
        let so_far = self.parts().store.prepare(&push.source, FETCH).await;
        let so_far = so_far.map_err(|error| refusals::not_a_release(&error))?;
        let fetched = so_far.map(|so_far| v1::Fetched { bytes_done: so_far.bytes_done, bytes: so_far.bytes });
        Ok(Response::new(v1::FetchResponse { fetched }))
    }

    async fn preview_push(
        &self,
        request: Request<v1::PreviewPushRequest>,
    ) -> Answer<v1::PreviewPushResponse> {
        let asked = self.open_for(Call::PreviewPush, request, |it| Some(&it.service))?;
        preview::push(self, asked).await.map(Response::new)
    }

    async fn statement(&self, request: Request<v1::StatementRequest>) -> Answer<v1::StatementResponse> {
        self.what_to_sign(self.open(Call::Statement, request)?.message).await.map(Response::new)
    }

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> Answer<v1::PushResponse> {
        self.begin(self.open_for(Call::Rollback, request, |it| Some(&it.service))?.read(Act::try_from)?, None)
            .await
    }

    async fn restart(&self, request: Request<v1::RestartRequest>) -> Answer<v1::PushResponse> {
        self.begin(self.open_for(Call::Restart, request, |it| Some(&it.service))?.read(Act::try_from)?, None)
            .await
    }

    type WatchStream = Streamed<v1::WatchResponse>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Answer<Self::WatchStream> {
        let asked = self.open(Call::Watch, request)?;
        streams::watch(self, asked).await.map(Response::new)
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Answer<v1::StatusResponse> {
        self.ask_status(self.open(Call::Status, request)?).await.map(Response::new)
    }

    async fn history(&self, request: Request<v1::HistoryRequest>) -> Answer<v1::HistoryResponse> {
        self.ask_history(self.open(Call::History, request)?).await.map(Response::new)
    }

    type EventsStream = Streamed<v1::EventsResponse>;

    async fn events(&self, request: Request<v1::EventsRequest>) -> Answer<Self::EventsStream> {
        let asked = self.open(Call::Events, request)?;
        streams::events(self, asked).await.map(Response::new)
    }

    type LogsStream = Streamed<v1::LogsResponse>;

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Answer<Self::LogsStream> {
        let asked = self.open(Call::Logs, request)?;
        logs::all_hosts(self, asked.message).await.map(Response::new)
    }

    api::operations!(serve_operations);

    async fn cluster_bootstrap(
        &self,
        request: Request<v1::ClusterBootstrapRequest>,
    ) -> Answer<v1::ClusterBootstrapResponse> {
        let asked = self.open(Call::ClusterBootstrap, request)?;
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
        Ok(Response::new(v1::ClusterBootstrapResponse {}))
    }

    type ClusterBackupStream = Streamed<v1::ClusterBackupResponse>;

    async fn cluster_backup(
        &self,
        request: Request<v1::ClusterBackupRequest>,
    ) -> Answer<Self::ClusterBackupStream> {
        self.ask_backup(self.open(Call::ClusterBackup, request)?).await.map(Response::new)
    }

    async fn cluster_recover(
        &self,
        request: Request<Streaming<v1::ClusterRecoverRequest>>,
    ) -> Answer<v1::ClusterRecoverResponse> {
        recover::recover(self, self.open(Call::ClusterRecover, request)?).await.map(Response::new)
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Answer<v1::WhoAmIResponse> {
        let Asked { who, caller, .. } = self.open(Call::WhoAmI, request)?;
        let services = if let Who::Person(person) = &who { Some(&person.services) } else { None };
        let key = self.parts().trust.as_ref().and_then(|trust| trust.credentials.own_key());
        Ok(Response::new(v1::WhoAmIResponse {
            name: caller.name,
            known_by: caller.known_by,
            role: who.role().to_string(),
            answered_by: self.parts().settings.agent.host.to_string(),
            services: services.into_iter().flatten().map(ToString::to_string).collect(),
            identity: who.identity(),
            agent_key: key.map(String::from).unwrap_or_default(),
        }))
    }

    async fn cluster_show(
        &self,
        request: Request<v1::ClusterShowRequest>,
    ) -> Answer<v1::ClusterShowResponse> {
        self.ask_cluster(self.open(Call::ClusterShow, request)?).await.map(Response::new)
    }
}
