//! Generates a random scenario from a seed.

use std::{num::NonZeroU32, time::Duration};

use model::{
    Policy,
    policy::{Deadlines, MigratePer, OnFailure},
};

use super::{
    Defect, Disruption, Item, Migration, Millis, Noise, ReleaseSpec, Scenario, Service, Work,
};
use crate::{HostIndex, Rng};

pub(super) const NAMES: [&str; 3] = ["web", "api", "jobs"];
pub(super) const RELEASES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const MAX_HOSTS: u64 = 12;
/// The time of the first push, in milliseconds. The fleet has formed by then.
pub(super) const FIRST_PUSH: u64 = 2_000;

impl Scenario {
    /// A random scenario with any kind of fault. Most fleets are small.
    #[must_use]
    pub(crate) fn draw(seed: u64) -> Self {
        let mut scenario = Self::draw_basic(seed);
        super::definitions::add(&mut Rng::new(seed, 541), &mut scenario);
        super::secrets::add(&mut Rng::new(seed, 557), &mut scenario);
        scenario.items.sort_by_key(|(at, _)| *at);
        scenario
    }

    /// Like [`Self::draw`], but without definitions and secrets.
    pub(crate) fn draw_basic(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 1);
        let hosts = match rng.below(10) {
            0..=5 => rng.between(2, 4),
            6..=8 => rng.between(1, 6),
            _ => rng.between(5, MAX_HOSTS),
        };
        let hosts = usize::try_from(hosts).unwrap_or(3);
        let several = rng.one_in(4);
        let count = if several { rng.between(2, 3) } else { 1 };
        let services = NAMES.iter().take(usize::try_from(count).unwrap_or(1));
        let services: Vec<Service> = services.map(|name| service(&mut rng, name, hosts)).collect();
        let mut scenario = Self {
            seed,
            hosts,
            services,
            items: Vec::new(),
            noise: noise(&mut rng),
            database: None,
            has_gates: false,
            has_advice: false,
            has_jobs: false,
            has_probation: false,
            has_data: false,
            has_recoveries: false,
            original_numbers: Vec::new(),
        };
        scenario.items = items(&mut rng, &scenario);
        scenario
            .services
            .iter_mut()
            .for_each(|service| add_overlap(&mut Rng::new(seed, 6), service));
        scenario
            .services
            .iter_mut()
            .for_each(|service| add_instances(&mut Rng::new(seed, 9), service));
        let incidents = incidents(&mut Rng::new(seed, 8), &scenario);
        scenario.items.extend(incidents);
        super::database::add(&mut Rng::new(seed, 523), &mut scenario);
        scenario.items.sort_by_key(|(at, _)| *at);
        scenario
    }

    /// A scenario without faults: a first release, followed by `pushes` good ones.
    #[must_use]
    pub(crate) fn fault_free(seed: u64, hosts: usize, pushes: usize) -> Self {
        let mut rng = Rng::new(seed, 1);
        let good = |id| ReleaseSpec {
            id,
            migration: None,
            healthy_after: Millis(300),
            defect: None,
            ignores_sigterm: false,
            schema: None,
            definition: None,
        };
        let service = Service {
            name: NAMES[0],
            has_balancer: true,
            beside: false,
            singleton: false,
            beside_fallback: false,
            has_target_group: true,
            instances: 1,
            instances_at_once: None,
            faulty_instance: None,
            probe: true,
            policies: vec![Policy { soak: Duration::from_secs(1), ..Policy::default() }],
            releases: RELEASES.iter().map(|id| good(id)).collect(),
            drain: Millis(500),
        };
        let pushes = (0..=pushes).map(|number| {
            let at = FIRST_PUSH + 60_000 * hosts as u64 / 3 * number as u64;
            (at + rng.below(10), Item::Push { service: 0, release: number % RELEASES.len() })
        });
        Self {
            seed,
            hosts,
            services: vec![service],
            items: pushes.collect(),
            noise: Noise::FAULT_FREE,
            database: None,
            has_gates: false,
            has_advice: false,
            has_jobs: false,
            has_probation: false,
            has_data: false,
            has_recoveries: false,
            original_numbers: Vec::new(),
        }
    }
}

/// Gives some services a second port, and drains that outlast a change.
pub(super) fn add_overlap(rng: &mut Rng, service: &mut Service) {
    if service.has_balancer && rng.one_in(3) {
        service.beside = true;
        service.singleton = rng.one_in(10);
        service.policies[2].beside = rng.one_in(2);
        service.drain.0 *= *rng.pick(&[1, 9]);
    }
}

/// Gives some services without a second port several instances, which mostly change in batches.
pub(super) fn add_instances(rng: &mut Rng, service: &mut Service) {
    if !service.beside && rng.one_in(5) {
        service.instances = *rng.pick(&[2, 3, 3]);
        service.instances_at_once = *rng.pick(&[None, Some(1), Some(1), Some(1), Some(2)]);
        service.faulty_instance =
            *rng.pick(&[None, None, Some(0), Some(1), Some(service.instances - 1)]);
    }
}

pub(super) fn noise(rng: &mut Rng) -> Noise {
    if rng.one_in(4) {
        return Noise::FAULT_FREE;
    }
    Noise {
        message: rng.between(1, 40),
        lost: *rng.pick(&[0, 0, 10, 100]),
        twice: *rng.pick(&[0, 10, 100]),
        late: *rng.pick(&[0, 0, 10, 50]),
        call: rng.between(1, 400),
        snapshot: rng.between(3, 300),
        drift: *rng.pick(&[0, 1, 50]),
    }
}

pub(super) fn service(rng: &mut Rng, name: &'static str, hosts: usize) -> Service {
    let has_balancer = !rng.one_in(4);
    let policies = (0..3).map(|_| policy(rng)).collect();
    let mut releases: Vec<ReleaseSpec> =
        RELEASES.iter().map(|id| release_spec(rng, id, hosts)).collect();
    // Most services get a good first release to roll back to.
    if !rng.one_in(8) {
        releases[0].defect = None;
        releases[0].migration = None;
    }
    Service {
        name,
        has_balancer,
        beside: false,
        singleton: false,
        beside_fallback: false,
        has_target_group: true,
        instances: 1,
        instances_at_once: None,
        faulty_instance: None,
        probe: has_balancer || !rng.one_in(3),
        policies,
        releases,
        drain: Millis(u32::try_from(rng.between(0, 3000)).unwrap_or(0)),
    }
}

fn nonzero_between(rng: &mut Rng, min: u64, max: u64) -> NonZeroU32 {
    let value = u32::try_from(rng.between(min, max)).ok().and_then(NonZeroU32::new);
    value.unwrap_or(NonZeroU32::MIN)
}

fn policy(rng: &mut Rng) -> Policy {
    let duration = |rng: &mut Rng, min, max| Duration::from_millis(rng.between(min, max));
    Policy {
        max_unavailable: if rng.one_in(2) { NonZeroU32::MIN } else { nonzero_between(rng, 1, 3) },
        canary: nonzero_between(rng, 1, 2),
        wave: rng.one_in(2).then(|| nonzero_between(rng, 1, 3)),
        soak: duration(rng, 0, 3000),
        wave_soak: if rng.one_in(3) { duration(rng, 0, 8000) } else { Duration::ZERO },
        failure_tolerance: if rng.one_in(5) { 1 } else { 0 },
        on_failure: if rng.one_in(4) { OnFailure::Pause } else { OnFailure::Rollback },
        migrate: if rng.one_in(3) { MigratePer::Host } else { MigratePer::Fleet },
        rollback_parallel: nonzero_between(rng, 1, 3),
        deadlines: Deadlines {
            stage: Duration::from_secs(60),
            migrate: Duration::from_secs(20),
            drain: Duration::from_secs(30),
            healthy: Duration::from_secs(15),
            join: Duration::from_secs(30),
        },
        settle: if rng.one_in(3) { duration(rng, 0, 1000) } else { Duration::ZERO },
        stop_grace: Duration::from_secs(3),
        beside: true,
        ..Policy::default()
    }
}

fn release_spec(rng: &mut Rng, id: &'static str, hosts: usize) -> ReleaseSpec {
    let length = |rng: &mut Rng, max| Millis(u32::try_from(rng.below(max)).unwrap_or(0));
    let migration = rng.one_in(3).then(|| match rng.below(6) {
        0 => Migration { takes: length(rng, 3000), code: 3, only: affected_host(rng, hosts) },
        1 => Migration { takes: Millis(60_000), code: 0, only: affected_host(rng, hosts) },
        _ => Migration { takes: length(rng, 5000), code: 0, only: None },
    });
    let defect = rng.one_in(3).then(|| match rng.below(6) {
        0 => Defect::Exits,
        1 => Defect::ExitsLater(length(rng, 6000)),
        2 => Defect::NeverHealthy,
        3 => Defect::TurnsUnhealthy(length(rng, 5000)),
        4 => Defect::FailsBalancerCheck,
        _ => Defect::NoExec,
    });
    let only = affected_host(rng, hosts);
    ReleaseSpec {
        id,
        migration,
        healthy_after: length(rng, 2000),
        defect: defect.map(|defect| (defect, only)),
        ignores_sigterm: rng.one_in(6),
        schema: None,
        definition: None,
    }
}

/// Sometimes limits a defect to one host, which may be one that joins later.
fn affected_host(rng: &mut Rng, hosts: usize) -> Option<HostIndex> {
    rng.one_in(3).then(|| rng.index(hosts + 1))
}

/// Pushes, operator requests and faults, in order of time.
fn items(rng: &mut Rng, scenario: &Scenario) -> Vec<(u64, Item)> {
    let mut items = Vec::new();
    let span = 20_000 + rng.below(100_000);
    for service in 0..scenario.services.len() {
        items.push((FIRST_PUSH + rng.below(1000), Item::Push { service, release: 0 }));
        for release in 1..=rng.index(4) {
            items.push((FIRST_PUSH + 5000 + rng.below(span), Item::Push { service, release }));
        }
    }
    let faults = if rng.one_in(8) { 0 } else { rng.below(10) };
    for _ in 0..faults {
        items.push((rng.below(span + 10_000), fault(rng, scenario)));
    }
    let requests = if rng.one_in(2) { 0 } else { rng.below(6) };
    for _ in 0..requests {
        items.push((FIRST_PUSH + rng.below(span), request(rng, scenario)));
    }
    items.sort_by_key(|(at, _)| *at);
    items
}

/// In half of the scenarios: a series of requests that belong together, a few seconds apart.
fn incidents(rng: &mut Rng, scenario: &Scenario) -> Vec<(u64, Item)> {
    let service = rng.index(scenario.services.len());
    let [error_page, pointer] =
        [None, Some(RELEASES.len() - 1)].map(|release| Item::Channel { service, release });
    let series = match rng.below(8) {
        0 => vec![Item::Race { service, abort: rng.one_in(3) }],
        1 => vec![
            pointer.clone(),
            Item::Rollback { service },
            error_page.clone(),
            pointer.clone(),
            error_page,
            pointer,
        ],
        2 => vec![Item::Stop { service }, Item::PushAgain { service }, Item::Start { service }],
        3 => (0..2).map(|_| Item::DrainHost { host: rng.index(scenario.hosts) }).collect(),
        _ => Vec::new(),
    };
    let mut at = FIRST_PUSH + rng.below(60_000);
    let max_gap = *rng.pick(&[100, 5000, 30_000]);
    let timed = series.into_iter().map(|item| {
        at += 1 + rng.below(max_gap);
        (at, item)
    });
    timed.collect()
}

pub(super) fn request(rng: &mut Rng, scenario: &Scenario) -> Item {
    let service = rng.index(scenario.services.len());
    let host = rng.index(scenario.hosts);
    match rng.below(20) {
        0 | 1 => Item::PushAgain { service },
        2 => Item::Rollback { service },
        3 => Item::Restart { service },
        4 | 5 => Item::Pause { service },
        6 | 7 => Item::Resume { service },
        8 => Item::Abort { service, leave: rng.one_in(3) },
        9 => Item::SetPolicy { service, policy: rng.index(3) },
        10 => Item::BreakSlot { service, host },
        11 => Item::BreakMigrationLock { service, again: rng.one_in(2) },
        12 => Item::Exclude { service, host },
        13 => Item::Include { service, host },
        14 => Item::Drain { service, host },
        15 => Item::Admit { service, host },
        16 | 17 => Item::Resolve { service, verdict: u8::try_from(rng.below(3)).unwrap_or(0) },
        18 => Item::Unquarantine { service },
        _ => Item::Remove { host },
    }
}

pub(super) fn fault(rng: &mut Rng, scenario: &Scenario) -> Item {
    let service = rng.index(scenario.services.len());
    let host = rng.index(scenario.hosts);
    let length = fault_duration(rng);
    match rng.below(6) {
        5 => triggered_fault(rng, scenario, service),
        0 => host_fault(rng, service, host, length),
        1 => network_fault(rng, scenario.hosts, host, length),
        2 => balancer_fault(rng, service, host, length),
        3 => Item::AgentDiesAt {
            host,
            effects: u32::try_from(rng.below(120)).unwrap_or(0),
            down: length,
        },
        _ => match rng.below(9) {
            8 => Item::StoreCorrupted { service, host },
            7 => Item::Misconfigured { service, host, length },
            6 => Item::CannotProbe { service, host, length },
            5 => Item::RecordLost { service, host },
            0 => Item::StoreEmpty { host, length },
            1 => Item::StoreSlow { host, length },
            2 => Item::StoreLoses { service, host },
            3 => Item::DiskFull { host, length },
            _ => Item::Killed { service, host },
        },
    }
}

/// A fault that hits the next host to start a change or migration.
fn triggered_fault(rng: &mut Rng, scenario: &Scenario, service: usize) -> Item {
    let migrates =
        scenario.services[service].releases.iter().any(|release| release.migration.is_some());
    let work = if migrates && rng.one_in(2) { Work::Migration } else { Work::Change };
    let max = *rng.pick(&[10, 300, 3000, 10_000]);
    let after = Millis(u32::try_from(rng.below(max)).unwrap_or(0));
    let length = fault_duration(rng);
    let disruption = match rng.below(14) {
        0 => Disruption::AgentDies(length),
        1 => Disruption::KeeperDies,
        2 => Disruption::RecordLost,
        3 => Disruption::PowerLost(length),
        4 => Disruption::AgentFrozen(length),
        5 => Disruption::CutOff(length),
        6 => Disruption::Terminated(length),
        7 => Disruption::Removed,
        8 => Disruption::LockBroken { again: rng.one_in(2) },
        9 => Disruption::Drained,
        10 => Disruption::Vanished,
        12 => Disruption::Rebuilt { down: length, removed: removal_delay(rng) },
        11 => Disruption::CannotProbe(length),
        _ => Disruption::Excluded,
    };
    Item::During { work, service, after, disruption }
}

/// A fault's duration: usually short, but sometimes longer than every deadline.
fn fault_duration(rng: &mut Rng) -> Millis {
    let max = *rng.pick(&[300, 2000, 5000, 15_000, 40_000, 120_000]);
    Millis(u32::try_from(rng.below(max)).unwrap_or(0))
}

fn host_fault(rng: &mut Rng, service: usize, host: HostIndex, length: Millis) -> Item {
    match rng.below(10) {
        0 | 1 => Item::AgentDies { host, down: length },
        2 => Item::KeeperDies { service, host },
        3 => Item::PowerLost { host, down: length },
        4 => Item::AgentFrozen { host, length },
        5 => Item::HostFrozen { host, length },
        6 => Item::Terminated { host, reported_after: length },
        7 => Item::Vanished { host },
        8 => Item::Rebuilt { host, down: length, removed: removal_delay(rng) },
        _ => Item::Join,
    }
}

/// The time from a rebuilt host's start until the operator removes its predecessor.
fn removal_delay(rng: &mut Rng) -> Millis {
    let max = *rng.pick(&[100, 5000, 60_000]);
    Millis(u32::try_from(rng.below(max)).unwrap_or(0))
}

fn network_fault(rng: &mut Rng, hosts: usize, host: HostIndex, length: Millis) -> Item {
    match rng.below(8) {
        0 => Item::CutOff { host, length },
        1 => Item::InboundLost { host, length },
        2 => Item::OutboundLost { host, length },
        3 => Item::LinkDown { one: host, other: rng.index(hosts), length },
        4 => Item::Lagging { host, length },
        6 if hosts > 1 => {
            let side = rng.between(1, (1 << hosts.min(15)) - 2);
            Item::Split { side: u16::try_from(side).unwrap_or(1), length }
        }
        5 => {
            let restarts = Millis(u32::try_from(rng.below(length.ms() + 1)).unwrap_or(0));
            Item::Behind { host, restarts, length }
        }
        _ => Item::LeaderChange { unaware: length },
    }
}

fn balancer_fault(rng: &mut Rng, service: usize, host: HostIndex, length: Millis) -> Item {
    let delay = Millis(u32::try_from(rng.below(4000)).unwrap_or(0));
    match rng.below(7) {
        0 => Item::Throttled { service, length },
        1 => Item::Slow { service, length },
        2 => Item::AnswersLost { service, length },
        3 => Item::Stale { service, by: Millis(delay.0 / 2), length },
        4 => Item::RegistersLate { service, by: delay, length },
        5 => Item::DrainsLong { service, drain: Millis(delay.0 * 15), length },
        _ => Item::LosesTarget { service, host },
    }
}
