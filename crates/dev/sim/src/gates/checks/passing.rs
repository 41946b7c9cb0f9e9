//! P19: no gate is passed while it is closed. The checks follow an entry's effects, so they also see handoffs.

use model::{
    HostId,
    fleet::{
        Act, EventKind, Fleet, Outcome, PartState, Purpose, Rollout, RolloutKind, RolloutPhase, Step, Task,
    },
    planner::WindowReading,
    policy::GatePoint,
};

use super::{Applied, Gates, Moment, Verdict, goes_back, is_down, new_events, require, together};
use crate::{At, gates::sources::window_at};

impl Gates {
    pub(super) fn check_passing(&mut self, applied: &Applied<'_>, moment: Moment, at: At) -> Verdict {
        let fleet = applied.before;
        for event in new_events(applied.after) {
            let Some((name, id)) = event.service.as_ref().zip(event.rollout) else { continue };
            let record = self.record.entry(name, id);
            let Some(rollout) = fleet.services[name].rollouts.get(&id) else { continue };
            match &event.kind {
                EventKind::RolloutMoved { phase: RolloutPhase::Staging } => {
                    (record.has_started, record.is_watched) = (false, false);
                }
                EventKind::WaveSoaked { .. } => record.soaked = at,
                EventKind::WaveStarted { wave, hosts } => {
                    record.is_watched |=
                        !is_down(fleet, rollout) && !goes_back(&fleet.services[name], rollout);
                    self.starts(fleet, rollout, moment)?;
                    let is_later = 0 < *wave || exceeds_canary(fleet, rollout, hosts);
                    self.passes(fleet, rollout, is_later.then_some(GatePoint::Wave), moment)?;
                }
                EventKind::RolloutEnded { outcome: Outcome::Completed } => {
                    self.passes(fleet, rollout, Some(GatePoint::Done), moment)?;
                }
                EventKind::AlarmFired { alarm } => self.check_fired(applied, rollout, alarm, moment)?,
                _ => (),
            }
        }
        self.check_grants(applied, moment)
    }

    fn check_grants(&mut self, applied: &Applied<'_>, moment: Moment) -> Verdict {
        let fleet = applied.before;
        for (name, service) in &fleet.services {
            let lock = applied.new_lock(name);
            let contracts =
                lock.is_some_and(|it| matches!(it.task, Task::Contract | Task::BackupForContract));
            require(!(contracts && self.record.is_frozen), "P19", || {
                format!("{name} contracts during a freeze")
            })?;
            let Some(active) = service.active() else { continue };
            if passes_start(applied, active) && follows_canary(fleet, active) {
                self.starts(fleet, active, moment)?;
            }
            // A new host may have to migrate for the completed release.
            let migrated =
                lock.map(|it| &it.release).filter(|it| !contracts && Some(*it) != service.last_completed());
            if migrated.is_some() && migrated == active.target.as_ref() {
                self.starts(fleet, active, moment)?;
            }
            for change in applied.after.declaring(name).filter_map(|(_, here)| applied.new_change(here)) {
                if change.purpose == Purpose::Rollout(active.id) {
                    self.passes(fleet, active, None, moment)?;
                } else if change.purpose == Purpose::Converge && change.to.is_none() {
                    self.starts(fleet, active, moment)?;
                }
            }
        }
        Ok(())
    }

    /// The first migration, stop or wave passes the start gates of all services of the push.
    fn starts(&mut self, fleet: &Fleet, rollout: &Rollout, moment: Moment) -> Verdict {
        if self.record.of(rollout).has_started {
            return Ok(());
        }
        for member in together(fleet, rollout) {
            let has_started =
                std::mem::replace(&mut self.record.entry(&member.service, member.id).has_started, true);
            let has_nothing_to_start = member.service != rollout.service
                && member.phase == RolloutPhase::Rolling
                && member.is_proven()
                && member.parts.values().all(|it| it.state != PartState::Pending);
            if !has_started && !has_nothing_to_start {
                self.passes(fleet, member, Some(GatePoint::Start), moment)?;
            }
        }
        Ok(())
    }

    /// The rollout passes `point`, or without one changes a host within its wave.
    fn passes(
        &mut self,
        fleet: &Fleet,
        rollout: &Rollout,
        point: Option<GatePoint>,
        moment: Moment,
    ) -> Verdict {
        let service = &fleet.services[&rollout.service];
        if !service.policy.is_gated() && !self.record.is_frozen {
            return Ok(());
        }
        let (goes_back, is_down) =
            (goes_back(service, rollout), is_down(fleet, rollout) && point != Some(GatePoint::Done));
        match point {
            _ if goes_back => self.met("gated rollback"),
            _ if is_down => self.met("gated downtime"),
            Some(GatePoint::Start) => self.met("passed start"),
            Some(GatePoint::Wave) => self.met("passed wave"),
            Some(GatePoint::Done) => self.met("passed done"),
            None => (),
        }
        if goes_back || is_down && point != Some(GatePoint::Start) {
            return Ok(());
        }
        let passed = |what: &str| {
            format!(
                "{} of {} passes {} despite {what}",
                rollout.id,
                rollout.service,
                point.map_or("a turn", GatePoint::word)
            )
        };
        require(is_down || !self.record.freezes(rollout), "P19", || passed("the freeze"))?;
        // A plan stays valid when only another service of its push has changed.
        let checks_sources = !is_down
            && together(fleet, rollout).all(|it| fleet.services[&it.service].changed <= moment.revision);
        let record = self.record.of(rollout);
        for gate in service.policy.gates.iter().filter(|gate| !record.overridden.contains(&gate.name)) {
            let is_wave_at = |other| gate.at == GatePoint::Wave && point == Some(other);
            let is_due = point == Some(gate.at) || is_wave_at(GatePoint::Start) && rollout.downtime.requested;
            if is_due || is_wave_at(GatePoint::Done) {
                require(gate.approvals as usize <= record.approvals(gate), "P19", || {
                    passed(&format!("missing approvals of {}", gate.name))
                })?;
            }
            if let Some(window) = gate.window.as_ref().filter(|_| is_due && checks_sources) {
                let is_open = matches!(window_at(window, moment.at), WindowReading::Open { .. });
                require(is_open, "P19", || passed(&format!("the window of {}", gate.name)))?;
            }
        }
        for alarm in
            service.policy.alarms.iter().filter(|it| checks_sources && !record.overridden.contains(&it.name))
        {
            let after = matches!(point, Some(GatePoint::Wave | GatePoint::Done)).then_some(record.soaked);
            require(self.lets_pass(fleet, rollout, alarm, after, moment), "P19", || {
                passed(&format!("alarm {}", alarm.name))
            })?;
        }
        Ok(())
    }
}

/// Whether the entry lets the rollout pass its start gates without a wave.
fn passes_start(applied: &Applied<'_>, rollout: &Rollout) -> bool {
    let Act::Plan { service, steps, .. } = applied.act else { return false };
    *service == rollout.service
        && steps.contains(&Step::PassStart { rollout: rollout.id })
        && applied.after.services[service].active().is_some_and(|it| it.gating.started)
}

/// Whether an earlier push has left a canary. Only then may the start be passed without a wave.
fn follows_canary(fleet: &Fleet, rollout: &Rollout) -> bool {
    let service = &fleet.services[&rollout.service];
    let mut releases = fleet
        .declaring(&rollout.service)
        .flat_map(|(_, here)| here.current.iter().chain(here.change.iter().flat_map(|it| &it.to)));
    rollout.parts.values().any(|it| it.state == PartState::Changed)
        || releases.any(|it| !service.completed.contains(it))
}

/// Whether a first wave, with the canaries of earlier pushes, puts more than `canary` hosts on releases that never completed.
fn exceeds_canary(fleet: &Fleet, rollout: &Rollout, wave: &[HostId]) -> bool {
    let service = &fleet.services[&rollout.service];
    let (mut earlier, mut added) = (0, 0);
    for (host, here) in
        fleet.declaring(&rollout.service).filter(|(_, it)| it.excluded.is_none() && it.parked.is_none())
    {
        if here.current.as_ref().is_some_and(|it| !service.completed.contains(it)) {
            earlier += 1;
        } else if wave.contains(host) && here.change.is_none() {
            added += 1;
        }
    }
    rollout.kind == RolloutKind::Push && 0 < added && service.policy.canary.get() < earlier + added
}
