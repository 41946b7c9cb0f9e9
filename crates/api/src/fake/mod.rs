//! An agent with scripted responses, for testing clients. It listens on a free loopback port.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::{net::TcpListener, task::JoinHandle};
use tokio_stream::{Stream, StreamExt as _, wrappers::TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    Address, Operation, operations, serve_operations,
    v1::{self, cluster_backup_response::Item},
};

mod script;

pub use script::{OperatorRequest, Script, StreamStep};

/// An agent with scripted responses. It stops when dropped.
pub struct FakeAgent {
    address: Address,
    script: Arc<Mutex<Script>>,
    server_task: JoinHandle<()>,
}

impl FakeAgent {
    /// Starts serving `script`.
    ///
    /// # Panics
    /// Panics if no loopback port is free.
    pub async fn start(script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port on loopback");
        let address =
            listener.local_addr().expect("the listener should have an address").to_string();
        let script = Arc::new(Mutex::new(script));
        let server = tonic::transport::Server::builder()
            .add_service(crate::server(ScriptedService(Arc::clone(&script))));
        let server_task = tokio::spawn(async move {
            // Runs until aborted. A server error surfaces in the client under test.
            let _ = server.serve_with_incoming(TcpListenerStream::new(listener)).await;
        });
        Self {
            address: address.parse().expect("the listener's address should parse"),
            script,
            server_task,
        }
    }

    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Locks the script, to change responses or inspect requests.
    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for FakeAgent {
    fn drop(&mut self) {
        self.server_task.abort();
    }
}

struct ScriptedService(Arc<Mutex<Script>>);

type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn unscripted() -> Status {
    Status::unavailable("nothing is scripted")
}

impl ScriptedService {
    fn script(&self) -> MutexGuard<'_, Script> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push_response(&self) -> Result<Response<v1::PushResponse>, Status> {
        let response = self.script().push.clone().unwrap_or_else(|| Err(unscripted()));
        response.map(Response::new)
    }

    async fn serve(
        &self,
        request: Request<Operation>,
    ) -> Result<Response<v1::OperateResponse>, Status> {
        self.record_operation(OperatorRequest::Operation(request.into_inner()))
    }

    fn record_operation(
        &self,
        received: OperatorRequest,
    ) -> Result<Response<v1::OperateResponse>, Status> {
        let mut script = self.script();
        script.operator_requests.push(received);
        match &script.refusal {
            Some(refusal) => Err(refusal.clone()),
            None => {
                Ok(Response::new(v1::OperateResponse { revision: 43, run: "h1.mail-1".into() }))
            }
        }
    }
}

fn scripted_stream<T, M>(
    steps: Option<Vec<StreamStep<T>>>,
    message_of: impl Fn(Option<T>) -> M + Copy + Send + 'static,
) -> Result<Response<Messages<M>>, Status>
where
    T: Send + 'static,
    M: Send + 'static,
{
    let steps = steps.ok_or_else(unscripted)?;
    let keep_open = matches!(steps.last(), Some(StreamStep::KeepOpen));
    let message = move |step| async move {
        match step {
            StreamStep::Send(item) => Some(Ok(message_of(Some(item)))),
            StreamStep::SendUnknown => Some(Ok(message_of(None))),
            StreamStep::Fail(status) => {
                Some(Err(status.unwrap_or_else(|| Status::unavailable("the agent is gone"))))
            }
            StreamStep::Silence(time) => {
                tokio::time::sleep(time).await;
                None
            }
            StreamStep::KeepOpen => None,
        }
    };
    let messages = tokio_stream::iter(steps).then(message).filter_map(|message| message);
    if keep_open {
        return Ok(Response::new(Box::pin(messages.chain(tokio_stream::pending()))));
    }
    Ok(Response::new(Box::pin(messages)))
}

type RpcResult<T> = Result<Response<T>, Status>;

impl v1::deployinator_server::Deployinator for ScriptedService {
    type WatchStream = Messages<v1::WatchResponse>;
    type EventsStream = Messages<v1::EventsResponse>;
    type LogsStream = Messages<v1::LogsResponse>;

    async fn push(&self, request: Request<v1::PushRequest>) -> RpcResult<v1::PushResponse> {
        self.script().pushed.push(request.into_inner());
        self.push_response()
    }

    async fn fetch(&self, _: Request<v1::FetchRequest>) -> RpcResult<v1::FetchResponse> {
        let fetched = self.script().fetches.pop_front().transpose()?;
        Ok(Response::new(v1::FetchResponse { fetched }))
    }

    async fn plan_upload(
        &self,
        _: Request<v1::PlanUploadRequest>,
    ) -> RpcResult<v1::PlanUploadResponse> {
        Ok(Response::new(v1::PlanUploadResponse { in_place: true, ..Default::default() }))
    }

    async fn upload(&self, _: Request<v1::UploadRequest>) -> RpcResult<v1::UploadResponse> {
        Err(unscripted())
    }

    async fn count_copies(
        &self,
        _: Request<v1::CountCopiesRequest>,
    ) -> RpcResult<v1::CountCopiesResponse> {
        Err(unscripted())
    }

    async fn list_secrets(
        &self,
        _: Request<v1::ListSecretsRequest>,
    ) -> RpcResult<v1::ListSecretsResponse> {
        Err(unscripted())
    }

    async fn store_secrets(
        &self,
        _: Request<v1::StoreSecretsRequest>,
    ) -> RpcResult<v1::StoreSecretsResponse> {
        Err(unscripted())
    }

    async fn change_secrets(
        &self,
        _: Request<v1::ChangeSecretsRequest>,
    ) -> RpcResult<v1::ChangeSecretsResponse> {
        Err(unscripted())
    }

    type DownloadStream = tokio_stream::Empty<Result<v1::DownloadResponse, Status>>;

    async fn download(&self, _: Request<v1::DownloadRequest>) -> RpcResult<Self::DownloadStream> {
        Err(unscripted())
    }

    async fn preview_push(
        &self,
        _: Request<v1::PreviewPushRequest>,
    ) -> RpcResult<v1::PreviewPushResponse> {
        let response = self.script().preview.clone().unwrap_or_else(|| Err(unscripted()));
        response.map(Response::new)
    }

    async fn revert(&self, _: Request<v1::RevertRequest>) -> RpcResult<v1::RevertResponse> {
        Err(unscripted())
    }

    async fn preview_revert(
        &self,
        _: Request<v1::RevertRequest>,
    ) -> RpcResult<v1::PreviewRevertResponse> {
        Err(unscripted())
    }

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> RpcResult<v1::PushResponse> {
        self.script().rolled_back.push(request.into_inner());
        self.push_response()
    }

    async fn rollback_and_quarantine(
        &self,
        request: Request<v1::RollbackRequest>,
    ) -> RpcResult<v1::PushResponse> {
        self.script().rolled_back_and_quarantined.push(request.into_inner());
        self.push_response()
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> RpcResult<Self::WatchStream> {
        let (steps, silent, refusal) = {
            let mut script = self.script();
            script.watch_requests.push(request.into_inner());
            (script.watches.pop_front(), script.silent, script.watch_error.clone())
        };
        match (steps, refusal) {
            (None, _) if silent => std::future::pending().await,
            (None, Some(refusal)) => Err(refusal),
            (steps, _) => scripted_stream(steps, |item| v1::WatchResponse { item }),
        }
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> RpcResult<v1::StatusResponse> {
        let response = {
            let mut script = self.script();
            let next = script.statuses.pop_front().map(Ok);
            if next.is_none() && script.silent {
                None
            } else {
                Some(next.or_else(|| script.status.clone()))
            }
        };
        let Some(response) = response else { return std::future::pending().await };
        response.unwrap_or_else(|| Err(unscripted())).map(Response::new)
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> RpcResult<v1::HistoryResponse> {
        let v1::HistoryRequest { service, limit, .. } = request.into_inner();
        let script = self.script();
        let mut history = script.history.clone();
        if let Some(rollouts) = script.rollouts.get(&service) {
            let limit = if limit == 0 { usize::MAX } else { limit as usize };
            history.rollouts = rollouts.iter().take(limit).cloned().collect();
        }
        Ok(Response::new(history))
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> RpcResult<Self::EventsStream> {
        let steps = {
            let mut script = self.script();
            script.events_requests.push(request.into_inner());
            script.events.pop_front()
        };
        scripted_stream(steps, |item| v1::EventsResponse { item })
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> RpcResult<Self::LogsStream> {
        let steps = {
            let mut script = self.script();
            script.logs_requests.push(request.into_inner());
            script.logs.pop_front()
        };
        scripted_stream(steps, |item| v1::LogsResponse { item })
    }

    type RunStream = Messages<v1::RunResponse>;
    type ReadRunStream = Messages<v1::RunResponse>;

    async fn run(&self, _: Request<Streaming<v1::RunRequest>>) -> RpcResult<Self::RunStream> {
        Err(unscripted())
    }

    async fn list_runs(&self, _: Request<v1::ListRunsRequest>) -> RpcResult<v1::ListRunsResponse> {
        Ok(Response::new(v1::ListRunsResponse { runs: self.script().runs.clone() }))
    }

    async fn read_run(&self, _: Request<v1::ReadRunRequest>) -> RpcResult<Self::ReadRunStream> {
        scripted_stream(self.script().run_output.take(), |item| v1::RunResponse { item })
    }

    async fn stop_run(&self, _: Request<v1::StopRunRequest>) -> RpcResult<v1::RunStatus> {
        Err(unscripted())
    }

    type SaveDataStream = Messages<v1::DataResponse>;
    type RestoreDataStream = Messages<v1::DataResponse>;

    async fn list_data(&self, _: Request<v1::ListDataRequest>) -> RpcResult<v1::ListDataResponse> {
        Ok(Response::new(v1::ListDataResponse::default()))
    }

    async fn save_data(&self, _: Request<v1::SaveDataRequest>) -> RpcResult<Self::SaveDataStream> {
        Err(unscripted())
    }

    async fn restore_data(
        &self,
        _: Request<Streaming<v1::RestoreDataRequest>>,
    ) -> RpcResult<Self::RestoreDataStream> {
        Err(unscripted())
    }

    async fn restart(&self, request: Request<v1::RestartRequest>) -> RpcResult<v1::PushResponse> {
        self.script().operator_requests.push(OperatorRequest::Restart(request.into_inner()));
        self.push_response()
    }

    async fn reboot(&self, request: Request<v1::RebootRequest>) -> RpcResult<v1::PushResponse> {
        self.script().operator_requests.push(OperatorRequest::Reboot(request.into_inner()));
        self.push_response()
    }

    async fn witness(
        &self,
        request: Request<v1::WitnessRequest>,
    ) -> RpcResult<v1::WitnessResponse> {
        self.record_operation(OperatorRequest::Witness(
            request.get_ref().clone(),
            request.remote_addr(),
        ))?;
        Ok(Response::new(v1::WitnessResponse { nonce: "nonce".into() }))
    }

    async fn cluster_bootstrap(
        &self,
        request: Request<v1::ClusterBootstrapRequest>,
    ) -> RpcResult<v1::ClusterBootstrapResponse> {
        self.record_operation(OperatorRequest::Bootstrap(request.into_inner()))?;
        Ok(Response::new(v1::ClusterBootstrapResponse {}))
    }

    type ClusterBackupStream = Messages<v1::ClusterBackupResponse>;

    async fn cluster_backup(
        &self,
        _: Request<v1::ClusterBackupRequest>,
    ) -> RpcResult<Self::ClusterBackupStream> {
        let (metadata, file) = self.script().backup.clone().ok_or_else(unscripted)?;
        let items = [Item::About(metadata), Item::Content(file)];
        let items = items.map(|item| Ok(v1::ClusterBackupResponse { item: Some(item) }));
        Ok(Response::new(Box::pin(tokio_stream::iter(items))))
    }

    async fn cluster_recover(
        &self,
        request: Request<Streaming<v1::ClusterRecoverRequest>>,
    ) -> RpcResult<v1::ClusterRecoverResponse> {
        let mut parts = request.into_inner();
        let mut received = Vec::new();
        while let Some(part) = parts.message().await? {
            received.push(part);
        }
        let dry_run = received.first().is_some_and(|first| first.dry_run);
        let mut script = self.script();
        script.operator_requests.push(OperatorRequest::Recover(received));
        let mut response = script.recovery.clone().unwrap_or_else(|| Err(unscripted()))?;
        if dry_run {
            response.cluster.clear();
        }
        Ok(Response::new(response))
    }

    async fn who_am_i(&self, _: Request<v1::WhoAmIRequest>) -> RpcResult<v1::WhoAmIResponse> {
        let [name, known_by, role, answered_by] =
            ["ann", "certificate", "operator", "h1"].map(str::to_owned);
        Ok(Response::new(v1::WhoAmIResponse {
            name,
            known_by,
            role,
            answered_by,
            ..Default::default()
        }))
    }

    async fn list_bans(&self, _: Request<v1::ListBansRequest>) -> RpcResult<v1::ListBansResponse> {
        let by = Some(model::fleet::Operator::new("ann", "lost laptop").into());
        let [kind, name, note] = ["person", "bob", "deployer"].map(str::to_owned);
        let bans = vec![v1::Ban { pending: Vec::new(), kind, name, by, at_ms: 0, note }];
        Ok(Response::new(v1::ListBansResponse {
            bans,
            answered_by: "h1".into(),
            ..Default::default()
        }))
    }

    async fn statement(
        &self,
        _: Request<v1::StatementRequest>,
    ) -> RpcResult<v1::StatementResponse> {
        Err(unscripted())
    }

    async fn cluster_show(
        &self,
        _: Request<v1::ClusterShowRequest>,
    ) -> RpcResult<v1::ClusterShowResponse> {
        let response = self.script().cluster.clone().unwrap_or_else(|| Err(unscripted()));
        response.map(Response::new)
    }

    operations!(serve_operations);
}
