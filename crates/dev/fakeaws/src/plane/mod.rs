//! The data plane: in-flight requests, their outcomes, and the history of target states.

pub(crate) mod forward;
pub(crate) mod health;
mod idle;
pub(crate) mod nlb;

use std::{collections::BTreeMap, time::Duration};

use localbalancer::proxy::{RequestOutcome, Route};
use tokio_util::sync::CancellationToken;

use crate::{
    cloud::{Cloud, Group, MemberId, TargetState, Uptime},
    wire::{Counters, Sample},
};

/// Maximum number of samples per group.
const SAMPLES_LIMIT: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct DataPlane {
    groups: BTreeMap<String, GroupTraffic>,
    members: BTreeMap<MemberId, MemberTraffic>,
}

#[derive(Debug, Default)]
struct GroupTraffic {
    last_index: usize,
    counters: Counters,
    samples: Vec<Sample>,
}

#[derive(Debug, Default)]
struct MemberTraffic {
    in_flight: u32,
    abort: CancellationToken,
}

impl DataPlane {
    /// Chooses a target of the group by round robin.
    pub(crate) fn pick(
        &mut self,
        cloud: &Cloud,
        arn: &str,
        now: Uptime,
    ) -> Option<(MemberId, Route)> {
        let (targets, healthy) = cloud.routable(arn, now);
        let group = self.groups.entry(arn.to_owned()).or_default();
        group.counters.requests += 1;
        if targets.is_empty() {
            group.counters.no_target += 1;
            return None;
        }
        group.counters.failed_open += u64::from(!healthy);
        group.last_index = (group.last_index + 1) % targets.len();
        let (member, address) = targets[group.last_index];
        let traffic = self.members.entry(member).or_default();
        traffic.in_flight += 1;
        Some((member, Route { address, abort: traffic.abort.clone() }))
    }

    /// Records a request's outcome. `timed_out` means that the idle timeout aborted it.
    pub(crate) fn record_outcome(
        &mut self,
        arn: &str,
        member: MemberId,
        end: RequestOutcome,
        timed_out: bool,
    ) {
        let counters = &mut self.groups.entry(arn.to_owned()).or_default().counters;
        *match end {
            RequestOutcome::Completed => &mut counters.completed,
            RequestOutcome::Unreachable => &mut counters.unreachable,
            RequestOutcome::NoAnswer => &mut counters.no_answer,
            RequestOutcome::BrokenAnswer => &mut counters.broken_answer,
            RequestOutcome::Aborted if timed_out => &mut counters.timed_out,
            RequestOutcome::Aborted => &mut counters.cut,
            RequestOutcome::CallerGone => &mut counters.caller_gone,
        } += 1;
        if let Some(traffic) = self.members.get_mut(&member) {
            traffic.in_flight -= 1;
            if traffic.abort.is_cancelled() && traffic.in_flight == 0 {
                self.members.remove(&member);
            }
        }
    }

    /// Counts a 5xx response from a target.
    pub(crate) fn record_5xx(&mut self, arn: &str) {
        self.groups.entry(arn.to_owned()).or_default().counters.target_5xx += 1;
    }

    /// Aborts the requests of a removed target.
    pub(crate) fn abort_requests(&mut self, member: MemberId) {
        if let Some(traffic) = self.members.get_mut(&member) {
            traffic.abort.cancel();
            if traffic.in_flight == 0 {
                self.members.remove(&member);
            }
        }
    }

    pub(crate) fn in_flight(&self, member: MemberId) -> u32 {
        self.members.get(&member).map_or(0, |traffic| traffic.in_flight)
    }

    pub(crate) fn counters(&self, arn: &str) -> Counters {
        self.groups.get(arn).map(|group| group.counters).unwrap_or_default()
    }

    /// Resets the counters, and keeps only the latest sample.
    pub(crate) fn reset(&mut self, arn: &str) {
        if let Some(group) = self.groups.get_mut(arn) {
            group.counters = Counters::default();
            group.samples.drain(..group.samples.len().saturating_sub(1));
        }
    }

    pub(crate) fn samples(&self, arn: &str) -> Vec<Sample> {
        self.groups.get(arn).map(|group| group.samples.clone()).unwrap_or_default()
    }

    /// Records a sample for each group whose target counts have changed.
    pub(crate) fn sample(&mut self, cloud: &Cloud, now: Uptime) {
        for group in &cloud.groups {
            let samples = &mut self.groups.entry(group.arn.clone()).or_default().samples;
            let sample = sample(cloud, group, now);
            if samples.last().is_none_or(|last| Sample { at_ms: last.at_ms, ..sample } != *last) {
                samples.push(sample);
                let excess = samples.len().saturating_sub(SAMPLES_LIMIT);
                samples.drain(..excess);
            }
        }
    }
}

fn sample(cloud: &Cloud, group: &Group, now: Uptime) -> Sample {
    let mut sample = Sample { at_ms: millis(now), ..Sample::default() };
    for target in &group.targets {
        match cloud.state(group, target, now) {
            TargetState::Registering | TargetState::Checking => sample.initial += 1,
            TargetState::Healthy => sample.healthy += 1,
            TargetState::Unhealthy(_) => sample.unhealthy += 1,
            TargetState::Draining => sample.draining += 1,
            TargetState::NotInUse | TargetState::InvalidState => sample.unused += 1,
            TargetState::NotRegistered => (),
        }
    }
    sample
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
