//! Records one service's waves, migrations and holds during a simulated push.

use std::time::Duration;

use super::{End, MigrationForecast, Preview, Sandbox, Turn, TurnHost, Wave, simulated_hosts};
use crate::{
    HostId, RolloutId,
    fleet::{Availability, EventKind, Obstacle, PartState, PhaseKind, Purpose, Rollout},
    planner::{Hold, HoldReason, Sightings},
};

/// The preview of the sandbox's current service.
pub(super) struct Recorder<'a, 'push> {
    pub(super) sandbox: &'a mut Sandbox<'push>,
    pub(super) rollout: RolloutId,
    pub(super) preview: &'a mut Preview,
}

impl Recorder<'_, '_> {
    pub(super) fn end(&self) -> Option<End> {
        self.sandbox.rollout(self.rollout)?.outcome().cloned().map(End::Finished)
    }

    /// Adds a hold if a new leader does not know yet which hosts are silent. The preview assumes
    /// that they all report.
    pub(super) fn hold_for_first_reports(&mut self, sightings: &Sightings) {
        let sandbox = &self.sandbox;
        let members = sandbox.fleet.hosts_declaring(sandbox.service).map(|(host, _)| host);
        let Some(left) = sightings.first_report_wait(members, sandbox.now) else { return };
        let why = HoldReason::LeaderLearning;
        let hold = Hold {
            service: sandbox.service.clone(),
            rollout: None,
            abortable: false,
            restartable: false,
            needs_person: false,
            why,
        };
        self.preview.holds.push((hold, Some(left)));
    }

    pub(super) fn record_migrations(&mut self, grants: &[HostId]) {
        let mut services = self.sandbox.services.iter();
        let lock = services.find_map(|name| self.sandbox.fleet.services[*name].migration_lock());
        let Some(lock) = lock.filter(|lock| lock.release.id == self.preview.forecast.release.id)
        else {
            return;
        };
        if !grants.contains(&lock.host) {
            return;
        }
        let per = self.sandbox.service().policy.migrate;
        let host = lock.host.clone();
        match &mut self.preview.forecast.migration {
            MigrationForecast::Runs { hosts, .. } => hosts.push(host),
            other => *other = MigrationForecast::Runs { per, hosts: vec![host] },
        }
    }

    pub(super) fn record_waves(&mut self) {
        let Some(last) = self.sandbox.fleet.events.back().map(|event| event.revision) else {
            return;
        };
        let latest =
            self.sandbox.fleet.events.iter().rev().take_while(|event| event.revision == last);
        let ours = latest.filter(|event| {
            event.rollout == Some(self.rollout)
                && event.service.as_ref() == Some(self.sandbox.service)
        });
        let begun = ours.filter_map(|event| match &event.kind {
            EventKind::WaveStarted { wave, .. } => Some(*wave),
            _ => None,
        });
        let begun: Vec<u32> = begun.collect();
        for number in begun {
            self.wave(number);
        }
    }

    /// Records the hosts whose wave has started, but that got no slot.
    fn record_waiting(&mut self) {
        let Some(rollout) = self.sandbox.rollout(self.rollout) else { return };
        let waiting = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending);
        let waiting: Vec<_> =
            waiting.filter_map(|(host, part)| Some((part.wave?, host.clone()))).collect();
        for (number, host) in waiting {
            self.wave(number).waiting.push(host);
        }
    }

    /// Returns the wave with this number, adding it if necessary.
    fn wave(&mut self, number: u32) -> &mut Wave {
        // The canary wave is repeated only if no host passes it, and simulated hosts always pass.
        let canary =
            number == 0 && self.sandbox.rollout(self.rollout).is_some_and(Rollout::has_canary);
        let waves = &mut self.preview.forecast.waves;
        let at = waves.iter().position(|wave| wave.number == number).unwrap_or_else(|| {
            waves.push(Wave { number, canary, ..Wave::default() });
            waves.len() - 1
        });
        &mut waves[at]
    }

    /// Completes all changes in progress, and records them as one turn. Returns whether there were
    /// any.
    pub(super) fn complete_turn(&mut self) -> bool {
        let ours = Purpose::Rollout(self.rollout);
        let sandbox = &self.sandbox;
        let unavailable = sandbox
            .fleet
            .hosts_declaring(sandbox.service)
            .filter(|(_, host_service)| {
                host_service.counts_toward_capacity() && host_service.is_out()
            })
            .filter(|(_, host_service)| {
                !host_service.change.as_ref().is_some_and(|change| change.pace.together)
            });
        let unavailable = u32::try_from(unavailable.count()).unwrap_or(u32::MAX);
        let changing =
            sandbox.fleet.hosts_declaring(sandbox.service).filter_map(|(host, host_service)| {
                let change =
                    host_service.change.as_ref().filter(|change| change.purpose == ours)?;
                let serves = host_service.availability == Availability::In;
                let already_unavailable = host_service.counts_toward_capacity()
                    && !serves
                    && change.phase == PhaseKind::Granted;
                let will_finish =
                    !sandbox.silent.contains(host) && simulated_hosts::will_finish(host_service);
                will_finish.then(|| {
                    (
                        serves,
                        TurnHost {
                            host: host.clone(),
                            already_unavailable,
                            beside: !change.order.replaces(),
                        },
                    )
                })
            });
        let mut changing: Vec<(bool, TurnHost)> = changing.collect();
        // Match the planner's order, in which unavailable hosts go first.
        changing.sort_by_key(|(serves, changing)| (*serves, changing.host.clone()));
        let changing: Vec<TurnHost> = changing.into_iter().map(|(_, changing)| changing).collect();
        let part = changing
            .first()
            .and_then(|first| sandbox.rollout(self.rollout)?.parts.get(&first.host));
        let wave = part.and_then(|part| part.wave);
        if let Some(wave) = wave {
            self.wave(wave).turns.push(Turn { hosts: changing, unavailable });
        }
        self.sandbox.change()
    }

    /// Records the holds of a stalled simulation. Returns the time until the earliest deadline, if
    /// any.
    pub(super) fn record_holds(
        &mut self,
        holds: Vec<(Hold, Option<Duration>)>,
    ) -> Option<Duration> {
        let (ours, others): (Vec<_>, Vec<_>) =
            holds.into_iter().partition(|(hold, _)| self.sandbox.services.contains(&&hold.service));
        let mut next: Option<Duration> = None;
        for (hold, ends_in) in ours {
            let left = ends_in.filter(|left| !left.is_zero());
            next = next.into_iter().chain(left).min();
            match hold.why {
                // The other service's preview reports its own holds.
                _ if hold.service != *self.sandbox.service => (),
                HoldReason::Blocked { obstacle: Obstacle::OtherService { ref service } }
                    if service != self.sandbox.service
                        && self.sandbox.services.contains(&service) => {}
                HoldReason::WaveSoak { wave } if hold.rollout == Some(self.rollout) => {
                    self.wave(wave).soak = left.unwrap_or_default();
                }
                _ if self.preview.holds.iter().any(|(other, _)| other.why == hold.why) => (),
                _ => self.preview.holds.push((hold, left)),
            }
        }
        // If this push waits for another service, also report the gate or freeze that holds that
        // service.
        for (hold, ends_in) in
            others.into_iter().filter(|(hold, _)| matches!(hold.why, HoldReason::Gate { .. }))
        {
            let recorded = || self.preview.holds.iter().map(|(recorded, _)| recorded);
            if recorded().any(|own| own.blocking_service() == Some(&hold.service))
                && recorded().all(|known| *known != hold)
            {
                self.preview.holds.push((hold, ends_in));
            }
        }
        next
    }

    pub(super) fn finish(&mut self, end: &End, accepted: bool) {
        self.preview.forecast.end = self.end().unwrap_or_else(|| end.clone());
        self.preview.forecast.skipped = self.skipped_hosts();
        self.record_waiting();
        for (hold, _) in &mut self.preview.holds {
            // The new rollout has no real id yet.
            hold.rollout = hold.rollout.filter(|rollout| !accepted || *rollout != self.rollout);
            hold.abortable &= hold.rollout.is_some();
        }
    }
}
