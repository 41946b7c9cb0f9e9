//! Splits a rollout's duration into the service's own time on each host and the gaps in between.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};
use demo::timeline::{Mark, Moment};
use localbalancer::{Change, TargetState};

use crate::fixture::{CompletedRollout, since};

/// A kind of overhead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Gap {
    /// From the push until the first host leaves the balancer. Covers staging, migrating and the
    /// first grant.
    First,
    /// From the end of a host's soak until the host that takes over its slot leaves the balancer.
    HandOver,
    /// From the end of the drain until the old process gets its stop signal.
    Stop,
    /// From the exit of the old process until the new one starts. Covers verifying the release, and
    /// `exec`.
    Start,
    /// From when the new process can answer health checks until the host is registered with the
    /// balancer.
    Join,
    /// From the end of the last soak until the client sees the result.
    Last,
}

impl Gap {
    pub(super) const ALL: [Self; 6] =
        [Self::First, Self::HandOver, Self::Stop, Self::Start, Self::Join, Self::Last];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::First => "push → first host leaves",
            Self::HandOver => "soaked → next host leaves",
            Self::Stop => "drained → stop signal",
            Self::Start => "stopped → new program begins",
            Self::Join => "healthy → registered",
            Self::Last => "last soaked → client sees the result",
        }
    }
}

/// The timing of one rollout.
#[derive(Debug)]
pub(crate) struct Breakdown {
    /// From the push until the client saw the rollout complete.
    pub(super) wall: Duration,
    /// The duration without any overhead.
    pub(super) ideal: Duration,
    /// The service's own time on each host, in rollout order.
    pub(super) service_time: Vec<Duration>,
    gaps: Vec<(Gap, Duration)>,
}

/// The timestamps of one host's change.
#[derive(Debug, Clone, Copy)]
struct HostTimes {
    left: SystemTime,
    drained: SystemTime,
    signalled: SystemTime,
    stopped: SystemTime,
    began: SystemTime,
    listening: SystemTime,
    registered: SystemTime,
    in_service: SystemTime,
}

impl HostTimes {
    fn service_time(&self, soak: Duration) -> Duration {
        since(self.left, self.drained)
            + since(self.signalled, self.stopped)
            + since(self.began, self.listening)
            + since(self.registered, self.in_service)
            + soak
    }
}

impl Breakdown {
    /// Computes the breakdown from the service's timeline and the balancer's state changes.
    pub(crate) fn of(
        rollout: &CompletedRollout,
        marks: &[Mark],
        target_changes: &[Change],
        slots: usize,
        soak: Duration,
    ) -> Result<Self> {
        let during = rollout.pushed..=rollout.ended;
        let mut hosts: BTreeMap<&str, ()> = BTreeMap::new();
        hosts.extend(
            marks
                .iter()
                .filter(|mark| during.contains(&mark.at))
                .map(|mark| (mark.host.as_str(), ())),
        );
        let all_times = hosts.into_keys().map(|host| {
            let host_times = host_times(rollout, host, marks, target_changes);
            host_times.with_context(|| {
                format!("the timeline of {host} in rollout {} is not complete", rollout.id)
            })
        });
        let mut all_times = all_times.collect::<Result<Vec<HostTimes>>>()?;
        all_times.sort_by_key(|host| host.left);
        let service_time: Vec<Duration> =
            all_times.iter().map(|host| host.service_time(soak)).collect();
        Ok(Self {
            wall: rollout.took(),
            ideal: ideal(&service_time, slots),
            gaps: gaps(rollout, &all_times, slots, soak),
            service_time,
        })
    }

    pub(crate) fn ratio(&self) -> f64 {
        self.wall.as_secs_f64() / self.ideal.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    pub(super) fn gaps_of(&self, gap: Gap) -> impl Iterator<Item = Duration> {
        self.gaps.iter().filter(move |(kind, _)| *kind == gap).map(|(_, took)| *took)
    }
}

/// The timestamps of one host, or `None` if any is missing.
fn host_times(
    rollout: &CompletedRollout,
    host: &str,
    marks: &[Mark],
    target_changes: &[Change],
) -> Option<HostTimes> {
    let time_of = |moment| {
        let is_match =
            |mark: &&Mark| mark.host == host && mark.moment == moment && mark.at >= rollout.pushed;
        marks.iter().find(is_match).map(|mark| mark.at)
    };
    let mut host_changes = target_changes
        .iter()
        .filter(|change| change.host.as_str() == host && change.at >= rollout.pushed);
    let out = [TargetState::Draining, TargetState::Absent];
    let left = host_changes.by_ref().find(|change| out.contains(&change.state))?;
    let drained = if left.state == TargetState::Absent {
        left
    } else {
        host_changes.find(|change| change.state == TargetState::Absent)?
    };
    let registered = host_changes.find(|change| change.state == TargetState::Initial)?;
    let in_service = host_changes.find(|change| change.state == TargetState::InService)?;
    Some(HostTimes {
        left: left.at,
        drained: drained.at,
        signalled: time_of(Moment::Signalled)?,
        stopped: time_of(Moment::Stopped)?,
        began: time_of(Moment::Started)?,
        listening: time_of(Moment::Listening)?,
        registered: registered.at,
        in_service: in_service.at,
    })
}

/// The total duration without gaps. The first wave has `slots` hosts and must finish completely.
/// Each later host starts as soon as a slot is free.
fn ideal(service_time: &[Duration], slots: usize) -> Duration {
    let (wave, rest) = service_time.split_at(slots.min(service_time.len()));
    let mut free = vec![wave.iter().max().copied().unwrap_or_default(); slots.max(1)];
    for duration in rest {
        if let Some(first) = free.iter_mut().min() {
            *first += *duration;
        }
    }
    free.into_iter().max().unwrap_or_default()
}

fn gaps(
    rollout: &CompletedRollout,
    all_times: &[HostTimes],
    slots: usize,
    soak: Duration,
) -> Vec<(Gap, Duration)> {
    let soaked = |host: &HostTimes| host.in_service + soak;
    let mut gaps = Vec::new();
    for (number, host) in all_times.iter().enumerate() {
        gaps.push((Gap::Stop, since(host.drained, host.signalled)));
        gaps.push((Gap::Start, since(host.stopped, host.began)));
        gaps.push((Gap::Join, since(host.listening, host.registered)));
        if number < slots {
            gaps.push((Gap::First, since(rollout.pushed, host.left)));
            continue;
        }
        // A slot is free once the whole first wave and at least `number - slots + 1` hosts have
        // finished.
        let mut finished: Vec<SystemTime> = all_times.iter().map(soaked).collect();
        finished.sort_unstable();
        let freed = finished[(number - slots).max(slots - 1)];
        gaps.push((Gap::HandOver, since(freed, host.left)));
    }
    if let Some(last) = all_times.iter().map(soaked).max() {
        gaps.push((Gap::Last, since(last, rollout.ended)));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
    }

    /// A host that leaves at `from`, and takes 10 ms for each of its four steps, with gaps of 1 ms.
    fn host(host: &str, from: u64) -> (Vec<Mark>, Vec<Change>) {
        let mark = |ms, moment| Mark { at: at(from + ms), host: host.into(), moment };
        let change = |ms, state| Change { at: at(from + ms), host: host.parse().unwrap(), state };
        let marks = vec![
            mark(11, Moment::Signalled),
            mark(21, Moment::Stopped),
            mark(22, Moment::Started),
            mark(32, Moment::Listening),
        ];
        let changes = vec![
            change(0, TargetState::Draining),
            change(10, TargetState::Absent),
            change(33, TargetState::Initial),
            change(43, TargetState::InService),
        ];
        (marks, changes)
    }

    #[test]
    fn gaps_add_up_to_wall_time_minus_ideal() {
        let (mut marks, mut changes) = host("h1", 105);
        let (second, later) = host("h2", 170);
        marks.extend(second);
        changes.extend(later);
        let rollout = CompletedRollout { pushed: at(100), ended: at(230), id: 1 };
        let breakdown =
            Breakdown::of(&rollout, &marks, &changes, 1, Duration::from_millis(10)).unwrap();
        assert_eq!(breakdown.service_time, [Duration::from_millis(50); 2]);
        assert_eq!(
            (breakdown.wall, breakdown.ideal),
            (Duration::from_millis(130), Duration::from_millis(100))
        );
        let overhead: Duration = breakdown.gaps.iter().map(|(_, took)| *took).sum();
        assert_eq!(overhead, Duration::from_millis(30), "{:?}", breakdown.gaps);
    }

    #[test]
    fn ideal_fills_slots_after_the_first_wave() {
        let service_time = [1, 3, 2, 2, 1].map(Duration::from_secs);
        assert_eq!(ideal(&service_time, 1), Duration::from_secs(9));
        assert_eq!(ideal(&service_time, 2), Duration::from_secs(6));
        assert_eq!(ideal(&service_time, 5), Duration::from_secs(3));
        assert_eq!(ideal(&[], 2), Duration::ZERO);
    }

    #[test]
    fn incomplete_timeline_is_an_error() {
        let (marks, changes) = host("h1", 105);
        let rollout = CompletedRollout { pushed: at(100), ended: at(230), id: 1 };
        assert!(Breakdown::of(&rollout, &marks[..3], &changes, 1, Duration::ZERO).is_err());
    }
}
