//! The handlers of the public API. Any agent accepts any call; [`super::dispatch`] authorises it,
//! and [`super::routing`] decides which agent answers.

use api::{Call, Operation, Texts, refusal, serve_operations, v1};
use model::{
    HostId,
    fleet::{
        Mutation, Reply,
        Request::{GrantSecrets, SetPolicy},
    },
};
use tokio::sync::oneshot;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};
use v1::deployinator_server::Deployinator;

use super::{
    data,
    dispatch::{Dispatcher, Incoming},
    dry_run, logs, recover,
    routing::Streamed,
    runs, streams,
};
use crate::{
    grpc::auth::{
        principal::{Principal, require_private},
        scope,
    },
    membership::forming::request::FormingRequest,
};

type RpcResult<T> = Result<Response<T>, Status>;

impl Dispatcher {
    /// Handles an operation that starts no rollout.
    async fn serve(&self, request: Request<Operation>) -> RpcResult<v1::OperateResponse> {
        let privacy_check = require_private(&request);
        self.handle_for(request.get_ref().call(), request, Operation::service, |incoming| async {
            let incoming = incoming.try_map(Mutation::try_from)?;
            incoming.check_scope(&scope::of_mutation(&incoming.message))?;
            match &incoming.message {
                Mutation::RequireTls { required, .. } => self.check_all_have_tls(*required).await?,
                Mutation::Ban { ban, .. } => self.check_enforceable(ban).await?,
                Mutation::Request { service, by, request: SetPolicy { policy } } => {
                    self.check_policy(service, policy, by.rights).await?;
                }
                Mutation::Request { request: GrantSecrets(_), .. } => privacy_check?,
                _ => (),
            }
            self.check_readable(&incoming.message).await?;
            self.check_signature(&incoming.message).await?;
            let (revision, reply) = self.execute(incoming).await?;
            let run = if let Reply::JobGranted { run } = reply { run } else { String::new() };
            Ok(v1::OperateResponse { revision: revision.0, run })
        })
        .await
    }

    async fn bootstrap(
        &self,
        incoming: Incoming<v1::ClusterBootstrapRequest>,
    ) -> Result<v1::ClusterBootstrapResponse, Status> {
        incoming.audit.announce();
        let v1::ClusterBootstrapRequest { without, by } = incoming.message.clone();
        let by = api::parse_operator(by)?;
        // With an empty `without`, the call only makes the agent query the other hosts again, so
        // the operator need not give a reason.
        let by = if without.is_empty() { by } else { incoming.by(by)? };
        let parse_host = |host: &String| {
            host.parse::<HostId>().map_err(|error| refusal::rejected(error.to_string(), None))
        };
        let without = without.iter().map(parse_host).collect::<Result<_, _>>()?;
        let (done, reply) = oneshot::channel();
        let stopping = || Status::unavailable("this agent is stopping");
        let request = FormingRequest::Bootstrap(without, by.reason, done);
        self.backend().requests.send(request).await.map_err(|_| stopping())?;
        let result = reply.await.map_err(|_| stopping())?;
        result.map_err(|why| refusal::rejected(why, None))?;
        Ok(v1::ClusterBootstrapResponse {})
    }

    fn identity_of<M>(&self, incoming: Incoming<M>) -> v1::WhoAmIResponse {
        let Incoming { principal, caller, key, .. } = incoming;
        let services =
            if let Principal::Person(person) = &principal { Some(&person.services) } else { None };
        let agent_key = self.context().trust.as_ref().and_then(|trust| trust.credentials.own_key());
        v1::WhoAmIResponse {
            name: caller.name,
            known_by: caller.auth_method,
            role: principal.role().to_string(),
            answered_by: self.context().settings.agent.host.to_string(),
            services: services.into_iter().flatten().map(ToString::to_string).collect(),
            identity: principal.identity(),
            agent_key: agent_key.map(String::from).unwrap_or_default(),
            key: key.map(String::from).unwrap_or_default(),
        }
    }
}

/// Runs a handler, and redacts the tokens in its response's URLs.
async fn redacted<M, R: Texts, F: Future<Output = Result<R, Status>>>(
    incoming: Incoming<M>,
    handler: impl FnOnce(Incoming<M>) -> F,
) -> Result<R, Status> {
    let redact = incoming.redactor();
    handler(incoming).await.map(redact)
}

/// Like [`redacted`], for each message of a stream.
async fn each_redacted<
    M: 'static,
    R: Texts + 'static,
    F: Future<Output = Result<Streamed<R>, Status>>,
>(
    incoming: Incoming<M>,
    handler: impl FnOnce(Incoming<M>) -> F,
) -> Result<Streamed<R>, Status> {
    let redact = incoming.redactor();
    Ok(Box::pin(handler(incoming).await?.map(move |message| message.map(&redact))))
}

impl Deployinator for Dispatcher {
    async fn push(&self, request: Request<v1::PushRequest>) -> RpcResult<v1::PushResponse> {
        let handler = |incoming| redacted(incoming, |incoming| self.start_push(incoming));
        self.handle_for(Call::Push, request, |it| Some(&it.service), handler).await
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> RpcResult<v1::FetchResponse> {
        self.handle_for(
            Call::Fetch,
            request,
            |it| Some(&it.service),
            |incoming| self.prefetch(incoming),
        )
        .await
    }

    async fn plan_upload(
        &self,
        request: Request<v1::PlanUploadRequest>,
    ) -> RpcResult<v1::PlanUploadResponse> {
        self.handle_for(
            Call::PlanUpload,
            request,
            |it| Some(&it.service),
            |incoming| self.upload_plan(incoming),
        )
        .await
    }

    async fn upload(&self, request: Request<v1::UploadRequest>) -> RpcResult<v1::UploadResponse> {
        self.handle_for(
            Call::Upload,
            request,
            |it| Some(&it.service),
            |incoming| self.upload_chunk(incoming),
        )
        .await
    }

    async fn count_copies(
        &self,
        request: Request<v1::CountCopiesRequest>,
    ) -> RpcResult<v1::CountCopiesResponse> {
        let handler = |incoming| redacted(incoming, |incoming| self.copies(incoming.message));
        self.handle(Call::CountCopies, request, handler).await
    }

    type DownloadStream = Streamed<v1::DownloadResponse>;

    async fn download(
        &self,
        request: Request<v1::DownloadRequest>,
    ) -> RpcResult<Self::DownloadStream> {
        self.handle_for(Call::Download, request, |it| Some(&it.service), |it| self.send_release(it))
            .await
    }

    async fn preview_push(
        &self,
        request: Request<v1::PreviewPushRequest>,
    ) -> RpcResult<v1::PreviewPushResponse> {
        let handler = |incoming| redacted(incoming, |incoming| dry_run::push(self, incoming));
        self.handle_for(Call::PreviewPush, request, |it| Some(&it.service), handler).await
    }

    async fn statement(
        &self,
        request: Request<v1::StatementRequest>,
    ) -> RpcResult<v1::StatementResponse> {
        self.handle(Call::Statement, request, |incoming| self.statement_to_sign(incoming.message))
            .await
    }

    async fn revert(&self, request: Request<v1::RevertRequest>) -> RpcResult<v1::RevertResponse> {
        let handler = |incoming| redacted(incoming, |incoming| self.start_revert(incoming));
        self.handle_for(Call::Revert, request, |it| Some(&it.service), handler).await
    }

    async fn preview_revert(
        &self,
        request: Request<v1::RevertRequest>,
    ) -> RpcResult<v1::PreviewRevertResponse> {
        let handler = |incoming| redacted(incoming, |incoming| self.query_revert(incoming));
        self.handle(Call::PreviewRevert, request, handler).await
    }

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> RpcResult<v1::PushResponse> {
        let handler = |incoming: Incoming<_>| async {
            self.start_rollout(incoming.try_map(Mutation::try_from)?, None).await
        };
        self.handle_for(Call::Rollback, request, |it| Some(&it.service), handler).await
    }

    async fn rollback_and_quarantine(
        &self,
        request: Request<v1::RollbackRequest>,
    ) -> RpcResult<v1::PushResponse> {
        let handler = |incoming: Incoming<_>| async {
            self.start_rollout(incoming.try_map(api::rollback_and_quarantine)?, None).await
        };
        self.handle_for(Call::RollbackAndQuarantine, request, |it| Some(&it.service), handler).await
    }

    async fn restart(&self, request: Request<v1::RestartRequest>) -> RpcResult<v1::PushResponse> {
        let handler = |incoming: Incoming<_>| async {
            self.start_rollout(incoming.try_map(Mutation::try_from)?, None).await
        };
        self.handle_for(Call::Restart, request, |it| Some(&it.service), handler).await
    }

    async fn reboot(&self, request: Request<v1::RebootRequest>) -> RpcResult<v1::PushResponse> {
        let handler = |incoming: Incoming<_>| async {
            self.start_rollout(incoming.try_map(Mutation::try_from)?, None).await
        };
        self.handle_for(Call::Reboot, request, |_| Some(api::SYSTEM), handler).await
    }

    async fn witness(
        &self,
        request: Request<v1::WitnessRequest>,
    ) -> RpcResult<v1::WitnessResponse> {
        let addresses = request.remote_addr().zip(request.local_addr());
        self.handle_for(
            Call::Witness,
            request,
            |_| Some(api::SYSTEM),
            |it| self.handle_witness(it.message, addresses),
        )
        .await
    }

    type WatchStream = Streamed<v1::WatchResponse>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> RpcResult<Self::WatchStream> {
        self.handle(Call::Watch, request, |incoming| {
            each_redacted(incoming, |incoming| streams::watch(self, incoming))
        })
        .await
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> RpcResult<v1::StatusResponse> {
        self.handle(Call::Status, request, |incoming| {
            redacted(incoming, |incoming| self.query_status(incoming))
        })
        .await
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> RpcResult<v1::HistoryResponse> {
        self.handle(Call::History, request, |incoming| {
            redacted(incoming, |incoming| self.query_history(incoming))
        })
        .await
    }

    type EventsStream = Streamed<v1::EventsResponse>;

    async fn events(&self, request: Request<v1::EventsRequest>) -> RpcResult<Self::EventsStream> {
        self.handle(Call::Events, request, |incoming| {
            each_redacted(incoming, |incoming| streams::events(self, incoming))
        })
        .await
    }

    type LogsStream = Streamed<v1::LogsResponse>;

    async fn logs(&self, request: Request<v1::LogsRequest>) -> RpcResult<Self::LogsStream> {
        self.handle(Call::Logs, request, |incoming| logs::all_hosts(self, incoming.message)).await
    }

    type RunStream = Streamed<v1::RunResponse>;

    async fn run(&self, request: Request<Streaming<v1::RunRequest>>) -> RpcResult<Self::RunStream> {
        runs::handle_run(self, request).await
    }

    async fn list_runs(
        &self,
        request: Request<v1::ListRunsRequest>,
    ) -> RpcResult<v1::ListRunsResponse> {
        self.handle_for(Call::ListRuns, request, |it| Some(&it.service), |it| runs::list(self, it))
            .await
    }

    type ReadRunStream = Streamed<v1::RunResponse>;

    async fn read_run(
        &self,
        request: Request<v1::ReadRunRequest>,
    ) -> RpcResult<Self::ReadRunStream> {
        runs::handle_read(self, request).await
    }

    async fn stop_run(&self, request: Request<v1::StopRunRequest>) -> RpcResult<v1::RunStatus> {
        self.handle_for(Call::StopRun, request, |it| Some(&it.service), |it| runs::stop(self, it))
            .await
    }

    async fn list_data(
        &self,
        request: Request<v1::ListDataRequest>,
    ) -> RpcResult<v1::ListDataResponse> {
        data::list(self, request).await
    }

    type SaveDataStream = Streamed<v1::DataResponse>;
    type RestoreDataStream = Streamed<v1::DataResponse>;

    async fn save_data(
        &self,
        request: Request<v1::SaveDataRequest>,
    ) -> RpcResult<Self::SaveDataStream> {
        data::save(self, request).await
    }

    async fn restore_data(
        &self,
        request: Request<Streaming<v1::RestoreDataRequest>>,
    ) -> RpcResult<Self::RestoreDataStream> {
        data::restore(self, request).await
    }

    api::operations!(serve_operations);

    async fn list_secrets(
        &self,
        request: Request<v1::ListSecretsRequest>,
    ) -> RpcResult<v1::ListSecretsResponse> {
        self.handle(Call::ListSecrets, request, |incoming| self.query_secrets(incoming)).await
    }

    async fn store_secrets(
        &self,
        request: Request<v1::StoreSecretsRequest>,
    ) -> RpcResult<v1::StoreSecretsResponse> {
        let privacy_check = require_private(&request);
        let handler =
            async |it: Incoming<_>| privacy_check.and_then(|()| self.receive_secrets(it.message));
        self.handle_for(Call::StoreSecrets, request, |it| Some(&it.service), handler).await
    }

    async fn change_secrets(
        &self,
        request: Request<v1::ChangeSecretsRequest>,
    ) -> RpcResult<v1::ChangeSecretsResponse> {
        let privacy_check = require_private(&request);
        let handler = |incoming| async {
            privacy_check?;
            self.start_secrets_change(incoming).await
        };
        self.handle_for(Call::ChangeSecrets, request, |it| Some(&it.service), handler).await
    }

    async fn list_bans(
        &self,
        request: Request<v1::ListBansRequest>,
    ) -> RpcResult<v1::ListBansResponse> {
        self.handle(Call::ListBans, request, |incoming| self.query_bans(incoming)).await
    }

    async fn cluster_bootstrap(
        &self,
        request: Request<v1::ClusterBootstrapRequest>,
    ) -> RpcResult<v1::ClusterBootstrapResponse> {
        self.handle(Call::ClusterBootstrap, request, |incoming| self.bootstrap(incoming)).await
    }

    type ClusterBackupStream = Streamed<v1::ClusterBackupResponse>;

    async fn cluster_backup(
        &self,
        request: Request<v1::ClusterBackupRequest>,
    ) -> RpcResult<Self::ClusterBackupStream> {
        self.handle(Call::ClusterBackup, request, |incoming| self.query_backup(incoming)).await
    }

    async fn cluster_recover(
        &self,
        request: Request<Streaming<v1::ClusterRecoverRequest>>,
    ) -> RpcResult<v1::ClusterRecoverResponse> {
        self.handle(Call::ClusterRecover, request, |incoming| recover::recover(self, incoming))
            .await
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> RpcResult<v1::WhoAmIResponse> {
        self.handle(Call::WhoAmI, request, |incoming| async { Ok(self.identity_of(incoming)) })
            .await
    }

    async fn cluster_show(
        &self,
        request: Request<v1::ClusterShowRequest>,
    ) -> RpcResult<v1::ClusterShowResponse> {
        self.handle(Call::ClusterShow, request, |incoming| {
            redacted(incoming, |incoming| self.query_cluster(incoming))
        })
        .await
    }
}
