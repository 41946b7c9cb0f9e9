//! Plays a push to its end, and records its waves, migrations and holds.

use std::time::Duration;

use super::{End, Going, MigrationAhead, Preview, Stage, Turn, Wave, ideal};
use crate::{
    HostId, RolloutId,
    fleet::{Act, Availability, EventKind, Obstacle, PartState, PhaseKind, Purpose, Reply, Rollout, Step},
    planner::{Hold, Sightings, Why, plan},
};

/// The play, with what was seen of it.
pub(super) struct Played<'a> {
    pub(super) stage: Stage<'a>,
    pub(super) rollout: RolloutId,
    /// Looks at hosts that are left.
    pub(super) looks: usize,
    pub(super) preview: Preview,
}

impl Played<'_> {
    /// A leader that is new does not know yet who is silent; what is shown takes everybody for heard.
    pub(super) fn learning(&mut self, sightings: &Sightings) {
        let stage = &self.stage;
        let members = stage.fleet.declaring(stage.service).map(|(host, _)| host);
        let Some(left) = sightings.learns_for(members, stage.now) else { return };
        let why = Why::LeaderLearning;
        let hold = Hold {
            service: stage.service.clone(),
            rollout: None,
            abortable: false,
            needs_person: false,
            why,
        };
        self.preview.holds.push((hold, Some(left)));
    }

    pub(super) fn run(&mut self) -> End {
        loop {
            if let Some(outcome) = self.stage.rollout(self.rollout).and_then(Rollout::outcome) {
                return End::Over(outcome.clone());
            }
            let Some(looks) = self.looks.checked_sub(self.stage.fleet.hosts.len() + 1) else {
                return End::Cut;
            };
            self.looks = looks;
            if self.stage.fetch() {
                continue;
            }
            self.stage.hear();
            let plan = plan(&self.stage.fleet, &self.stage.sightings, self.stage.now);
            if self.carry_out(plan.acts) || self.stage.migrate() || self.turn() || self.stage.play_others() {
                continue;
            }
            let drains = plan.holds.iter().any(|(hold, _)| matches!(hold.why, Why::Retiring { .. }));
            match self.wait(plan.holds) {
                _ if drains && self.stage.retire() => (),
                Some(time) => self.stage.now = self.stage.now + time,
                None => return End::Held,
            }
        }
    }

    /// Applies what was planned for the service. Returns whether anything of it was accepted.
    fn carry_out(&mut self, acts: Vec<Act>) -> bool {
        let mut moved = false;
        for act in acts {
            let grants = match &act {
                Act::Plan { service, steps, .. }
                    if service == self.stage.service || self.stage.others.contains(&service) =>
                {
                    migrations(steps)
                }
                Act::Silent { .. } | Act::RaiseLevel { .. } => Vec::new(),
                _ => continue,
            };
            match self.stage.apply(act) {
                Reply::Planned(results) => moved |= results.iter().any(Result::is_ok),
                Reply::Done => moved = true,
                Reply::Accepted(_) | Reply::Joined(_) | Reply::Refused(_) => (),
            }
            self.note_migrations(&grants);
            self.note_waves();
        }
        moved
    }

    fn note_migrations(&mut self, grants: &[HostId]) {
        let mut services = self.stage.others.iter().chain([&self.stage.service]);
        let lock = services.find_map(|name| self.stage.fleet.services[*name].migration_lock.as_ref());
        let Some(lock) = lock.filter(|lock| lock.release.id == self.preview.ahead.release.id) else { return };
        if !grants.contains(&lock.host) {
            return;
        }
        let per = self.stage.service().policy.migrate;
        let host = lock.host.clone();
        match &mut self.preview.ahead.migration {
            MigrationAhead::Runs { hosts, .. } => hosts.push(host),
            other => *other = MigrationAhead::Runs { per, hosts: vec![host] },
        }
    }

    fn note_waves(&mut self) {
        let Some(last) = self.stage.fleet.events.back().map(|event| event.revision) else { return };
        let news = self.stage.fleet.events.iter().rev().take_while(|event| event.revision == last);
        let ours = news.filter(|event| {
            event.rollout == Some(self.rollout) && event.service.as_ref() == Some(self.stage.service)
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

    /// Hosts whose wave has begun, and who got no slot.
    fn note_waiting(&mut self) {
        let Some(rollout) = self.stage.rollout(self.rollout) else { return };
        let waiting = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending);
        let waiting: Vec<_> = waiting.filter_map(|(host, part)| Some((part.wave?, host.clone()))).collect();
        for (number, host) in waiting {
            self.wave(number).waiting.push(host);
        }
    }

    /// The wave of this number, written down when it is met first.
    fn wave(&mut self, number: u32) -> &mut Wave {
        // A canary wave that nobody has come through is one again; ideal hosts come through.
        let canary = number == 0 && self.stage.rollout(self.rollout).is_some_and(Rollout::has_canary);
        let waves = &mut self.preview.ahead.waves;
        let at = waves.iter().position(|wave| wave.number == number).unwrap_or_else(|| {
            waves.push(Wave { number, canary, ..Wave::default() });
            waves.len() - 1
        });
        &mut waves[at]
    }

    /// Everybody with a slot is done at the same time. Returns whether there was anybody.
    fn turn(&mut self) -> bool {
        let ours = Purpose::Rollout(self.rollout);
        let stage = &self.stage;
        let out = stage
            .fleet
            .declaring(stage.service)
            .filter(|(_, here)| here.counts_toward_capacity() && here.is_out());
        let out = u32::try_from(out.count()).unwrap_or(u32::MAX);
        let going = stage.fleet.declaring(stage.service).filter_map(|(host, here)| {
            let change = here.change.as_ref().filter(|change| change.purpose == ours)?;
            let serves = here.availability == Availability::In;
            let sick = here.counts_toward_capacity() && !serves && change.phase == PhaseKind::Granted;
            let goes = !stage.silent.contains(host) && ideal::goes_on(here);
            goes.then(|| (serves, Going { host: host.clone(), sick, beside: !change.order.replaces() }))
        });
        let mut going: Vec<(bool, Going)> = going.collect();
        // The planner's order: whoever is out goes first.
        going.sort_by_key(|(serves, going)| (*serves, going.host.clone()));
        let going: Vec<Going> = going.into_iter().map(|(_, going)| going).collect();
        let part = going.first().and_then(|first| stage.rollout(self.rollout)?.parts.get(&first.host));
        let wave = part.and_then(|part| part.wave);
        if let Some(wave) = wave {
            self.wave(wave).turns.push(Turn { hosts: going, out });
        }
        self.stage.change()
    }

    /// Nothing moves: writes down why, and says when something would by itself.
    fn wait(&mut self, holds: Vec<(Hold, Option<Duration>)>) -> Option<Duration> {
        let ours = holds.into_iter().filter(|(hold, _)| {
            hold.service == *self.stage.service || self.stage.others.contains(&&hold.service)
        });
        let ours: Vec<_> = ours.collect();
        let mut next: Option<Duration> = None;
        for (hold, ends_in) in ours {
            let left = ends_in.filter(|left| !left.is_zero());
            next = next.into_iter().chain(left).min();
            match hold.why {
                // The other service's own preview says why it waits.
                _ if hold.service != *self.stage.service => (),
                Why::Blocked { obstacle: Obstacle::OtherService { ref service } }
                    if self.stage.others.contains(&service) => {}
                Why::WaveSoak { wave } if hold.rollout == Some(self.rollout) => {
                    self.wave(wave).soak = left.unwrap_or_default();
                }
                _ if self.preview.holds.iter().any(|(other, _)| other.why == hold.why) => (),
                _ => self.preview.holds.push((hold, left)),
            }
        }
        next
    }

    pub(super) fn done(mut self, accepted: bool) -> Preview {
        self.preview.ahead.left_out = self.left_out();
        self.note_waiting();
        for (hold, _) in &mut self.preview.holds {
            // It has no number yet.
            hold.rollout = hold.rollout.filter(|rollout| !accepted || *rollout != self.rollout);
            hold.abortable &= hold.rollout.is_some();
        }
        self.preview
    }
}

/// The hosts that a plan gives the migration lock to.
fn migrations(steps: &[Step]) -> Vec<HostId> {
    let granted = steps.iter().filter_map(|step| match step {
        Step::GrantMigration { host, .. } => Some(host.clone()),
        _ => None,
    });
    granted.collect()
}
