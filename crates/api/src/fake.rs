//! An agent with scripted answers, for the tests of clients. It listens on loopback, on a port of its own.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{net::TcpListener, task::JoinHandle};
use tokio_stream::{Stream, StreamExt as _, wrappers::TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    Address, Operation, operations, serve_operations,
    v1::{self, cluster_backup_response::Item, events_response, logs_response, watch_response},
};

/// One thing that a scripted stream does.
#[derive(Debug, Clone)]
pub enum Play<T> {
    /// Sends a message.
    Say(T),
    /// Sends a message of a kind that only newer agents know.
    Newer,
    /// Breaks off with this status, or as if the agent had died.
    Cut(Option<Status>),
    /// Says nothing for so long.
    Silence(Duration),
    /// Stays open and silent.
    Stay,
}

/// What the agent answers, and what it was asked.
#[derive(Default)]
pub struct Script {
    /// To the next calls that have an archive fetched, one each; after them, it is there.
    pub fetches: VecDeque<Result<v1::Fetched, Status>>,
    /// To a push and a roll back; unavailable where there is none.
    pub push: Option<Result<v1::PushResponse, Status>>,
    /// To a question what a push would do; unavailable where there is none.
    pub preview: Option<Result<v1::PreviewPushResponse, Status>>,
    /// To a question for the status; unavailable where there is none.
    pub status: Option<Result<v1::StatusResponse, Status>>,
    /// To the next questions for the status, one each; after them, `status`.
    pub statuses: VecDeque<v1::StatusResponse>,
    /// After `statuses`, questions for the status are taken and never answered; so are watches after `watches`.
    pub silent: bool,
    /// To a question for the history.
    pub history: v1::HistoryResponse,
    /// To a question for the cluster; unavailable where there is none.
    pub cluster: Option<Result<v1::ClusterShowResponse, Status>>,
    /// To a question for a backup, the file itself; unavailable where there is none.
    pub backup: Option<(v1::Backup, Vec<u8>)>,
    /// To a recovery; unavailable where there is none.
    pub recovery: Option<Result<v1::ClusterRecoverResponse, Status>>,
    /// Whatever operators ask is refused with this; done where there is none.
    pub refusal: Option<Status>,
    /// One for each watch, in order; unavailable when they are used up.
    pub watches: VecDeque<Vec<Play<watch_response::Item>>>,
    /// To watches once those are used up, where it is another refusal.
    pub no_watch: Option<Status>,
    /// The same as `watches` for streams of events.
    pub events: VecDeque<Vec<Play<events_response::Item>>>,
    /// The same for streams of output.
    pub logs: VecDeque<Vec<Play<logs_response::Item>>>,
    /// Every push received.
    pub pushed: Vec<v1::PushRequest>,
    /// Every roll back received.
    pub rolled_back: Vec<v1::RollbackRequest>,
    /// The requests of `RollbackAndQuarantine`.
    pub rolled_back_and_quarantined: Vec<v1::RollbackRequest>,
    /// Every watch received.
    pub watched: Vec<v1::WatchRequest>,
    /// Every stream of events asked for.
    pub followed: Vec<v1::EventsRequest>,
    /// Every stream of output asked for.
    pub read: Vec<v1::LogsRequest>,
    /// Whatever operators asked, in order.
    pub operated: Vec<Operated>,
}

/// What an operator asked.
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "each is named as its call is")]
#[expect(clippy::large_enum_variant, reason = "a test records only a few")]
pub enum Operated {
    Restart(v1::RestartRequest),
    Reboot(v1::RebootRequest),
    Witness(v1::WitnessRequest, Option<std::net::SocketAddr>),
    Bootstrap(v1::ClusterBootstrapRequest),
    Recover(Vec<v1::ClusterRecoverRequest>),
    Operation(Operation),
}

/// An agent with scripted answers. Ends when it is dropped.
pub struct FakeAgent {
    address: Address,
    script: Arc<Mutex<Script>>,
    serving: JoinHandle<()>,
}

impl FakeAgent {
    /// Starts one.
    ///
    /// # Panics
    /// When no port of the loopback device is free.
    pub async fn start(script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port on loopback");
        let address = listener.local_addr().expect("an address of its own").to_string();
        let script = Arc::new(Mutex::new(script));
        let server =
            tonic::transport::Server::builder().add_service(crate::server(Playing(Arc::clone(&script))));
        let serving = tokio::spawn(async move {
            // Ends by being dropped; a fault shows in the client that is tested.
            let _ = server.serve_with_incoming(TcpListenerStream::new(listener)).await;
        });
        Self { address: address.parse().expect("an address"), script, serving }
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// What it answers from now on, and what it was asked.
    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for FakeAgent {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

struct Playing(Arc<Mutex<Script>>);

type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn unscripted() -> Status {
    Status::unavailable("nothing is scripted")
}

impl Playing {
    fn script(&self) -> MutexGuard<'_, Script> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pushed(&self) -> Result<Response<v1::PushResponse>, Status> {
        let answer = self.script().push.clone().unwrap_or_else(|| Err(unscripted()));
        answer.map(Response::new)
    }

    async fn serve(&self, request: Request<Operation>) -> Result<Response<v1::OperateResponse>, Status> {
        self.operated(Operated::Operation(request.into_inner()))
    }

    fn operated(&self, asked: Operated) -> Result<Response<v1::OperateResponse>, Status> {
        let mut script = self.script();
        script.operated.push(asked);
        match &script.refusal {
            Some(refusal) => Err(refusal.clone()),
            None => Ok(Response::new(v1::OperateResponse { revision: 43 })),
        }
    }
}

fn play<T, M>(
    plays: Option<Vec<Play<T>>>,
    message_of: impl Fn(Option<T>) -> M + Copy + Send + 'static,
) -> Result<Response<Messages<M>>, Status>
where
    T: Send + 'static,
    M: Send + 'static,
{
    let plays = plays.ok_or_else(unscripted)?;
    let stays = matches!(plays.last(), Some(Play::Stay));
    let message = move |play| async move {
        match play {
            Play::Say(item) => Some(Ok(message_of(Some(item)))),
            Play::Newer => Some(Ok(message_of(None))),
            Play::Cut(status) => {
                Some(Err(status.unwrap_or_else(|| Status::unavailable("the agent is gone"))))
            }
            Play::Silence(time) => {
                tokio::time::sleep(time).await;
                None
            }
            Play::Stay => None,
        }
    };
    let messages = tokio_stream::iter(plays).then(message).filter_map(|message| message);
    if stays {
        return Ok(Response::new(Box::pin(messages.chain(tokio_stream::pending()))));
    }
    Ok(Response::new(Box::pin(messages)))
}

/// The answer to every call of one kind.
type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl v1::deployinator_server::Deployinator for Playing {
    type WatchStream = Messages<v1::WatchResponse>;
    type EventsStream = Messages<v1::EventsResponse>;
    type LogsStream = Messages<v1::LogsResponse>;

    async fn push(&self, request: Request<v1::PushRequest>) -> Answer<v1::PushResponse> {
        self.script().pushed.push(request.into_inner());
        self.pushed()
    }

    async fn fetch(&self, _: Request<v1::FetchRequest>) -> Answer<v1::FetchResponse> {
        let fetched = self.script().fetches.pop_front().transpose()?;
        Ok(Response::new(v1::FetchResponse { fetched }))
    }

    async fn plan_upload(&self, _: Request<v1::PlanUploadRequest>) -> Answer<v1::PlanUploadResponse> {
        Ok(Response::new(v1::PlanUploadResponse { in_place: true, ..Default::default() }))
    }

    async fn upload(&self, _: Request<v1::UploadRequest>) -> Answer<v1::UploadResponse> {
        Err(unscripted())
    }

    async fn count_copies(&self, _: Request<v1::CountCopiesRequest>) -> Answer<v1::CountCopiesResponse> {
        Err(unscripted())
    }

    async fn preview_push(&self, _: Request<v1::PreviewPushRequest>) -> Answer<v1::PreviewPushResponse> {
        let answer = self.script().preview.clone().unwrap_or_else(|| Err(unscripted()));
        answer.map(Response::new)
    }

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> Answer<v1::PushResponse> {
        self.script().rolled_back.push(request.into_inner());
        self.pushed()
    }

    async fn rollback_and_quarantine(
        &self,
        request: Request<v1::RollbackRequest>,
    ) -> Answer<v1::PushResponse> {
        self.script().rolled_back_and_quarantined.push(request.into_inner());
        self.pushed()
    }

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Answer<Self::WatchStream> {
        let (plays, silent, refusal) = {
            let mut script = self.script();
            script.watched.push(request.into_inner());
            (script.watches.pop_front(), script.silent, script.no_watch.clone())
        };
        match (plays, refusal) {
            (None, _) if silent => std::future::pending().await,
            (None, Some(refusal)) => Err(refusal),
            (plays, _) => play(plays, |item| v1::WatchResponse { item }),
        }
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Answer<v1::StatusResponse> {
        let answer = {
            let mut script = self.script();
            let next = script.statuses.pop_front().map(Ok);
            if next.is_none() && script.silent { None } else { Some(next.or_else(|| script.status.clone())) }
        };
        let Some(answer) = answer else { return std::future::pending().await };
        answer.unwrap_or_else(|| Err(unscripted())).map(Response::new)
    }

    async fn history(&self, _: Request<v1::HistoryRequest>) -> Answer<v1::HistoryResponse> {
        Ok(Response::new(self.script().history.clone()))
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> Answer<Self::EventsStream> {
        let plays = {
            let mut script = self.script();
            script.followed.push(request.into_inner());
            script.events.pop_front()
        };
        play(plays, |item| v1::EventsResponse { item })
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Answer<Self::LogsStream> {
        let plays = {
            let mut script = self.script();
            script.read.push(request.into_inner());
            script.logs.pop_front()
        };
        play(plays, |item| v1::LogsResponse { item })
    }

    type RunStream = Messages<v1::RunResponse>;
    type ReadRunStream = Messages<v1::RunResponse>;

    async fn run(&self, _: Request<Streaming<v1::RunRequest>>) -> Answer<Self::RunStream> {
        Err(unscripted())
    }

    async fn list_runs(&self, _: Request<v1::ListRunsRequest>) -> Answer<v1::ListRunsResponse> {
        Err(unscripted())
    }

    async fn read_run(&self, _: Request<v1::ReadRunRequest>) -> Answer<Self::ReadRunStream> {
        Err(unscripted())
    }

    async fn stop_run(&self, _: Request<v1::StopRunRequest>) -> Answer<v1::RunStatus> {
        Err(unscripted())
    }

    async fn restart(&self, request: Request<v1::RestartRequest>) -> Answer<v1::PushResponse> {
        self.script().operated.push(Operated::Restart(request.into_inner()));
        self.pushed()
    }

    async fn reboot(&self, request: Request<v1::RebootRequest>) -> Answer<v1::PushResponse> {
        self.script().operated.push(Operated::Reboot(request.into_inner()));
        self.pushed()
    }

    async fn witness(&self, request: Request<v1::WitnessRequest>) -> Answer<v1::WitnessResponse> {
        self.operated(Operated::Witness(request.get_ref().clone(), request.remote_addr()))?;
        Ok(Response::new(v1::WitnessResponse { nonce: "nonce".into() }))
    }

    async fn cluster_bootstrap(
        &self,
        request: Request<v1::ClusterBootstrapRequest>,
    ) -> Answer<v1::ClusterBootstrapResponse> {
        self.operated(Operated::Bootstrap(request.into_inner()))?;
        Ok(Response::new(v1::ClusterBootstrapResponse {}))
    }

    type ClusterBackupStream = Messages<v1::ClusterBackupResponse>;

    async fn cluster_backup(
        &self,
        _: Request<v1::ClusterBackupRequest>,
    ) -> Answer<Self::ClusterBackupStream> {
        let (about, file) = self.script().backup.clone().ok_or_else(unscripted)?;
        let items = [Item::About(about), Item::Content(file)];
        let items = items.map(|item| Ok(v1::ClusterBackupResponse { item: Some(item) }));
        Ok(Response::new(Box::pin(tokio_stream::iter(items))))
    }

    async fn cluster_recover(
        &self,
        request: Request<Streaming<v1::ClusterRecoverRequest>>,
    ) -> Answer<v1::ClusterRecoverResponse> {
        let (mut parts, mut asked) = (request.into_inner(), Vec::new());
        while let Some(part) = parts.message().await? {
            asked.push(part);
        }
        let dry_run = asked.first().is_some_and(|first| first.dry_run);
        let mut script = self.script();
        script.operated.push(Operated::Recover(asked));
        let mut answer = script.recovery.clone().unwrap_or_else(|| Err(unscripted()))?;
        if dry_run {
            answer.cluster.clear();
        }
        Ok(Response::new(answer))
    }

    async fn who_am_i(&self, _: Request<v1::WhoAmIRequest>) -> Answer<v1::WhoAmIResponse> {
        let [name, known_by, role, answered_by] = ["ann", "certificate", "operator", "h1"].map(str::to_owned);
        Ok(Response::new(v1::WhoAmIResponse { name, known_by, role, answered_by, ..Default::default() }))
    }

    async fn list_bans(&self, _: Request<v1::ListBansRequest>) -> Answer<v1::ListBansResponse> {
        let by = Some(model::fleet::Operator::new("ann", "lost laptop").into());
        let [kind, name, note] = ["person", "bob", "deployer"].map(str::to_owned);
        let bans = vec![v1::Ban { kind, name, by, at_ms: 0, note }];
        Ok(Response::new(v1::ListBansResponse { bans, answered_by: "h1".into(), ..Default::default() }))
    }

    async fn statement(&self, _: Request<v1::StatementRequest>) -> Answer<v1::StatementResponse> {
        Err(unscripted())
    }

    async fn cluster_show(&self, _: Request<v1::ClusterShowRequest>) -> Answer<v1::ClusterShowResponse> {
        let answer = self.script().cluster.clone().unwrap_or_else(|| Err(unscripted()));
        answer.map(Response::new)
    }

    operations!(serve_operations);
}
