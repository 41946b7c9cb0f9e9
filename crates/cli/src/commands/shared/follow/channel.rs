//! Detects that a service's release channel names a release for which no rollout has started.

use api::v1::{Channel, ServiceStatus};

use crate::{failure::Failure, render};

/// A channel's release that the leader has refused or delayed, and that is newer than the watched
/// rollout.
pub(super) struct UnpushedRelease<'a> {
    service: &'a str,
    channel: &'a Channel,
    why: &'a str,
}

impl<'a> UnpushedRelease<'a> {
    pub(super) fn after(service: &'a ServiceStatus, rollout: u64) -> Option<Self> {
        let channel = service.channel.as_ref()?;
        // The channel keeps its refusal on record even after an operator has pushed the release by
        // hand.
        let open = service.active.iter().chain(&service.next).flat_map(|rollout| &rollout.target);
        let is_pushed =
            open.chain(&service.completed).any(|it| Some(&it.id) == channel.release.as_ref());
        let is_outdated = is_pushed || channel.revision.is_some_and(|revision| revision < rollout);
        let why = channel.refused.as_ref().filter(|_| !is_outdated)?;
        Some(Self { service: &service.service, channel, why })
    }

    /// Returns the reason to wait if the leader will retry the release. Fails otherwise.
    pub(super) fn check_will_retry(&self) -> Result<String, Failure> {
        if self.channel.is_delayed() { Ok(self.delay()) } else { Err(self.failure()) }
    }

    /// Like [`Self::check_will_retry`], but also fails if the retries may not succeed until an
    /// operator acts.
    pub(super) fn check_not_blocked(&self) -> Result<String, Failure> {
        if self.channel.is_blocked() { Err(self.failure()) } else { self.check_will_retry() }
    }

    pub(super) fn warn(&self) {
        render::warn(&self.check_not_blocked().unwrap_or_else(|_| self.refusal()));
    }

    fn delay(&self) -> String {
        format!("the channel's release has not been pushed yet: {}", self.why)
    }

    fn refusal(&self) -> String {
        format!("the channel's release was refused: {}", self.why)
    }

    fn failure(&self) -> Failure {
        let next = format!("fix the cause, or name another release in {}", self.channel.url);
        Failure::rejected(format!("watch {}: {}", self.service, self.refusal()), &next)
    }
}
