//! The real crashes and hangs on each host.
//!
//! Clocks drift and reports take time, so there are two thresholds: one from which the fleet may
//! act, and a later one from which it must.

use std::collections::BTreeMap;

use model::{ReleaseId, fleet::Fleet};

use crate::{
    HostIndex, ServiceIndex, SimTime,
    coverage::Exception,
    world::{Instance, ProcessState, World},
};

const LOOP_RESTARTS: usize = 3;
const POSSIBLE_LOOP_MS: u64 = 380_000;
const CERTAIN_LOOP_MS: u64 = 50_000;
const POSSIBLE_HANG_MS: u64 = 27_000;
const CERTAIN_HANG_MS: u64 = 38_000;
/// The leader may rely on a report for this long.
const REPORT_LIFETIME_MS: u64 = 12_000;
/// A reachable host's report arrives within this time, although some are lost.
const REPORT_DELAY_MS: u64 = 6_000;

#[derive(Default)]
pub(super) struct Evidence {
    processes: BTreeMap<Instance, History>,
    /// The history of the release that each instance ran before, to which it may revert.
    replaced: BTreeMap<Instance, History>,
    /// Since when each host's reports can reach the leader, with its agent's run.
    reachable_since: BTreeMap<HostIndex, (u64, SimTime)>,
}

/// The failures of one release in one instance.
struct History {
    release: ReleaseId,
    restart_count: u32,
    restarts: Vec<SimTime>,
    /// The last time at which an instance on its host did not hang.
    answered_at: SimTime,
    /// The last time at which this instance did not hang.
    itself_answered_at: SimTime,
    /// The last time at which its agent could take it for hung.
    hung_at: Option<SimTime>,
    /// The last time at which its agent could not watch it.
    unwatched_at: SimTime,
}

impl History {
    fn new(release: &ReleaseId, now: SimTime) -> Self {
        Self {
            release: release.clone(),
            restart_count: 0,
            restarts: Vec::new(),
            answered_at: now,
            itself_answered_at: now,
            hung_at: None,
            unwatched_at: now,
        }
    }

    fn has_looped_since(&self, since: SimTime) -> bool {
        self.restarts.iter().nth_back(LOOP_RESTARTS - 1).is_some_and(|at| *at > since)
    }

    fn may_count(&self, now: SimTime) -> bool {
        self.has_looped_since(now.saturating_sub(POSSIBLE_LOOP_MS))
            || self.hung_at.is_some_and(|at| now < at + REPORT_LIFETIME_MS + REPORT_DELAY_MS)
    }

    fn must_count(&self, now: SimTime, has_probe: bool) -> bool {
        self.has_looped_since(now.saturating_sub(CERTAIN_LOOP_MS).max(self.unwatched_at))
            || has_probe && now > self.answered_at.max(self.unwatched_at) + CERTAIN_HANG_MS
    }
}

impl Evidence {
    pub(super) fn sample(&mut self, world: &World) {
        for (host, node) in world.hosts.iter().enumerate() {
            // A leader's own stall makes no host unreachable.
            let is_reachable = (world.is_awake(host) || world.leader() == Some(host))
                && node.agent.as_ref().is_some_and(|agent| agent.enrolled)
                && world.leader().is_none_or(|leader| world.network.can_send(host, leader));
            let now = (node.run_count, world.at);
            let since = self.reachable_since.entry(host).or_insert(now);
            if !is_reachable || since.0 != node.run_count {
                *since = now;
            }

            for service in 0..world.services.len() {
                for instance in world.instances(world.front(host, service)) {
                    self.sample_process(world, instance);
                }
            }
        }
    }

    fn sample_process(&mut self, world: &World, instance: Instance) {
        let (release, restart_count) = match &world.keeper(instance).state {
            ProcessState::Running(process) => (&process.release, process.restarts),
            ProcessState::Exited { release, restarts, .. } => (release, *restarts),
            ProcessState::Stopped => {
                self.processes.entry(instance).and_modify(|it| it.unwatched_at = world.at);
                return;
            }
        };
        let is_watched = self.is_reachable(world, instance.host)
            && world.is_awake(instance.host)
            && world.ledger(instance).change.is_none()
            && world.hosts[instance.host].probe_faults[instance.service] == 0;

        let now = world.at;
        let history = self.processes.entry(instance).or_insert_with(|| History::new(release, now));
        if history.release != *release {
            let old = std::mem::replace(history, History::new(release, now));
            let earlier = self.replaced.insert(instance, old).filter(|it| it.release == *release);
            history.restarts = earlier.map(|it| it.restarts).unwrap_or_default();
        }
        if restart_count > history.restart_count {
            history.restarts.push(now);
        }
        if !is_watched || restart_count < history.restart_count {
            history.unwatched_at = now;
        }
        history.restart_count = restart_count;

        if !world.hangs(instance) {
            history.itself_answered_at = now;
        }
        // A host answers as long as one of its instances does.
        if !world.instances(instance).all(|it| world.hangs(it)) {
            history.answered_at = now;
        } else if now >= history.answered_at + POSSIBLE_HANG_MS {
            history.hung_at = Some(now);
        }
    }

    /// Whether the release fails on most hosts, if each doubt counts against it.
    pub(super) fn allows_failure(
        &self,
        world: &World,
        fleet: &Fleet,
        service: ServiceIndex,
        release: &ReleaseId,
    ) -> bool {
        let mut failing = 0;
        let mut working = 0;
        for host in eligible_hosts(world, fleet, service, release) {
            let has_hung_batch = self.has_hung_batch(world, host, service, release);
            if self.histories(world, host, service, release).any(|it| it.may_count(world.at))
                || world.exempts(Exception::HungBatch, has_hung_batch)
            {
                failing += usize::from(has_reported(world, host));
            } else {
                working += usize::from(self.is_reachable(world, host));
            }
        }
        failing > working
    }

    /// Whether the release fails on most hosts, if each doubt counts in its favour.
    pub(super) fn demands_failure(
        &self,
        world: &World,
        service: ServiceIndex,
        release: &ReleaseId,
    ) -> bool {
        let has_probe = world.scenario.service(service).probe;
        let mut failing = 0;
        let mut working = 0;
        for host in eligible_hosts(world, &world.fleet, service, release) {
            let mut histories = self.histories(world, host, service, release);
            if histories.any(|it| it.must_count(world.at, has_probe)) {
                failing += 1;
            } else {
                working += usize::from(has_reported(world, host));
            }
        }
        failing > working
    }

    /// Whether the host is stuck on a batch of instances that have all hung for long enough. It
    /// then ignores the answers of its other instances.
    fn has_hung_batch(
        &self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        release: &ReleaseId,
    ) -> bool {
        let front = world.front(host, service);
        let stuck = world.ledger(front).change.as_ref().filter(|change| change.is_stuck());
        let Some(batches) = stuck.and_then(|change| change.batches.as_ref()) else { return false };
        let has_hung = |instance| {
            self.processes.get(&instance).is_some_and(|it| {
                it.release == *release && world.at >= it.itself_answered_at + POSSIBLE_HANG_MS
            })
        };
        let mut batch =
            (0..).zip(world.instances(front)).filter(|(it, _)| batches.current.contains(it));
        !batches.current.is_empty()
            && batch.all(|(_, instance)| world.hangs(instance) && has_hung(instance))
    }

    fn histories(
        &self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        release: &ReleaseId,
    ) -> impl Iterator<Item = &History> {
        let instances = world.instances(world.front(host, service));
        instances.filter_map(|it| self.processes.get(&it)).filter(move |it| it.release == *release)
    }

    fn is_reachable(&self, world: &World, host: HostIndex) -> bool {
        self.reachable_since.get(&host).is_some_and(|(_, at)| world.at > at + REPORT_DELAY_MS)
    }
}

fn has_reported(world: &World, host: HostIndex) -> bool {
    world.hosts[host].last_seen.is_some_and(|at| world.at < at + REPORT_LIFETIME_MS)
}

/// The hosts that have taken the release, and that no operator has drained, excluded or stopped.
fn eligible_hosts(
    world: &World,
    fleet: &Fleet,
    service: ServiceIndex,
    release: &ReleaseId,
) -> Vec<HostIndex> {
    let name = &world.services[service];
    let record = &fleet.services[name];
    if record.policy.probation.is_zero() || record.stopped().is_some() {
        return Vec::new();
    }

    let eligible = fleet.hosts_declaring(name).filter(|(_, it)| {
        it.current
            .as_ref()
            .is_some_and(|current| current.id == *release || record.active().is_some())
            && it.parked.is_none()
            && it.excluded.is_none()
    });
    eligible.filter_map(|(host, _)| world.host_number(host)).collect()
}
