//! P26: a push that keeps crashing or hangs on most hosts during its probation is rolled back once.
//!
//! The check keeps its own list of probations, and times them in true time.

mod evidence;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{
        EventKind, Fleet, Mutation, Obstacle, Outcome, PartState, Probation, ProbationState,
        Rollout, RolloutKind, Step, Task,
    },
    host::Symptom,
    planner::HoldReason,
};

use self::{evidence::Evidence, rollback::Rollbacks};
use super::{AppliedEntry, Verdict, downtime::Downtime};
use crate::{
    ServiceIndex, SimTime,
    coverage::{EXCEPTIONS, Group, Names},
    scenario::ms,
    world::{Leader, SAMPLE_INTERVAL_MS, World},
};

const CASES: &[&str] = &[
    "passed",
    "replaced",
    "paused",
    "passed its retrial",
    "skips an unproven release",
    "crash loop",
    "hang",
    "failed under a new leader",
    "contract waits",
    "rolled back",
    "joint rollback",
    "rollback fails",
    "plain rollback joins",
    "stays: policy",
    "stays: downtime",
    "stays: refused",
];
pub(crate) const NAMES: Names = &[(Group::Probation, CASES), (Group::Exception, EXCEPTIONS)];

/// The time that one leader gets to act. A new one first waits 10 s for missing reports.
const REACTION_MS: u64 = 15_000;
/// A new leader repeats this much of a probation at most.
const REPEATED_MS: u64 = 32_000;

#[derive(Default)]
pub(crate) struct Probations {
    running: Vec<Watch>,
    unproven: Unproven,
    evidence: Evidence,
    rollbacks: Rollbacks,
}

/// The pushes that have failed their probation or were replaced during it, and since when.
type Unproven = BTreeMap<(ServiceName, RolloutId), SimTime>;

/// A push that must be on probation.
struct Watch {
    push: RolloutId,
    release: ReleaseId,
    services: Vec<ServiceIndex>,
    began: SimTime,
    first_term: u64,
    /// The time for which a leader could commit, with no stop or other open rollout.
    led_ms: u64,
    /// The time for which another rollout has certainly changed hosts, or a service was stopped.
    paused_ms: u64,
    was_paused: bool,
    /// The term, and the time since which its leader should have ended the probation.
    due: Option<(u64, SimTime)>,
    /// The release really failed when a leader decided so. The entry may be committed much later.
    has_evidence: bool,
}

impl Watch {
    fn length_ms(&self, world: &World) -> u64 {
        let records = self.services.iter().filter_map(|it| world.service_record(*it));
        records.map(|it| ms(it.policy.probation)).max().unwrap_or(0)
    }

    fn open_rollouts<'a>(&self, world: &'a World) -> Vec<&'a Rollout> {
        let records = self.services.iter().filter_map(|it| world.service_record(*it));
        records.flat_map(|it| [it.active(), it.next()]).flatten().collect()
    }

    /// Whether another release has completed, or a wider push of this one.
    fn is_replaced(&self, world: &World) -> bool {
        self.services.iter().filter_map(|it| world.service_record(*it)).any(|service| {
            service.last_completed().is_some_and(|it| it.id != self.release)
                || service.running_probation().is_some_and(|(push, _)| push.id > self.push)
        })
    }

    fn is_stopped(&self, world: &World) -> bool {
        let mut records = self.services.iter().filter_map(|it| world.service_record(*it));
        records.any(|it| it.stopped().is_some() && !it.policy.probation.is_zero())
    }

    fn has_hung_process(&self, world: &World) -> bool {
        self.services.iter().flat_map(|it| world.processes(*it)).any(|(it, _)| world.hangs(it))
    }

    fn may_be_interrupted(&self, world: &World, mutation: &Mutation) -> bool {
        let mut records = self.services.iter().filter_map(|it| world.service_record(*it));
        self.length_ms(world) == 0
            || records.any(|it| it.is_removed())
            || matches!(mutation, Mutation::Choose { disk: Some(_), .. })
    }
}

impl Probations {
    /// No probation may outlast a recovery. The earlier verdicts are those of the surviving log.
    pub(super) fn on_new_cluster(&mut self, world: &World) {
        self.running.clear();
        self.rollbacks.unacknowledged.clear();
        let rollouts = world.fleet.services.values().flat_map(|it| it.rollouts().values());
        let unproven =
            rollouts.filter(|it| it.probation.as_ref().is_some_and(Probation::is_unproven));
        self.unproven = unproven.map(|push| ((push.service.clone(), push.id), world.at)).collect();
    }

    pub(crate) fn on_sample(&mut self, world: &World) -> Verdict {
        self.evidence.sample(world);
        for watch in &mut self.running {
            let open = watch.open_rollouts(world);
            let mut parts = open.iter().flat_map(|it| it.parts.values());
            let has_leader = world.working_leader().is_some();
            let is_stopped = watch.is_stopped(world);
            let is_paused =
                has_leader && (is_stopped || parts.any(|it| it.state == PartState::Changing));
            if std::mem::replace(&mut watch.was_paused, is_paused) && is_paused {
                world.count_probation_case("paused");
                watch.paused_ms += SAMPLE_INTERVAL_MS;
            }

            let is_held =
                |it: &&Rollout| !it.is_rollback() && (it.paused.is_some() || it.is_halted());
            if !has_leader || !open.iter().all(is_held) || !world.is_recovery_complete() {
                watch.due = None;
                continue;
            }
            let is_counting = open.is_empty() && !is_stopped;
            if is_counting {
                watch.led_ms += SAMPLE_INTERVAL_MS;
            }

            let repeated = (world.terms - watch.first_term) * (REPEATED_MS + REACTION_MS);
            let slowest_clock = watch.led_ms * (1000 - world.scenario.noise.drift) / 1000;
            let fails =
                |it: &ServiceIndex| self.evidence.demands_failure(world, *it, &watch.release);
            let reason = if watch.services.iter().any(fails) {
                "it fails on most hosts"
            } else if is_counting
                && !watch.has_hung_process(world)
                && slowest_clock > watch.length_ms(world) + repeated
            {
                "its time is over"
            } else {
                watch.due = None;
                continue;
            };

            watch.due.take_if(|(term, _)| *term != world.terms);
            let (_, since) = *watch.due.get_or_insert((world.terms, world.at));
            require(world.at < since + REACTION_MS, || {
                format!("{} is still on probation, but {reason}", watch.push)
            })?;
        }
        Ok(())
    }

    pub(super) fn on_plan(&mut self, world: &World, leader: &Leader, fleet: &Fleet) {
        for hold in &leader.holds {
            if matches!(hold.why, HoldReason::Blocked { obstacle: Obstacle::Probation { .. } }) {
                world.count_probation_case("contract waits");
            }
        }

        for mutation in leader.pending() {
            let Mutation::Plan { steps, .. } = mutation else { continue };
            for step in steps {
                if let Step::FailProbation { rollout, failure } = step
                    && let Some(watch) = self.running.iter_mut().find(|it| it.push == *rollout)
                    && let Some(service) = world.service_number(&failure.service)
                {
                    self.evidence.sample(world);
                    watch.has_evidence |=
                        self.evidence.allows_failure(world, fleet, service, &watch.release);
                }
            }
        }
    }

    pub(super) fn on_entry(
        &mut self,
        world: &World,
        downtime: &Downtime,
        applied: &AppliedEntry<'_>,
    ) -> Verdict {
        for watch in std::mem::take(&mut self.running) {
            self.follow(world, downtime, applied, watch)?;
        }
        self.begin_watches(world, applied);
        self.check_retrials(world, applied)?;
        self.rollbacks.on_entry(world, applied)?;

        for (number, name) in world.services.iter().enumerate() {
            let Some(service) = world.service_record(number) else { continue };
            let expected = self.watched_push(number);
            let actual = service.running_probation().map(|(push, _)| push.id);
            require(actual == expected, || {
                format!("{name} has {actual:?} on probation instead of {expected:?}")
            })?;

            if let Some(lock) = applied.new_lock(name).filter(|lock| lock.task == Task::Contract) {
                // Another application may have taken a partner's name, and has its own database.
                let database = world.database_of(number, &lock.release.id);
                let shares_database = |watch: &Watch| {
                    let mut services = watch.services.iter();
                    services.any(|service| world.database_of(*service, &watch.release) == database)
                };
                require(!self.running.iter().any(shares_database), || {
                    format!("{name} runs a contract during a probation")
                })?;
            }
        }
        Ok(())
    }

    /// The rollbacks that the fleet has begun after real failures.
    pub(super) fn automatic_rollbacks(&self) -> &BTreeSet<RolloutId> {
        &self.rollbacks.automatic
    }

    fn watched_push(&self, service: ServiceIndex) -> Option<RolloutId> {
        self.running.iter().find(|it| it.services.contains(&service)).map(|it| it.push)
    }

    fn mark_unproven(&mut self, world: &World, watch: &Watch) {
        for service in &watch.services {
            self.unproven.insert((world.services[*service].clone(), watch.push), world.at);
        }
    }

    fn check_retrials(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        for (name, service) in &applied.after.services {
            let has_passed = |id: &RolloutId| {
                let probation = service.rollouts().get(id).and_then(|it| it.probation.as_ref());
                probation.is_some_and(|it| !it.is_unproven())
            };
            for ((_, id), since) in
                self.unproven.extract_if(.., |(own, id), _| own == name && has_passed(id))
            {
                world.count_probation_case("passed its retrial");
                let elapsed = (world.at - since + 1) * (1000 + world.scenario.noise.drift) / 1000;
                require(elapsed >= ms(service.policy.probation), || {
                    format!("{id} passes its retrial after only {elapsed} ms")
                })?;
            }
        }
        Ok(())
    }

    fn begin_watches(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        let fleet = applied.after;
        for event in fleet.events.iter().rev().take_while(|it| it.revision == fleet.revision) {
            let (EventKind::RolloutEnded { outcome: Outcome::Completed }, Some(name), Some(id)) =
                (&event.kind, &event.service, event.rollout)
            else {
                continue;
            };
            let Some(push) = fleet.services[name].rollouts().get(&id) else { continue };
            let Some(target) = &push.target else { continue };
            if push.kind != RolloutKind::Push
                || push.is_rollback()
                || push.before.as_ref().is_some_and(|before| before.id == target.id)
                || self.running.iter().any(|it| it.push == id)
            {
                continue;
            }

            let watch = Watch {
                push: id,
                release: target.id.clone(),
                services: push
                    .services()
                    .iter()
                    .filter_map(|it| world.service_number(it))
                    .collect(),
                began: world.at,
                first_term: world.terms,
                led_ms: 0,
                paused_ms: 0,
                was_paused: false,
                due: None,
                has_evidence: false,
            };
            if watch.length_ms(world) > 0 && matches!(applied.mutation, Mutation::Plan { .. }) {
                self.running.push(watch);
            }
        }
    }

    /// Checks the end of a probation, or keeps it in the list.
    fn follow(
        &mut self,
        world: &World,
        downtime: &Downtime,
        applied: &AppliedEntry<'_>,
        watch: Watch,
    ) -> Verdict {
        let id = watch.push;
        let push = world.service_record(watch.services[0]).and_then(|it| it.rollouts().get(&id));
        match push.and_then(|it| it.probation.as_ref()).map(Probation::state) {
            Some(ProbationState::Passed) => {
                world.count_probation_case("passed");
                // A leader sees a pause late, and samples miss the gaps between two hosts.
                let elapsed = world.at - watch.began - watch.paused_ms / 2;
                let fastest_clock = (elapsed + 1) * (1000 + world.scenario.noise.drift) / 1000;
                require(fastest_clock >= watch.length_ms(world), || {
                    format!("{id} passes its probation after only {elapsed} ms")
                })?;
            }
            Some(ProbationState::RolledBack { failure, .. }) => {
                check_failure(world, &watch, failure.symptom)?;
                self.rollbacks.check_start(
                    world,
                    downtime,
                    applied,
                    &watch,
                    &failure.service,
                    &self.unproven,
                )?;
                self.mark_unproven(world, &watch);
            }
            Some(ProbationState::Failed { failure, obstacle }) => {
                check_failure(world, &watch, failure.symptom)?;
                rollback::check_obstacle(world, downtime, &watch, &failure.service, obstacle)?;
                self.mark_unproven(world, &watch);
            }
            Some(ProbationState::Interrupted)
                if watch.may_be_interrupted(world, applied.mutation) => {}
            _ if watch.is_replaced(world) => {
                world.count_probation_case("replaced");
                self.mark_unproven(world, &watch);
            }
            _ => self.running.push(watch),
        }
        Ok(())
    }
}

fn check_failure(world: &World, watch: &Watch, symptom: Symptom) -> Verdict {
    world.count_probation_case(if symptom == Symptom::Hang { "hang" } else { "crash loop" });
    if world.terms > watch.first_term {
        world.count_probation_case("failed under a new leader");
    }
    require(watch.has_evidence, || {
        format!("{} fails its probation, but most hosts have no {symptom:?}", watch.push)
    })
}

fn require(condition: bool, text: impl FnOnce() -> String) -> Verdict {
    if condition { Ok(()) } else { Err(("P26", text())) }
}
