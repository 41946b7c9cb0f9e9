//! Detects a channel whose release has no rollout to watch.

use api::{Exit, v1::ServiceStatus};

use crate::failure::Failure;

/// Fails if the channel's release was refused after `rollout` was requested. Returns the reason if it is only delayed.
pub(super) fn check(service: &ServiceStatus, rollout: u64) -> Result<Option<String>, Failure> {
    let Some(channel) = &service.channel else { return Ok(None) };
    // A refusal stays on record after an operator has pushed by hand.
    let open = service.active.iter().chain(&service.next).flat_map(|rollout| &rollout.target);
    let is_pushed = open.chain(&service.completed).any(|it| Some(&it.id) == channel.release.as_ref());
    let is_outdated = is_pushed || channel.revision.is_some_and(|revision| revision < rollout);
    let Some(why) = channel.refused.as_ref().filter(|_| !is_outdated) else { return Ok(None) };
    if channel.is_delayed() {
        return Ok(Some(format!("the channel's release has not been pushed yet: {why}")));
    }
    let text = format!("watch {}: the channel's release was refused: {why}", service.service);
    let next = format!("fix the cause, or name another release in {}", channel.url);
    Err(Failure::new(Exit::Rejected, text, Some(&next)))
}
