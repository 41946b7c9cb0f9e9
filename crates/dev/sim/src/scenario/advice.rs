//! Draws the scenarios of `--advice`: a small fleet, one database, and a series of incidents.

use std::time::Duration;

use model::policy::{ContractAfter, MigratePer};

use super::{
    Blow, Database, Ill, Item, Length, Scenario, Service,
    draw::{self, NAMES},
};
use crate::{Chance, HostNo, ServiceNo};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Incident {
    /// CI pushes a new release to all services, or to one.
    Push { build: Build, only: Option<ServiceNo>, downtime: bool },
    /// The operator rolls back by one release, or to the previous generation.
    RollBack { service: ServiceNo, is_far: bool },
    /// Processes that are started for a change exit at once, until the variable is corrected.
    WrongVariable { service: ServiceNo, length: Length },
    /// Fixes and restores can still fail for this long.
    Wait(Length),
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
    Code(Ill, ServiceNo, Option<HostNo>),
}

impl Build {
    pub(crate) fn draw(chance: &mut Chance, scenario: &Scenario) -> Self {
        let ill = *chance.pick(&[Ill::Exits, Ill::Exits, Ill::NoExec, Ill::NeverHealthy]);
        let host = chance.one_in(3).then(|| chance.index(scenario.hosts));
        let code = Flaw::Code(ill, chance.index(scenario.services.len()), host);
        Self {
            is_next_generation: !chance.one_in(3),
            migrates: chance.one_in(2),
            breaks: chance.one_in(2),
            flaw: *chance.pick(&[None, None, Some(Flaw::Migration), Some(code)]),
        }
    }
}

impl Scenario {
    pub(crate) fn with_advice(seed: u64) -> Self {
        let chance = &mut Chance::new(seed, 21);
        let hosts = *chance.pick(&[1, 1, 2, 2, 3]);
        let count = *chance.pick(&[1, 1, 2]);
        let backups = chance.below(6);
        let backup_hosts = (0..count)
            .flat_map(|service| [(0, service), (1, service)])
            .filter(|place| backups > 1 || (backups == 1 && *place == (0, 0)))
            .collect();
        let mut scenario = Self {
            seed,
            hosts,
            services: (0..count).map(|number| service(chance, number, hosts)).collect(),
            items: Vec::new(),
            noise: draw::noise(chance),
            database: Some(Database { backup_hosts, failing: *chance.pick(&[0, 0, 200]) }),
            has_gates: false,
            has_advice: true,
            has_jobs: false,
        };
        // The other scenarios cover frequent snapshots, which are slow.
        scenario.noise.snapshot += 100;
        let build = Build { is_next_generation: true, migrates: true, breaks: false, flaw: None };
        scenario.items.push((4000, Item::Incident(Incident::Push { build, only: None, downtime: false })));
        let pace = 4000 + 3000 * (hosts * count) as u64;
        let mut at = 4000 + pace;
        for number in 0..chance.between(2, 6) {
            for (offset, item) in (0..).zip(incident(chance, &scenario, number == 0)) {
                scenario.items.push((at + offset, item));
            }
            let fault = draw::fault(chance, &scenario);
            // A lost registration causes no hold, and so has no advice. No advice breaks the lock of a working host.
            if chance.one_in(3)
                && fault.lasts() < 50_000
                && !matches!(
                    fault,
                    Item::LosesTarget { .. } | Item::Amid { blow: Blow::LockBroken { .. }, .. }
                )
            {
                scenario.items.push((at - 2000 + chance.below(pace), fault));
            }
            at += chance.between(pace / 3, 2 * pace);
        }
        scenario.items.push((at, Item::Incident(Incident::Wait(Length(5000)))));
        scenario.items.sort_by_key(|(at, _)| *at);
        scenario
    }

    /// Whether the releases of this generation have `bin/contract`.
    pub(crate) fn has_contract(&self, generation: u32) -> bool {
        generation > 1 && Chance::new(self.seed, 2100 + u64::from(generation)).one_in(2)
    }
}

fn service(chance: &mut Chance, number: ServiceNo, hosts: usize) -> Service {
    let mut service = draw::service(chance, NAMES[number], hosts);
    service.headful &= chance.one_in(2);
    draw::overlap(chance, &mut service);
    draw::instances(chance, &mut service);
    (service.probe, service.drain) = (true, Length(service.drain.0 / 4));
    // Releases are built during the run, because each depends on the state that it is meant for.
    service.releases.clear();
    service.policies.truncate(1);
    let policy = &mut service.policies[0];
    (policy.soak, policy.wave_soak) = (policy.soak / 4, policy.wave_soak / 4);
    (policy.migrate, policy.downtime) = (MigratePer::Fleet, chance.one_in(6));
    policy.schema_of = NAMES[0].parse().ok().filter(|_| number > 0);
    let wait = ContractAfter::Wait(Duration::from_secs(*chance.pick(&[0, 20])));
    policy.contract_after = if chance.one_in(3) { ContractAfter::Manual } else { wait };
    service
}

fn incident(chance: &mut Chance, scenario: &Scenario, is_first: bool) -> Vec<Item> {
    let service = chance.index(scenario.services.len());
    let build = Build::draw(chance, scenario);
    let only = chance.one_in(5).then_some(service);
    let push = Item::Incident(Incident::Push { build, only, downtime: chance.one_in(5) });
    let typo =
        Item::Incident(Incident::WrongVariable { service, length: Length(*chance.pick(&[5000, 20_000])) });
    match chance.below(14) {
        _ if is_first => vec![push],
        0..=3 => vec![Item::Incident(Incident::RollBack { service, is_far: chance.one_in(2) })],
        4 => vec![typo, Item::Restart { service }],
        5 => vec![typo, push],
        6 => vec![chance.pick(&[Item::Join, Item::Restart { service }, Item::Contract { service }]).clone()],
        _ => vec![push],
    }
}
