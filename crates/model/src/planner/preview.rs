//! What a push would do, played ahead and changed nowhere.
//!
//! Promise: what is shown comes from the shipped [`Fleet::apply`] and the shipped [`super::plan`], on a copy of the fleet, so it cannot drift
//! from what is done. Only the hosts are imagined: whoever is heard fetches, migrates and changes at once, nothing fails, and alarms are quiet.
//! Absent on purpose: guesses of how long things take, and of what will go wrong.

mod ahead;
mod ideal;
mod play;
mod words;

use std::{collections::BTreeSet, time::Duration};

pub use self::ahead::{End, Forecast, Going, MigrationAhead, Start, Turn, Wave};
use self::play::Played;
use super::{GateStatus, Hold, Sightings, gate_statuses};
use crate::{
    HostId, Policy, Release, Revision, RolloutId, ServiceName, Timestamp,
    fleet::{
        Act, Command, Fleet, MigrationState, Operator, PartState, PushOptions, Refusal, Reply, Request,
        Rights, Rollout, Service,
    },
    time::WallTime,
};

/// Looks at hosts before a preview is cut short: a second or two of work, and more than any fleet needs that rolls in a day.
const LOOKS_LIMIT: usize = 6_000_000;

/// What a push would do.
#[derive(Debug, Clone, PartialEq)]
pub struct Preview {
    /// How it would go.
    pub ahead: Forecast,
    /// The gates and alarms that it would meet, in their present state.
    pub gates: Vec<GateStatus>,
    /// What stands against it, in the order it is met, with the time until it ends by itself, if it does.
    pub holds: Vec<(Hold, Option<Duration>)>,
}

/// Says what pushing `release` to `service` would do now. The copy that it is played on is all that is changed.
///
/// # Errors
/// The push would be rejected, for this reason.
pub fn preview(
    fleet: &Fleet,
    sightings: &Sightings,
    now: Timestamp,
    service: &ServiceName,
    release: &Release,
    policy: Option<&Policy>,
) -> Result<Preview, Refusal> {
    let push = Push { service, release, policy, options: &PushOptions::default() };
    within(LOOKS_LIMIT, fleet, sightings, now, push, service)
}

/// Like [`preview`], with all options of a push. Returns one preview for each of its services, in their order.
///
/// # Errors
/// The push would be rejected, for this reason.
pub fn preview_each(
    fleet: &Fleet,
    sightings: &Sightings,
    now: Timestamp,
    push: Push<'_>,
) -> Result<Vec<Preview>, Refusal> {
    let services = [push.service].into_iter().chain(&push.options.also);
    services.map(|shown| within(LOOKS_LIMIT, fleet, sightings, now, push, shown)).collect()
}

/// What is asked about.
#[derive(Clone, Copy)]
pub struct Push<'a> {
    /// The first service.
    pub service: &'a ServiceName,
    /// The release.
    pub release: &'a Release,
    /// The new policy, if any.
    pub policy: Option<&'a Policy>,
    /// Further services, and downtime.
    pub options: &'a PushOptions,
}

/// The preview for `service`, with so many looks at hosts.
pub(super) fn within(
    looks: usize,
    fleet: &Fleet,
    sightings: &Sightings,
    now: Timestamp,
    push: Push<'_>,
    service: &ServiceName,
) -> Result<Preview, Refusal> {
    let Push { service: first, release, policy, options } = push;
    let mut stage = Stage {
        others: [first].into_iter().chain(&options.also).filter(|name| *name != service).collect(),
        fleet: fleet.clone(),
        sightings: sightings.clone(),
        now,
        service,
        silent: sightings.silent(fleet, now),
        sequence: 0,
    };
    stage.sightings.readings.is_preview = true;
    let request = Request::Push {
        release: release.clone(),
        policy: policy.cloned(),
        provenance: Default::default(),
        options: options.clone(),
    };
    let ask = Act::Ask {
        service: first.clone(),
        by: Operator { rights: Rights::ALL, ..Operator::default() },
        request,
    };
    let (rollout, accepted) = match stage.apply(ask) {
        Reply::Accepted(rollout) => (rollout, true),
        Reply::Joined(rollout) => (rollout, false),
        Reply::Refused(refusal) => return Err(refusal),
        Reply::Done | Reply::Planned(_) => return Err(Refusal::NotNow("a push was not answered".into())),
    };
    let start = start(&fleet.services[service], &stage.fleet.services[service], rollout, accepted);
    let replaces = fleet.services[service].next.filter(|next| accepted && *next != rollout);
    let ahead = stage.before(release, rollout, start, replaces);
    let gates = stage
        .rollout(rollout)
        .map(|it| gate_statuses(&stage.fleet, &stage.sightings, now, it))
        .unwrap_or_default();
    let mut played = Played { stage, rollout, looks, preview: Preview { ahead, gates, holds: Vec::new() } };
    played.learning(sightings);
    played.preview.ahead.end = played.run();
    Ok(played.done(accepted))
}

fn start(before: &Service, after: &Service, rollout: RolloutId, accepted: bool) -> Start {
    match before.active {
        _ if !accepted => Start::Joins { rollout },
        None => Start::Now,
        Some(active) if after.may_be_superseded() || after.active == Some(rollout) => {
            Start::Supersedes { rollout: active }
        }
        Some(active) => Start::Waits { rollout: active },
    }
}

/// The copy that the push is played on.
struct Stage<'a> {
    fleet: Fleet,
    sightings: Sightings,
    now: Timestamp,
    service: &'a ServiceName,
    /// Who is silent now stays silent.
    silent: BTreeSet<HostId>,
    /// The other services of the push.
    others: Vec<&'a ServiceName>,
    sequence: u64,
}

impl Stage<'_> {
    fn apply(&mut self, act: Act) -> Reply {
        self.sequence += 1;
        let (proposer, sequence, at) = ("preview".to_owned(), self.sequence, WallTime::default());
        let revision = Revision(self.fleet.revision.0 + 1);
        self.fleet.apply(revision, &Command { proposer, sequence, at, act })
    }

    fn service(&self) -> &Service {
        &self.fleet.services[self.service]
    }

    fn rollout(&self, id: RolloutId) -> Option<&Rollout> {
        self.service().rollouts.get(&id).map(|rollout| &**rollout)
    }

    /// What is known before anything moves.
    fn before(
        &self,
        release: &Release,
        rollout: RolloutId,
        start: Start,
        replaces: Option<RolloutId>,
    ) -> Forecast {
        let service = self.service();
        let parts = self.rollout(rollout).map(|rollout| &rollout.parts);
        let part = |host: &HostId| parts.and_then(|parts| parts.get(host)).map(|part| part.state);
        let takes_part = |host: &HostId| part(host).is_some_and(|part| part != PartState::Dropped);
        let open = |host: &HostId| part(host).is_some_and(|part| part != PartState::Changed);
        let here = || self.fleet.declaring(self.service);
        let to_fetch = here().filter(|(host, here)| takes_part(host) && !here.staged.contains(&release.id));
        let busy = here().filter_map(|(host, here)| Some((host.clone(), here.change.as_ref()?.phase)));
        let over = self.rollout(rollout).is_some_and(|rollout| rollout.outcome().is_some());
        let migrated = here().filter(|(host, _)| open(host) && !over);
        let mut states = migrated.map(|(host, _)| service.migration(release, host));
        let out = here().filter(|(_, here)| here.counts_toward_capacity() && here.is_out());
        let there = here().filter(|(host, here)| {
            part(host) == Some(PartState::Changed) && here.current_id() == Some(&release.id)
        });
        Forecast {
            service: self.service.clone(),
            release: release.clone(),
            start,
            replaces,
            downtime: self.rollout(rollout).is_some_and(|it| it.downtime.requested && !over),
            max_unavailable: self.fleet.max_unavailable(self.service),
            out: out.map(|(host, here)| (host.clone(), super::budget::why_out(here))).collect(),
            busy: busy.collect(),
            there: there.map(|(host, _)| host.clone()).collect(),
            fetch: to_fetch.filter(|_| !over).map(|(host, _)| host.clone()).collect(),
            migration: match release.migrates {
                false => MigrationAhead::NotNeeded,
                true if states.all(|state| state == MigrationState::Succeeded) => MigrationAhead::Done,
                true => MigrationAhead::NotReached,
            },
            waves: Vec::new(),
            left_out: Vec::new(),
            end: End::Held,
        }
    }
}
