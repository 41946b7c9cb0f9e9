//! Chooses what to do next. The leader calls [`plan`] after every change of the fleet and when its wake-up time has come.
//!
//! Promise: policy and order. Canary wave, waves, sick hosts first, joiners, and for every wait a [`Hold`] that says why (P10).
//! Absent on purpose: safety (the fleet machine checks every step again), I/O, clocks, memory: what outlives a call is in [`Sightings`].

mod budget;
mod database;
mod gates;
mod handoff;
pub mod hold;
mod joining;
mod maintenance;
mod migrating;
mod needs_person;
pub mod preview;
mod rolling;
pub mod sightings;
mod staging;
mod system;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, time::Duration};

use self::budget::CapacityBudget;
pub use self::{
    gates::{
        AlarmQuery, AlarmReading, GateState, GateStatus, WINDOW_FRESH, WindowReading, gate_statuses,
        wanted_alarms, wanted_windows,
    },
    handoff::Successors,
    hold::{GateWait, Hold, SystemWait, TimedHold, Why},
    preview::{Forecast, Preview, preview},
    sightings::Sightings,
};
use crate::{
    HostId, Release, ServiceName, Timestamp,
    fleet::{
        Act, Availability, Fleet, HANDS_OFF, HostService, PhaseKind, Rollout, RolloutPhase, Service, Step,
        Timer, View, supported_level,
    },
};

/// What to propose, why to wait, and when to look again.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// To be proposed, in this order.
    pub acts: Vec<Act>,
    /// Every wait, with the time until it ends by itself, if it does.
    pub holds: Vec<(Hold, Option<Duration>)>,
    /// When to plan again, even if nothing changes.
    pub wake: Option<Timestamp>,
    /// Who gets a slot that is freed before the next plan.
    pub successors: Successors,
}

/// Chooses what to do next, given what is committed, what was heard, and the time.
#[must_use]
pub fn plan(fleet: &Fleet, sightings: &Sightings, now: Timestamp) -> Plan {
    let mut plan = Plan { wake: sightings.next_silence(fleet, now), ..Plan::default() };
    let silent: BTreeSet<HostId> = sightings.silent(fleet, now);
    for host in &silent {
        let known = fleet.hosts.get(host).into_iter().flat_map(|host| host.services.values());
        if known.into_iter().any(|here| here.availability != Availability::Unknown) {
            plan.acts.push(Act::Silent { host: host.clone() });
        }
    }
    if let Some(level) = fleet.present().map(|(_, host)| host.level.min(supported_level())).min()
        && fleet.level < level
        && let level = level.min(fleet.level_limit())
        && fleet.level < level
    {
        match sightings.awaits_voters(fleet, now) {
            Some(deadline) => plan.wake = earliest(plan.wake, Some(deadline)),
            None => plan.acts.push(Act::RaiseLevel { level }),
        }
    }
    let planner = |(name, service)| ServicePlanner::new(fleet, name, service, sightings, &silent, now);
    let mut planners: Vec<ServicePlanner> = fleet.services.iter().map(planner).collect();
    planners.iter_mut().for_each(ServicePlanner::lead);
    let drains = maintenance::drain_hosts(fleet, &mut planners);
    for mut planner in planners {
        planner.follow_up();
        let (name, service) = (planner.name, planner.service);
        plan.wake = earliest(plan.wake, planner.wake);
        plan.holds.extend(planner.take_holds());
        if let Some(active) =
            service.active.filter(|_| HANDS_OFF <= fleet.level && !planner.next.hosts.is_empty())
        {
            plan.successors.0.insert(name.clone(), (active, planner.next));
        }
        if !planner.steps.is_empty() {
            plan.acts.push(Act::Plan {
                service: name.clone(),
                planned_at: service.changed,
                steps: planner.steps,
            });
        }
    }
    // Last: they change their services, whose plans would then be refused.
    plan.acts.extend(drains);
    plan
}

fn earliest(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    one.into_iter().chain(other).min()
}

/// The planning of one service.
struct ServicePlanner<'a> {
    fleet: &'a Fleet,
    name: &'a ServiceName,
    service: &'a Service,
    view: View<'a>,
    /// A service on the same database whose hosts have `before_migrate`.
    backup_service: Option<&'a ServiceName>,
    sightings: &'a Sightings,
    silent: &'a BTreeSet<HostId>,
    now: Timestamp,
    budget: CapacityBudget,
    steps: Vec<Step>,
    next: handoff::Next,
    /// Hosts whose drain needs slots of other services too.
    drains_together: Vec<HostId>,
    holds: Vec<(Hold, Option<Duration>)>,
    /// The same, to be found at once: a large fleet has many.
    told: BTreeSet<Hold>,
    wake: Option<Timestamp>,
}

impl<'a> ServicePlanner<'a> {
    fn new(
        fleet: &'a Fleet,
        name: &'a ServiceName,
        service: &'a Service,
        sightings: &'a Sightings,
        silent: &'a BTreeSet<HostId>,
        now: Timestamp,
    ) -> Self {
        let budget = CapacityBudget::new(fleet, name, service);
        let view = fleet.view(name, service);
        Self {
            backup_service: view.backup_service(),
            view,
            fleet,
            name,
            service,
            sightings,
            silent,
            now,
            budget,
            steps: Vec::new(),
            next: handoff::Next::default(),
            drains_together: Vec::new(),
            holds: Vec::new(),
            told: BTreeSet::new(),
            wake: None,
        }
    }

    /// Plans what has the first claim on slots: rollouts, then maintenance.
    fn lead(&mut self) {
        self.learning();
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

    /// Plans with the slots that are left.
    fn follow_up(&mut self) {
        self.join();
        self.contract();
        self.changing(self.service.active());
    }

    fn advance(&mut self, rollout: &Rollout) {
        if let Some(by) = &rollout.paused {
            self.hold(Some(rollout), Why::Paused { by: by.attribution() });
            return;
        }
        match &rollout.phase {
            RolloutPhase::Staging => self.stage(rollout, true),
            RolloutPhase::Migrating => self.migrate(rollout),
            RolloutPhase::Rolling => self.roll(rollout),
            RolloutPhase::Halted { why, .. } => {
                if !self.unknown_migration(rollout) {
                    let hold = Hold::of_halt(self.name, self.service, rollout, why);
                    self.hold(Some(rollout), hold.why);
                }
            }
            RolloutPhase::Queued | RolloutPhase::RollingBack { .. } | RolloutPhase::Ended { .. } => (),
        }
    }

    fn advance_next(&mut self, next: &Rollout) {
        let behind = self.service.active.unwrap_or(next.id);
        let may = self.service.may_be_superseded();
        let paused = self.service.active().and_then(|active| active.paused.as_ref());
        match paused {
            _ if !may => self.hold(Some(next), Why::Queued { behind }),
            Some(by) => self.hold(Some(next), Why::Paused { by: by.attribution() }),
            None => (),
        }
        match &next.phase {
            RolloutPhase::Staging => self.stage(next, may && paused.is_none()),
            RolloutPhase::Halted { why, .. } => {
                let hold = Hold::of_halt(self.name, self.service, next, why);
                self.hold(Some(next), hold.why);
            }
            _ => (),
        }
    }

    fn hold(&mut self, rollout: Option<&Rollout>, why: Why) {
        self.hold_until(rollout, why, None);
    }

    fn hold_until(&mut self, rollout: Option<&Rollout>, why: Why, ends_in: Option<Duration>) {
        let hold = Hold::of(self.name, self.service, rollout, why);
        if !self.told.insert(hold.clone()) {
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

    /// A new leader waits one interval before it calls anyone silent.
    fn learning(&mut self) {
        let members = self.fleet.declaring(self.name).map(|(host, _)| host);
        let left = self.sightings.learns_for(members, self.now);
        if left.is_some() && self.service.active.is_some() {
            self.hold_until(None, Why::LeaderLearning, left);
        }
    }

    /// Whether the host has spoken to this leader, and not too long ago; otherwise says so. Who was not heard may be long dead: what it
    /// were given now, those that live would wait for.
    fn answers(&mut self, rollout: Option<&Rollout>, host: &HostId) -> bool {
        if !self.is_free_of_system(rollout, host) {
            return false;
        }
        if self.is_silent(host) {
            self.hold(rollout, Why::HostSilent { host: host.clone(), holds_slot: false });
            return false;
        }
        let heard = self.sightings.heard(host);
        if !heard {
            self.hold_until(None, Why::LeaderLearning, self.sightings.learns_for([host], self.now));
        }
        heard
    }

    /// Whether no earlier release drains in the way of a change to `to`; otherwise says so.
    fn has_drained(&mut self, rollout: Option<&Rollout>, host: &HostId, to: Option<&Release>) -> bool {
        let Some(release) = self.here(host).and_then(|here| here.drains_before(self.service, to)) else {
            return true;
        };
        self.hold(rollout, Why::Retiring { host: host.clone(), release: release.clone() });
        false
    }

    /// Commits from time to time how long a wait has lasted, so that the next leader goes on from there.
    fn checkpoint(&mut self, rollout: &Rollout) {
        const INTERVAL: Duration = Duration::from_secs(10);
        for timer in timers(rollout) {
            let elapsed = self.sightings.elapsed(self.name, rollout.id, timer, self.now);
            let untold = elapsed.saturating_sub(rollout.elapsed(timer));
            if rollout.paused.is_some() || self.sightings.is_stopped(self.name, rollout.id, timer) {
                continue;
            }
            if INTERVAL <= untold {
                let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
                self.steps.push(Step::Elapsed { rollout: rollout.id, timer, elapsed_ms });
            } else {
                self.wake_in(INTERVAL - untold);
            }
        }
    }

    fn here(&self, host: &HostId) -> Option<&'a HostService> {
        let record = self.fleet.hosts.get(host).filter(|record| record.departed.is_none())?;
        record.services.get(self.name).map(Box::as_ref)
    }

    fn is_silent(&self, host: &HostId) -> bool {
        self.silent.contains(host)
    }

    fn is_staged(&self, host: &HostId, release: &Release) -> bool {
        self.here(host).is_some_and(|here| here.staged.contains(&release.id))
    }

    fn stage_trouble(&self, host: &HostId, release: &Release) -> Option<String> {
        self.here(host)?.stage_trouble.get(&release.id).cloned()
    }

    /// Why a host that has a slot is not done.
    fn why_changing(&self, host: &HostId, here: &HostService) -> Why {
        let host = host.clone();
        if !self.name.is_system() && self.changes_system(&host) {
            return Why::System { wait: SystemWait::Changing(host) };
        }
        if self.lost_in(&host, here).is_some_and(|left| !left.is_zero()) {
            return Why::System { wait: SystemWait::Away(host) };
        }
        if self.is_silent(&host) {
            return Why::HostSilent { host, holds_slot: true };
        }
        if here.change.as_ref().is_some_and(|change| change.phase == PhaseKind::Stuck) {
            return Why::HostStuck { host, reason: here.out_reason.clone().unwrap_or_default() };
        }
        let phase = here.change.as_ref().map_or(PhaseKind::Steady, |change| change.phase);
        Why::Changing { host, phase }
    }

    fn is_changing(&self, here: &HostService) -> bool {
        let rests = |phase| phase == PhaseKind::Parked && here.is_wanted_out(self.service);
        here.change.as_ref().is_some_and(|change| !rests(change.phase))
    }

    /// Names every host that is in the middle of a change.
    fn changing(&mut self, rollout: Option<&Rollout>) {
        for (host, here) in self.fleet.declaring(self.name) {
            if self.is_changing(here) {
                let why = self.why_changing(host, here);
                self.hold_until(rollout, why, self.lost_in(host, here).filter(|left| !left.is_zero()));
            }
        }
    }
}

/// The leader's waits in this phase of a rollout.
fn timers(rollout: &Rollout) -> Vec<Timer> {
    match rollout.phase {
        RolloutPhase::Staging => vec![Timer::Staging],
        RolloutPhase::Rolling if !rollout.wave_soaked && rolling::wave_is_done(rollout) => {
            vec![Timer::WaveSoak(rollout.waves.saturating_sub(1))]
        }
        _ => Vec::new(),
    }
}
