//! The input of one run: a fleet, its services and releases, and a timed list of operator actions
//! and faults.
//!
//! The items are generated before the run, so that a failure can be replayed with only some of
//! them. Noise, such as message latency, is drawn during the run from the same seed.

mod advice;
mod data;
mod database;
mod definitions;
mod draw;
mod fast;
mod gates;
mod item;
mod jobs;
mod probation;
mod recoveries;
mod secrets;

use std::{ops::Range, time::Duration};

use model::{Policy, Release, Schema, host::Symptom};

pub(crate) use self::advice::{Build, Flaw, Incident};
pub(crate) use self::database::Database;
pub(crate) use self::item::{
    ARMED_FOR_MS, DISRUPTIONS, Disruption, ITEMS, Item, Millis, Work, disruption_label, item_label,
};
pub(crate) use self::jobs::JobEvent;
pub(crate) use self::probation::Outage;
pub(crate) use self::recoveries::{Loss, OTHER_RELEASE, RecoveryEvent, Reuse};
use crate::{HostIndex, ServiceIndex, SimTime};

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    /// The seed of the scenario and of its noise.
    pub(crate) seed: u64,
    /// The initial number of hosts.
    pub(crate) hosts: usize,
    /// Each host declares all services.
    pub(crate) services: Vec<Service>,
    /// Sorted by time.
    pub(crate) items: Vec<(SimTime, Item)>,
    /// Each item's number in the whole scenario. Empty unless items were removed.
    original_numbers: Vec<usize>,
    pub(crate) noise: Noise,
    /// The database that all services share. With `None`, each service has its own database, and
    /// its migrations have no schemas, contracts or backups.
    pub(crate) database: Option<Database>,
    /// Whether it runs with `--gates`.
    pub(crate) has_gates: bool,
    /// Whether it runs with `--advice`.
    pub(crate) has_advice: bool,
    /// Whether it runs with `--cron`.
    pub(crate) has_jobs: bool,
    /// Whether it runs with `--probation`.
    pub(crate) has_probation: bool,
    /// Whether it runs with `--data`.
    pub(crate) has_data: bool,
    /// Whether it runs with `--recoveries`.
    pub(crate) has_recoveries: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub(crate) name: &'static str,
    /// Behind a balancer.
    pub(crate) has_balancer: bool,
    /// Most hosts have a second port for the service, so that two releases can overlap.
    pub(crate) beside: bool,
    pub(crate) beside_fallback: bool,
    /// Its balancer, if it has one, is declared as a target group.
    pub(crate) has_target_group: bool,
    /// A second copy on a host exits at once.
    pub(crate) singleton: bool,
    /// Its instances on each host.
    pub(crate) instances: u32,
    /// How many instances change at a time. `None` means all.
    pub(crate) instances_at_once: Option<u32>,
    /// The only instance that a release's defect affects. `None` means all.
    pub(crate) faulty_instance: Option<u32>,
    /// Whether it has a health probe.
    pub(crate) probe: bool,
    /// The initial policy, followed by those for `policy set`.
    pub(crate) policies: Vec<Policy>,
    pub(crate) releases: Vec<ReleaseSpec>,
    /// How long requests are in flight when a host leaves.
    pub(crate) drain: Millis,
}

/// How a release behaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReleaseSpec {
    pub(crate) id: &'static str,
    pub(crate) migration: Option<Migration>,
    /// The time from its start until it is healthy.
    pub(crate) healthy_after: Millis,
    /// Its defect, and the affected host. `None` means every host.
    pub(crate) defect: Option<(Defect, Option<HostIndex>)>,
    pub(crate) ignores_sigterm: bool,
    /// Its `[schema]`.
    pub(crate) schema: Option<Schema>,
    /// The services that it defines.
    pub(crate) definition: Option<std::sync::Arc<model::definition::Definition>>,
}

/// A defect of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// It exits at once.
    Exits,
    /// It exits some time after its start.
    ExitsLater(Millis),
    /// It never answers its probe.
    NeverHealthy,
    /// It becomes unhealthy some time after it was healthy.
    TurnsUnhealthy(Millis),
    /// Its probe passes, but the balancer's health check fails.
    FailsBalancerCheck,
    /// It cannot be executed.
    NoExec,
    /// It begins to crash or hang some time after its start, on the hosts in this bit set.
    FailsLate { symptom: Symptom, after: Millis, hosts: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Migration {
    /// Its duration, which exceeds the deadline if it hangs.
    pub(crate) takes: Millis,
    /// Its exit code.
    pub(crate) code: i32,
    /// The only host on which the migration has this duration and exit code. On other hosts, it
    /// succeeds at once.
    pub(crate) only: Option<HostIndex>,
}

/// The parameters of the randomness during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Noise {
    /// The maximum message latency, in milliseconds.
    pub(crate) message: u64,
    /// Lost messages, per thousand.
    pub(crate) lost: u64,
    /// Proposals that arrive again much later, per thousand.
    pub(crate) twice: u64,
    /// Proposals with a long delay, per thousand.
    pub(crate) late: u64,
    /// The maximum latency of an external call, in milliseconds.
    pub(crate) call: u64,
    /// Log entries between two snapshots.
    pub(crate) snapshot: u64,
    /// How much faster or slower than true time a clock runs, in thousandths.
    pub(crate) drift: u64,
}

impl Noise {
    /// No faults, and low latency.
    pub(crate) const FAULT_FREE: Self =
        Self { message: 3, lost: 0, twice: 0, late: 0, call: 5, snapshot: 200, drift: 0 };
}

impl ReleaseSpec {
    #[must_use]
    pub(crate) fn release(&self) -> Release {
        let id =
            self.id.parse().unwrap_or_else(|_| unreachable!("the simulator's names are valid"));
        Release {
            id,
            source: format!("/store/{}", self.id),
            migrates: self.migration.is_some(),
            schema: self.schema,
            definition: self.definition.clone(),
            secrets: None,
        }
    }

    #[must_use]
    pub(crate) fn defect_on(&self, host: HostIndex) -> Option<Defect> {
        self.defect
            .filter(|(_, only)| only.is_none_or(|only| only == host))
            .map(|(defect, _)| defect)
            .filter(|defect| match defect {
                Defect::FailsLate { hosts, .. } => hosts & (1 << host) != 0,
                _ => true,
            })
    }

    /// The duration and exit code of its migration on this host.
    #[must_use]
    pub(crate) fn migration_on(&self, host: HostIndex) -> (Millis, i32) {
        match self.migration {
            Some(migration) if migration.only.is_none_or(|only| only == host) => {
                (migration.takes, migration.code)
            }
            _ => (Millis(0), 0),
        }
    }

    /// Whether its migration, if any, succeeds in time on every host.
    #[must_use]
    pub(crate) fn migration_succeeds(&self, policy: &Policy) -> bool {
        self.migration.is_none_or(|migration| {
            migration.code == 0 && migration.takes.ms() < ms(policy.deadlines.migrate) / 2
        })
    }

    /// Whether the release works on this host. If so, the host must never cause the release to be
    /// quarantined.
    #[must_use]
    pub(crate) fn is_good_on(&self, host: HostIndex, policy: &Policy) -> bool {
        let (takes, code) = self.migration_on(host);
        self.defect_on(host).is_none()
            && code == 0
            && takes.ms() < ms(policy.deadlines.migrate) / 2
            && self.healthy_after.ms() < ms(policy.deadlines.healthy) / 2
    }
}

impl Scenario {
    /// A copy with only these items.
    #[must_use]
    pub(crate) fn with_only_items(&self, items: &[usize]) -> Self {
        // With `--data`, other items refer to the hosts that join.
        let selected = self.items.iter().enumerate().filter(|(number, (_, item))| {
            items.contains(number) || (self.has_data && *item == Item::Join)
        });
        let (original_numbers, items) =
            selected.map(|(number, item)| (number, item.clone())).unzip();
        Self { items, original_numbers, ..self.clone() }
    }

    /// The number by which `--items` selects the item at `index`.
    pub(crate) fn item_number(&self, index: usize) -> usize {
        self.original_numbers.get(index).copied().unwrap_or(index)
    }

    /// The time at which the last fault ends.
    #[must_use]
    pub(crate) fn end_time(&self) -> SimTime {
        self.items.iter().map(|(at, item)| at + item.duration_ms()).max().unwrap_or_default()
    }

    /// The services on the database of `service`, including itself.
    #[must_use]
    pub(crate) fn sharing_database(&self, service: ServiceIndex) -> Range<ServiceIndex> {
        if self.database.is_some() { 0..self.services.len() } else { service..service + 1 }
    }

    /// Whether the host has `before_migrate` for the service.
    #[must_use]
    pub(crate) fn backs_up(&self, host: HostIndex, service: ServiceIndex) -> bool {
        self.database
            .as_ref()
            .is_some_and(|database| database.backup_hosts.contains(&(host % 2, service)))
    }

    #[must_use]
    pub(crate) fn service(&self, service: ServiceIndex) -> &Service {
        &self.services[service]
    }
}

/// Whole milliseconds.
#[must_use]
pub(crate) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_keeps_the_numbers_of_selected_items() {
        let scenario = Scenario::fault_free(1, 2, 3).with_only_items(&[1]);
        let trace = crate::world::run(&scenario, true).trace.join("\n");
        assert!(trace.contains("  (1) ") && !trace.contains("  (0) "), "{trace}");
    }
}
