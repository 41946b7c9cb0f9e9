//! Streams that resume at another agent without losing or repeating items. While there is no
//! quorum, they keep retrying and report which voters are missing.

use std::time::Duration;

use model::Backoff;
use model::{RolloutId, ServiceName};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status, Streaming};

use super::{
    Address, Attempt, Client, ClientError,
    error::{AUTHENTICATION_HINT, Disposition, classify},
    source::{EventsSource, Quorum, Source, WatchSource},
};
use crate::v1::{Cursor, events_response, watch_response};

/// The backoff between rounds in which every agent failed.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), max: Duration::from_secs(1) };
/// The interval between notices with the same reason.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// How long all agents must be unreachable before the first notice.
const FIRST_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// The minimum interval between notices with different reasons. Each agent may report different
/// missing voters.
const MIN_NOTICE_INTERVAL: Duration = Duration::from_secs(5);

/// The suggested next step when there is no quorum.
const NO_QUORUM_HINT: &str = "the rollout continues when a majority of the voters is back; see which are missing: \
     `deployinator status`";
/// The suggested next step when an agent has not replicated the rollout yet. Other agents may have.
const LAGGING_HINT: &str =
    "the rollout may still be running: watch it through another agent, with --agent";

/// An item of a stream, or a notice about its connection.
#[derive(Debug, Clone, PartialEq)]
pub enum Step<T> {
    Item(T),
    /// The connection to an agent was lost. The stream tries to resume at another one.
    Lost(Attempt),
    /// No agent with a quorum is reachable. The stream keeps retrying.
    Waiting(WaitNotice),
}

/// A notice that a stream is waiting for an agent or a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitNotice {
    /// Names the unreachable agents or voters.
    pub reason: String,
    /// The time spent waiting so far.
    pub lasted: Duration,
    /// The time until the stream gives up; `None` if it retries indefinitely.
    pub left: Option<Duration>,
}

/// A stream that follows one rollout until it ends.
pub struct Watch(Resuming<WatchSource>);

/// An ordered stream of the fleet's events.
pub struct Events(Resuming<EventsSource>);

impl Client {
    /// Follows `rollout`, starting after the cursor `after`. Defaults to the active rollout, or
    /// else the latest.
    #[must_use]
    pub fn watch(
        &self,
        service: &ServiceName,
        rollout: Option<RolloutId>,
        after: Option<Cursor>,
    ) -> Watch {
        Watch(Resuming::new(self.clone(), WatchSource { service: service.clone(), rollout, after }))
    }

    /// Streams the events of one service or all, starting after `after`. With `follow`, the stream
    /// stays open for new events.
    #[must_use]
    pub fn events(
        &self,
        service: Option<&ServiceName>,
        after: Option<Cursor>,
        follow: bool,
    ) -> Events {
        Events(Resuming::new(
            self.clone(),
            EventsSource { service: service.cloned(), follow, after },
        ))
    }
}

impl Watch {
    /// Retries indefinitely once any agent has responded. The caller applies its own timeout.
    #[must_use]
    pub fn without_timeout(mut self) -> Self {
        self.0.gives_up = false;
        self
    }

    /// Returns the next message, or `None` after [`Ended`](watch_response::Item::Ended). Cancelling
    /// this future aborts any connection attempt, so frequent cancellation can prevent
    /// progress.
    ///
    /// # Errors
    /// Fails if the request is refused, or no agent with a quorum resumes the stream in time. An
    /// error ends the stream.
    pub async fn next(&mut self) -> Result<Option<Step<watch_response::Item>>, ClientError> {
        self.0.next().await
    }
}

impl Events {
    /// Returns the next message, or `None` at the end of a stream without `follow`.
    ///
    /// # Errors
    /// See [`Watch::next`].
    pub async fn next(&mut self) -> Result<Option<Step<events_response::Item>>, ClientError> {
        self.0.next().await
    }
}

/// A stream that fails over between agents.
pub(super) struct Resuming<S: Source> {
    client: Client,
    pub(super) source: S,
    open: Option<(usize, Streaming<S::Message>)>,
    /// The time at which the current stream was opened.
    opened: Instant,
    /// Whether any agent has responded to this stream or an earlier call. Until then, a wrong
    /// address is more likely than an outage.
    reached_agent: bool,
    /// Whether an outage eventually times out.
    gives_up: bool,
    outage: Option<Outage>,
    /// The deadline for the current agent to regain a quorum.
    failover_at: Option<Instant>,
    retries: u32,
    /// The authentication failures in this round of attempts.
    auth_errors: Vec<ClientError>,
    finished: bool,
}

/// A period in which no agent with a quorum is reachable.
struct Outage {
    since: Instant,
    /// The reporting agent, its reason and the suggested next step; `None` until an agent reports
    /// a missing quorum.
    no_quorum: Option<(Address, String, &'static str)>,
    /// The failures in the last round of attempts.
    attempts: Vec<Attempt>,
    /// The time and text of the last notice.
    last_notice: Option<(Instant, String)>,
}

impl Outage {
    fn reason(&self) -> String {
        match &self.no_quorum {
            // The agent that reported the missing quorum may have gone down since.
            Some((_, reason, _))
                if self.attempts.is_empty()
                    || self.attempts.iter().any(|it| it.reason == *reason) =>
            {
                reason.clone()
            }
            _ => {
                let failures = self
                    .attempts
                    .iter()
                    .map(|attempt| format!("{}: {}", attempt.address, attempt.reason));
                format!("no agent answers: {}", failures.collect::<Vec<_>>().join("; "))
            }
        }
    }
}

impl<S: Source> Resuming<S> {
    pub(super) fn new(client: Client, source: S) -> Self {
        Self {
            reached_agent: client.agents.has_answered(),
            client,
            source,
            open: None,
            opened: Instant::now(),
            gives_up: true,
            outage: None,
            failover_at: None,
            retries: 0,
            auth_errors: Vec::new(),
            finished: false,
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Step<S::Item>>, ClientError> {
        loop {
            if self.finished {
                return Ok(None);
            }
            if let Some(notice) = self.due_notice()? {
                return Ok(Some(Step::Waiting(notice)));
            }
            let Some((agent, stream)) = &mut self.open else {
                self.reopen().await?;
                continue;
            };
            let agent = *agent;
            let message = match self.failover_at {
                Some(end) => timeout_at(end, stream.message()).await,
                None => Ok(stream.message().await),
            };
            match message {
                Err(_) => self.fail_over(agent),
                Ok(Ok(Some(message))) => {
                    let item = S::item(self.client.sanitize_response(message));
                    if let Some(item) = item.and_then(|item| self.accept(agent, item)) {
                        return Ok(Some(Step::Item(item)));
                    }
                }
                Ok(Ok(None)) if self.source.may_end() => self.finished = true,
                Ok(Ok(None)) => {
                    return self
                        .disconnect(agent, &Status::unavailable("the agent ended the stream"))
                        .map(Some);
                }
                Ok(Err(status)) => return self.disconnect(agent, &status).map(Some),
            }
        }
    }

    /// Updates the quorum state and the position. Returns `None` for a duplicate.
    fn accept(&mut self, agent: usize, item: S::Item) -> Option<S::Item> {
        match S::quorum(&item) {
            Quorum::Present => (self.outage, self.failover_at) = (None, None),
            Quorum::Missing(stale) => {
                let report =
                    (self.address(agent), format!("no quorum: {}", stale.reason), NO_QUORUM_HINT);
                self.outage().no_quorum = Some(report);
                // Another agent may see a quorum.
                self.failover_at.get_or_insert(Instant::now() + self.client.agents.timeouts.stream);
            }
            // Items from an agent without a quorum may be stale, so they do not end the outage.
            Quorum::Unreported if self.failover_at.is_none() => self.outage = None,
            Quorum::Unreported => (),
        }
        let item = self.source.advance(item)?;
        self.finished = S::is_last(&item);
        Some(item)
    }

    fn address(&self, agent: usize) -> Address {
        self.client.agents.address(agent).clone()
    }

    fn outage(&mut self) -> &mut Outage {
        self.outage.get_or_insert_with(|| Outage {
            since: Instant::now(),
            no_quorum: None,
            attempts: Vec::new(),
            last_notice: None,
        })
    }

    /// Returns a notice about the outage if one is due. Fails once the outage has timed out.
    fn due_notice(&mut self) -> Result<Option<WaitNotice>, ClientError> {
        let limit = self.outage_timeout();
        let Some(outage) = &mut self.outage else { return Ok(None) };
        let lasted = outage.since.elapsed();
        if limit.is_some_and(|limit| limit <= lasted) {
            self.finished = true;
            return Err(self.timeout_error(lasted));
        }
        // Do not report a brief outage, such as an agent restart.
        let is_short = outage.no_quorum.is_none()
            && (outage.attempts.is_empty() || lasted < FIRST_NOTICE_DELAY);
        if !self.reached_agent || is_short {
            return Ok(None);
        }
        let reason = outage.reason();
        let pause = |last_notice: &str| {
            if last_notice == reason { NOTICE_INTERVAL } else { MIN_NOTICE_INTERVAL }
        };
        if outage
            .last_notice
            .as_ref()
            .is_some_and(|(at, last_notice)| at.elapsed() < pause(last_notice))
        {
            return Ok(None);
        }
        outage.last_notice = Some((Instant::now(), reason.clone()));
        Ok(Some(WaitNotice {
            reason,
            lasted,
            left: limit.map(|limit| limit.saturating_sub(lasted)),
        }))
    }

    fn outage_timeout(&self) -> Option<Duration> {
        let limit = &self.client.agents.timeouts;
        match (self.reached_agent, self.gives_up) {
            (false, _) => Some(limit.stream),
            (true, true) if self.source.spans_system_change() => Some(super::system::WATCH_TIMEOUT),
            (true, true) => Some(limit.quorum),
            (true, false) => None,
        }
    }

    fn timeout_error(&mut self, lasted: Duration) -> ClientError {
        let attempted = self.source.action();
        let outage = self.outage();
        match &outage.no_quorum {
            Some((address, reason, next)) => ClientError::NoQuorum {
                attempted,
                address: address.clone(),
                reason: format!("{reason}; waited {} s for it", lasted.as_secs()),
                next: Some((*next).into()),
            },
            None => ClientError::Unreachable { attempted, attempts: outage.attempts.clone() },
        }
    }

    /// Switches to the next agent, which may have a quorum. With a single agent, keeps waiting for
    /// an election.
    fn fail_over(&mut self, agent: usize) {
        self.failover_at = None;
        if self.client.agents.count() > 1 {
            self.open = None;
            self.client.agents.avoid(agent);
        } else {
            self.failover_at = Some(Instant::now() + self.client.agents.timeouts.stream);
        }
    }

    fn disconnect(&mut self, agent: usize, status: &Status) -> Result<Step<S::Item>, ClientError> {
        // A stream that stayed open this long was healthy even if idle, so restart the timeout.
        if self.failover_at.is_none() && self.client.agents.timeouts.stream < self.opened.elapsed()
        {
            self.outage = None;
        }
        (self.open, self.failover_at) = (None, None);
        self.outage();
        let attempt = self.record_failure(agent, status)?;
        Ok(Step::Lost(attempt))
    }

    /// Records a failed attempt. Returns an error if the refusal is final.
    fn record_failure(&mut self, agent: usize, status: &Status) -> Result<Attempt, ClientError> {
        self.client.agents.avoid(agent);
        match classify(status) {
            Disposition::TryNext { reason, no_quorum, next, .. } => {
                if status.code() == Code::Unauthenticated {
                    let attempted = self.source.action();
                    let address = self.address(agent);
                    self.auth_errors.push(ClientError::unauthenticated(
                        attempted,
                        address,
                        reason.clone(),
                        next,
                    ));
                }
                // A lagging agent still proves that the address is correct.
                let is_behind = status.code() == Code::OutOfRange;
                self.reached_agent |= is_behind;
                if no_quorum {
                    let next = if is_behind { LAGGING_HINT } else { NO_QUORUM_HINT };
                    let report = (self.address(agent), reason.clone(), next);
                    self.outage().no_quorum = Some(report);
                }
                Ok(self.client.agents.attempt(agent, reason))
            }
            Disposition::Refused { reason, exit, next, code } => {
                self.finished = true;
                let attempted = self.source.action();
                let address = self.address(agent);
                Err(ClientError::Refused { attempted, address, reason, exit, next, code })
            }
        }
    }

    /// Tries each agent once until the stream opens. Backs off if all of them fail.
    async fn reopen(&mut self) -> Result<(), ClientError> {
        let round_ends = Instant::now() + self.client.agents.timeouts.stream;
        self.outage();
        let mut attempts = Vec::new();
        self.auth_errors.clear();
        for agent in self.client.agents.in_order() {
            let left = round_ends.saturating_duration_since(Instant::now());
            match self.try_open(agent, left).await? {
                Ok(stream) => {
                    self.client.agents.prefer(agent);
                    (self.open, self.opened) = (Some((agent, stream)), Instant::now());
                    (self.reached_agent, self.retries) = (true, 0);
                    self.outage().attempts.clear();
                    return Ok(());
                }
                Err(attempt) => attempts.push(attempt),
            }
        }
        if self.auth_errors.len() == attempts.len()
            && !(self.reached_agent && self.source.spans_system_change())
            && let Some(refused) = self.auth_errors.pop()
        {
            self.finished = true;
            return Err(refused);
        }
        let outage = self.outage();
        outage.attempts = attempts;
        sleep(BACKOFF.next(&mut self.retries)).await;
        Ok(())
    }

    async fn try_open(
        &mut self,
        agent: usize,
        left: Duration,
    ) -> Result<Result<Streaming<S::Message>, Attempt>, ClientError> {
        if left.is_zero() {
            return Ok(Err(self.client.agents.attempt(agent, "not tried: timed out")));
        }
        let stub = match self.client.agents.connect(agent, left).await {
            Ok(stub) => stub,
            Err(attempt) => {
                self.client.agents.avoid(agent);
                if attempt.auth_failed {
                    let address = attempt.address.clone();
                    let reason = attempt.reason.clone();
                    let attempted = self.source.action();
                    let next = Some(AUTHENTICATION_HINT.into());
                    self.auth_errors
                        .push(ClientError::unauthenticated(attempted, address, reason, next));
                }
                return Ok(Err(attempt));
            }
        };
        let opened = timeout(left, self.source.open(stub)).await;
        let status = match opened {
            Ok(Ok(stream)) => return Ok(Ok(stream)),
            Ok(Err(status)) => status,
            Err(_) => {
                // If the call waited long enough for a keepalive ping and the connection survived,
                // the agent is alive but slow. The next round starts with another
                // agent.
                self.reached_agent |= self.client.agents.timeouts.stream / 2 < left;
                Status::deadline_exceeded("no answer to the call")
            }
        };
        self.record_failure(agent, &status).map(Err)
    }
}
