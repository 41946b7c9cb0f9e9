//! Spot interruptions, and the lifecycle hooks of an Auto Scaling group.

use std::time::Duration;

use aws::{ScalingGroup, scaling::Hook};
use model::termination::Notice;
use ports::{Fault, FaultKind, Lifecycle, lifecycle};

use super::Aws;

#[ports::async_trait]
impl Lifecycle for Aws {
    async fn notice(&self) -> Result<Option<Notice>, Fault> {
        let attempted = "ask the metadata service for a termination notice";
        self.session
            .notice()
            .await
            .map_err(|error| Fault::new(FaultKind::Transient, attempted, error))
    }

    async fn launch_hook(&self) -> Result<Option<Box<dyn lifecycle::Hook>>, Fault> {
        if !self.session.has_lifecycle_state().await? {
            return Ok(None);
        }
        let Some(group) = self.session.scaling_group().await? else { return Ok(None) };
        let Some(hook) = group.launch_hook().await? else { return Ok(None) };
        Ok(Some(Box::new(GroupHook { group, hook })))
    }

    async fn is_scaled_to_zero(&self) -> Result<bool, Fault> {
        let Some(group) = self.session.scaling_group().await? else { return Ok(false) };
        Ok(group.desired_capacity().await? == Some(0))
    }

    async fn group_created(&self, group: &str) -> Result<u64, Fault> {
        self.session.group_created(group).await
    }

    async fn termination_hook(&self) -> Result<Option<Box<dyn lifecycle::Hook>>, Fault> {
        let Some(group) = self.session.scaling_group().await? else { return Ok(None) };
        let Some(hook) = group.hook().await? else { return Ok(None) };
        Ok(Some(Box::new(GroupHook { group, hook })))
    }
}

struct GroupHook {
    group: ScalingGroup,
    hook: Hook,
}

#[ports::async_trait]
impl lifecycle::Hook for GroupHook {
    fn name(&self) -> &str {
        &self.hook.name
    }

    fn heartbeat_interval(&self) -> Duration {
        self.hook.heartbeat_interval()
    }

    async fn heartbeat(&self) -> Result<bool, Fault> {
        self.group.heartbeat(&self.hook).await
    }

    async fn complete(&self) -> Result<bool, Fault> {
        self.group.complete(&self.hook).await
    }
}
