//! Draws the scenarios of `--advice`: a small fleet, one database, and a series of incidents.

use std::time::Duration;

use model::policy::{ContractAfter, MigratePer};

use super::{
    Database, Defect, Disruption, Item, Millis, Scenario, Service,
    draw::{self, NAMES},
};
use crate::{HostIndex, Rng, ServiceIndex};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Incident {
    /// CI pushes a new release to all services, or to one.
    Push { build: Build, only: Option<ServiceIndex>, downtime: bool },
    /// The operator rolls back by one release or, with `is_far`, to the previous schema generation.
    RollBack { service: ServiceIndex, is_far: bool },
    /// An environment variable is wrong for `length`. Processes that a change starts meanwhile exit
    /// at once.
    WrongVariable { service: ServiceIndex, length: Millis },
    /// Extends the period of faults by this long, so that fixes and restores can still fail.
    Wait(Millis),
}

/// How a release differs from the one that it is based on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Build {
    pub(crate) is_next_generation: bool,
    pub(crate) migrates: bool,
    /// Its migration breaks all earlier generations.
    pub(crate) breaks: bool,
    pub(crate) flaw: Option<Flaw>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    Migration,
    /// The code fails in this service, on one host or on all.
    Code(Defect, ServiceIndex, Option<HostIndex>),
}

impl Build {
    pub(crate) fn draw(rng: &mut Rng, scenario: &Scenario) -> Self {
        let defect =
            *rng.pick(&[Defect::Exits, Defect::Exits, Defect::NoExec, Defect::NeverHealthy]);
        let host = rng.one_in(3).then(|| rng.index(scenario.hosts));
        let code = Flaw::Code(defect, rng.index(scenario.services.len()), host);
        Self {
            is_next_generation: !rng.one_in(3),
            migrates: rng.one_in(2),
            breaks: rng.one_in(2),
            flaw: *rng.pick(&[None, None, Some(Flaw::Migration), Some(code)]),
        }
    }
}

impl Scenario {
    pub(crate) fn with_advice(seed: u64) -> Self {
        let rng = &mut Rng::new(seed, 21);
        let hosts = *rng.pick(&[1, 1, 2, 2, 3]);
        let count = *rng.pick(&[1, 1, 2]);
        let backups = rng.below(6);
        let backup_hosts = (0..count)
            .flat_map(|service| [(0, service), (1, service)])
            .filter(|key| backups > 1 || (backups == 1 && *key == (0, 0)))
            .collect();
        let mut scenario = Self {
            seed,
            hosts,
            services: (0..count).map(|number| service(rng, number, hosts)).collect(),
            items: Vec::new(),
            noise: draw::noise(rng),
            database: Some(Database { backup_hosts, failing: *rng.pick(&[0, 0, 200]) }),
            has_gates: false,
            has_advice: true,
            has_jobs: false,
            has_probation: false,
            has_data: false,
            has_recoveries: false,
            original_numbers: Vec::new(),
        };
        // The other scenarios cover frequent snapshots, which are slow.
        scenario.noise.snapshot += 100;
        let build = Build { is_next_generation: true, migrates: true, breaks: false, flaw: None };
        scenario
            .items
            .push((4000, Item::Incident(Incident::Push { build, only: None, downtime: false })));
        let interval = 4000 + 3000 * (hosts * count) as u64;
        let mut at = 4000 + interval;
        for number in 0..rng.between(2, 6) {
            for (offset, item) in (0..).zip(incident(rng, &scenario, number == 0)) {
                scenario.items.push((at + offset, item));
            }
            let fault = draw::fault(rng, &scenario);
            // Skip two faults that the advice does not cover: a lost registration causes no hold,
            // and no advice tells the operator to break the lock of a working host.
            if rng.one_in(3)
                && fault.duration_ms() < 50_000
                && !matches!(
                    fault,
                    Item::LosesTarget { .. }
                        | Item::During { disruption: Disruption::LockBroken { .. }, .. }
                )
            {
                scenario.items.push((at - 2000 + rng.below(interval), fault));
            }
            at += rng.between(interval / 3, 2 * interval);
        }
        scenario.items.push((at, Item::Incident(Incident::Wait(Millis(5000)))));
        scenario.items.sort_by_key(|(at, _)| *at);
        scenario
    }

    /// Whether the releases of this generation have `bin/contract`.
    pub(crate) fn has_contract(&self, generation: u32) -> bool {
        generation > 1 && Rng::new(self.seed, 2100 + u64::from(generation)).one_in(2)
    }
}

fn service(rng: &mut Rng, number: ServiceIndex, hosts: usize) -> Service {
    let mut service = draw::service(rng, NAMES[number], hosts);
    service.has_balancer &= rng.one_in(2);
    draw::add_overlap(rng, &mut service);
    draw::add_instances(rng, &mut service);
    service.probe = true;
    service.drain = Millis(service.drain.0 / 4);
    // Releases are built during the run, because their schema generation depends on the state at
    // that time.
    service.releases.clear();
    service.policies.truncate(1);
    let policy = &mut service.policies[0];
    policy.soak /= 4;
    policy.wave_soak /= 4;
    policy.migrate = MigratePer::Fleet;
    policy.downtime = rng.one_in(6);
    policy.schema_of = NAMES[0].parse().ok().filter(|_| number > 0);
    let wait = ContractAfter::Wait(Duration::from_secs(*rng.pick(&[0, 20])));
    policy.contract_after = if rng.one_in(3) { ContractAfter::Manual } else { wait };
    service
}

fn incident(rng: &mut Rng, scenario: &Scenario, is_first: bool) -> Vec<Item> {
    let service = rng.index(scenario.services.len());
    let build = Build::draw(rng, scenario);
    let only = rng.one_in(5).then_some(service);
    let push = Item::Incident(Incident::Push { build, only, downtime: rng.one_in(5) });
    let wrong_variable = Item::Incident(Incident::WrongVariable {
        service,
        length: Millis(*rng.pick(&[5000, 20_000])),
    });
    match rng.below(14) {
        _ if is_first => vec![push],
        0..=3 => vec![Item::Incident(Incident::RollBack { service, is_far: rng.one_in(2) })],
        4 => vec![wrong_variable, Item::Restart { service }],
        5 => vec![wrong_variable, push],
        6 => vec![
            rng.pick(&[Item::Join, Item::Restart { service }, Item::Contract { service }]).clone(),
        ],
        _ => vec![push],
    }
}
