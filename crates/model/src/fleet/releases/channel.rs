//! Turns the content of a release channel into a push.
//!
//! Guarantees: each change of a channel is handled once, across polls and leader changes, so it
//! never overrides a later request.
//! Out of scope: polling the channel.

use serde::{Deserialize, Serialize};

use crate::{
    Release, ReleaseId, Revision, ServiceName,
    fleet::{
        EventKind, Obstacle, Operator, Provenance, PushOptions, Refusal, Rejection, Reply, Rollout,
        RolloutKind, Service, context::ServiceContext, rollout::push::Push, since,
    },
};

/// The number of channels tracked per service. Hosts can disagree on the channel during a
/// configuration change.
pub const CHANNELS_KEPT: usize = 4;

/// A channel's last content, and the result of handling it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelState {
    /// A fingerprint of the channel's content.
    #[serde(rename = "mark")]
    pub fingerprint: String,
    /// The revision that recorded this content.
    pub at: Revision,
    /// The release that the content names, if it could be resolved.
    pub release: Option<ReleaseId>,
    /// The reason why the release was not pushed.
    pub refused: Option<String>,
    /// The content may be retried, for example because its release is not published yet.
    #[serde(rename = "open")]
    pub retryable: bool,
    /// While `retryable` is set: the fingerprint of the last content that was fully handled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "answered")]
    pub last_handled: Option<String>,
}

/// The result of resolving a channel's content.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResolvedContent {
    Release {
        release: Release,
        #[serde(default, skip_serializing_if = "Provenance::is_empty")]
        provenance: Provenance,
    },
    /// The content does not name a usable release.
    #[serde(rename = "unfit")]
    Unusable { reason: String },
}

/// The result of one poll of a channel.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChannelReading {
    /// The channel's address.
    pub channel: String,
    /// The stored fingerprint at the time of the poll. If that has changed since, this reading is
    /// stale.
    pub before: Option<String>,
    /// A fingerprint of the channel's content.
    #[serde(rename = "mark")]
    pub fingerprint: String,
    #[serde(rename = "found")]
    pub content: ResolvedContent,
}

impl Service {
    /// Whether a rollout was requested after revision `at`. Automatic rollbacks do not count.
    fn has_request_since(&self, at: Revision) -> bool {
        let is_requested = |rollout: &Rollout| {
            !matches!(rollout.kind, RolloutKind::RollbackOf { aborted: false, .. })
        };
        self.rollouts().iter().any(|(id, rollout)| at.0 < id.0 && is_requested(rollout))
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn follow_channel(
        &mut self,
        reading: &ChannelReading,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let stored = self.service.channels().get(&reading.channel);
        let same = stored.filter(|state| state.fingerprint == reading.fingerprint);
        if let Some(state) = same {
            let is_superseded = self.service.has_request_since(state.at);
            if !state.retryable || matches!(reading.content, ResolvedContent::Unusable { .. }) {
                return Ok(Reply::Done);
            }
            if is_superseded {
                // A newer request takes precedence over this content.
                let reason = "something else was asked for before it could be pushed".to_owned();
                self.refuse(reading, reason, false);
                return Ok(Reply::Done);
            }
        } else if stored.map(|state| &state.fingerprint) != reading.before.as_ref() {
            let text = |fingerprint: Option<&String>| {
                fingerprint.cloned().unwrap_or_else(|| "nothing".to_owned())
            };
            return Err(Refusal::Outdated {
                assumed: format!("{} said {}", reading.channel, text(reading.before.as_ref())),
                actual: text(stored.map(|state| &state.fingerprint)),
            });
        }
        let refused_before = same.and_then(|state| state.refused.clone());
        let is_unchanged =
            stored.is_some_and(|state| state.last_handled.as_ref() == Some(&reading.fingerprint));
        match &reading.content {
            // The previous content is back, for example after an error page. Pushing it again could
            // undo a rollback.
            _ if is_unchanged => {
                self.record_reading(reading, None, false);
                self.touch();
                Ok(Reply::Done)
            }
            ResolvedContent::Release { release, .. }
                if release.definition.is_some() && release.service(self.name).is_none() =>
            {
                self.refuse(
                    reading,
                    format!("its deployinator.toml does not define {}", self.name),
                    false,
                );
                Ok(Reply::Done)
            }
            ResolvedContent::Release { release, .. }
                if let Some(other) = self.service_with_newer_request(reading, release) =>
            {
                let reason = format!(
                    "{other} has since moved to another release; push that one to all services"
                );
                self.refuse(reading, reason, false);
                Ok(Reply::Done)
            }
            ResolvedContent::Release { release, .. }
                if self.service.has_failed_probation(release) =>
            {
                let reason = "it has failed its probation; to try it again, push it".to_owned();
                self.refuse(reading, reason, false);
                Ok(Reply::Done)
            }
            ResolvedContent::Release { release, provenance } => {
                match self.push_reading(reading, release, provenance, by) {
                    Ok(reply) => Ok(reply),
                    Err(refusal) => {
                        let Some(text) = refusal.recorded_text() else { return Err(refusal) };
                        // These conflicts may end soon, so keep retrying.
                        let retries = matches!(
                            refusal,
                            Refusal::NotTolerated { .. }
                                | Refusal::Rejected(
                                    Rejection::RollingBack { .. }
                                        | Rejection::Blocked(
                                            Obstacle::ContractDue { .. }
                                                | Obstacle::Restored { .. }
                                        )
                                )
                        );
                        if !retries || refused_before.as_ref() != Some(&text) {
                            self.refuse(reading, text, retries);
                        }
                        Ok(Reply::Done)
                    }
                }
            }
            ResolvedContent::Unusable { reason } => {
                self.refuse(reading, reason.clone(), true);
                Ok(Reply::Done)
            }
        }
    }

    /// Finds another service of the release that has read this content, and has since had a newer
    /// request, such as a rollback. When this service begins to follow the channel, its joint
    /// push must not override that request.
    fn service_with_newer_request(
        &self,
        reading: &ChannelReading,
        release: &Release,
    ) -> Option<ServiceName> {
        let view = self.view();
        let mut others = release.services().filter_map(|it| view.find_service(&it.name));
        let found = others.find(|(name, other)| {
            let state = other
                .channels()
                .get(&reading.channel)
                .filter(|state| state.fingerprint == reading.fingerprint);
            *name != self.name
                && state.is_some_and(|state| other.has_request_since(state.at))
                && other.wanted_releases().first().is_none_or(|intended| intended.id != release.id)
        });
        found.map(|(name, _)| name.clone())
    }

    /// Pushes a channel's release. The services that it defines, and that follow the same channel,
    /// get one joint push.
    fn push_reading(
        &mut self,
        reading: &ChannelReading,
        release: &Release,
        provenance: &Provenance,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let view = self.view();
        let follows = |name: &ServiceName| {
            view.members(name).any(|(_, host_service)| {
                host_service.declaration.channel.as_ref() == Some(&reading.channel)
            })
        };
        let mut names: Vec<ServiceName> =
            release.services().map(|it| it.name.clone()).filter(follows).collect();
        if !names.contains(self.name) {
            names = vec![self.name.clone()];
        }
        let options = PushOptions { also: names[1..].to_vec(), downtime: false, rename_from: None };
        let push = Push { release, policy: None, provenance, options: &options, by };
        let reply = self.switch_to(&names[0], |context| context.push_as_owner(&push))??;
        for name in &names {
            self.switch_to(name, |context| {
                context.record_reading(reading, None, false);
                if names.len() > 1 {
                    context.touch();
                }
            })?;
        }
        Ok(reply)
    }

    fn refuse(&mut self, reading: &ChannelReading, reason: String, retryable: bool) {
        let channel = reading.channel.clone();
        self.emit(None, None, EventKind::ChannelRefused { channel, reason: reason.clone() });
        self.record_reading(reading, Some(reason), retryable);
    }

    /// Stores a reading, and evicts the least recently updated channels above the limit.
    fn record_reading(
        &mut self,
        reading: &ChannelReading,
        refused: Option<String>,
        retryable: bool,
    ) {
        let release = match &reading.content {
            ResolvedContent::Release { release, .. } => Some(release.id.clone()),
            ResolvedContent::Unusable { .. } => None,
        };
        let channels = &mut self.service.releases.channels;
        let before = channels
            .get(&reading.channel)
            .filter(|_| retryable && self.level >= since::HANDLED_CHANNELS);
        let last_handled = before.and_then(|it| {
            if it.retryable { it.last_handled.clone() } else { Some(it.fingerprint.clone()) }
        });
        let state = ChannelState {
            fingerprint: reading.fingerprint.clone(),
            at: self.writer.revision,
            release,
            refused,
            retryable,
            last_handled,
        };
        channels.insert(reading.channel.clone(), state);
        while channels.len() > CHANNELS_KEPT {
            let oldest = channels
                .iter()
                .min_by_key(|(_, state)| state.at)
                .map(|(channel, _)| channel.clone());
            oldest.and_then(|oldest| channels.remove(&oldest));
        }
    }
}
