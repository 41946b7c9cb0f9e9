//! Counts the check results returned to each balancer, and infers where it sends requests. The
//! caller supplies the time.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use serde::{Deserialize, Serialize};

use super::protocol::{Coverage, Settings, TargetState};

/// A gap of more than this many intervals is treated as an outage, not as the balancer's check
/// interval.
const LONGEST_GAP: u32 = 10;
/// Limits on the number of tracked checkers, because any network client can add one.
const LISTED_LIMIT: usize = 1024;
const UNLISTED_LIMIT: usize = 16;
/// The number of gaps over which a balancer's interval is averaged.
const AVERAGE_WINDOW: u32 = 8;

/// Identifies a series of checks. A balancer has a separate series for each target that its checks
/// name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) source: IpAddr,
    /// Whether the source address is in one of the configured `from` networks.
    pub(super) listed: bool,
    /// HAProxy's backend and server name, which distinguishes checkers that share an address.
    pub(super) name: String,
    /// The target's port, or `None` if the check covers the whole host.
    pub(super) port: Option<u16>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Checker {
    origin: Origin,
    #[serde(rename = "first")]
    first_seen: Duration,
    #[serde(rename = "last")]
    last_seen: Duration,
    /// The number of gaps between checks, the latest gap, and their moving average.
    gaps: u32,
    gap: Duration,
    mean_gap: Duration,
    /// The reason why the latest check failed, or `None` if it passed.
    failure: Option<String>,
    /// The number of consecutive identical results, and the time of the first.
    streak: u32,
    streak_since: Duration,
    /// The time since which the balancer is known to send requests.
    up_since: Option<Duration>,
    /// The time since which the balancer is known to send no requests.
    down_since: Option<Duration>,
}

/// All recent checkers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Checkers(Vec<Checker>);

impl Checkers {
    /// Records a check result. `reported_up` is the balancer's view of the target before this
    /// check, if reported.
    pub(super) fn record(
        &mut self,
        settings: &Settings,
        (origin, reported_up): (Origin, Option<bool>),
        failure: Option<String>,
        now: Duration,
    ) {
        let longest_gap = settings.interval * LONGEST_GAP;
        self.0.retain(|checker| {
            checker.is_active(settings, now) || now.saturating_sub(checker.last_seen) <= longest_gap
        });
        if let Some(checker) = self.0.iter_mut().find(|checker| checker.origin == origin) {
            if !checker.is_active(settings, now) {
                checker.resume(now);
            }
            checker.add_gap(now.saturating_sub(checker.last_seen).min(longest_gap));
            return checker.record_result(settings, failure, reported_up, now);
        }
        if origin.listed {
            // Drop unlisted checkers with this address. They remain if the address has just been
            // added to `from`.
            self.0
                .retain(|checker| checker.origin.listed || checker.origin.source != origin.source);
        }
        let limit = if origin.listed { LISTED_LIMIT } else { UNLISTED_LIMIT };
        if self.0.iter().filter(|checker| checker.origin.listed == origin.listed).count() < limit {
            let mut new = Checker::new(origin, now);
            new.record_result(settings, failure, reported_up, now);
            self.0.push(new);
        }
    }

    /// Resets the counts of a newly admitted target, because earlier results do not apply to its
    /// new process.
    pub(super) fn restart(&mut self, port: u16) {
        for checker in self.0.iter_mut().filter(|checker| checker.covers(port)) {
            (checker.streak, checker.failure, checker.up_since, checker.down_since) =
                (0, None, None, None);
        }
    }

    pub(super) fn progress(
        &self,
        settings: &Settings,
        port: u16,
        admitted: bool,
        now: Duration,
    ) -> TargetState {
        let is_relevant = |checker: &&Checker| checker.origin.listed && checker.covers(port);
        let checkers: Vec<_> = self.active(settings, now).filter(is_relevant).collect();
        if checkers.is_empty() {
            return TargetState::Unchecked { admitted };
        }
        if !admitted {
            let since: Option<Vec<_>> = checkers.iter().map(|checker| checker.down_since).collect();
            let last = since.and_then(|since| since.into_iter().max());
            return last.map_or(TargetState::Falling, |last| {
                TargetState::Refused(now.saturating_sub(last))
            });
        }
        let failing = checkers.iter().filter(|checker| settings.fall <= checker.streak);
        if let Some(failure) = failing.filter_map(|checker| checker.failure.clone()).next() {
            return TargetState::Unhealthy(failure);
        }
        // A client that appears later, such as an operator's curl, does not take the target out of
        // service.
        let first_up = checkers.iter().filter_map(|checker| checker.up_since).min();
        let is_up = |up| {
            checkers.iter().all(|checker| checker.up_since.is_some() || up < checker.first_seen)
        };
        if first_up.is_some_and(is_up) { TargetState::InService } else { TargetState::Rising }
    }

    pub(super) fn coverage(&self, settings: &Settings, now: Duration) -> Coverage {
        let mut coverage = Coverage::default();
        for checker in self.regular(settings, now) {
            let Origin { source, listed, port, .. } = checker.origin;
            match port {
                _ if !listed => coverage.unlisted.insert(source),
                Some(port) => coverage.ports.insert(port),
                None => coverage.unnamed.insert(source),
            };
            let is_slow = settings.interval * 3 / 2 < checker.mean_gap.min(checker.gap);
            if listed && checker.gaps >= AVERAGE_WINDOW && is_slow {
                coverage.slow.insert(source, checker.mean_gap);
            }
        }
        coverage
    }

    /// The listed addresses that check regularly.
    pub(super) fn balancers(&self, settings: &Settings, now: Duration) -> BTreeSet<IpAddr> {
        self.regular(settings, now)
            .filter(|it| it.origin.listed)
            .map(|it| it.origin.source)
            .collect()
    }

    /// Ignores clients with fewer than three checks, which may be manual requests.
    fn regular(&self, settings: &Settings, now: Duration) -> impl Iterator<Item = &Checker> {
        self.active(settings, now).filter(|checker| checker.gaps >= 2)
    }

    fn active(&self, settings: &Settings, now: Duration) -> impl Iterator<Item = &Checker> {
        self.0.iter().filter(move |checker| checker.is_active(settings, now))
    }
}

impl Checker {
    fn new(origin: Origin, now: Duration) -> Self {
        Self {
            origin,
            first_seen: now,
            last_seen: now,
            gaps: 0,
            gap: Duration::ZERO,
            mean_gap: Duration::ZERO,
            failure: None,
            streak: 0,
            streak_since: now,
            up_since: None,
            down_since: None,
        }
    }

    /// Handles a balancer that checks again after an outage. It counts as new, because a join may
    /// have finished without it. It may also have restarted, and then sends requests to a
    /// draining target again.
    fn resume(&mut self, now: Duration) {
        self.first_seen = now;
        self.streak = 0;
        self.down_since = None;
    }

    fn covers(&self, port: u16) -> bool {
        self.origin.port.is_none_or(|named| named == port)
    }

    /// Whether the checker is still active. Uses a slow balancer's observed interval, so it does
    /// not expire between checks.
    fn is_active(&self, settings: &Settings, now: Duration) -> bool {
        let interval = settings.interval.max(self.gap).max(self.mean_gap);
        now.saturating_sub(self.last_seen) <= settings.silence_limit(interval)
    }

    fn add_gap(&mut self, gap: Duration) {
        self.gaps = self.gaps.saturating_add(1);
        let weight = self.gaps.min(AVERAGE_WINDOW);
        (self.gap, self.mean_gap) = (gap, (self.mean_gap * (weight - 1) + gap) / weight);
    }

    fn record_result(
        &mut self,
        settings: &Settings,
        failure: Option<String>,
        reported_up: Option<bool>,
        now: Duration,
    ) {
        if self.streak == 0 || failure.is_some() != self.failure.is_some() {
            (self.streak, self.streak_since) = (0, now);
        }
        (self.streak, self.failure, self.last_seen) = (self.streak.saturating_add(1), failure, now);
        // One check beyond the threshold shows that the balancer has acted on the results. Also
        // require a minimum duration, because several balancers behind one address would
        // reach the count too early. Allow for jitter, or an early check would cost a whole interval.
        let duration = now.saturating_sub(self.streak_since) + settings.interval / 10;
        let exceeds =
            |threshold: u32| self.streak > threshold && duration > settings.interval * threshold;
        if self.failure.is_none() {
            let is_up =
                reported_up != Some(false) && (self.up_since.is_some() || exceeds(settings.rise));
            (self.up_since, self.down_since) =
                (self.up_since.or(Some(now)).filter(|_| is_up), None);
        } else {
            let is_down = reported_up != Some(true) && exceeds(settings.fall);
            self.down_since = self.down_since.or(Some(now)).filter(|_| is_down);
            self.up_since = self.up_since.filter(|_| self.streak < settings.fall);
        }
    }
}

#[cfg(test)]
mod tests;
