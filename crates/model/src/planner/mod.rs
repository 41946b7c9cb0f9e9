//! Chooses the fleet's next steps. The leader calls [`plan`] after every state change, and at the
//! plan's wake-up time.
//!
//! Guarantees: steps follow the policy and its order (canary wave, later waves, unhealthy hosts
//! first, joiners), and every wait has a [`Hold`] that explains it (P10).
//!
//! Out of scope: safety (the fleet machine checks every step again), I/O and clocks. State that
//! outlives a call is kept in [`Sightings`].

mod budget;
mod busy_hosts;
mod database;
mod disks;
mod gates;
mod handoff;
pub mod hold;
mod host_index;
pub mod job_folders;
mod job_limit;
pub mod jobs;
mod joiners;
mod maintenance;
mod migrating;
mod needs_person;
pub mod preview;
mod probation;
mod rolling;
pub mod sightings;
mod staging;
mod stragglers;
mod system;
#[cfg(test)]
mod tests;

use std::{cell::OnceCell, collections::BTreeSet, time::Duration};

use self::{
    budget::CapacityBudget,
    host_index::{HostIndex, Member},
};
pub use self::{
    gates::{
        AlarmQuery, AlarmReading, AlarmStatus, GateState, GateStatus, WINDOW_READING_TTL,
        WindowReading, gate_statuses, wanted_alarms, wanted_windows,
    },
    handoff::Successors,
    hold::{GateWait, Hold, HoldReason, SystemWait, TimedHold},
    preview::{Forecast, Preview, preview},
    sightings::Sightings,
};
use crate::{
    HostId, Release, ServiceName, Timestamp,
    fleet::{
        Availability, Fleet, Halt, HostService, Mutation, PhaseKind, Rollout, RolloutPhase,
        Service, Step, Timer, View, since, supported_level,
    },
};

/// The result of one planning pass.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// The commands to propose, in order.
    pub mutations: Vec<Mutation>,
    /// Every hold, with the time until its deadline if it has one.
    pub holds: Vec<(Hold, Option<Duration>)>,
    /// When to plan again, even if nothing changes.
    pub wake: Option<Timestamp>,
    /// The hosts that get slots freed before the next plan.
    pub successors: Successors,
}

/// Plans the next steps from the committed state, the leader's sightings and the current time.
#[must_use]
pub fn plan(fleet: &Fleet, sightings: &Sightings, now: Timestamp) -> Plan {
    let mut plan = Plan { wake: sightings.next_silence(fleet, now), ..Plan::default() };
    let index = HostIndex::new(fleet, sightings, now);
    mark_silent_hosts(&mut plan, fleet, &index);
    plan_level_raise(&mut plan, fleet, sightings, now);

    let planner =
        |(name, service)| ServicePlanner::new(fleet, name, service, sightings, &index, now);
    let mut planners: Vec<ServicePlanner> = fleet.services.iter().map(planner).collect();
    planners.iter_mut().for_each(ServicePlanner::plan_rollouts_and_drains);
    let drains = maintenance::drain_hosts(fleet, &mut planners);
    for mut planner in planners {
        planner.plan_joiners_and_contract();
        let name = planner.name;
        let service = planner.service;
        plan.wake = earliest(plan.wake, planner.wake);
        plan.holds.extend(planner.take_holds());
        if let Some(active) = service.active_id()
            && fleet.level >= since::HANDOFF
            && !planner.next.hosts.is_empty()
        {
            plan.successors.0.insert(name.clone(), (active, planner.next));
        }

        // A rollback that was deferred starts when the next log entry is applied, so propose even
        // an empty plan.
        let awaits_undo = service.active().is_some_and(|active| {
            fleet.level >= since::QUEUED_JOINT_PUSHES && planner.view.ended_member(active).is_some()
        });
        if !planner.steps.is_empty() || awaits_undo {
            plan.mutations.push(Mutation::Plan {
                service: name.clone(),
                planned_at: service.changed,
                steps: planner.steps,
            });
        }
    }

    // Drains go last, because they modify their services and would invalidate those services'
    // plans.
    plan.mutations.extend(drains);
    plan
}

fn plan_level_raise(plan: &mut Plan, fleet: &Fleet, sightings: &Sightings, now: Timestamp) {
    if let Some(level) = fleet.present().map(|(_, host)| host.level.min(supported_level())).min()
        && fleet.level < level
        && let level = level.min(fleet.level_limit())
        && fleet.level < level
    {
        match sightings.awaits_voters(fleet, now) {
            Some(deadline) => plan.wake = earliest(plan.wake, Some(deadline)),
            None => plan.mutations.push(Mutation::RaiseLevel { level }),
        }
    }
}

fn mark_silent_hosts(plan: &mut Plan, fleet: &Fleet, index: &HostIndex<'_>) {
    for host in &index.silent {
        let host_services =
            fleet.hosts.get(host).into_iter().flat_map(|host| host.services.values());
        if host_services
            .into_iter()
            .any(|host_service| host_service.availability != Availability::Unknown)
        {
            plan.mutations.push(Mutation::MarkSilent { host: host.clone() });
        }
    }
}

fn earliest(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    one.into_iter().chain(other).min()
}

/// The planning state of one service.
struct ServicePlanner<'a> {
    fleet: &'a Fleet,
    name: &'a ServiceName,
    service: &'a Service,
    view: View<'a>,
    /// A service on the same database whose hosts have `before_migrate`. Few plans need it.
    backup_service: OnceCell<Option<&'a ServiceName>>,
    sightings: &'a Sightings,
    index: &'a HostIndex<'a>,
    members: &'a [Member<'a>],
    now: Timestamp,
    budget: CapacityBudget,
    steps: Vec<Step>,
    next: handoff::NextHosts,
    /// Hosts whose drain needs slots of other services too.
    joint_drains: Vec<HostId>,
    holds: Vec<(Hold, Option<Duration>)>,
    /// An index of `holds` for fast deduplication in large fleets.
    seen_holds: BTreeSet<Hold>,
    wake: Option<Timestamp>,
}

impl<'a> ServicePlanner<'a> {
    fn new(
        fleet: &'a Fleet,
        name: &'a ServiceName,
        service: &'a Service,
        sightings: &'a Sightings,
        index: &'a HostIndex<'a>,
        now: Timestamp,
    ) -> Self {
        let members = index.members(name);
        Self {
            backup_service: OnceCell::new(),
            view: fleet.view(name, service),
            fleet,
            name,
            service,
            sightings,
            index,
            members,
            now,
            budget: CapacityBudget::new(members, service, sightings.unverified.get(name)),
            steps: Vec::new(),
            next: handoff::NextHosts::default(),
            joint_drains: Vec::new(),
            holds: Vec::new(),
            seen_holds: BTreeSet::new(),
            wake: None,
        }
    }

    /// Plans the work that has priority for slots: rollouts, then maintenance.
    fn plan_rollouts_and_drains(&mut self) {
        self.hold_for_claim();
        if self.view.check_disks(self.name).is_err() {
            return self.maintain();
        }

        self.hold_for_first_reports();
        if let Some(active) = self.service.active() {
            self.checkpoint(active);
            self.advance(active);
        }
        if let Some(next) = self.service.next() {
            self.checkpoint(next);
            self.advance_next(next);
        }
        self.maintain();
    }

    /// Plans joiners and contracts with the remaining slots.
    fn plan_joiners_and_contract(&mut self) {
        if self.view.check_disks(self.name).is_err() {
            return;
        }

        self.plan_standby_hosts();
        self.plan_joiners();
        self.plan_contract();
        self.plan_probation();
        self.hold_lost_jobs();
        self.hold_jobs_of_broken_release();
        self.record_held();
        self.hold_changing_hosts(self.service.active());
    }

    fn advance(&mut self, rollout: &Rollout) {
        if let Some(by) = self.service.stopped() {
            let why = match &rollout.phase {
                RolloutPhase::Halted { why, .. } => {
                    Some(Hold::for_halt(self.fleet, self.service, rollout, why).why)
                }
                _ => None,
            };
            // Prefer the hold whose advice lists the steps of the restore, so that `status` keeps
            // showing them.
            let why = why.filter(|why| matches!(why, HoldReason::NoRevertPath { .. }));
            return self.hold(
                Some(rollout),
                why.unwrap_or_else(|| HoldReason::Stopped { by: by.attribution() }),
            );
        }

        let is_rolling = rollout.phase == RolloutPhase::Rolling && rollout.paused.is_none();
        if !is_rolling && self.stop_for_alarm(rollout) {
            return;
        }
        // `resume` is refused until the migration is resolved, so that hold comes first.
        let awaits_verdict = matches!(
            rollout.phase,
            RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. }
        );
        if let Some(by) = &rollout.paused
            && !awaits_verdict
        {
            self.hold(Some(rollout), HoldReason::Paused { by: by.attribution() });
            return;
        }

        match &rollout.phase {
            RolloutPhase::Staging => self.stage(rollout, true),
            RolloutPhase::Migrating => self.migrate(rollout),
            RolloutPhase::Rolling => self.roll(rollout),
            RolloutPhase::Halted { why, .. } => {
                if !self.hold_unknown_migrations(rollout) {
                    let hold = Hold::for_halt(self.fleet, self.service, rollout, why);
                    self.hold(Some(rollout), hold.why);
                }
            }
            RolloutPhase::Queued
            | RolloutPhase::RollingBack { .. }
            | RolloutPhase::Ended { .. } => (),
        }
    }

    fn advance_next(&mut self, next: &Rollout) {
        let behind = self.service.active_id().unwrap_or(next.id);
        let may_supersede = self.view.may_stage_next();
        let paused = self.service.active().and_then(|active| active.paused.as_ref());
        match paused {
            _ if !may_supersede => self.hold(Some(next), HoldReason::Queued { behind }),
            Some(by) => self.hold(Some(next), HoldReason::Paused { by: by.attribution() }),
            None => (),
        }
        match &next.phase {
            RolloutPhase::Staging => {
                self.stage(next, may_supersede && paused.is_none());
                self.drop_superseded_takeovers(next);
            }
            RolloutPhase::Halted { why, .. } => {
                let hold = Hold::for_halt(self.fleet, self.service, next, why);
                self.hold(Some(next), hold.why);
            }
            _ => (),
        }
    }

    fn hold(&mut self, rollout: Option<&Rollout>, why: HoldReason) {
        self.hold_until(rollout, why, None);
    }

    fn hold_until(
        &mut self,
        rollout: Option<&Rollout>,
        why: HoldReason,
        ends_in: Option<Duration>,
    ) {
        let hold = Hold::new(&self.view, rollout, why);
        if !self.seen_holds.insert(hold.clone()) {
            return;
        }
        if let Some(ends_in) = ends_in.filter(|ends_in| !ends_in.is_zero()) {
            self.wake_in(ends_in);
        }
        self.holds.push((hold, ends_in));
    }

    fn wake_in(&mut self, after: Duration) {
        self.wake = earliest(self.wake, Some(self.now + after.max(Duration::from_millis(1))));
    }

    /// Records a hold while a new leader waits for first status reports, which takes at most
    /// `silent_after`.
    fn hold_for_first_reports(&mut self) {
        if self.service.active_id().is_none() {
            return;
        }
        let left = self.sightings.first_report_wait(self.members().map(|(host, _)| host), self.now);
        if left.is_some() {
            self.hold_until(None, HoldReason::LeaderLearning, left);
        }
    }

    /// Whether the host has recently reported to this leader and is not blocked by a system change.
    /// Otherwise records a hold. A host that has not reported may be down, and a grant to it
    /// would block the others.
    fn is_responsive(&mut self, rollout: Option<&Rollout>, host: &HostId) -> bool {
        if !self.is_free_of_system(rollout, host) {
            return false;
        }
        if self.is_silent(host) {
            self.hold(rollout, HoldReason::HostSilent { host: host.clone(), holds_slot: false });
            return false;
        }
        let has_reported = self.sightings.has_reported(host);
        if !has_reported {
            self.hold_until(
                None,
                HoldReason::LeaderLearning,
                self.sightings.first_report_wait([host], self.now),
            );
        }
        has_reported
    }

    /// Whether the host has no retiring release that blocks a change to `to`. Otherwise records a
    /// hold.
    fn has_drained(
        &mut self,
        rollout: Option<&Rollout>,
        host: &HostId,
        to: Option<&Release>,
    ) -> bool {
        let Some(release) = self
            .host_service(host)
            .and_then(|host_service| host_service.drains_before(self.service, to))
        else {
            return true;
        };
        self.hold(rollout, HoldReason::Retiring { host: host.clone(), release: release.clone() });
        false
    }

    /// Periodically commits the elapsed time of the rollout's timers, so that a new leader can
    /// resume them.
    fn checkpoint(&mut self, rollout: &Rollout) {
        const INTERVAL: Duration = Duration::from_secs(10);
        for timer in timers(rollout) {
            let elapsed = self.sightings.elapsed(self.name, rollout.id, timer, self.now);
            let uncommitted = elapsed.saturating_sub(rollout.elapsed(timer));
            if rollout.paused.is_some() || self.sightings.is_stopped(self.name, rollout.id, timer) {
                continue;
            }
            if uncommitted >= INTERVAL {
                let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
                self.steps.push(Step::Elapsed { rollout: rollout.id, timer, elapsed_ms });
            } else {
                self.wake_in(INTERVAL - uncommitted);
            }
        }
    }

    fn members(&self) -> impl Iterator<Item = Member<'a>> + use<'a> {
        self.members.iter().copied()
    }

    fn host_service(&self, host: &HostId) -> Option<&'a HostService> {
        let position = self.members.binary_search_by_key(&host, |(member, _)| member).ok()?;
        Some(self.members[position].1)
    }

    fn is_silent(&self, host: &HostId) -> bool {
        self.index.silent.contains(host)
    }

    fn is_staged(&self, host: &HostId, release: &Release) -> bool {
        self.host_service(host)
            .is_some_and(|host_service| self.service.is_staged(host, host_service, release))
    }

    fn staging_error(&self, host: &HostId, release: &Release) -> Option<String> {
        self.host_service(host)?.staging_errors.get(&release.id).cloned()
    }

    /// The hold for a host that has a slot.
    fn why_changing(&self, host: &HostId, host_service: &HostService) -> HoldReason {
        let host = host.clone();
        if !self.name.is_system() && self.changes_system(&host) {
            return HoldReason::System { wait: SystemWait::Changing(host) };
        }
        if self.time_until_lost(&host, host_service).is_some_and(|left| !left.is_zero()) {
            return HoldReason::System { wait: SystemWait::Away(host) };
        }
        if self.is_silent(&host) {
            return HoldReason::HostSilent { host, holds_slot: true };
        }
        if host_service.is_stuck() {
            return HoldReason::HostStuck {
                host,
                reason: host_service.out_reason.clone().unwrap_or_default(),
            };
        }
        let phase = host_service.change.as_ref().map_or(PhaseKind::Steady, |change| change.phase);
        HoldReason::Changing { host, phase }
    }

    fn is_changing(&self, host_service: &HostService) -> bool {
        let stays_parked =
            |phase| phase == PhaseKind::Parked && host_service.is_drained_or_stopped(self.service);
        host_service.change.as_ref().is_some_and(|change| !stays_parked(change.phase))
    }

    /// Records a hold for every host with a change in progress.
    fn hold_changing_hosts(&mut self, rollout: Option<&Rollout>) {
        for (host, host_service) in self.members() {
            let awaits_transfer =
                rollout.is_some() && host_service.is_transferring() && host_service.is_parked();
            if self.is_changing(host_service) || awaits_transfer {
                let why = self.why_changing(host, host_service);
                self.hold_until(
                    rollout,
                    why,
                    self.time_until_lost(host, host_service).filter(|left| !left.is_zero()),
                );
            }
        }
    }
}

/// The timers that run in the rollout's current phase.
fn timers(rollout: &Rollout) -> Vec<Timer> {
    match rollout.phase {
        RolloutPhase::Staging => vec![Timer::Staging],
        RolloutPhase::Rolling if !rollout.wave_soaked && rolling::wave_is_done(rollout) => {
            vec![Timer::WaveSoak(rollout.waves.saturating_sub(1))]
        }
        _ => Vec::new(),
    }
}
