//! Copies a run's input, output and state between its caller and this host.

use std::{io, time::Duration};

use api::{
    Call,
    v1::{self, run_request, run_response::Item},
};
use model::ServiceName;
use ports::supervisor::Exit;
use supervisor::runs::{Attachment, Run, RunInfo, Status as RunStatus, Stream, Window};
use tokio::{sync::mpsc, time::sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Request, Status};

use super::{Input, MaskedLines, Streamed, unreadable};
use crate::grpc::{
    auth::{principal::RemoteEnd, revocation::RoleWatch},
    listener::liveness::Suspendable,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The queue is short, so that a slow caller blocks the command instead of filling the agent's
/// memory.
const QUEUED_CHUNKS: usize = 4;

/// The caller of a session.
pub(super) struct Client {
    role: RoleWatch,
    suspendable: Suspendable,
}

impl Client {
    pub(super) fn of<M>(call: Call, request: &Request<M>) -> Self {
        let suspendable =
            request.extensions().get::<RemoteEnd>().map(|remote| remote.suspendable.clone());
        Self { role: RoleWatch::new(call, request), suspendable: suspendable.unwrap_or_default() }
    }
}

/// One response stream.
pub(super) struct Session {
    run: Run,
    service: ServiceName,
    caller: mpsc::Sender<Result<v1::RunResponse, Status>>,
}

impl Session {
    /// Runs `serve` until it returns, the caller disconnects or loses the role, or the agent stops.
    pub(super) fn open<F: Future<Output = io::Result<()>> + Send + 'static>(
        run: Run,
        service: ServiceName,
        client: Client,
        stop: CancellationToken,
        serve: impl FnOnce(Self) -> F,
    ) -> Streamed<v1::RunResponse> {
        client.suspendable.allow();
        let (caller, responses) = mpsc::channel(QUEUED_CHUNKS);
        let serving = serve(Self { run, service: service.clone(), caller: caller.clone() });
        tokio::spawn(async move {
            let result = tokio::select! {
                result = serving => result.map_err(|error| unreadable(&error)),
                () = caller.closed() => Ok(()),
                refusal = client.role.revoked(&service) => Err(refusal),
                () = stop.cancelled() => Err(Status::unavailable("the agent is stopping")),
            };
            if let Err(status) = result {
                let _ = caller.send(Err(status)).await;
            }
        });
        Box::pin(ReceiverStream::new(responses))
    }

    /// Streams a new command's I/O. Cancelling the future closes an attached command's output,
    /// which makes its keeper stop the command.
    pub(super) async fn stream_io(
        self,
        attachment: Option<Attachment>,
        requests: Input,
    ) -> io::Result<()> {
        self.send_status(self.run.status()?).await?;
        let Some(Attachment { input, output, errors }) = attachment else { return Ok(()) };
        // Input errors are ignored: they only mean that the command has exited or the caller has
        // disconnected.
        let _input =
            AbortOnDropHandle::new(tokio::spawn(copy_input(self.run.clone(), requests, input)));
        tokio::try_join!(
            self.copy(Some(&output), Item::Output),
            self.copy(errors.as_ref(), Item::Errors)
        )?;
        self.send_status(exited(&self.run).await?).await
    }

    /// Sends a detached command's output, then its state.
    pub(super) async fn replay(
        self,
        follow: bool,
        mut masked: Option<MaskedLines>,
    ) -> io::Result<()> {
        let mut offset = 0;
        loop {
            // Read the status before the output, so that the last lines before an exit are not
            // missed.
            let status = self.run.status()?;
            let (start, chunk) = self.run.read_output(offset)?;
            if start != offset {
                self.flush(masked.as_mut()).await?;
                self.send(Item::Gap(true)).await?;
            }
            offset = start + chunk.len() as u64;
            if !chunk.is_empty() {
                let item = match &mut masked {
                    Some(lines) => Item::MaskedOutput(lines.push(&chunk)),
                    None => Item::Output(chunk),
                };
                self.send(item).await?;
            } else if follow && status.exit.is_none() {
                sleep(POLL_INTERVAL).await;
            } else {
                self.flush(masked.as_mut()).await?;
                return self.send_status(status).await;
            }
        }
    }

    async fn flush(&self, masked: Option<&mut MaskedLines>) -> io::Result<()> {
        let Some(lines) = masked else { return Ok(()) };
        self.send(Item::MaskedOutput(lines.flush())).await
    }

    async fn copy(&self, stream: Option<&Stream>, item: fn(Vec<u8>) -> Item) -> io::Result<()> {
        let Some(stream) = stream else { return Ok(()) };
        while let Some(chunk) = stream.read().await? {
            self.send(item(chunk)).await?;
        }
        Ok(())
    }

    async fn send_status(&self, status: RunStatus) -> io::Result<()> {
        self.send(Item::Status(describe(&self.run, &self.service, status))).await
    }

    async fn send(&self, item: Item) -> io::Result<()> {
        self.caller
            .send(Ok(v1::RunResponse { item: Some(item) }))
            .await
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

async fn copy_input(run: Run, mut requests: Input, input: Stream) -> io::Result<()> {
    loop {
        match requests.message().await.map(|request| request.map(|it| it.item)) {
            Ok(Some(Some(run_request::Item::Input(bytes)))) => input.write(&bytes).await?,
            // Ignore the error: resizing fails if the input is a pipe.
            Ok(Some(Some(run_request::Item::Resize(size)))) => drop(input.resize(window(size))),
            Ok(Some(Some(run_request::Item::EndOfInput(true)))) => {
                return run.confirm_end_of_input();
            }
            Ok(Some(_)) => (),
            Ok(None) => return Ok(()),
            Err(_) => return run.stop(),
        }
    }
}

/// Waits until the command has exited.
pub(super) async fn exited(run: &Run) -> io::Result<RunStatus> {
    loop {
        let status = run.status()?;
        if status.exit.is_some() {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn window(size: v1::RunWindow) -> Window {
    let [rows, columns] = [size.rows, size.columns].map(|it| u16::try_from(it).unwrap_or(u16::MAX));
    Window { rows, columns }
}

pub(super) fn describe(run: &Run, service: &ServiceName, status: RunStatus) -> v1::RunStatus {
    let RunInfo { release, command, by, began_ms, detached, job, .. } = status.about;
    v1::RunStatus {
        run: run.id(),
        service: service.to_string(),
        release: release.to_string(),
        command,
        started_by: by,
        began_ms,
        detached,
        running: status.exit.is_none(),
        exit_code: match status.exit {
            Some(Exit::Code(code)) => Some(code.unsigned_abs()),
            Some(Exit::Signal(signal)) => Some(128 + signal.unsigned_abs()),
            Some(Exit::Unknown) | None => None,
        },
        // A timeout also sets `stopped`, so that a client that does not know `timed_out` does not
        // mistake exit code 0 for success.
        stopped: status.stopped || status.timed_out,
        job: job.map(|grant| grant.job.to_string()).unwrap_or_default(),
        timed_out: status.timed_out,
        not_started: status.not_started.is_some(),
        left_processes: status.left_processes,
    }
}
