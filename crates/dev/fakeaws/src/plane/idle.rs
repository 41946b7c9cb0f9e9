//! Tracks how long a request has been idle in both directions.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The time of the last activity.
#[derive(Debug, Clone)]
pub(crate) struct IdleTracker(Arc<Mutex<Instant>>);

impl Default for IdleTracker {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }
}

impl IdleTracker {
    fn touch(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Resolves after `timeout` without activity.
    pub(crate) async fn wait_for_timeout(&self, timeout: Duration) {
        loop {
            let until = *self.0.lock().unwrap_or_else(PoisonError::into_inner) + timeout;
            if until <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }
}

/// A body that records each frame as activity.
pub(crate) struct TrackedBody<B> {
    inner: B,
    idle: IdleTracker,
    /// The timeout task, which is aborted when the body is dropped.
    _timer: Option<AbortOnDropHandle<()>>,
}

impl<B> TrackedBody<B> {
    pub(crate) fn new(inner: B, idle: IdleTracker, timer: Option<AbortOnDropHandle<()>>) -> Self {
        Self { inner, idle, _timer: timer }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for TrackedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        self.idle.touch();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn each_frame_resets_the_idle_timeout() {
        let idle = IdleTracker::default();
        let began = Instant::now();
        let activity = idle.clone();
        let sender = tokio::spawn(async move {
            for _ in 0..5 {
                tokio::time::sleep(SECOND).await;
                let body = TrackedBody::new(
                    Full::new(Bytes::from_static(b"part")),
                    activity.clone(),
                    None,
                );
                assert_eq!(body.collect().await.unwrap().to_bytes(), "part");
            }
        });
        idle.wait_for_timeout(3 * SECOND).await;
        assert_eq!(began.elapsed(), 8 * SECOND);
        sender.await.unwrap();
    }
}
