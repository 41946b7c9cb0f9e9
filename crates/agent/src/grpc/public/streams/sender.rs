//! Where a stream is written to. Its reader may be slow, and may be gone.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::mpsc::{self, error::SendTimeoutError},
    time::timeout,
};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::Status;

use crate::grpc::public::routing::Streamed;

/// What may wait in a stream for a slow reader; then the stream waits for the reader, and nothing is lost.
const QUEUE: usize = 64;
/// A reader that takes nothing for so long is let go; when it reads again, it is told to ask again.
const STALLED: Duration = Duration::from_secs(60);

/// A stream ends when its reader has gone.
pub(super) struct Gone;

/// Where a stream is written to.
pub(super) struct Sender<T> {
    queue: mpsc::Sender<Result<T, Status>>,
    /// The reader took nothing for too long.
    stalled: Arc<AtomicBool>,
}

impl<T: Send + 'static> Sender<T> {
    /// A stream, and where it is written to.
    pub(super) fn stream() -> (Self, Streamed<T>) {
        let (queue, receiver) = mpsc::channel(QUEUE);
        let stalled = Arc::new(AtomicBool::new(false));
        let was_stalled = stalled.clone();
        let last = tokio_stream::once(()).filter_map(move |()| {
            let text =
                "nothing of this stream was read for too long; ask again, from the last event that was seen";
            was_stalled.load(Ordering::Acquire).then(|| Err(Status::unavailable(text)))
        });
        (Self { queue, stalled }, Box::pin(ReceiverStream::new(receiver).chain(last)))
    }

    pub(super) async fn send(&self, item: T) -> Result<(), Gone> {
        match self.queue.send_timeout(Ok(item), STALLED).await {
            Ok(()) => Ok(()),
            Err(SendTimeoutError::Closed(_)) => Err(Gone),
            Err(SendTimeoutError::Timeout(_)) => Err(self.let_go()),
        }
    }

    /// Sends something large, once the reader has taken all before it: a queue of such would cost too much memory.
    pub(super) async fn send_alone(&self, item: impl FnOnce() -> T) -> Result<(), Gone> {
        let mut room = self.queue.capacity();
        while room < QUEUE {
            // One more at a time, so that a reader that is only slow is not taken for stalled.
            room += 1;
            let taken = timeout(STALLED, self.queue.reserve_many(room)).await;
            drop(taken.map_err(|_| self.let_go())?.map_err(|_| Gone)?);
        }
        self.send(item()).await
    }

    fn let_go(&self) -> Gone {
        self.stalled.store(true, Ordering::Release);
        Gone
    }

    /// Ends a stream whose replica is none any more.
    pub(super) async fn lost(&self) -> Result<(), Gone> {
        let lost = Status::unavailable("this agent has lost its group; ask again");
        let _ = self.queue.send_timeout(Err(lost), STALLED).await;
        Err(Gone)
    }

    pub(super) async fn closed(&self) {
        self.queue.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn something_large_waits_until_the_reader_has_taken_what_came_before() {
        let (sender, mut stream) = Sender::stream();
        assert!(sender.send(1).await.is_ok() && sender.send(2).await.is_ok());
        let mut large = std::pin::pin!(sender.send_alone(|| 3));
        for before in [1, 2] {
            assert!((&mut large).now_or_never().is_none(), "it is queued behind {before}");
            assert_eq!(stream.next().await.unwrap().unwrap(), before);
        }
        assert!(large.await.is_ok());
        assert_eq!(stream.next().await.unwrap().unwrap(), 3);
    }
}
