//! Limits the number of open streams, because each takes memory. A caller over the limit is
//! referred to another agent.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

/// The limit of open watches and event streams, including forwarded ones.
const MAX_WATCHERS: usize = 2048;
/// The limit of log streams that merge the output of all hosts.
const MAX_LOG_CALLERS: usize = 32;
/// The limit of agents that read this host's output at once.
const MAX_LOG_READERS: usize = 256;

/// The permits for each kind of stream. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct StreamLimits {
    watchers: Arc<Semaphore>,
    callers: Arc<Semaphore>,
    readers: Arc<Semaphore>,
}

/// Counts one stream until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit(
    #[expect(dead_code, reason = "held only to be released on drop")] OwnedSemaphorePermit,
);

impl Default for StreamLimits {
    fn default() -> Self {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Self {
            watchers: semaphore(MAX_WATCHERS),
            callers: semaphore(MAX_LOG_CALLERS),
            readers: semaphore(MAX_LOG_READERS),
        }
    }
}

impl StreamLimits {
    /// A permit to watch a rollout or follow events.
    pub(crate) fn watcher(&self) -> Result<Permit, Status> {
        acquire(&self.watchers, MAX_WATCHERS, "watches and event streams")
    }

    /// A permit to stream the output of all hosts to a client.
    pub(crate) fn log_caller(&self) -> Result<Permit, Status> {
        acquire(&self.callers, MAX_LOG_CALLERS, "log streams")
    }

    /// A permit to stream this host's output to another agent.
    pub(crate) fn log_reader(&self) -> Result<Permit, Status> {
        acquire(&self.readers, MAX_LOG_READERS, "streams of this host's output")
    }
}

fn acquire(permits: &Arc<Semaphore>, limit: usize, kind: &str) -> Result<Permit, Status> {
    let text = || {
        format!(
            "{limit} {kind} are open on this agent, which is the limit; use another agent, or close some"
        )
    };
    let permit = permits.clone().try_acquire_owned();
    permit.map(Permit).map_err(|_| Status::resource_exhausted(text()))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn a_caller_over_the_limit_is_referred_to_another_agent() {
        let stream_limits = StreamLimits::default();
        let mut permits: Vec<Permit> =
            (0..MAX_WATCHERS).map(|_| stream_limits.watcher().unwrap()).collect();
        let refused = stream_limits.clone().watcher().unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(
            refused.message().starts_with("2048 watches")
                && refused.message().contains("use another agent")
        );
        assert!(stream_limits.log_caller().is_ok(), "log streams have a separate limit");
        permits.pop();
        assert!(stream_limits.watcher().is_ok(), "a closed stream frees its permit");
    }
}
