//! Connects a transfer's thread to its caller. Every wait ends when the caller disconnects or loses
//! the role, or the agent stops.

use std::{
    collections::BTreeSet,
    io::{self, Cursor, Read, Write},
    time::{Duration, Instant},
};

use api::{
    archive::Label,
    refusal::rejected,
    v1::{self, data_response::Item, restore_data_request},
};
use futures_util::future::select_all;
use model::ServiceName;
use tokio::{runtime::Handle, sync::mpsc, time::sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::Output;
use crate::grpc::auth::revocation::RoleWatch;

/// Short, because a save that waits for its reader keeps the service down, or its copy on the disk.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const QUEUED_CHUNKS: usize = 4;

pub(super) struct Caller {
    /// The services for which the caller is authorised. Not empty.
    pub(super) services: BTreeSet<ServiceName>,
    role: RoleWatch,
    responses: mpsc::Sender<Result<v1::DataResponse, Status>>,
    stop: CancellationToken,
}

impl Caller {
    pub(super) fn new(
        role: RoleWatch,
        services: BTreeSet<ServiceName>,
        stop: CancellationToken,
    ) -> (Self, Output) {
        let (responses, output) = mpsc::channel(QUEUED_CHUNKS);
        (Self { services, role, responses, stop }, Box::pin(ReceiverStream::new(output)))
    }

    pub(super) fn wait<T>(&self, limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
        let revoked = select_all(self.services.iter().map(|it| Box::pin(self.role.revoked(it))));
        Handle::current().block_on(async {
            let why = tokio::select! {
                biased;
                () = self.stop.cancelled() => "the agent is stopping".to_owned(),
                () = self.responses.closed() => "the caller has disconnected".to_owned(),
                (refusal, ..) = revoked => refusal.message().to_owned(),
                result = work => return Ok(result),
                () = sleep(limit) => format!("the transfer has stalled for {} s", limit.as_secs()),
            };
            Err(io::Error::new(io::ErrorKind::ConnectionAborted, why))
        })
    }

    /// Repeats `check` until it passes. Its error names what it waits for.
    pub(super) fn poll<T>(
        &self,
        limit: Duration,
        check: impl Fn() -> Result<T, String>,
    ) -> io::Result<T> {
        let began = Instant::now();
        let mut reported = String::new();
        loop {
            let awaited = match check() {
                Ok(result) => return Ok(result),
                Err(awaited) => format!("waiting for {awaited}"),
            };
            if began.elapsed() > limit {
                return Err(io::Error::other(format!("gave up {awaited}")));
            }
            if awaited != reported {
                self.send(Item::Step(awaited.clone()))?;
                reported = awaited;
            }
            self.wait(limit, sleep(POLL_INTERVAL))?;
        }
    }

    pub(super) fn send(&self, item: Item) -> io::Result<()> {
        let response = Ok(v1::DataResponse { item: Some(item) });
        self.wait(SEND_TIMEOUT, self.responses.send(response))?.map_err(io::Error::other)
    }

    pub(super) fn fail(self, error: &io::Error) {
        let text = describe(error);
        tracing::warn!(error = text, "a transfer of data has failed");
        let hint = "no data was deleted; fix the cause, and run the same command again";
        let status = if self.stop.is_cancelled() {
            Status::unavailable(text)
        } else {
            rejected(text, Some(hint))
        };
        tokio::spawn(async move { self.responses.send(Err(status)).await.is_ok() });
    }
}

impl Write for &Caller {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(Item::Chunk(bytes.to_vec())).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The archive that a caller sends.
pub(super) struct Upload<'a> {
    pub(super) caller: &'a Caller,
    pub(super) input: Streaming<v1::RestoreDataRequest>,
    pub(super) chunk: Cursor<Vec<u8>>,
}

impl Read for Upload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let message = self.caller.wait(WAIT_TIMEOUT, self.input.message())?;
            let lost = |it: Status| io::Error::new(io::ErrorKind::ConnectionAborted, it.message());
            let Some(message) = message.map_err(lost)? else { return Ok(0) };
            if let Some(restore_data_request::Item::Chunk(bytes)) = message.item {
                self.chunk = Cursor::new(bytes);
            }
        }
        self.chunk.read(buffer)
    }
}

impl Upload<'_> {
    /// The archive's label, if its first chunk has one.
    pub(super) fn label(&mut self) -> io::Result<Option<Label>> {
        // This receives the first chunk, and consumes none of it.
        let _ = self.read(&mut [])?;
        Ok(Label::read(self.chunk.get_ref()))
    }
}

/// An archive's names can exceed the size of a gRPC status. The cause is at the end.
pub(super) fn describe(error: &io::Error) -> String {
    let mut text = model::output::sanitize(&error.to_string()).into_owned();
    text.split_off(text.char_indices().nth_back(1000).map_or(0, |(start, _)| start))
}
