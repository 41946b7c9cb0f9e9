//! Polls one release channel.

use std::{sync::Arc, time::Duration};

use api::v1;
use channel::Pointer;
use host::store::sources;
use model::{
    Backoff, ServiceName,
    fleet::{
        ChannelReading, ChannelState, Mutation, Operator, Refusal, Reply, Request, ResolvedContent,
        since,
    },
    output::redact,
};
use ports::{
    Channel, Fault,
    channel::{Address, Poll},
    fault::Chain,
    store::ResolveSourceError,
};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::{
    cluster::{
        leadership::{ChannelContent, Leadership},
        link::Link,
    },
    context::Context,
    distribution::Distribution,
    leader::PROPOSAL_TIMEOUT,
    notifications::dropped_data,
    status::{fleet_status, split_data},
    tasks::Task,
};

/// Longer than an HTTP channel's own timeout, so that its error is reported, which names the step
/// that took too long.
const POLL_TIMEOUT: Duration = channel::POINTER_TIMEOUT.saturating_add(Duration::from_secs(5));
/// How long to wait for an archive before telling the fleet that it is still being fetched.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum backoff after a failed poll or a failed release lookup.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

const MAX_REASON_CHARS: usize = 500;

/// Polls one channel while this node is the leader.
pub(super) struct ChannelPoller {
    link: Link,
    leadership: Leadership,
    context: Arc<Context>,
    distribution: Arc<Distribution>,
    service: ServiceName,
    url: String,
    interval: Duration,
    channel: Option<Arc<dyn Channel>>,
    /// The version tag of the last content read, for conditional polls.
    tag: Option<String>,
    /// Content that was read but has no final outcome yet.
    pending: Option<Arc<[u8]>>,
    /// When to look up the named release again, and the number of failed lookups.
    retry: (Option<Instant>, u32),
    is_failing: bool,
}

impl ChannelPoller {
    pub(super) fn new(
        link: Link,
        leadership: Leadership,
        context: Arc<Context>,
        distribution: Arc<Distribution>,
        service: ServiceName,
        url: &str,
        interval: Duration,
    ) -> Self {
        let url = url.to_owned();
        let channel = None;
        let tag = None;
        let pending = None;
        Self {
            link,
            leadership,
            context,
            distribution,
            service,
            url,
            interval,
            channel,
            tag,
            pending,
            retry: (None, 0),
            is_failing: false,
        }
    }

    pub(super) async fn run(mut self, task: Task) {
        let mut failures = 0;
        loop {
            let result = self.poll_once().await;
            failures = if result.is_err() { failures + 1 } else { 0 };
            task.record(result.as_ref().err());
            self.record_result(result.err());
            sleep(pause(self.interval, failures)).await;
        }
    }

    /// Records the poll's result. Logs above debug level only when the channel starts failing or
    /// recovers.
    fn record_result(&mut self, error: Option<String>) {
        let service = &self.service;
        let channel = &self.url;
        match (&error, self.is_failing) {
            (Some(why), false) => warn!(%service, channel, why, "the channel cannot be read"),
            (None, true) => info!(%service, channel, "the channel can be read again"),
            (Some(why), true) => debug!(%service, channel, why, "the channel cannot be read"),
            (None, false) => (),
        }
        self.is_failing = error.is_some();
        self.leadership.set_channel_error(&self.service, error);
    }

    /// Polls the channel and pushes the release if it is new.
    async fn poll_once(&mut self) -> Result<(), String> {
        let before = self.recorded().map(|recorded| recorded.fingerprint);
        let channel = self.channel().await?;
        let result = timeout(POLL_TIMEOUT, channel.poll(self.tag.as_deref())).await;
        match result
            .map_err(|_| format!("no answer within {} s", POLL_TIMEOUT.as_secs()))?
            .map_err(|fault| error_text(&fault))?
        {
            Poll::NotModified => (),
            Poll::NotFound => (self.tag, self.pending) = (None, None),
            Poll::Content(content) => {
                let new = content.bytes.into();
                if self.pending.as_ref() != Some(&new) {
                    self.retry = (None, 0);
                }
                (self.tag, self.pending) = (content.tag, Some(new));
            }
        }
        // A pointer that changes while the service is stopped is pushed after `start`.
        let is_stopped = self
            .link
            .node()
            .state()
            .borrow()
            .services
            .get(&self.service)
            .is_some_and(|it| it.stopped().is_some());
        let Some(bytes) = self.pending.clone().filter(|_| !is_stopped) else { return Ok(()) };
        let fingerprint = channel::fingerprint(&bytes);
        // A backup stores the channel's URL without its token, so also look for a record under the
        // redacted URL. Otherwise the same pointer would be pushed again after a restore,
        // which could undo a rollback.
        let known = self.recorded().or_else(|| {
            self.recorded_for(&redact(&self.url)).filter(|recorded| !recorded.retryable)
        });
        let known = known.filter(|recorded| recorded.fingerprint == fingerprint);
        if known.as_ref().is_some_and(|recorded| !recorded.retryable) {
            self.publish(&bytes, None);
            self.pending = None;
            return Ok(());
        }
        if self.retry.0.is_some_and(|at| Instant::now() < at) {
            return Ok(());
        }
        let resolution = match Pointer::read(&bytes) {
            Ok(pointer) => self.resolve_pointer(pointer).await,
            Err(problem) => ResolvedContent::Unusable { reason: sanitize(&problem.to_string()) },
        };
        let problem = if let ResolvedContent::Unusable { reason } = &resolution {
            Some(reason.clone())
        } else {
            None
        };
        self.publish(&bytes, problem);
        if known.is_none() || matches!(resolution, ResolvedContent::Release { .. }) {
            self.propose(ChannelReading {
                channel: self.url.clone(),
                before,
                fingerprint,
                content: resolution,
            })
            .await;
        }
        Ok(())
    }

    /// Makes the content available to `status`.
    fn publish(&self, bytes: &[u8], problem: Option<String>) {
        let content = ChannelContent {
            fingerprint: channel::fingerprint(bytes),
            pointer: Pointer::read(bytes).ok(),
            lookup_error: problem,
        };
        self.leadership
            .update(|state| state.channel_contents.insert(self.service.clone(), content));
    }

    async fn channel(&mut self) -> Result<Arc<dyn Channel>, String> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let address: Address = self.url.parse().map_err(|error| format!("its address {error}"))?;
        let opened = self.context.adapters.channel(&address, &self.context.configuration).await;
        let opened = opened.map_err(|error| Chain(&error).to_string())?;
        Ok(self.channel.insert(opened.into()).clone())
    }

    /// The fleet's record of this channel.
    fn recorded(&self) -> Option<ChannelState> {
        self.recorded_for(&self.url)
    }

    fn recorded_for(&self, url: &str) -> Option<ChannelState> {
        let state = self.link.node().state();
        let fleet = state.borrow();
        fleet.services.get(&self.service)?.channels().get(url).cloned()
    }

    /// Resolves the release that the pointer names. An invalid or unavailable release is returned
    /// as `Unusable`, and may resolve later. The fleet must record the pointer now either way,
    /// so that an operator's requests in the meantime count as newer than the pointer.
    async fn resolve_pointer(&mut self, pointer: Pointer) -> ResolvedContent {
        let Pointer { source, provenance } = pointer;
        let allowed =
            sources::check(&self.context.configuration.settings(), &self.service, &source, true);
        let lookup = async {
            allowed?;
            self.context.store.look_up(&self.service, &source, FETCH_TIMEOUT).await
        };
        let resolved = match lookup.await {
            Ok(Some(release)) => Ok(release),
            Ok(None) => {
                self.retry.0 = None;
                let reason = format!("{source} {}", v1::Channel::FETCHING);
                return ResolvedContent::Unusable { reason: sanitize(&reason) };
            }
            Err(error) => Err(error),
        };
        let level = self.link.node().state().borrow().level;
        let new_key =
            resolved.as_ref().ok().and_then(|release| release.definition.as_ref()?.newest_key());
        let fleet = fleet_status(&self.context, &self.link).await.unwrap_or_default();
        let reason = match resolved {
            Ok(_) if let Some(key) = new_key.filter(|key| level < key.level) => {
                format!("{source}: {}", key.refusal("upgrade all agents"))
            }
            Ok(release) if release.definition.is_some() && level < since::DEFINITIONS => {
                format!(
                    "{source} defines its services, which needs fleet level {}: upgrade all agents",
                    since::DEFINITIONS
                )
            }
            Ok(release) if release.schema.is_some() && level < since::DATABASES => {
                format!(
                    "{source} has a deployinator.toml, which needs fleet level {}: upgrade all agents",
                    since::DATABASES
                )
            }
            Ok(release) if let Err(text) = split_data::check(&fleet, &self.service, &release) => {
                format!("{source}: {text}; {}", split_data::HINT)
            }
            Ok(release) => {
                self.distribution.share_archive(&self.service, &release).await;
                return ResolvedContent::Release { release, provenance };
            }
            Err(ResolveSourceError::Invalid { source_name, problem, .. }) => {
                format!("{source_name}: {problem}")
            }
            Err(ResolveSourceError::Fault(fault)) => {
                format!("{source} {}: {}", v1::Channel::LOOKUP_FAILED, error_text(&fault))
            }
        };
        let tries = self.retry.1 + 1;
        self.retry = (Some(Instant::now() + pause(self.interval, tries)), tries);
        ResolvedContent::Unusable { reason: sanitize(&reason) }
    }

    async fn propose(&mut self, reading: ChannelReading) {
        let service = self.service.clone();
        let channel = self.url.clone();
        let problem = match &reading.content {
            ResolvedContent::Unusable { reason } => Some(reason.clone()),
            ResolvedContent::Release { .. } => None,
        };
        let by = Operator::new(format!("{}{channel}", Operator::CHANNEL_PREFIX), "");
        let mutation =
            Mutation::Request { service: service.clone(), by, request: Request::Follow(reading) };
        let before = fleet_status(&self.context, &self.link).await.unwrap_or_default();
        let answer =
            self.link.propose_locally(&self.link.command(mutation), PROPOSAL_TIMEOUT).await;
        match answer {
            Ok((_, Reply::Accepted(rollout))) => {
                info!(%service, channel, %rollout, "pushed the channel's release");
                dropped_data::notify(&self.link, &before, rollout).await;
            }
            Ok((_, Reply::Joined(rollout))) => {
                info!(%service, channel, %rollout, "the channel's release is already the target");
            }
            Ok((_, Reply::Done)) => {
                let why = self.recorded().and_then(|recorded| recorded.refused).or(problem);
                if let Some(why) = why {
                    warn!(%service, channel, why, "the channel's release was not pushed");
                }
            }
            // Another leader has read the channel since, so read it again.
            Ok((_, Reply::Refused(Refusal::Outdated { .. }))) => {
                (self.tag, self.pending) = (None, None);
            }
            // The content stays pending, so the next poll retries it.
            Ok((_, Reply::Refused(refusal))) => debug!(%service, channel, %refusal, "not pushed"),
            Ok((_, reply)) => debug!(%service, channel, ?reply, "unexpected reply"),
            Err(redirect) => debug!(%service, channel, why = redirect.why, "not committed"),
        }
    }
}

fn error_text(fault: &Fault) -> String {
    Chain(fault).to_string()
}

/// Reduces untrusted text to one line of bounded length, because it is stored in the log and shown
/// in terminals.
fn sanitize(reason: &str) -> String {
    let clean =
        reason.chars().map(|character| if character.is_control() { ' ' } else { character });
    clean.take(MAX_REASON_CHARS).collect()
}

/// The pause before the next poll or lookup. It grows with each failure, up to a minute.
fn pause(interval: Duration, failures: u32) -> Duration {
    Backoff { first: interval, max: MAX_BACKOFF.max(interval) }
        .pause(failures)
        .mul_f64(rand::random_range(0.9..1.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_one_line_of_bounded_length() {
        assert_eq!(sanitize("unknown field `a\n\u{1b}[2Jb`"), "unknown field `a  [2Jb`");
        assert_eq!(sanitize(&"ä".repeat(10_000)).chars().count(), MAX_REASON_CHARS);
    }

    #[test]
    fn failures_back_off_up_to_a_minute() {
        let assert_pause = |interval: u64, failures: u32, expected: u64| {
            let paused = pause(Duration::from_secs(interval), failures).as_secs_f64();
            let expected = Duration::from_secs(expected).as_secs_f64();
            assert!(
                (0.9 * expected..1.1 * expected).contains(&paused),
                "{paused} for {failures} of {interval}"
            );
        };
        for (interval, failures, expected) in [
            (10, 0, 10),
            (10, 1, 20),
            (10, 2, 40),
            (10, 3, 60),
            (10, u32::MAX, 60),
            (3600, 9, 3600),
        ] {
            assert_pause(interval, failures, expected);
        }
    }
}
