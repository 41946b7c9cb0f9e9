//! The operator of `--advice`, who does only what `status` and refusals suggest.
//!
//! The operator chooses at random among the remedies. Where a remedy has a condition, such as "if
//! the host is gone", the operator evaluates it against the real state of the world.

mod incidents;
mod remedies;
mod storage;

use std::collections::{BTreeMap, VecDeque};

use model::{
    Fence, HostId, Release, ReleaseId, ServiceName,
    advice::Remedy,
    fleet::{Mutation, Obstacle, PhaseKind, Refusal, Reply, Request, RolloutPhase},
    planner::{self, Hold, HoldReason},
};

pub(crate) use self::storage::{Data, Storage};
use super::{SimEvent, World};
use crate::{
    Coverage, HostIndex, ServiceIndex, SimTime,
    coverage::{EXCEPTIONS, Group, Names},
    invariants::p22_no_dead_end,
};

const EVENTS: &[&str] = &[
    "hint: restore",
    "hint: downtime",
    "hint: contract due",
    "hint: busy",
    "a restore fails halfway",
];
pub(crate) const NAMES: Names =
    &[(Group::Advice, remedies::REMEDIES), (Group::Advice, EVENTS), (Group::Exception, EXCEPTIONS)];

#[derive(Default)]
pub(crate) struct OnCallOperator {
    /// The remaining steps of the chosen advice.
    steps: VecDeque<Remedy>,
    /// The generation of the fix that the chosen advice asks for.
    generation: u32,
    /// If the chosen advice is to push an existing release: that release, and whether to use
    /// `--downtime`.
    release: Option<(Release, bool)>,
    /// The current request comes from CI, which lacks the role `operator`.
    is_ci: bool,
    /// The service for which `stop --wait` is running.
    stopping: Option<ServiceIndex>,
    /// The operator watches a rollout until then, instead of choosing new advice.
    watches_until: SimTime,
    /// The commands since the faults ended.
    pub(crate) commands: u32,
    /// When each service's wrong variable is corrected.
    wrong_variable_until: BTreeMap<ServiceIndex, SimTime>,
    has_wrong_variable: BTreeMap<(HostIndex, ServiceIndex, Fence), bool>,
    pub(super) coverage: Coverage,
}

impl World {
    /// One round: the operator reads `status`, and follows one of its suggestions.
    pub(super) fn follow_advice(&mut self) {
        // The pause grows with each command, so that slow progress does not exhaust the command
        // limit.
        let pause = self.rng.between(500, 4000) + 500 * u64::from(self.on_call.commands);
        self.schedule(pause, SimEvent::OperatorRound);
        if self.settling && p22_no_dead_end::is_overdue(self) {
            return self.record_violation(
                "P22",
                format!("after {} commands, {}", self.on_call.commands, self.describe_unsettled()),
            );
        }
        let Some(leader) = self.working_leader().and(self.leaders.last()) else { return };
        let plan = planner::plan(
            &self.fleet,
            &leader.sightings,
            self.hosts[leader.host].clock.read(self.at),
        );
        let holds: Vec<Hold> = plan.holds.into_iter().map(|(hold, _)| hold).collect();
        if self.settling {
            self.readmit_hosts(&holds);
            self.is_done = self.on_call.steps.is_empty()
                && plan.mutations.is_empty()
                && p22_no_dead_end::has_recovered(self, &holds);
        }
        if self.on_call.stopping.is_some_and(|service| !self.has_stopped(service)) {
            let mut choices = holds.iter().flat_map(|hold| self.choices(hold)).flatten();
            if let Some(removal) = choices.find(|step| matches!(step, Remedy::Remove(_))) {
                self.take_step(&removal);
            }
            return;
        }
        self.on_call.stopping = None;
        if self.on_call.steps.is_empty() && self.on_call.watches_until <= self.at {
            self.choose_advice(&holds);
        }
        while let Some(step) = self.on_call.steps.pop_front() {
            self.take_step(&step);
            // A stop or a restore takes time, so the remaining steps wait for a later round.
            if self.on_call.stopping.is_some()
                || self.storage.is_restoring
                || self.violation.is_some()
            {
                break;
            }
        }
    }

    /// Ends the drains and exclusions, which were meant for the time of a fault, and lets rebuilt
    /// hosts rejoin.
    fn readmit_hosts(&mut self, holds: &[Hold]) {
        (0..self.hosts.len()).for_each(|host| self.remove_predecessor(host));
        let fleet = self.fleet.clone();
        for (service, name) in self.services.clone().iter().enumerate() {
            for (host, _) in fleet
                .hosts_declaring(name)
                .filter(|(_, host_service)| host_service.parked.is_some())
            {
                let _ = self.request(service, Request::Admit { host: host.clone() });
            }
            // A host stays excluded until the rollout ends, unless the rollout is blocked and may
            // need that host.
            let is_needed = holds.iter().any(|hold| {
                hold.needs_person
                    && matches!(hold.why, HoldReason::NoHosts | HoldReason::Blocked { .. })
            });
            let should_include = is_needed
                || self.service_record(service).is_some_and(|it| it.active_id().is_none());
            for (host, _) in fleet
                .hosts_declaring(name)
                .filter(|(_, host_service)| should_include && host_service.excluded.is_some())
            {
                let _ = self.request(service, Request::Include { host: host.clone() });
            }
        }
    }

    /// Whether `stop --wait` returns.
    fn has_stopped(&self, service: ServiceIndex) -> bool {
        self.service_record(service).is_some_and(|record| record.migration_lock().is_none())
            && self.fleet.hosts_declaring(&self.services[service]).all(|(_, host_service)| {
                host_service.change.as_ref().map_or(host_service.current.is_none(), |change| {
                    change.phase == PhaseKind::Parked
                })
            })
    }

    fn choose_advice(&mut self, holds: &[Hold]) {
        let mut choices = Vec::new();
        for hold in holds.iter().filter(|hold| hold.needs_person) {
            choices.extend(self.choices(hold).into_iter().map(|steps| (Some(hold), steps)));
        }
        for (name, service) in &self.fleet.services {
            let is_restored = holds
                .iter()
                .any(|hold| hold.service == *name && hold.why.name() == "database_restored");
            if service.stopped().is_some() && !is_restored {
                choices.push((None, vec![Remedy::Start(name.clone())]));
            }
        }
        if choices.is_empty() {
            return;
        }
        let (hold, steps) = self.rng.pick(&choices).clone();
        if let Some(hold) = hold {
            self.trace(|| {
                format!("status of {}: {}; until {}", hold.service, hold.why, hold.ends_when())
            });
            self.on_call.generation = self.generation_of_fix(hold);
            self.on_call.release = self.release_without_backup(hold);
        }
        self.on_call.steps = steps.into();
    }

    /// The hold's alternative sequences of remedies whose conditions are true.
    fn choices(&self, hold: &Hold) -> Vec<Vec<Remedy>> {
        let advice = hold.ends_when();
        let applicable = advice.choices().into_iter().filter(|steps| self.applies(hold, steps[0]));
        let mut choices: Vec<Vec<Remedy>> =
            applicable.map(|steps| steps.into_iter().cloned().collect()).collect();
        // This advice has no command. Its text suggests updating or stopping the service.
        if let HoldReason::Blocked { obstacle: Obstacle::OldRelease { host, service, .. } } =
            &hold.why
            && !self.is_powered_off(host)
        {
            choices.push(vec![Remedy::PushFix(vec![service.clone()])]);
            if *service != hold.service {
                choices.push(vec![Remedy::Stop(service.clone())]);
            }
        }
        // The text of this advice suggests pushing the same release.
        if let HoldReason::Blocked { obstacle: Obstacle::NoBackupHost { service } } = &hold.why
            && *service != hold.service
        {
            choices.push(vec![Remedy::PushFix(vec![service.clone()])]);
        }
        // This advice lets the operator choose a host that will be down for a long time.
        if let HoldReason::BudgetSpent { out, .. } = &hold.why {
            let is_down = |host| {
                self.host_number(host).is_some_and(|host| {
                    !self.is_in_service(host, self.expect_service_index(&hold.service))
                })
            };
            choices.extend(
                out.iter()
                    .filter(|(host, _)| is_down(host))
                    .map(|(host, _)| vec![Remedy::Exclude(Some(host.clone()), None)]),
            );
        }
        choices
    }

    fn applies(&self, hold: &Hold, remedy: &Remedy) -> bool {
        // With odd seeds, the operator never overrides a guarantee for a live host, so the other
        // remedies must suffice.
        let overrides = self.scenario.seed.is_multiple_of(2);
        let release_spec = |release: &ReleaseId| {
            self.release_spec(self.expect_service_index(&hold.service), release)
        };
        let migration_succeeds =
            |release| release_spec(release).migration.is_none_or(|it| it.code == 0);
        match remedy {
            // Another fix would only replace the one that is staging.
            Remedy::PushFix(_) => self.fleet.services[&hold.service]
                .next()
                .is_none_or(|it| it.phase != RolloutPhase::Staging),
            Remedy::Remove(host) => self.terminated_host(host.as_ref()).is_some(),
            Remedy::BreakSlot(..) if matches!(hold.why, HoldReason::HostStuck { .. }) => overrides,
            Remedy::BreakSlot(..) | Remedy::BreakMigrationLock(_) => {
                self.terminated_host(hold.why.host()).is_some()
            }
            Remedy::Exclude(Some(host), service) => {
                !self.settling
                    && if service.is_some() { overrides } else { self.is_powered_off(host) }
            }
            Remedy::RetryMigration(release, _) | Remedy::ResolveMigration(release, _, Some(_)) => {
                migration_succeeds(release)
            }
            Remedy::ReleaseQuarantine(release, _) => {
                !self.settling
                    || (migration_succeeds(release) && release_spec(release).defect.is_none())
            }
            // A cause within the release cannot be fixed without a push.
            Remedy::Restart(service) => {
                !self.settling
                    || self.fleet.services[service]
                        .last_completed()
                        .is_none_or(|it| release_spec(&it.id).defect.is_none())
            }
            Remedy::ListLocks(_) | Remedy::Exclude(None, _) => false,
            _ => true,
        }
    }

    fn generation_of_fix(&self, hold: &Hold) -> u32 {
        let service = &self.fleet.services[&hold.service];
        let newest =
            service.active().and_then(|it| it.target.as_ref()).or(service.last_completed());
        match &hold.why {
            HoldReason::Blocked { obstacle: Obstacle::ContractDue { generation, .. } } => {
                *generation
            }
            HoldReason::Blocked { obstacle: Obstacle::OldRelease { .. } }
                if hold.rollout.is_none() =>
            {
                self.storage.data.generation()
            }
            _ => newest.map_or(1, Release::generation),
        }
    }

    fn release_without_backup(&self, hold: &Hold) -> Option<(Release, bool)> {
        let HoldReason::Blocked { obstacle: Obstacle::NoBackupHost { .. } } = hold.why else {
            return None;
        };
        let service = &self.fleet.services[&hold.service];
        let rollout = &service.rollouts()[&hold.rollout?];
        Some((rollout.target.clone()?, rollout.downtime.requested))
    }

    fn is_powered_off(&self, host: &HostId) -> bool {
        self.host_number(host).is_some_and(|host| !self.hosts[host].has_power)
    }

    /// The named member, or any member, if it is permanently gone.
    fn terminated_host(&self, named: Option<&HostId>) -> Option<HostIndex> {
        let members =
            self.fleet.present().filter(|(host, _)| named.is_none_or(|named| named == *host));
        members
            .filter_map(|(host, _)| self.host_number(host))
            .find(|host| self.hosts[*host].terminated)
    }

    fn expect_service_index(&self, name: &ServiceName) -> ServiceIndex {
        self.service_number(name)
            .unwrap_or_else(|| unreachable!("advice names only known services"))
    }

    fn hit(&mut self, name: &'static str) {
        self.on_call.coverage.hit(Group::Advice, name);
    }

    /// Commits at once, so that a refusal is about the state for which the advice was given.
    fn request(&mut self, service: ServiceIndex, request: Request) -> Result<(), Refusal> {
        self.client_requests += 1;
        let mut by = self.caller();
        by.rights.is_operator = !self.on_call.is_ci;
        let mutation = Mutation::Request { service: self.services[service].clone(), by, request };
        match self.commit(&Self::command(format!("person {}", self.client_requests), 1, mutation)) {
            Reply::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        }
    }
}
