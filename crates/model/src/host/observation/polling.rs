//! What the machine has observed since its agent started. Never written down.

use std::{collections::BTreeSet, time::Duration};

use crate::host::{
    Exit, FaultSeen, Host, Miss, Observation, Process, Step, TargetHealth, Ticket,
    observation::{Frozen, Life},
    retries::{BALANCER_BACKOFF, KEEPER_BACKOFF},
};
use crate::{ReleaseId, Timestamp, fleet::command::Cause};

/// Observations.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// What the supervisor said last.
    pub(crate) observed: Option<Observation>,
    /// It said so when asked; unasked news may have been overtaken.
    pub(crate) asked: bool,
    /// An answer was older than the news; a second one is taken for what it says.
    doubted: bool,
    /// When the last probe of the present process ended, and how.
    pub(crate) probe: Option<(Timestamp, Result<(), String>)>,
    /// What the balancer said last.
    pub(crate) standing: Option<TargetHealth>,
    /// What the store said last.
    pub(crate) staged: Option<BTreeSet<ReleaseId>>,
}

/// The wait that the machine is in: one for each step, and one for each time between changes.
#[derive(Debug, Default)]
pub(crate) struct Wait {
    pub(crate) began: Timestamp,
    /// How long it had lasted before the agent started.
    pub(crate) before: Duration,
    /// When its length was written down last.
    pub(crate) checkpoint: Timestamp,
    /// The step's call on the outside has worked.
    pub(crate) acted: Option<Timestamp>,
    /// How long the wait will have lasted when the drain is over at the latest, by the balancer's account.
    pub(crate) drain_limit: Option<Duration>,
    /// The last reading of the standing in this wait worked.
    pub(crate) standing_ok: bool,
    /// When the last reading that said in service was asked for, in this wait.
    pub(crate) good: Option<Timestamp>,
    /// Readings in a row, in this wait, that did not say in service.
    pub(crate) not_in_service: u32,
    /// Readings in all, in this wait, that did not say in service.
    pub(crate) ever_not_in_service: u32,
    /// When the balancer said last, in this wait, that it sends nothing here whatever runs.
    pub(crate) unused: Option<Timestamp>,
    /// Readings in this wait.
    pub(crate) readings: u32,
    /// Probes in a row that passed.
    pub(crate) passes: u32,
    /// Probes in a row that did not.
    pub(crate) misses: u32,
    /// Why the last one did not.
    pub(crate) miss: Option<String>,
    /// When the old process of a first overlap ended.
    pub(crate) alone: Option<Timestamp>,
    /// When the last reading that worked was asked for, by whoever was given the answer first.
    pub(crate) read: Option<Timestamp>,
    /// When the last probe that was answered was sent.
    pub(crate) probed: Option<Timestamp>,
    /// When the reading under way was asked for.
    pub(crate) reading: Timestamp,
    /// When the probe under way was sent.
    pub(crate) probing: Timestamp,
    /// A refusal of the supervisor that ends the step.
    pub(crate) denied: Option<Denial>,
    /// Whether the host was frozen meanwhile.
    pub(crate) frozen: Frozen,
}

/// A refusal that ends a step.
#[derive(Debug, Clone)]
pub(crate) struct Denial {
    /// The release is to blame.
    pub(crate) release: bool,
    pub(crate) reason: String,
}

/// A look that is answered within this time costs next to nothing, so it is made twice as often. Also the shortest pause between such looks.
const POLL_QUICK: Duration = Duration::from_millis(1);
/// Shortest pause between two other looks at what is awaited: the standing, or a probe.
pub(crate) const POLL_LEAST: Duration = Duration::from_millis(3);
/// Longest pause between two looks while something is awaited.
const POLL_MOST: Duration = Duration::from_secs(2);
/// A pause is so many times as long as a look takes, at the least: a balancer that is far away or busy is asked less often, and a service
/// that is slow to answer is left in peace.
const POLL_LOOKS: u32 = 4;
/// A wait is so many times as long as the pause, where that is not too short or too long: it is found to be over late by no more than that.
const POLL_SHARE: u32 = 25;
/// The same where the end is known, and so is the time from now to that end: in between it is looked at seldom, in case it ends early. Looks
/// that were spent there would be missing at the end, where a balancer allows only so many in a while.
const POLL_SHARE_KNOWN: u32 = 4;

impl Exit {
    /// Whose doing an end is that nobody asked for. One that nobody saw, of a host that lost power say, is no word against the release.
    pub(crate) fn blames(self) -> Cause {
        match self {
            Self::Code(_) | Self::Signal(_) => Cause::Release,
            Self::Unknown => Cause::Surroundings,
        }
    }
}

impl TargetHealth {
    /// Whose doing it is that a host is not in service: that its balancer finds it unhealthy is the release's, anything else is not.
    pub(crate) fn blames(&self) -> Cause {
        if matches!(self, Self::Unhealthy { .. }) { Cause::Release } else { Cause::Surroundings }
    }
}

impl Wait {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self { began: now, checkpoint: now, ..Self::default() }
    }

    pub(crate) fn elapsed(&self, now: Timestamp) -> Duration {
        let until = self.frozen.stands_at().map_or(now, |stands| stands.min(now));
        self.before + until.since(self.began)
    }

    /// Until when somebody has seen the host in service, in this wait.
    pub(crate) fn was_in_service(&self) -> Timestamp {
        self.good.unwrap_or(self.began).max(self.began)
    }

    /// Nobody watched for so long: as if it had not been.
    pub(crate) fn skip(&mut self, gap: Duration) {
        self.began = self.began + gap;
        self.good = self.good.map(|good| good + gap);
    }

    /// When it will have lasted so long.
    pub(crate) fn reaches(&self, length: Duration) -> Timestamp {
        self.began + length.saturating_sub(self.before)
    }

    /// Whether a look from `at` is one from after so long: a verdict on what was to be by then needs one. An agent that was frozen past a
    /// deadline has only older ones.
    pub(crate) fn seen_after(&self, at: Option<Timestamp>, length: Duration) -> bool {
        at.is_some_and(|at| length <= self.elapsed(at))
    }

    /// The pause before the next look, which grows with the wait and is short near an end that is known. The last one was begun at `look`.
    pub(crate) fn poll(&self, look: Timestamp, now: Timestamp) -> Duration {
        let (took, elapsed) = (now.since(look), self.elapsed(now));
        let pause = match self.drain_limit {
            Some(end) => elapsed.min(elapsed.abs_diff(end)) / POLL_SHARE_KNOWN,
            None => elapsed / POLL_SHARE,
        };
        if took <= POLL_QUICK {
            return (pause / 2).clamp(POLL_QUICK, POLL_MOST);
        }
        pause.max(took * POLL_LOOKS).clamp(POLL_LEAST, POLL_MOST)
    }
}

impl Host {
    /// The supervisor's word when it was asked.
    pub(crate) fn observed(
        &mut self,
        ticket: Ticket,
        result: Result<Observation, FaultSeen>,
        now: Timestamp,
    ) {
        if !self.calls.observe.answered(ticket) {
            return;
        }
        match result {
            Ok(observed) => {
                self.calls.observe.worked();
                let first = self.seen.observed.is_none();
                self.learn(observed, now);
                if first {
                    self.resume(now);
                }
            }
            Err(fault) => self.calls.observe.failed(fault.text, now, KEEPER_BACKOFF, self.setup.seed),
        }
    }

    /// The supervisor's word after a call. News may have overtaken it: then it is asked again.
    pub(crate) fn learn(&mut self, observed: Observation, now: Timestamp) {
        let older = self.seen.observed.as_ref().is_some_and(|last| observed.change < last.change);
        self.seen.doubted = older && !self.seen.doubted;
        if self.seen.doubted {
            self.seen.asked = false;
            return self.calls.observe.plan(now);
        }
        let front = observed.of(self.ledger.front());
        let ids = |of: Option<&Observation>| self.in_batch(of).filter_map(process_id).collect::<Vec<_>>();
        let ready = |of: Option<&Observation>| self.in_batch(of).all(is_ready);
        if ids(Some(front)) != ids(self.front()) {
            // Another process: what was known of the one before does not count.
            (self.wait.passes, self.wait.misses, self.wait.miss) = (0, 0, None);
            self.seen.probe = None;
            // An answer that is on its way is about that one, too.
            if self.calls.probe.is_out() {
                self.calls.probe.supersede(now);
                self.calls.probe.plan(now);
            }
        } else if ready(Some(front)) != ready(self.front()) {
            // It has said so just now: the next probe need not wait for its turn.
            self.calls.probe.advance(now);
        }
        self.seen.observed = Some(observed);
        self.seen.asked = true;
    }

    /// The supervisor's unasked news. Before the first answer they say nothing new, and old news are dropped.
    pub(crate) fn news(&mut self, observed: Observation, now: Timestamp) {
        let Some(last) = &self.seen.observed else { return };
        if observed.change < last.change {
            return self.calls.observe.plan(now);
        }
        self.learn(observed, now);
        self.seen.asked = false;
        if self.is_surprised() {
            self.calls.observe.plan(now);
        }
    }

    /// News of a process that is not the one awaited may have been overtaken; the supervisor is asked.
    fn is_surprised(&self) -> bool {
        self.expected().is_some_and(|(release, fence)| self.life(&release, fence) == Life::Unsure)
            || self.changed_lives().iter().any(|(_, life)| *life == Life::Unsure)
    }

    pub(crate) fn standing_read(
        &mut self,
        ticket: Ticket,
        age: Duration,
        result: Result<TargetHealth, FaultSeen>,
        now: Timestamp,
    ) {
        if !self.calls.standing.answered(ticket) {
            return;
        }
        match result {
            Ok(standing) => {
                self.calls.standing.worked();
                self.wait.standing_ok = true;
                self.wait.read = Some(self.wait.reading - age);
                self.wait.readings += 1;
                let good = standing == TargetHealth::InService;
                if good {
                    self.wait.good = self.wait.read;
                }
                self.wait.not_in_service = if good { 0 } else { self.wait.not_in_service + 1 };
                // Some balancers take a target again only when its drain is over.
                let rejoins =
                    self.ledger.change.as_ref().is_some_and(|change| {
                        change.may_rejoin() && change.phase.step() == Some(Step::Joining)
                    });
                if matches!(standing, TargetHealth::Unused { .. })
                    || rejoins && standing == TargetHealth::Draining
                {
                    self.wait.unused = Some(now);
                }
                self.seen.standing = Some(standing);
                self.wait.ever_not_in_service += u32::from(!good && !self.is_unused(now));
                let pause = match self.standing_pause() {
                    // An answer counts for as long whoever was given it.
                    Some(pause) => pause.saturating_sub(age),
                    None => self.wait.poll(self.wait.reading, now),
                };
                self.calls.standing.plan(now + pause);
                self.act_again(now);
            }
            Err(fault) => {
                self.wait.standing_ok = false;
                self.calls.standing.failed(fault.text, now, BALANCER_BACKOFF, self.setup.seed);
            }
        }
    }

    pub(crate) fn probed(&mut self, ticket: Ticket, result: Result<(), Miss>, now: Timestamp) {
        if !self.calls.probe.answered(ticket) {
            return;
        }
        let result = match result {
            Ok(()) => Ok(()),
            Err(Miss::Service(why)) => Err(why),
            // Not a word about the service, good or bad.
            Err(Miss::Unasked(why)) => {
                return self.calls.probe.failed(why, now, KEEPER_BACKOFF, self.setup.seed);
            }
        };
        self.calls.probe.worked();
        self.wait.probed = Some(self.wait.probing);
        self.seen.probe = Some((now, result.clone()));
        match result {
            Ok(()) => (self.wait.passes, self.wait.misses, self.wait.miss) = (self.wait.passes + 1, 0, None),
            Err(why) => {
                (self.wait.passes, self.wait.misses, self.wait.miss) = (0, self.wait.misses + 1, Some(why));
                self.hasten_monitors(now);
            }
        }
        let pause = self.probe_pause(now);
        self.calls.probe.plan(now + pause);
    }

    /// Starts a new wait: what was seen and called for the one before does not count. News that nobody minded before may be bad news for it.
    pub(crate) fn enter(&mut self, now: Timestamp) {
        self.wait = Wait { frozen: self.wait.frozen.carried(), ..Wait::new(now) };
        self.calls.act.supersede(now);
        self.calls.standing.reset();
        self.calls.probe.reset();
        if self.is_surprised() {
            self.calls.observe.plan(now);
        }
    }
}

/// What tells one process from another.
fn process_id(process: &Process) -> Option<(u32, u32)> {
    match process {
        Process::Running { pid, restarts, .. } => Some((*pid, *restarts)),
        Process::Stopped | Process::Exited { .. } => None,
    }
}

fn is_ready(process: &Process) -> bool {
    matches!(process, Process::Running { ready: true, .. })
}

/// How a process ended, for people.
pub(crate) fn exit_words(exit: Exit) -> String {
    match exit {
        Exit::Code(code) => format!("exited with code {code}"),
        Exit::Signal(signal) => format!("was killed by signal {signal}"),
        Exit::Unknown => "ended, and nobody saw how".to_owned(),
    }
}

/// The balancer's word, for people.
pub(crate) fn standing_words(standing: &TargetHealth) -> String {
    match standing {
        TargetHealth::Absent => "absent".to_owned(),
        TargetHealth::Initial => "initial".to_owned(),
        TargetHealth::InService => "in service".to_owned(),
        TargetHealth::Unhealthy { reason } => format!("unhealthy ({reason})"),
        TargetHealth::Unused { reason } => format!("it gets no requests ({reason})"),
        TargetHealth::Draining => "draining".to_owned(),
    }
}
