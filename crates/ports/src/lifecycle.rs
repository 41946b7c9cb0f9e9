//! A cloud's notices that it is about to terminate this host, and the hooks that delay a launch or
//! a termination.

use std::time::Duration;

use async_trait::async_trait;
use model::termination::Notice;

use crate::Fault;

/// The start and the end of this host's life in its cloud.
#[async_trait]
pub trait Lifecycle: Send + Sync + 'static {
    /// The pending termination, if there is one.
    async fn notice(&self) -> Result<Option<Notice>, Fault>;

    /// The hook that delays the termination, if there is one for the agent.
    async fn termination_hook(&self) -> Result<Option<Box<dyn Hook>>, Fault>;

    /// The hook that keeps a new instance from counting as healthy, if there is one for the agent.
    async fn launch_hook(&self) -> Result<Option<Box<dyn Hook>>, Fault>;

    /// Whether the host's group is meant to have no instances, so that none will replace this one.
    async fn is_scaled_to_zero(&self) -> Result<bool, Fault>;

    /// When the group of a listed host was created, in seconds since 1970.
    async fn group_created(&self, group: &str) -> Result<u64, Fault>;
}

/// Delays this host's launch or termination.
#[async_trait]
pub trait Hook: Send + Sync + 'static {
    /// The hook's name, for the log.
    fn name(&self) -> &str;

    /// The time from one heartbeat to the next.
    fn heartbeat_interval(&self) -> Duration;

    /// Extends the delay. Returns false if the cloud is not waiting for the hook.
    async fn heartbeat(&self) -> Result<bool, Fault>;

    /// Ends the delay. Returns false if the cloud is not waiting for the hook.
    async fn complete(&self) -> Result<bool, Fault>;
}
