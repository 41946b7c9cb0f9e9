//! Promise P20 (alarms): an alarm stops a rollout if and only if it began firing during the
//! rollout, and has fired for its `lasting` duration.

use model::{
    RolloutId,
    fleet::{Fleet, MigrationState, Outcome, PartState, Rollout, RolloutPhase, Service},
    planner::AlarmReading,
    policy::{Alarm, AlarmAction, AlarmSource, CHANGED},
};

use super::{AppliedEntry, Gates, PlanTime, Verdict, is_down, require};
use crate::{SimTime, coverage::Exception, gates::sources::VALID_FOR, scenario::ms};

/// The true time in which the fastest clock advances by `ms`.
fn min_true_ms(ms: u64) -> u64 {
    ms * 9 / 10
}

/// The true time in which the slowest clock advances by `ms`.
fn max_true_ms(ms: u64) -> u64 {
    ms * 11 / 10
}

fn compares_hosts(alarm: &Alarm) -> bool {
    matches!(&alarm.source, AlarmSource::Prometheus { query, .. } if query.contains(CHANGED))
}

/// Whether the alarm can affect the rollout now. A rollout that has halted or is running a
/// migration cannot be halted, but can still be rolled back.
fn can_act(service: &Service, rollout: &Rollout, alarm: &Alarm) -> bool {
    let has_migrated = |release: &model::Release| {
        service
            .migrations()
            .get(&release.id)
            .is_none_or(|migration| migration.fleet == MigrationState::Succeeded)
    };
    let can_revert = !service.is_irreversible()
        && rollout
            .before
            .as_ref()
            .is_some_and(|before| service.allows(before) && has_migrated(before));
    rollout.phase == RolloutPhase::Rolling
        || (!rollout.is_halted() && service.migration_lock().is_none())
        || (alarm.then == AlarmAction::Rollback && can_revert)
}

impl Gates {
    /// Arms the policy's alarms: from now on, they must stop the rollout when they fire.
    pub(super) fn arm_alarms(&mut self, fleet: &Fleet, rollout: &Rollout) {
        if !is_down(fleet, rollout) && !self.record.is_rollback(rollout) {
            let alarms = &fleet.services[&rollout.service].policy.alarms;
            self.record.entry(&rollout.service, rollout.id).armed_alarms =
                alarms.iter().map(|alarm| alarm.name.clone()).collect();
        }
    }

    /// The alarms stay armed for the hosts that a superseded rollout has changed.
    pub(super) fn inherit_armed_alarms(
        &mut self,
        applied: &AppliedEntry<'_>,
        old: &Rollout,
        new: RolloutId,
    ) {
        let fleet = applied.before;
        let name = &old.service;
        let record = self.record.rollout(old);
        // A push to another service can supersede a joint push that has not started.
        let Some(successor) = applied.after.services[name].rollouts().get(&new) else { return };
        let mut running = fleet
            .hosts_declaring(name)
            .filter_map(|(_, host_service)| host_service.current.as_ref());
        let has_canary = running.any(|release| !self.record.is_approved(name, release));
        // A joint push that replaces a halted rollout does not wait for the alarm that caused the
        // halt.
        let is_joint_fix = old.is_halted() && !successor.joint.is_empty();
        let is_exempt = is_joint_fix
            || self.record.is_rollback(successor)
            || is_down(fleet, old)
            || is_down(applied.after, successor);
        let remaining = record.armed_alarms.difference(&record.overridden);
        let armed: Vec<_> = remaining.filter(|_| has_canary && !is_exempt).cloned().collect();
        let predecessors = [&record.predecessors[..], &[old.id]].concat();
        let record = self.record.entry(name, new);
        record.armed_alarms.extend(armed);
        record.predecessors.extend(predecessors);
    }

    /// The start and end of the leader's current streak of `wanted` readings. A different reading,
    /// or a gap above `max_gap`, ends a streak.
    fn reading_span(
        &self,
        rollout: &Rollout,
        alarm: &Alarm,
        wanted: &AlarmReading,
        max_gap: u64,
        moment: PlanTime,
    ) -> Option<(SimTime, SimTime)> {
        let mut range = None;
        let mut newest = 0;
        let readings = self.sources.readings(rollout, alarm);
        for call in readings.filter(|it| it.term == moment.term && it.answered_at <= moment.at) {
            // A slow answer can arrive after a newer one.
            if newest <= call.sent_at {
                newest = call.sent_at;
                let first = range
                    .filter(|(_, last)| newest <= last + max_gap)
                    .map_or(newest, |(first, _)| first);
                range = (call.reading == *wanted).then_some((first, newest));
            }
        }
        range.filter(|(_, last)| moment.at <= last + max_gap)
    }

    /// Whether the alarm is quiet. With `after`, it must have been quiet for its `lasting` duration
    /// since that time.
    ///
    /// An alarm that compares changed with unchanged hosts cannot be read while either set is
    /// empty. The rollout may then go beyond its canary only if the alarm was quiet at an
    /// earlier reading.
    pub(super) fn alarm_allows(
        &self,
        fleet: &Fleet,
        rollout: &Rollout,
        alarm: &Alarm,
        after: Option<SimTime>,
        moment: PlanTime,
    ) -> bool {
        let has_host_in = |state| {
            fleet.hosts_declaring(&rollout.service).any(|(host, host_service)| {
                let targets = host_service.change.iter().flat_map(|change| &change.to);
                let mut releases = host_service.current.iter().chain(targets);
                let is_old =
                    releases.all(|release| self.record.is_approved(&rollout.service, release));
                rollout.parts.get(host).is_some_and(|it| it.state == state)
                    && (state == PartState::Changed || !host_service.is_out() && is_old)
            })
        };
        if compares_hosts(alarm)
            && !(has_host_in(PartState::Changed) && has_host_in(PartState::Pending))
        {
            return after.is_none()
                || !rollout.is_proven()
                || self.sources.was_quiet(rollout, alarm);
        }
        self.reading_span(rollout, alarm, &AlarmReading::Quiet, max_true_ms(VALID_FOR), moment)
            .is_some_and(|(first, last)| {
                after.is_none_or(|after| first.max(after) + min_true_ms(ms(alarm.lasting)) <= last)
            })
    }

    pub(super) fn check_fired(
        &mut self,
        applied: &AppliedEntry<'_>,
        rollout: &Rollout,
        name: &str,
        moment: PlanTime,
    ) -> Verdict {
        let id = rollout.id;
        let service = &applied.after.services[&rollout.service];
        let mut alarms = service.policy.alarms.iter();
        let alarm = alarms
            .find(|it| it.name == name && !self.record.rollout(rollout).overridden.contains(name));
        let alarm = alarm.ok_or_else(|| {
            ("P20", format!("alarm {name} stops {id}, to which it does not apply"))
        })?;
        let has_lasted = self
            .reading_span(rollout, alarm, &AlarmReading::Firing, max_true_ms(VALID_FOR), moment)
            .is_some_and(|(first, last)| first + min_true_ms(ms(alarm.lasting)) <= last);
        require(has_lasted, "P20", || {
            format!("alarm {name} stops {id} without having fired for long enough")
        })?;
        let earlier = self
            .record
            .rollout(rollout)
            .predecessors
            .iter()
            .filter_map(|id| service.rollouts().get(id));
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
        // A newer push can supersede the halted rollout in the same log entry.
        let is_halted = matches!(
            service.rollouts()[&id].phase,
            RolloutPhase::Halted { .. }
                | RolloutPhase::Ended { outcome: Outcome::Superseded { .. } }
        );
        self.hit(if is_halted { "alarm halts" } else { "alarm rolls back" });
        require(is_halted || alarm.then == AlarmAction::Rollback, "P20", || {
            format!("alarm {name} does not halt {id}")
        })
    }

    /// Called when the leader has nothing to propose.
    pub(super) fn check_no_alarm_is_ignored(&mut self, fleet: &Fleet, moment: PlanTime) -> Verdict {
        for rollout in fleet.services.values().filter_map(Service::active) {
            let record = self.record.rollout(rollout);
            if self.record.is_rollback(rollout) || is_down(fleet, rollout) {
                continue;
            }
            let service = &fleet.services[&rollout.service];
            let applies = |alarm: &&Alarm| {
                record.armed_alarms.contains(&alarm.name) && can_act(service, rollout, alarm)
            };
            let alarms = service.policy.alarms.iter().filter(applies);
            for alarm in
                alarms.filter(|it| !compares_hosts(it) && !record.overridden.contains(&it.name))
            {
                let has_lasted = self
                    .reading_span(
                        rollout,
                        alarm,
                        &AlarmReading::Firing,
                        min_true_ms(VALID_FOR),
                        moment,
                    )
                    .is_some_and(|(first, last)| first + max_true_ms(ms(alarm.lasting)) <= last);
                // A stop suspends the rollout, and itself makes alarms fire.
                let is_stopped = service.stopped().is_some();
                require(
                    !has_lasted || self.coverage.exempts(Exception::AlarmWhileStopped, is_stopped),
                    "P20",
                    || format!("alarm {} does not stop {}", alarm.name, rollout.id),
                )?;
            }
        }
        Ok(())
    }
}
