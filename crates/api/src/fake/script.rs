//! The responses that a fake agent sends, and the requests that it records.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tonic::Status;

use crate::{
    Operation,
    v1::{self, events_response, logs_response, watch_response},
};

/// One step of a scripted stream.
#[derive(Debug, Clone)]
pub enum StreamStep<T> {
    /// Sends a message.
    Send(T),
    /// Sends a message of a kind that only newer agents know.
    SendUnknown,
    /// Fails the stream with this status, or as if the agent had crashed.
    Fail(Option<Status>),
    /// Sends nothing for this long.
    Silence(Duration),
    /// Keeps the stream open without sending anything.
    KeepOpen,
}

/// The responses to send, and the requests received. A call whose response is `None` fails with
/// `UNAVAILABLE`.
#[derive(Default)]
pub struct Script {
    /// The responses to successive `Fetch` calls. After the last, the download is complete.
    pub fetches: VecDeque<Result<v1::Fetched, Status>>,
    /// The response to a push, rollback, restart or reboot.
    pub push: Option<Result<v1::PushResponse, Status>>,
    pub preview: Option<Result<v1::PreviewPushResponse, Status>>,
    pub status: Option<Result<v1::StatusResponse, Status>>,
    /// The responses to successive `Status` calls. After the last, `status` applies.
    pub statuses: VecDeque<v1::StatusResponse>,
    /// Makes `Status` and `Watch` calls hang once `statuses` or `watches` is empty.
    pub silent: bool,
    pub history: v1::HistoryResponse,
    /// The rollouts of each service, newest first. For these services, they replace those of `history`.
    pub rollouts: BTreeMap<String, Vec<v1::Rollout>>,
    pub cluster: Option<Result<v1::ClusterShowResponse, Status>>,
    /// The backup's metadata and content.
    pub backup: Option<(v1::Backup, Vec<u8>)>,
    pub recovery: Option<Result<v1::ClusterRecoverResponse, Status>>,
    /// If set, all operations fail with this status.
    pub refusal: Option<Status>,
    /// The steps of successive `Watch` calls.
    pub watches: VecDeque<Vec<StreamStep<watch_response::Item>>>,
    /// The error for `Watch` calls once `watches` is empty. Defaults to `UNAVAILABLE`.
    pub watch_error: Option<Status>,
    /// The steps of successive `Events` calls.
    pub events: VecDeque<Vec<StreamStep<events_response::Item>>>,
    /// The steps of successive `Logs` calls.
    pub logs: VecDeque<Vec<StreamStep<logs_response::Item>>>,
    /// The response to `ListRuns`.
    pub runs: Vec<v1::RunStatus>,
    /// The steps of the first `ReadRun` call.
    pub run_output: Option<Vec<StreamStep<v1::run_response::Item>>>,
    /// The received `Push` requests.
    pub pushed: Vec<v1::PushRequest>,
    /// The received `Rollback` requests.
    pub rolled_back: Vec<v1::RollbackRequest>,
    /// The received `RollbackAndQuarantine` requests.
    pub rolled_back_and_quarantined: Vec<v1::RollbackRequest>,
    /// The received `Watch` requests.
    pub watch_requests: Vec<v1::WatchRequest>,
    /// The received `Events` requests.
    pub events_requests: Vec<v1::EventsRequest>,
    /// The received `Logs` requests.
    pub logs_requests: Vec<v1::LogsRequest>,
    /// The other received operator requests, in order.
    pub operator_requests: Vec<OperatorRequest>,
}

/// A recorded operator request.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a test records only a few")]
pub enum OperatorRequest {
    Restart(v1::RestartRequest),
    Reboot(v1::RebootRequest),
    Witness(v1::WitnessRequest, Option<std::net::SocketAddr>),
    Bootstrap(v1::ClusterBootstrapRequest),
    Recover(Vec<v1::ClusterRecoverRequest>),
    Operation(Operation),
}
