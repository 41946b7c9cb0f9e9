//! Calls for one-off commands. Each applies to the called agent's own host, so use a
//! [pinned](Client::pinned) client.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::stream::FuturesUnordered;
use model::HostId;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{Status, Streaming};

use super::{Address, Client, ClientError, calls::CallInfo};
use crate::{
    Call, Edit, Exit, Signing, Texts,
    v1::{self, deployinator_client::DeployinatorClient as Stub, run_request, run_response},
};

/// How long a command may be silent before the client checks that its agent still responds.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A command's output and state.
pub struct RunOutput {
    stream: Streaming<v1::RunResponse>,
    edit: Option<Edit>,
    /// A second connection to the agent, for liveness checks. The stream's connection is
    /// unsuitable: it has no ping timeout, and unread input can block other calls on it.
    agent: Client,
}

impl RunOutput {
    fn new(stream: Streaming<v1::RunResponse>, agent: &Client) -> Self {
        Self { stream, edit: None, agent: agent.clone() }
    }

    async fn message(&mut self) -> Result<Option<v1::RunResponse>, String> {
        tokio::select! {
            biased;
            message = self.stream.message() => message.map_err(|it| it.message().to_owned()),
            // No polling is needed on a Unix socket: the kernel closes it when the agent exits.
            () = self.agent.until_unreachable(), if !self.agent.is_socket_only() => Err("the agent does not respond".into()),
        }
    }

    /// The next item, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the stream is interrupted.
    pub async fn next(&mut self) -> Result<Option<run_response::Item>, String> {
        while let Some(mut message) = self.message().await? {
            if let Some(edit) = self.edit {
                message.edit_texts("", edit);
            }
            if message.item.is_some() {
                return Ok(message.item);
            }
        }
        Ok(None)
    }
}

/// The edit applies to each message as it arrives.
impl Texts for RunOutput {
    fn edit_texts(&mut self, _: &str, edit: Edit) {
        self.edit = Some(edit);
    }
}

/// The delay before trying other addresses. It avoids needless connections if the host's own
/// address works.
const OWN_ADDRESS_HEAD_START: Duration = Duration::from_millis(250);

impl Client {
    /// A client that calls only the agent at `address`, or else the one that answered last.
    #[must_use]
    pub fn pinned(&self, address: Option<Address>) -> Self {
        Self { agents: Arc::new(self.agents.pinned(address)), ..self.clone() }
    }

    /// A client that calls only `host`: at its `own` address, or at a known one, as behind NAT or a
    /// tunnel.
    pub async fn pinned_to_host(&self, host: &HostId, own: SocketAddr) -> Self {
        let attempts =
            self.agents.routes_to(host, own).into_iter().enumerate().map(async |(index, route)| {
                if index > 0 {
                    tokio::time::sleep(OWN_ADDRESS_HEAD_START).await;
                }
                let client = Self { agents: Arc::new(route), ..self.clone() };
                client.who_am_i().await.ok().map(|_| client)
            });
        let mut attempts: FuturesUnordered<_> = attempts.collect();
        while let Some(attempt) = attempts.next().await {
            if let Some(client) = attempt {
                return client.pinned(None);
            }
        }
        // No route works. Use the host's own address anyway, so that the caller's next call reports
        // the error.
        self.pinned(own.to_string().parse().ok())
    }

    /// Whether this client calls a Unix socket, and has no credentials for any other agent.
    #[must_use]
    pub fn is_socket_only(&self) -> bool {
        self.agents.is_socket_only()
    }

    pub(super) fn suspendable(&self) -> Self {
        Self { agents: Arc::new(self.agents.suspendable()), ..self.clone() }
    }

    /// Returns after two failed calls in a row. A single failure may only mean that this process
    /// was suspended.
    pub(super) async fn until_unreachable(&self) {
        let mut failures = 0;
        while failures < 2 {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let has_failed =
                self.who_am_i().await.is_err_and(|error| error.exit() == Exit::Unavailable);
            failures = if has_failed { failures + 1 } else { 0 };
        }
    }

    /// Starts a command, at most once, and sends it `input`.
    ///
    /// # Errors
    /// Fails if the request is refused, the agent is unreachable, or the response is lost.
    pub async fn run(
        &self,
        start: v1::RunStart,
        input: mpsc::Receiver<run_request::Item>,
    ) -> Result<RunOutput, ClientError> {
        let action = format!("run a command of {} on {}", start.service, start.host);
        let info = CallInfo::change(Call::Run, action, list_command(&start.service));
        let items =
            tokio_stream::once(run_request::Item::Start(start)).chain(ReceiverStream::new(input));
        let requests = Mutex::new(Some(items.map(|item| v1::RunRequest { item: Some(item) })));
        let call = async |mut stub: Stub<Signing>| {
            let requests = requests.lock().unwrap_or_else(PoisonError::into_inner).take();
            let requests = requests
                .ok_or_else(|| Status::unavailable("not tried: a command is sent only once"))?;
            Ok(stub.run(requests).await?.map(|stream| RunOutput::new(stream, self)))
        };
        self.suspendable().call(info, call).await
    }

    /// Lists a service's commands.
    ///
    /// # Errors
    /// Fails if the request is refused, or the agent is unreachable.
    pub async fn list_runs(
        &self,
        request: v1::ListRunsRequest,
    ) -> Result<Vec<v1::RunStatus>, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.list_runs(request.clone()).await;
        let action = format!("list the runs of {}", request.service);
        Ok(self.call(CallInfo::query(Call::ListRuns, action), call).await?.runs)
    }

    /// Reads a detached command's output.
    ///
    /// # Errors
    /// Fails if the request is refused, or the agent is unreachable.
    pub async fn read_run(&self, request: v1::ReadRunRequest) -> Result<RunOutput, ClientError> {
        let call = async |mut stub: Stub<Signing>| {
            Ok(stub.read_run(request.clone()).await?.map(|stream| RunOutput::new(stream, self)))
        };
        self.suspendable()
            .call(CallInfo::query(Call::ReadRun, format!("read run {}", request.run)), call)
            .await
    }

    /// Stops a command, and waits until it has exited.
    ///
    /// # Errors
    /// Fails if the request is refused, the agent is unreachable, or the response is lost.
    pub async fn stop_run(
        &self,
        request: v1::StopRunRequest,
    ) -> Result<v1::RunStatus, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.stop_run(request.clone()).await;
        let action = format!("stop run {}", request.run);
        self.call(CallInfo::change(Call::StopRun, action, list_command(&request.service)), call)
            .await
    }
}

fn list_command(service: &str) -> String {
    format!("`deployinator runs list --service {service}`")
}
