//! A cloud's notices that it is about to terminate this host.

use std::time::Duration;

use async_trait::async_trait;
use model::termination::Notice;

use crate::Fault;

/// Reports that this host is about to be terminated.
#[async_trait]
pub trait Lifecycle: Send + Sync + 'static {
    /// The pending termination, if there is one.
    async fn notice(&self) -> Result<Option<Notice>, Fault>;

    /// The hook that delays the termination, if there is one for the agent.
    async fn hook(&self) -> Result<Option<Box<dyn TerminationHook>>, Fault>;
}

/// Delays this host's termination until it has drained.
#[async_trait]
pub trait TerminationHook: Send + Sync + 'static {
    /// The hook's name, for the log.
    fn name(&self) -> &str;

    /// The time from one heartbeat to the next.
    fn heartbeat_interval(&self) -> Duration;

    /// Extends the delay. Returns false if the cloud is not waiting for the hook.
    async fn heartbeat(&self) -> Result<bool, Fault>;

    /// Lets the termination proceed. Returns false if the cloud is not waiting for the hook.
    async fn complete(&self) -> Result<bool, Fault>;
}
