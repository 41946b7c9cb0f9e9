//! Promise P19 (gates): no closed gate is passed. The checks inspect the state changes of each log
//! entry, so they also cover a slot that one host hands to the next without a plan.

use model::{
    HostId,
    fleet::{
        ChangeOutcome, EventKind, Fleet, Mutation, Outcome, PartState, PhaseKind, Purpose, Rollout,
        RolloutKind, RolloutPhase, Service, Step, Task,
    },
    policy::{Gate, GatePoint},
};

use super::{
    AppliedEntry, Gates, PlanTime, Record, Verdict, closed_contract_gate, is_closed, is_down,
    linked_rollouts, new_events, require,
};
use crate::{SimTime, coverage::Exception};

impl Gates {
    pub(super) fn check_gates_passed(
        &mut self,
        applied: &AppliedEntry<'_>,
        moment: PlanTime,
        at: SimTime,
    ) -> Verdict {
        let fleet = applied.before;
        for event in new_events(applied.after) {
            let Some((name, id)) = event.service.as_ref().zip(event.rollout) else { continue };
            let record = self.record.entry(name, id);
            let Some(rollout) = fleet.services.get(name).and_then(|it| it.rollouts().get(&id))
            else {
                continue;
            };
            match &event.kind {
                EventKind::RolloutPhaseChanged { phase: RolloutPhase::Staging } => {
                    record.has_started = false;
                    record.awaits_wave = false;
                }
                EventKind::WaveSoaked { .. } => record.soaked_at = at,
                EventKind::WaveStarted { wave, hosts } => {
                    let is_after_canary =
                        *wave > 0 || exceeds_canary(&self.record, fleet, rollout, hosts);
                    self.record.entry(name, id).awaits_wave = is_after_canary;
                    self.check_start_gates(fleet, rollout, moment)?;
                    self.check_gates(
                        fleet,
                        rollout,
                        is_after_canary.then_some(GatePoint::Wave),
                        moment,
                    )?;
                    if self.record.rollout(rollout).has_started {
                        self.arm_alarms(fleet, rollout);
                    }
                }
                EventKind::HostPhaseChanged { from: PhaseKind::Granted, .. }
                | EventKind::HostSettled { end: ChangeOutcome::Changed, .. }
                | EventKind::HostFailed { .. }
                    if fleet.services[name].active_id() == Some(id)
                        && event
                            .host
                            .as_ref()
                            .is_some_and(|host| has_unused_grant(fleet, rollout, host)) =>
                {
                    self.check_grant_use(fleet, rollout)?;
                }
                EventKind::RolloutEnded { outcome: Outcome::Superseded { by } } => {
                    self.inherit_armed_alarms(applied, rollout, *by);
                }
                EventKind::RolloutEnded { outcome: Outcome::Completed } => {
                    self.check_gates(fleet, rollout, Some(GatePoint::Done), moment)?;
                }
                EventKind::AlarmFired { alarm } => {
                    self.check_fired(applied, rollout, alarm, moment)?;
                }
                _ => (),
            }
        }
        self.check_grants(applied, moment)
    }

    fn check_grants(&mut self, applied: &AppliedEntry<'_>, moment: PlanTime) -> Verdict {
        let fleet = applied.before;
        for (name, service) in &fleet.services {
            let lock = applied.new_lock(name);
            let is_contract =
                lock.is_some_and(|it| matches!(it.task, Task::Contract | Task::BackupForContract));
            require(!(is_contract && self.record.is_frozen), "P19", || {
                format!("{name} contracts during a freeze")
            })?;
            if is_contract
                && matches!(applied.mutation, Mutation::Plan { .. })
                && let Some(gate) = closed_contract_gate(fleet, name, moment)
            {
                return Err((
                    "P19",
                    format!("{name} contracts despite the window of {}", gate.name),
                ));
            }
            let Some(active) = service.active() else { continue };
            // If the first wave ended before any host began, the start gates may be passed on their
            // own. The first host then belongs to a later wave, and the wave gate's
            // window might never overlap the start gate's.
            let record = self.record.rollout(active);
            let has_empty_wave = record.soaked_at > 0 && !record.has_started;
            if passes_start(applied, active)
                && (follows_canary(&self.record, fleet, active)
                    || self.coverage.exempts(Exception::EmptyFirstWave, has_empty_wave))
            {
                self.check_and_mark_started(fleet, active, moment)?;
            }
            // A new host may have to migrate for the completed release.
            let migrated =
                lock.map(|it| &it.release).filter(|it| !is_contract && !is_completed(service, it));
            if migrated.is_some() && migrated == active.target.as_ref() {
                self.check_and_mark_started(fleet, active, moment)?;
                let is_frozen = self.record.is_frozen_for(active)
                    && !self.record.is_rollback(active)
                    && !is_down(fleet, active);
                require(!is_frozen, "P19", || format!("{name} migrates during a freeze"))?;
            }
            // P27 stops the copy of a standby, whatever the rollout does.
            let hosts = applied.after.hosts_declaring(name).filter(|(_, it)| !it.stands_by);
            for change in hosts.filter_map(|(_, host_service)| applied.new_change(host_service)) {
                if change.purpose == Purpose::Rollout(active.id) {
                    self.check_start_gates(fleet, active, moment)?;
                    self.check_gates(fleet, active, None, moment)?;
                    self.check_wave_grant(fleet, active, moment)?;
                } else if change.purpose == Purpose::Converge && change.to.is_none() {
                    self.check_and_mark_started(fleet, active, moment)?;
                    for member in linked_rollouts(fleet, active) {
                        self.record.entry(&member.service, member.id).armed_alarms.clear();
                    }
                }
            }
        }
        Ok(())
    }

    /// Called for a rollout's first migration or host stop, which needs the start gates of all
    /// services of the push.
    fn check_and_mark_started(
        &mut self,
        fleet: &Fleet,
        rollout: &Rollout,
        moment: PlanTime,
    ) -> Verdict {
        self.check_start_gates(fleet, rollout, moment)?;
        self.mark_started(fleet, rollout);
        Ok(())
    }

    pub(super) fn mark_started(&mut self, fleet: &Fleet, rollout: &Rollout) {
        if !self.record.rollout(rollout).has_started {
            for member in linked_rollouts(fleet, rollout) {
                self.record.entry(&member.service, member.id).has_started = true;
            }
        }
    }

    /// Until the rollout has started, each wave and grant needs the start gates of all services of
    /// the push.
    fn check_start_gates(&mut self, fleet: &Fleet, rollout: &Rollout, moment: PlanTime) -> Verdict {
        if self.record.rollout(rollout).has_started {
            return Ok(());
        }
        for member in linked_rollouts(fleet, rollout) {
            if self.record.rollout(member).has_started {
                continue;
            }
            if let Err(violation) = self.check_gates(fleet, member, Some(GatePoint::Start), moment)
            {
                let has_nothing_to_start =
                    member.service != rollout.service && self.has_release(member);
                if !self.coverage.exempts(Exception::NothingToStart, has_nothing_to_start) {
                    return Err(violation);
                }
            }
        }
        Ok(())
    }

    /// Whether the rollout changes no host, because every host has already served the target
    /// release.
    fn has_release(&self, rollout: &Rollout) -> bool {
        let Some(target) = rollout.target.as_ref().filter(|_| !rollout.has_no_hosts()) else {
            return false;
        };
        rollout.parts.iter().filter(|(_, part)| part.state != PartState::Dropped).all(
            |(host, part)| {
                part.state == PartState::Changed
                    && self.served.contains(&(
                        rollout.service.clone(),
                        host.clone(),
                        target.id.clone(),
                    ))
            },
        )
    }

    /// The gates that apply until the next host of the rollout begins.
    fn awaited_gates<'a>(&self, fleet: &'a Fleet, rollout: &Rollout) -> Vec<&'a Gate> {
        if self.record.is_rollback(rollout) || is_down(fleet, rollout) {
            return Vec::new();
        }
        let record = self.record.rollout(rollout);
        let gates =
            fleet.services[&rollout.service].policy.gates.iter().filter(|gate| match gate.at {
                GatePoint::Start => !record.has_started,
                GatePoint::Wave => record.awaits_wave,
                GatePoint::Done => false,
            });
        gates.filter(|gate| !record.overridden.contains(&gate.name)).collect()
    }

    fn check_wave_grant(&self, fleet: &Fleet, rollout: &Rollout, moment: PlanTime) -> Verdict {
        let is_current = linked_rollouts(fleet, rollout)
            .all(|member| fleet.services[&member.service].changed <= moment.revision);
        let is_held = is_current
            && self.awaited_gates(fleet, rollout).iter().any(|gate| is_closed(gate, moment));
        require(!is_held, "P19", || {
            format!("a wave of {} gets its first slot in a closed window", rollout.id)
        })
    }

    /// A host uses its grant. Approvals may have been revoked since it got the grant.
    fn check_grant_use(&mut self, fleet: &Fleet, rollout: &Rollout) -> Verdict {
        let record = self.record.rollout(rollout);
        for gate in self.awaited_gates(fleet, rollout) {
            require(gate.approvals as usize <= record.approvals(gate), "P19", || {
                format!("a host begins {} despite missing approvals of {}", rollout.id, gate.name)
            })?;
        }
        if !record.has_started {
            self.arm_alarms(fleet, rollout);
        }
        self.mark_started(fleet, rollout);
        self.record.entry(&rollout.service, rollout.id).awaits_wave = false;
        Ok(())
    }

    /// Once the start window has closed, a leader with nothing left to propose must have revoked
    /// every unused grant. Otherwise the first host could still begin.
    pub(super) fn check_unused_grants(&self, fleet: &Fleet, moment: PlanTime) -> Verdict {
        for rollout in fleet.services.values().filter_map(Service::active) {
            let is_held = rollout.parts.keys().any(|host| has_unused_grant(fleet, rollout, host))
                && self
                    .awaited_gates(fleet, rollout)
                    .iter()
                    .any(|gate| gate.at == GatePoint::Start && is_closed(gate, moment));
            require(!is_held, "P19", || {
                format!("the first host of {} keeps its grant in a closed window", rollout.id)
            })?;
        }
        Ok(())
    }

    /// Checks that the rollout may pass `point`. With `None`, checks that it may change a host
    /// within its wave.
    fn check_gates(
        &mut self,
        fleet: &Fleet,
        rollout: &Rollout,
        point: Option<GatePoint>,
        moment: PlanTime,
    ) -> Verdict {
        let service = &fleet.services[&rollout.service];
        if !service.policy.is_gated() && !self.record.is_frozen {
            return Ok(());
        }
        let is_rollback = self.record.is_rollback(rollout);
        let is_down = is_down(fleet, rollout) && point != Some(GatePoint::Done);
        match point {
            _ if is_rollback => self.hit("gated rollback"),
            _ if is_down => self.hit("gated downtime"),
            Some(GatePoint::Start) => self.hit("passed start"),
            Some(GatePoint::Wave) => self.hit("passed wave"),
            Some(GatePoint::Done) => self.hit("passed done"),
            None => (),
        }
        if is_rollback || is_down && point != Some(GatePoint::Start) {
            return Ok(());
        }
        let describe = |obstacle: &str| {
            format!(
                "{} of {} passes {} despite {obstacle}",
                rollout.id,
                rollout.service,
                point.map_or("a turn", GatePoint::label)
            )
        };
        // While the service is down, a freeze still blocks a new push, unless the push joins a
        // downtime in progress.
        let joins_downtime = is_down
            && linked_rollouts(fleet, rollout)
                .any(|member| self.record.rollout(member).has_started);
        require(joins_downtime || !self.record.is_frozen_for(rollout), "P19", || {
            describe("the freeze")
        })?;
        // A plan stays valid when only another service of the push has changed. The leader may not
        // have known that service's new windows and alarms, so they are not checked then.
        let checks_sources = !is_down
            && linked_rollouts(fleet, rollout)
                .all(|it| fleet.services[&it.service].changed <= moment.revision);
        let record = self.record.rollout(rollout);
        for gate in
            service.policy.gates.iter().filter(|gate| !record.overridden.contains(&gate.name))
        {
            let is_wave_at = |other| gate.at == GatePoint::Wave && point == Some(other);
            let is_due = point == Some(gate.at)
                || is_wave_at(GatePoint::Start) && rollout.downtime.requested;
            if is_due || is_wave_at(GatePoint::Done) {
                require(gate.approvals as usize <= record.approvals(gate), "P19", || {
                    describe(&format!("missing approvals of {}", gate.name))
                })?;
            }
            if is_due && checks_sources {
                require(!is_closed(gate, moment), "P19", || {
                    describe(&format!("the window of {}", gate.name))
                })?;
            }
        }
        for alarm in service
            .policy
            .alarms
            .iter()
            .filter(|it| checks_sources && !record.overridden.contains(&it.name))
        {
            let after = matches!(point, Some(GatePoint::Wave | GatePoint::Done))
                .then_some(record.soaked_at);
            require(self.alarm_allows(fleet, rollout, alarm, after, moment), "P19", || {
                describe(&format!("alarm {}", alarm.name))
            })?;
        }
        Ok(())
    }
}

fn has_unused_grant(fleet: &Fleet, rollout: &Rollout, host: &HostId) -> bool {
    let change = fleet
        .hosts
        .get(host)
        .and_then(|record| record.services.get(&rollout.service)?.change.as_ref());
    change.is_some_and(|change| {
        change.purpose == Purpose::Rollout(rollout.id) && change.phase == PhaseKind::Granted
    })
}

/// Whether the entry lets the rollout pass its start gates without a wave.
fn passes_start(applied: &AppliedEntry<'_>, rollout: &Rollout) -> bool {
    let Mutation::Plan { service, steps, .. } = applied.mutation else { return false };
    *service == rollout.service
        && steps.contains(&Step::PassStart { rollout: rollout.id })
        && applied.after.services[service].active().is_some_and(|it| it.gating.started)
}

/// Whether an earlier push has left a canary. Only then may the start be passed without a wave.
fn follows_canary(record: &Record, fleet: &Fleet, rollout: &Rollout) -> bool {
    let mut releases = fleet.hosts_declaring(&rollout.service).flat_map(|(_, host_service)| {
        host_service.current.iter().chain(host_service.change.iter().flat_map(|it| &it.to))
    });
    rollout.parts.values().any(|it| it.state == PartState::Changed)
        || releases.any(|it| !record.is_approved(&rollout.service, it))
}

/// Whether a first wave, with the canaries of earlier pushes, puts more than `canary` hosts on
/// releases that never completed.
fn exceeds_canary(record: &Record, fleet: &Fleet, rollout: &Rollout, wave: &[HostId]) -> bool {
    let service = &fleet.services[&rollout.service];
    let mut earlier = 0;
    let mut added = 0;
    for (host, host_service) in fleet
        .hosts_declaring(&rollout.service)
        .filter(|(_, it)| it.excluded.is_none() && it.parked.is_none() && !it.stands_by)
    {
        if host_service.current.as_ref().is_some_and(|it| !record.is_approved(&rollout.service, it))
        {
            earlier += 1;
        } else if wave.contains(host) && host_service.change.is_none() {
            added += 1;
        }
    }
    rollout.kind == RolloutKind::Push && added > 0 && service.policy.canary.get() < earlier + added
}

/// Whether this is the last completed release. Other secrets make no difference, unless a restore
/// has undone its migration.
fn is_completed(service: &Service, release: &model::Release) -> bool {
    let is_undone = service.migrations().get(&release.id).is_some_and(|it| it.undone);
    service
        .last_completed()
        .is_some_and(|last| last == release || last.id == release.id && !is_undone)
}
