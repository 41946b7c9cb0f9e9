//! Adds a shared database to a third of the scenarios: generations, contracts, backups, downtime
//! and joint pushes.

use std::{collections::BTreeSet, time::Duration};

use model::{
    Schema,
    policy::{ContractAfter, MigratePer},
};

use super::{
    Item, Migration, Millis, Scenario,
    draw::{self, FIRST_PUSH, NAMES, RELEASES},
};
use crate::{HostIndex, Rng, ServiceIndex};

/// The database of all services.
#[derive(Debug, Clone)]
pub(crate) struct Database {
    /// The hosts that have `before_migrate`, as (host index % 2, service).
    pub(crate) backup_hosts: BTreeSet<(HostIndex, ServiceIndex)>,
    /// The share of backups and contracts that fail or hang, per thousand.
    pub(crate) failing: u64,
}

pub(super) fn add(rng: &mut Rng, scenario: &mut Scenario) {
    if !rng.one_in(3) {
        return;
    }
    if scenario.services.len() == 1 && rng.one_in(3) {
        let mut partner = draw::service(rng, NAMES[1], scenario.hosts);
        draw::add_overlap(rng, &mut partner);
        scenario.services.push(partner);
        scenario.items.push((FIRST_PUSH + rng.below(1000), Item::Push { service: 1, release: 0 }));
    }
    let has_backups = rng.one_in(2);
    let hosts = (0..scenario.services.len()).flat_map(|service| [(0, service), (1, service)]);
    let backup_hosts = hosts.filter(|_| has_backups && !rng.one_in(3)).collect();
    scenario.database = Some(Database { backup_hosts, failing: *rng.pick(&[0, 200, 500]) });
    add_schemas(rng, scenario);
    adjust_policies(rng, scenario);
    replace_pushes(rng, scenario);
    if rng.one_in(4) {
        leave_old_code_behind(rng, scenario);
    }
}

/// Pushes two good releases that raise the schema floor early, while a host or service stays on the
/// old release. Random faults seldom produce this case.
fn leave_old_code_behind(rng: &mut Rng, scenario: &mut Scenario) {
    const PUSH: u64 = 30_000;
    let downtime = rng.one_in(3);
    let schema = Some(Schema {
        generation: 1,
        tolerates: downtime.into(),
        contracts: true,
        ..Default::default()
    });
    for service in &mut scenario.services {
        for (release, schema) in service.releases.iter_mut().zip([None, schema, schema]) {
            release.schema = schema;
            release.defect = None;
            release.migration =
                schema.map(|_| Migration { takes: Millis(500), code: 0, only: None });
        }
        for policy in &mut service.policies {
            policy.migrate = MigratePer::Fleet;
            policy.contract_after = ContractAfter::Wait(Duration::ZERO);
            policy.max_unavailable = policy.max_unavailable.saturating_add(1);
        }
    }
    scenario.items.retain(|(_, item)| !matches!(item, Item::Deploy { .. }));
    let services: Vec<ServiceIndex> = (0..scenario.services.len()).collect();
    let service = rng.index(services.len());
    let host = rng.index(scenario.hosts);
    let (before, after) = match rng.below(4) {
        0 => (
            services
                .iter()
                .map(|&service| Item::Exclude { service, host })
                .chain([Item::CutOff { host, length: Millis(60_000) }])
                .collect(),
            Item::PowerLost { host, down: Millis(500) },
        ),
        1 => (vec![Item::Drain { service, host }], Item::Admit { service, host }),
        2 => (vec![Item::Stop { service }], Item::Start { service }),
        _ => (Vec::new(), Item::Rollback { service }),
    };
    let pushed: Vec<ServiceIndex> =
        services.into_iter().filter(|&service| !before.contains(&Item::Stop { service })).collect();
    scenario.items.extend(before.into_iter().map(|item| (PUSH - rng.below(10_000), item)));
    scenario.items.push((PUSH + rng.between(10_000, 60_000), after));
    for (at, release) in [(PUSH, 1), (PUSH + 60_000, 2)].into_iter().filter(|_| !pushed.is_empty())
    {
        scenario.items.push((at, Item::Deploy { services: pushed.clone(), release, downtime }));
    }
}

/// A release has the same schema and migration in every service, but may be faulty in only one.
fn add_schemas(rng: &mut Rng, scenario: &mut Scenario) {
    let has_schema = !rng.one_in(4);
    let mut generation = u32::from(rng.one_in(2));
    for number in 0..RELEASES.len() {
        let successful =
            Migration { takes: Millis(*rng.pick(&[0, 500, 5000])), code: 0, only: None };
        let migration =
            scenario.services[0].releases[number].migration.or(rng.one_in(2).then_some(successful));
        let tolerates = generation.saturating_sub(*rng.pick(&[0, 1, 1, 1, 2]));
        let schema =
            Schema { generation, tolerates, contracts: rng.one_in(2), ..Default::default() };
        for service in &mut scenario.services {
            let release = &mut service.releases[number];
            release.migration = migration;
            release.schema = (has_schema && generation > 0).then_some(schema);
            release.defect.take_if(|_| rng.one_in(3));
        }
        generation += u32::from(!rng.one_in(3));
    }
}

fn adjust_policies(rng: &mut Rng, scenario: &mut Scenario) {
    let may_migrate_per_host = scenario.services.len() == 1
        && scenario.services[0].releases.iter().all(|it| it.schema.is_none());
    for (number, service) in scenario.services.iter_mut().enumerate() {
        for policy in &mut service.policies {
            policy.downtime = rng.one_in(5);
            policy.schema_of = NAMES[0].parse().ok().filter(|_| number > 0);
            let wait = ContractAfter::Wait(Duration::from_secs(*rng.pick(&[0, 0, 10, 90])));
            policy.contract_after = if rng.one_in(5) { ContractAfter::Manual } else { wait };
            if policy.downtime || !may_migrate_per_host {
                policy.migrate = MigratePer::Fleet;
            }
        }
    }
}

/// Replaces the later pushes by a series in the order of generations, with more requests and faults
/// around each.
fn replace_pushes(rng: &mut Rng, scenario: &mut Scenario) {
    scenario.items.retain(|(_, item)| !matches!(item, Item::Push { release: 1.., .. }));
    let count = scenario.services.len();
    let max_gap = *rng.pick(&[15_000, 40_000, 80_000]);
    let mut at = FIRST_PUSH + 10_000;
    for release in 1..=1 + rng.index(4) {
        at += rng.below(max_gap);
        let service = rng.index(count);
        let host = rng.index(scenario.hosts);
        let order = (0..count).map(|it| (service + it) % count);
        let downtime = rng.one_in(3);
        let order: Vec<ServiceIndex> =
            order.filter(|it| *it == service || !rng.one_in(8)).collect();
        for services in order.chunks(if rng.one_in(3) { 1 } else { count }) {
            scenario.items.push((
                at + rng.below(2000),
                Item::Deploy { services: services.to_vec(), release, downtime },
            ));
        }
        let series = match rng.below(10) {
            0 => vec![Item::Contract { service }, Item::Rollback { service }],
            1 => vec![
                Item::Restore { service },
                Item::Rollback { service },
                Item::PushAgain { service },
            ],
            2 => vec![Item::Drain { service, host }, Item::Admit { service, host }],
            3 => vec![Item::Exclude { service, host }, Item::Contract { service }],
            4 => vec![Item::Unquarantine { service }, Item::Resume { service }],
            5 | 6 => vec![draw::request(rng, scenario), draw::request(rng, scenario)],
            _ => vec![draw::fault(rng, scenario)],
        };
        let mut item_at = at - 5000;
        for item in series {
            item_at += rng.below(max_gap / 2);
            scenario.items.push((item_at, item));
        }
    }
}
