//! P10: every wait has a deadline and a reason.
//!
//! - If a leader proposes nothing for an open rollout, it reports a hold that explains the wait.
//! - A host that has reported recently is never marked silent.
//! - No lock goes to a host that the leader has not heard from. A dead holder would block the other
//!   hosts forever.
//! - No deadline of a rollout expires early, or during a pause.

use std::collections::BTreeMap;

use model::{
    RolloutId, ServiceName,
    fleet::{
        EventKind, Fleet, Halt, HaltedPhase, Mutation, PartState, Rollout, RolloutPhase, Service,
        Step,
    },
    planner::{Hold, HoldReason},
};

use super::{AppliedEntry, Verdict};
use crate::{
    SimTime,
    scenario::{Item, ms},
    world::{Leader, SILENT_AFTER, World},
};

#[derive(Default)]
pub(crate) struct Waits {
    staging: BTreeMap<(ServiceName, RolloutId), Stopwatch>,
    soaking: BTreeMap<(ServiceName, RolloutId, u32), Stopwatch>,
}

/// Measures true time, excluding pauses.
#[derive(Clone, Copy)]
struct Stopwatch {
    elapsed: SimTime,
    since: SimTime,
    paused: bool,
}

impl Stopwatch {
    fn new(at: SimTime) -> Self {
        Self { elapsed: 0, since: at, paused: false }
    }

    fn update(&mut self, at: SimTime, paused: bool) {
        if !self.paused {
            self.elapsed += at - self.since;
        }
        self.since = at;
        self.paused = paused;
    }
}

pub(crate) fn check_plan(world: &World, leader: &Leader, fleet: &Fleet) -> Verdict {
    if leader.is_leader() {
        check_silent_hosts(world, leader)?;
    }
    check_grants(leader)?;
    if leader.is_busy() {
        return Ok(());
    }
    for (name, service) in &fleet.services {
        for rollout in [service.active(), service.next()].into_iter().flatten() {
            let has_hold =
                leader.holds.iter().any(|hold| hold.service == *name && applies_to(hold, rollout));
            if !has_hold {
                return Err((
                    "P10",
                    format!("{} of {name} is {}, but has no hold", rollout.id, rollout.phase),
                ));
            }
        }
    }
    Ok(())
}

/// Whether a hold names this rollout, blocks the whole service, or names no rollout and no host
/// outside it.
fn applies_to(hold: &Hold, rollout: &Rollout) -> bool {
    match (hold.rollout, hold.why.host()) {
        (Some(id), _) => id == rollout.id,
        (None, _) if matches!(hold.why, HoldReason::DiskAhead { .. }) => true,
        (None, host) => host.is_none_or(|host| rollout.parts.contains_key(host)),
    }
}

/// The shortest true time in which a fast clock can measure `length`.
fn lower_bound(length: std::time::Duration) -> SimTime {
    ms(length) * 9 / 10
}

impl Waits {
    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        let revision = applied.after.revision;
        for (name, service) in &applied.after.services {
            let Some(before) = applied.before.services.get(name) else { continue };
            for rollout in [service.active(), service.next()].into_iter().flatten() {
                self.update(world, before, service, rollout)?;
            }
        }
        for event in
            applied.after.events.iter().rev().take_while(|event| event.revision == revision)
        {
            let (EventKind::WaveSoaked { wave }, Some(id), Some(name)) =
                (&event.kind, event.rollout, &event.service)
            else {
                continue;
            };
            let service = &applied.after.services[name];
            let needs_soak =
                applied.before.services[name].rollouts().get(&id).is_some_and(|rollout| {
                    // The last wave soaks only if the policy has alarms.
                    let is_last = !rollout.parts.values().any(|it| it.state == PartState::Pending);
                    rollout.has_canary() && !(is_last && service.policy.alarms.is_empty())
                });
            let elapsed =
                self.soaking.remove(&(name.clone(), id, *wave)).map_or(0, |mut stopwatch| {
                    stopwatch.update(world.at, true);
                    stopwatch.elapsed
                });
            if needs_soak
                && elapsed < lower_bound(service.policy.wave_soak)
                && !has_policy_changed(world, name)
            {
                return Err((
                    "P10",
                    format!("wave {wave} of {id} has soaked for {elapsed} ms only"),
                ));
            }
        }
        Ok(())
    }

    fn update(
        &mut self,
        world: &World,
        before: &Service,
        service: &Service,
        rollout: &Rollout,
    ) -> Verdict {
        let at = world.at;
        let paused = rollout.paused.is_some();
        let id = rollout.id;
        let previous = before.rollouts().get(&id).map(|previous| &previous.phase);
        if rollout.phase == RolloutPhase::Staging {
            if previous != Some(&RolloutPhase::Staging) {
                self.staging.insert((rollout.service.clone(), id), Stopwatch::new(at));
            }
            self.staging
                .entry((rollout.service.clone(), id))
                .or_insert_with(|| Stopwatch::new(at))
                .update(at, paused);
        }
        let expired = matches!(
            &rollout.phase,
            RolloutPhase::Halted { during: HaltedPhase::Staging, why: Halt::NotStaged { .. } }
        );
        if expired
            && previous == Some(&RolloutPhase::Staging)
            && let Some(mut stopwatch) = self.staging.remove(&(rollout.service.clone(), id))
        {
            stopwatch.update(at, true);
            if stopwatch.elapsed < lower_bound(service.policy.deadlines.stage)
                && !has_policy_changed(world, &rollout.service)
            {
                return Err((
                    "P10",
                    format!("{id} is halted after {} ms of staging", stopwatch.elapsed),
                ));
            }
        }
        let wave = rollout.waves.saturating_sub(1);
        if rollout.phase == RolloutPhase::Rolling && !rollout.wave_soaked {
            if !wave_is_done(rollout) {
                // A host has entered the wave again, so the soak restarts when it finishes.
                self.soaking.remove(&(rollout.service.clone(), id, wave));
                return Ok(());
            }
            self.soaking
                .entry((rollout.service.clone(), id, wave))
                .or_insert_with(|| Stopwatch::new(at))
                .update(at, paused);
        }
        Ok(())
    }
}

/// Whether every host of the current wave has finished.
fn wave_is_done(rollout: &Rollout) -> bool {
    let wave = rollout.waves.checked_sub(1);
    let mut parts = rollout.parts.values().filter(|part| part.wave == wave);
    wave.is_some()
        && !parts.any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
}

/// Whether the service's policy has been replaced. A deadline follows the policy in effect when it
/// expires.
fn has_policy_changed(world: &World, name: &ServiceName) -> bool {
    let index = world.service_number(name);
    world.scenario.items.iter().any(|(at, item)| {
        *at <= world.at
            && matches!(item, Item::SetPolicy { service, .. } if Some(*service) == index)
    })
}

/// A leader grants locks only to hosts that it has heard from.
fn check_grants(leader: &Leader) -> Verdict {
    let planned = leader.pending().filter_map(|mutation| match mutation {
        Mutation::Plan { steps, .. } => Some(steps),
        _ => None,
    });
    for step in planned.flatten() {
        let (Step::Grant { host, .. }
        | Step::GrantMigration { host, .. }
        | Step::GrantContract { host }
        | Step::StopHost { host, .. }
        | Step::Converge { host }
        | Step::Park { host }) = step
        else {
            continue;
        };
        if !leader.sightings.has_reported(host) {
            return Err((
                "P10",
                format!("{host} is given a lock by a leader that has never heard it"),
            ));
        }
    }
    Ok(())
}

fn check_silent_hosts(world: &World, leader: &Leader) -> Verdict {
    for mutation in leader.pending() {
        let Mutation::MarkSilent { host } = mutation else { continue };
        let last_seen = world.host_number(host).and_then(|host| world.hosts[host].last_seen);
        if let Some(last_seen) =
            last_seen.filter(|last_seen| world.at < last_seen + lower_bound(SILENT_AFTER))
        {
            let ago = world.at - last_seen;
            return Err(("P10", format!("{host} is marked silent, but was heard {ago} ms ago")));
        }
    }
    Ok(())
}
