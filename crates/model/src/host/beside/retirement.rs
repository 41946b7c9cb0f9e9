//! Takes out and stops what is left on the other side: the old release, or a new one that failed.
//!
//! Promise: it does not leave before the front side is in service, and is not stopped before it has drained. The old release is not
//! stopped before the new one has soaked. The drain needs no slot, and outlasts its change.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::host::{
    Denied, Effect, FaultKind, FaultSeen, Host, Observation, Side, Step, TargetHealth,
    change::{DRAIN_SEEN, INSIST},
    observation::{POLL_LEAST, Wait},
    retries::{BALANCER_BACKOFF, KEEPER_BACKOFF},
    words,
};
use crate::{ReleaseId, Timestamp, fleet::Availability};

/// Both sides get requests for half of the soak, and this long at most. Each node of a balancer checks health for itself, so the
/// first "in service" may be early for some of them.
const BOTH: Duration = Duration::from_secs(5);
/// Time for the new release of a first overlap to notice that the old process has ended.
const ALONE: Duration = Duration::from_secs(2);

/// What is left on the other side.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Other {
    /// Its release.
    pub release: ReleaseId,
    /// How far it is on its way out.
    pub step: Retirement,
    /// It has soaked here and ran when it left, so a change to its release may let it join again.
    pub warm: bool,
}

/// The way out of the other side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Retirement {
    /// Stays registered until the front side is in service.
    Serving,
    /// Deregisters.
    Leaving,
    /// Gets no new requests; those in flight go on.
    Draining,
    /// Has drained, and waits for `settle` and the end of the soak.
    Idle,
    /// Is being stopped.
    Stopping,
}

impl Retirement {
    /// The word for it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Leaving => "leaving",
            Self::Draining => "draining",
            Self::Idle => "idle",
            Self::Stopping => "stopping",
        }
    }
}

impl Host {
    fn retirement(&self) -> Option<Retirement> {
        self.ledger.other().map(|other| other.step)
    }

    /// Whether the other side may still get new requests. Until that ends, no change is done (P12).
    pub(crate) fn other_is_registered(&self) -> bool {
        self.retirement().is_some_and(|step| step < Retirement::Draining)
    }

    /// Whether the other side answers for the host.
    pub(crate) fn other_serves(&self) -> bool {
        let stays = self.ledger.other().is_some_and(|other| other.warm && other.step == Retirement::Serving);
        stays && !self.other_is_dead() && self.watch.mine != Some(Availability::Out)
    }

    fn other_is_dead(&self) -> bool {
        self.back().is_some_and(Observation::nothing_runs)
    }

    fn retire_to(&mut self, step: Retirement) {
        let cold = step == Retirement::Leaving && self.other_is_dead();
        if let Some(other) = self.remember().sides.as_mut().and_then(|sides| sides.other.as_mut()) {
            (other.step, other.warm) = (step, other.warm && !cold);
        }
    }

    /// Starts the wait of the other side's step. Its call may have been made before, by an agent that died.
    pub(crate) fn enter_retirement(&mut self, now: Timestamp) {
        self.other_wait = Wait::new(now);
        self.calls.other_act.supersede(now);
        self.calls.other_standing.reset();
        if matches!(
            self.retirement(),
            Some(Retirement::Leaving | Retirement::Draining | Retirement::Stopping)
        ) {
            self.calls.other_act.plan(now);
        }
    }

    /// A change that stops first takes out what a stuck one has left in service.
    pub(crate) fn dismiss_other(&mut self, now: Timestamp) {
        if self.retirement() == Some(Retirement::Serving)
            && let Some(other) = self.remember().sides.as_mut().and_then(|sides| sides.other.as_mut())
        {
            (other.step, other.warm) = (Retirement::Leaving, false);
            self.enter_retirement(now);
        }
    }

    /// Whether the front side is known to get requests and to answer them.
    fn front_serves(&self) -> bool {
        let Some(change) = &self.ledger.change else { return true };
        let both = (self.policy().soak / 2).min(BOTH);
        let seen = !self.setup.headful || self.wait.seen_after(self.wait.read, both);
        change.phase.step() == Some(Step::Soaking) && seen && self.is_in_service() && self.is_healthy()
    }

    /// Whether the change under way may yet go back to the other side.
    fn may_step_back(&self) -> bool {
        self.ledger.change.as_ref().is_some_and(|change| !change.order.replaces() && change.phase.is_going())
    }

    /// Whether the change under way is a first overlap on its way to the new release.
    pub(crate) fn is_first_overlap(&self) -> bool {
        self.ledger.change.as_ref().is_some_and(|change| change.first_overlap && change.phase.is_going())
    }

    /// Whether a first overlap has soaked, and has still to show that the new release does not depend on the old process.
    pub(crate) fn awaits_old_end(&self, now: Timestamp) -> bool {
        self.is_first_overlap() && self.front_serves() && self.has_soaked(now)
    }

    /// Whether the new release of a first overlap has run without the old process for long enough, and was probed after that.
    pub(crate) fn has_outlived_other(&self, now: Timestamp) -> bool {
        let checked = if self.setup.probe { self.wait.probed } else { Some(now) };
        let is_proven = |alone| checked.is_some_and(|checked| alone + ALONE <= checked);
        self.ledger.other().is_none() && self.wait.alone.is_none_or(is_proven)
    }

    /// Moves the other side on, and makes its calls.
    pub(crate) fn retire(&mut self, now: Timestamp) {
        let Some(step) = self.retirement() else { return };
        let settled = self.policy().settle <= self.other_wait.elapsed(now);
        let next = match step {
            Retirement::Serving if self.front_serves() => Some(Retirement::Leaving),
            Retirement::Serving if self.other_is_dead() && !self.may_step_back() => Some(Retirement::Leaving),
            // The balancer was taken out of the configuration meanwhile.
            Retirement::Leaving | Retirement::Draining if !self.setup.headful => Some(Retirement::Idle),
            Retirement::Idle if settled && (!self.may_step_back() || self.awaits_old_end(now)) => {
                Some(Retirement::Stopping)
            }
            _ => None,
        };
        if let Some(next) = next {
            self.retire_to(next);
            self.enter_retirement(now);
            return self.retire(now);
        }
        let side = self.ledger.front().other();
        if self.calls.other_act.is_due(now) {
            let ticket = self.ticket();
            self.calls.other_act.sent(ticket);
            let effect = match step {
                Retirement::Stopping => Effect::Stop {
                    ticket,
                    fence: self.newest_fence(side),
                    grace: self.policy().stop_grace,
                    close_socket: false,
                },
                _ => Effect::Leave { ticket, next: None },
            };
            self.emit(effect.on(side));
        }
        if self.calls.other_standing.is_due(now) {
            let ticket = self.ticket();
            self.calls.other_standing.sent(ticket);
            self.other_wait.reading = now;
            self.emit(Effect::QueryStanding { ticket, age: Duration::ZERO }.on(side));
        }
    }

    /// When the other side has settled.
    pub(crate) fn retirement_deadline(&self) -> Option<Timestamp> {
        (self.retirement()? == Retirement::Idle).then(|| self.other_wait.reaches(self.policy().settle))
    }

    pub(crate) fn other_left(&mut self, result: Result<Option<Duration>, FaultSeen>, now: Timestamp) {
        match result {
            Ok(drain) => {
                self.calls.other_act.worked();
                let wait = &mut self.other_wait;
                wait.acted = Some(now);
                wait.drain_limit =
                    wait.drain_limit.or(drain.map(|drain| wait.elapsed(now).saturating_add(drain)));
                self.calls.other_standing.hasten(now + POLL_LEAST);
            }
            Err(fault) => {
                let mut text = fault.text;
                if fault.kind == FaultKind::Permanent {
                    text.push_str("; fix that, or deregister the target by hand");
                    self.calls.other_standing.plan(now + POLL_LEAST);
                }
                self.calls.other_act.failed(text, now, BALANCER_BACKOFF, self.setup.seed);
            }
        }
    }

    pub(crate) fn other_standing_read(&mut self, result: Result<TargetHealth, FaultSeen>, now: Timestamp) {
        let standing = match result {
            Ok(standing) => standing,
            Err(fault) => {
                return self.calls.other_standing.failed(fault.text, now, BALANCER_BACKOFF, self.setup.seed);
            }
        };
        self.calls.other_standing.worked();
        let draining = standing == TargetHealth::Draining;
        if standing == TargetHealth::Absent || draining && self.other_is_dead() {
            self.retire_to(Retirement::Idle);
            return self.enter_retirement(now);
        }
        if draining && self.other_is_registered() {
            self.retire_to(Retirement::Draining);
        }
        if !draining && self.other_wait.acted.take_if(|acted| INSIST <= now.since(*acted)).is_some() {
            self.calls.other_act.plan(now);
        }
        self.calls.other_standing.plan(now + self.other_pause(draining, now));
    }

    /// Many hosts drain at once, and share the balancer's API: they ask seldom while the known end is far.
    fn other_pause(&self, draining: bool, now: Timestamp) -> Duration {
        let wait = &self.other_wait;
        let elapsed = wait.elapsed(now);
        let left = wait.drain_limit.filter(|_| draining).unwrap_or_default().saturating_sub(elapsed);
        wait.poll(wait.reading, now).max(left.min(elapsed))
    }

    pub(crate) fn other_stopped(&mut self, result: Result<Observation, Denied>, now: Timestamp) {
        let trouble = match result {
            Ok(observed) => {
                self.calls.other_act.worked();
                self.learn(observed, now);
                // A first overlap may still have to swap the sides.
                let is_first = self.is_first_overlap();
                self.remember().sides.take_if(|sides| {
                    sides.other = None;
                    sides.front == Side::A && !is_first
                });
                if is_first {
                    self.wait.alone = Some(now);
                }
                return self.look_afresh(now);
            }
            Err(Denied::Fault(fault)) => fault.text,
            Err(Denied::Occupied { text } | Denied::Exec { text }) => text,
            Err(Denied::Stale { newest }) => {
                self.calls.observe.plan(now);
                format!("stop: the supervisor has seen fence {newest}, which is newer")
            }
        };
        self.calls.other_act.failed(trouble, now, KEEPER_BACKOFF, self.setup.seed);
    }

    /// A drain that outlasts its deadline is told, and not cut short: the process may still get requests.
    pub(crate) fn overdue_drain(&self, now: Timestamp) -> Option<String> {
        let other = self.ledger.other()?;
        let told = self.other_wait.drain_limit.unwrap_or_default().saturating_add(DRAIN_SEEN);
        let limit = self.policy().deadlines.drain.max(told);
        let drains = matches!(other.step, Retirement::Leaving | Retirement::Draining);
        (drains && limit < self.other_wait.elapsed(now)).then(|| {
            format!(
                "{} has not drained within {}: check whether something keeps registering its port",
                other.release,
                words(limit)
            )
        })
    }
}
