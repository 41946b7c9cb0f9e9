//! Promise P20 (alarms): an alarm stops a rollout if it began during the rollout and has lasted, and only then.

use model::{
    RolloutId,
    fleet::{Fleet, MigrationState, Outcome, PartState, Rollout, RolloutPhase, Service},
    planner::AlarmReading,
    policy::{Alarm, AlarmAction, AlarmSource, CHANGED},
};

use super::{Applied, Gates, Moment, Verdict, is_down, require};
use crate::{SimTime, gates::sources::VALID_FOR, scenario::ms};

/// The true time in which the fastest clock advances by `ms`.
fn at_least(ms: u64) -> u64 {
    ms * 9 / 10
}

/// The same for the slowest clock.
fn at_most(ms: u64) -> u64 {
    ms * 11 / 10
}

fn compares_hosts(alarm: &Alarm) -> bool {
    matches!(&alarm.source, AlarmSource::Prometheus { query, .. } if query.contains(CHANGED))
}

/// An alarm cannot halt a rollout that has halted or is running a migration, but it can still undo it.
fn can_act(service: &Service, rollout: &Rollout, alarm: &Alarm) -> bool {
    let has_migrated = |release: &model::Release| {
        service.migrations.get(&release.id).is_none_or(|known| known.fleet == MigrationState::Succeeded)
    };
    let has_way_back = !rollout.downtime.irreversible
        && rollout.before.as_ref().is_some_and(|before| service.allows(before) && has_migrated(before));
    rollout.phase == RolloutPhase::Rolling
        || (!rollout.is_halted() && service.migration_lock.is_none())
        || (alarm.then == AlarmAction::Rollback && has_way_back)
}

impl Gates {
    /// From now on, the policy's alarms guard the rollout's hosts.
    pub(super) fn guard(&mut self, fleet: &Fleet, rollout: &Rollout) {
        if !is_down(fleet, rollout) && !self.record.goes_back(rollout) {
            let alarms = &fleet.services[&rollout.service].policy.alarms;
            self.record.entry(&rollout.service, rollout.id).guards =
                alarms.iter().map(|alarm| alarm.name.clone()).collect();
        }
    }

    /// The alarms keep guarding the hosts that a superseded rollout has changed.
    pub(super) fn inherit_guards(&mut self, applied: &Applied<'_>, old: &Rollout, new: RolloutId) {
        let fleet = applied.before;
        let name = &old.service;
        let record = self.record.of(old);
        // A push to another service can supersede a joint push that has not started.
        let Some(successor) = applied.after.services[name].rollouts.get(&new) else { return };
        let mut running = fleet.declaring(name).filter_map(|(_, host_service)| host_service.current.as_ref());
        let has_canary = running.any(|release| !self.record.is_approved(name, release));
        // A joint fix does not wait for the alarm that has halted its predecessor.
        let is_joint_fix = old.is_halted() && !successor.joint.is_empty();
        let is_exempt = is_joint_fix
            || self.record.goes_back(successor)
            || is_down(fleet, old)
            || is_down(applied.after, successor);
        let remaining = record.guards.difference(&record.overridden);
        let guards: Vec<_> = remaining.filter(|_| has_canary && !is_exempt).cloned().collect();
        let predecessors = [&record.predecessors[..], &[old.id]].concat();
        let record = self.record.entry(name, new);
        record.guards.extend(guards);
        record.predecessors.extend(predecessors);
    }

    /// The times of the first and last of the leader's latest readings, if they are `wanted` and leave no gap above
    /// `max_gap`.
    fn span(
        &self,
        rollout: &Rollout,
        alarm: &Alarm,
        wanted: &AlarmReading,
        max_gap: u64,
        moment: Moment,
    ) -> Option<(SimTime, SimTime)> {
        let mut span = None;
        let mut newest = 0;
        let readings = self.sources.readings(rollout, alarm);
        for call in readings.filter(|it| it.term == moment.term && it.answered <= moment.at) {
            // A slow answer can arrive after a newer one.
            if newest <= call.asked {
                newest = call.asked;
                let first =
                    span.filter(|(_, last)| newest <= last + max_gap).map_or(newest, |(first, _)| first);
                span = (call.reading == *wanted).then_some((first, newest));
            }
        }
        span.filter(|(_, last)| moment.at <= last + max_gap)
    }

    /// Whether the alarm is quiet, and has been for `lasting` since the time `after`. A comparison that lacks a group
    /// of hosts must have been read before the rollout goes beyond its canary.
    pub(super) fn alarm_allows(
        &self,
        fleet: &Fleet,
        rollout: &Rollout,
        alarm: &Alarm,
        after: Option<SimTime>,
        moment: Moment,
    ) -> bool {
        let has = |state| {
            fleet.declaring(&rollout.service).any(|(host, host_service)| {
                let targets = host_service.change.iter().flat_map(|change| &change.to);
                let mut releases = host_service.current.iter().chain(targets);
                let is_old = releases.all(|release| self.record.is_approved(&rollout.service, release));
                rollout.parts.get(host).is_some_and(|it| it.state == state)
                    && (state == PartState::Changed || !host_service.is_out() && is_old)
            })
        };
        if compares_hosts(alarm) && !(has(PartState::Changed) && has(PartState::Pending)) {
            return after.is_none() || !rollout.is_proven() || self.sources.was_quiet(rollout, alarm);
        }
        self.span(rollout, alarm, &AlarmReading::Quiet, at_most(VALID_FOR), moment).is_some_and(
            |(first, last)| after.is_none_or(|after| first.max(after) + at_least(ms(alarm.lasting)) <= last),
        )
    }

    pub(super) fn check_fired(
        &mut self,
        applied: &Applied<'_>,
        rollout: &Rollout,
        name: &str,
        moment: Moment,
    ) -> Verdict {
        let id = rollout.id;
        let service = &applied.after.services[&rollout.service];
        let mut alarms = service.policy.alarms.iter();
        let alarm = alarms.find(|it| it.name == name && !self.record.of(rollout).overridden.contains(name));
        let alarm =
            alarm.ok_or_else(|| ("P20", format!("alarm {name} stops {id}, to which it does not apply")))?;
        let has_lasted = self
            .span(rollout, alarm, &AlarmReading::Firing, at_most(VALID_FOR), moment)
            .is_some_and(|(first, last)| first + at_least(ms(alarm.lasting)) <= last);
        require(has_lasted, "P20", || {
            format!("alarm {name} stops {id} without having fired for long enough")
        })?;
        let earlier = self.record.of(rollout).predecessors.iter().filter_map(|id| service.rollouts.get(id));
        let was_quiet = earlier.map(AsRef::as_ref).chain([rollout]).any(|watched| {
            watched.waves > 0 && (compares_hosts(alarm) || self.sources.was_quiet(watched, alarm))
        });
        require(was_quiet, "P20", || format!("the old alarm {name} stops {id}"))?;
        if rollout.paused.is_some() {
            self.hit_rare("alarm during a pause");
        }
        if rollout.waves == 0 {
            self.hit_rare("inherited alarm");
        }
        // A newer push can supersede it in the same entry.
        let is_halted = matches!(
            service.rollouts[&id].phase,
            RolloutPhase::Halted { .. } | RolloutPhase::Ended { outcome: Outcome::Superseded { .. } }
        );
        self.hit(if is_halted { "alarm halts" } else { "alarm rolls back" });
        require(is_halted || alarm.then == AlarmAction::Rollback, "P20", || {
            format!("alarm {name} does not halt {id}")
        })
    }

    /// Called when the leader has nothing to propose.
    pub(super) fn check_no_alarm_is_ignored(&self, fleet: &Fleet, moment: Moment) -> Verdict {
        for rollout in fleet.services.values().filter_map(Service::active) {
            let record = self.record.of(rollout);
            if self.record.goes_back(rollout) || is_down(fleet, rollout) {
                continue;
            }
            let service = &fleet.services[&rollout.service];
            let applies =
                |alarm: &&Alarm| record.guards.contains(&alarm.name) && can_act(service, rollout, alarm);
            let alarms = service.policy.alarms.iter().filter(applies);
            for alarm in alarms.filter(|it| !compares_hosts(it) && !record.overridden.contains(&it.name)) {
                let has_lasted = self
                    .span(rollout, alarm, &AlarmReading::Firing, at_least(VALID_FOR), moment)
                    .is_some_and(|(first, last)| first + at_most(ms(alarm.lasting)) <= last);
                require(!has_lasted, "P20", || format!("alarm {} does not stop {}", alarm.name, rollout.id))?;
            }
        }
        Ok(())
    }
}
