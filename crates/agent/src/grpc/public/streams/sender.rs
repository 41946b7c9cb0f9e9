//! The sending half of a response stream, whose reader may be slow or gone.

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

/// How many items may queue for a slow reader. After that the sender waits, so nothing is lost.
const QUEUE_CAPACITY: usize = 64;
/// A reader that reads nothing for this long is dropped. If it reads again, it is told to
/// reconnect.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The reader is gone, so the stream ends.
pub(super) struct Disconnected;

/// The sending half of a response stream.
pub(super) struct Sender<T> {
    queue: mpsc::Sender<Result<T, Status>>,
    /// Set when the reader has read nothing for [`STALL_TIMEOUT`].
    stalled: Arc<AtomicBool>,
}

impl<T: Send + 'static> Sender<T> {
    /// Creates a stream and its sender.
    pub(super) fn stream() -> (Self, Streamed<T>) {
        let (queue, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let stalled = Arc::new(AtomicBool::new(false));
        let was_stalled = stalled.clone();
        let last = tokio_stream::once(()).filter_map(move |()| {
            let text =
                "the client did not read this stream for too long; reconnect and resume from the last event received";
            was_stalled.load(Ordering::Acquire).then(|| Err(Status::unavailable(text)))
        });
        (Self { queue, stalled }, Box::pin(ReceiverStream::new(receiver).chain(last)))
    }

    pub(super) async fn send(&self, item: T) -> Result<(), Disconnected> {
        match self.queue.send_timeout(Ok(item), STALL_TIMEOUT).await {
            Ok(()) => Ok(()),
            Err(SendTimeoutError::Closed(_)) => Err(Disconnected),
            Err(SendTimeoutError::Timeout(_)) => Err(self.mark_stalled()),
        }
    }

    /// Sends a large item once the queue is empty, because a queue of large items would use too
    /// much memory.
    pub(super) async fn send_when_empty(
        &self,
        item: impl FnOnce() -> T,
    ) -> Result<(), Disconnected> {
        let mut free = self.queue.capacity();
        while free < QUEUE_CAPACITY {
            // Wait for one item at a time, so that a slow reader is not mistaken for a stalled one.
            free += 1;
            let reserved = timeout(STALL_TIMEOUT, self.queue.reserve_many(free)).await;
            drop(reserved.map_err(|_| self.mark_stalled())?.map_err(|_| Disconnected)?);
        }
        self.send(item()).await
    }

    fn mark_stalled(&self) -> Disconnected {
        self.stalled.store(true, Ordering::Release);
        Disconnected
    }

    /// Ends a stream whose replica is outdated.
    pub(super) async fn fail_outdated(&self) -> Result<(), Disconnected> {
        let status = Status::unavailable("this agent has lost contact with its cluster; try again");
        let _ = self.queue.send_timeout(Err(status), STALL_TIMEOUT).await;
        Err(Disconnected)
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
    async fn a_large_item_waits_until_the_queue_is_empty() {
        let (sender, mut stream) = Sender::stream();
        assert!(sender.send(1).await.is_ok() && sender.send(2).await.is_ok());
        let mut large = std::pin::pin!(sender.send_when_empty(|| 3));
        for before in [1, 2] {
            assert!(
                (&mut large).now_or_never().is_none(),
                "the large item should wait behind {before}"
            );
            assert_eq!(stream.next().await.unwrap().unwrap(), before);
        }
        assert!(large.await.is_ok());
        assert_eq!(stream.next().await.unwrap().unwrap(), 3);
    }
}
