//! Previews a push by simulating it on a copy of the fleet.
//!
//! Guarantees: the simulation runs the real [`Fleet::apply`] and [`super::plan`], so it cannot
//! drift from real rollouts. Only the hosts are simulated: those that are not silent complete every
//! step at once, and alarms are quiet.
//!
//! Out of scope: predicting durations or failures.

mod forecast;
mod recorder;
mod simulated_hosts;
mod simulation;
mod skipped_hosts;

use std::{collections::BTreeSet, time::Duration};

pub use self::forecast::{End, Forecast, MigrationForecast, Start, Turn, TurnHost, Wave};
use self::simulation::Simulation;
use super::{GateStatus, Hold, Sightings, gate_statuses};
use crate::{
    HostId, Policy, Release, Revision, RolloutId, ServiceName, Timestamp,
    fleet::{
        Command, Fleet, MigrationState, Mutation, Operator, PartState, PushOptions, Refusal, Reply,
        Request, Rights, Rollout, Service, Warning,
    },
    time::WallTime,
};

/// The amount of work after which the previews of a push are truncated, which takes a few seconds.
/// Each simulation step costs one unit for each service on each host.
const WORK_LIMIT: usize = 6_000_000;

/// The result of simulating a push.
#[derive(Debug, Clone, PartialEq)]
pub struct Preview {
    pub forecast: Forecast,
    /// The gates and alarms that would apply, in their current state.
    pub gates: Vec<GateStatus>,
    pub warnings: Vec<Warning>,
    /// The holds that the rollout would encounter, in order, each with the time until its deadline
    /// if it has one.
    pub holds: Vec<(Hold, Option<Duration>)>,
}

/// Simulates pushing `release` to `service` now.
///
/// # Errors
/// Returns the refusal if the push would be rejected.
pub fn preview(
    fleet: &Fleet,
    sightings: &Sightings,
    now: Timestamp,
    service: &ServiceName,
    release: &Release,
    policy: Option<&Policy>,
) -> Result<Preview, Refusal> {
    let push = Push { service, release, policy, options: &PushOptions::default() };
    Ok(preview_each(fleet, sightings, now, push)?.remove(0))
}

/// Like [`preview`], with all options of a push. Returns one preview for each of its services, in
/// their order.
///
/// # Errors
/// Returns the refusal if the push would be rejected.
pub fn preview_each(
    fleet: &Fleet,
    sightings: &Sightings,
    now: Timestamp,
    push: Push<'_>,
) -> Result<Vec<Preview>, Refusal> {
    preview_with_limit(WORK_LIMIT, fleet, sightings, now, push)
}

/// The push to preview.
#[derive(Clone, Copy)]
pub struct Push<'a> {
    /// The first service.
    pub service: &'a ServiceName,
    pub release: &'a Release,
    /// The new policy, if any.
    pub policy: Option<&'a Policy>,
    /// Additional services and the downtime flag.
    pub options: &'a PushOptions,
}

/// Builds the previews with at most `work_left` units of work (see [`WORK_LIMIT`]).
pub(super) fn preview_with_limit(
    work_left: usize,
    fleet: &Fleet,
    sightings: &Sightings,
    now: Timestamp,
    push: Push<'_>,
) -> Result<Vec<Preview>, Refusal> {
    let Push { service: first, release, policy, options } = push;
    let mut sandbox = Sandbox {
        services: [first].into_iter().chain(&options.also).collect(),
        fleet: fleet.clone(),
        sightings: sightings.clone(),
        now,
        service: first,
        silent: sightings.silent(fleet, now),
        sequence: 0,
    };
    sandbox.sightings.readings.is_preview = true;
    // The simulated hosts run only what the log records.
    sandbox.sightings.serving.clear();
    let request = Request::Push {
        release: release.clone(),
        policy: policy.cloned(),
        provenance: Default::default(),
        options: options.clone(),
    };
    let mutation = Mutation::Request {
        service: first.clone(),
        by: Operator { rights: Rights::ALL, ..Operator::default() },
        request,
    };
    let (rollout, accepted) = match sandbox.apply(mutation) {
        Reply::Accepted(rollout) => (rollout, true),
        Reply::Joined(rollout) => (rollout, false),
        Reply::Refused(refusal) => return Err(refusal),
        Reply::Done | Reply::Planned(_) | Reply::JobGranted { .. } => {
            return Err(Refusal::NotNow("a push was not answered".into()));
        }
    };

    let mut previews = Vec::new();
    for service in sandbox.services.clone() {
        sandbox.service = service;
        let start = start(&fleet.services[service], &sandbox.fleet, service, rollout, accepted);
        let replaces =
            fleet.services[service].next_id().filter(|next| accepted && *next != rollout);
        let forecast = sandbox.initial_forecast(release, rollout, start, replaces);
        let gates = sandbox
            .rollout(rollout)
            .map(|it| gate_statuses(&sandbox.fleet, &sandbox.sightings, now, it))
            .unwrap_or_default();
        let open = sandbox.rollout(rollout).filter(|rollout| rollout.outcome().is_none());
        let warnings = open.map(|rollout| rollout.warnings.clone()).unwrap_or_default();
        previews.push(Preview { forecast, gates, warnings, holds: Vec::new() });
    }

    let mut simulation = Simulation { sandbox, rollout, previews };
    simulation.for_each(|it| it.hold_for_first_reports(sightings));
    Ok(simulation.finish(work_left, accepted))
}

fn start(
    before: &Service,
    after: &Fleet,
    service: &ServiceName,
    rollout: RolloutId,
    accepted: bool,
) -> Start {
    match before.active_id() {
        _ if !accepted => Start::Joins { rollout },
        None => Start::Now,
        Some(active)
            if after.may_stage_next(service)
                || after.services[service].active_id() == Some(rollout) =>
        {
            Start::Supersedes { rollout: active }
        }
        Some(active) => Start::Waits { rollout: active },
    }
}

/// The copy of the fleet that the push is simulated on.
struct Sandbox<'a> {
    fleet: Fleet,
    sightings: Sightings,
    now: Timestamp,
    /// The service that the methods act on.
    service: &'a ServiceName,
    /// Hosts that are silent at the start stay silent.
    silent: BTreeSet<HostId>,
    /// All services of the push.
    services: Vec<&'a ServiceName>,
    sequence: u64,
}

impl Sandbox<'_> {
    fn apply(&mut self, mutation: Mutation) -> Reply {
        self.sequence += 1;
        let proposer = "preview".to_owned();
        let sequence = self.sequence;
        let at = WallTime::default();
        let revision = Revision(self.fleet.revision.0 + 1);
        self.fleet.apply(revision, &Command { proposer, sequence, at, mutation })
    }

    /// Lets all remaining hosts change at once, unless hosts that stay out block the real rollout.
    fn lift_limits(&mut self) {
        let stay_out = self.fleet.hosts_declaring(self.service).filter(|(host, record)| {
            record.counts_toward_capacity()
                && (self.silent.contains(*host) || record.parked.is_some() || record.is_stuck())
        });
        let has_capacity = stay_out.count() < self.fleet.max_unavailable(self.service) as usize;

        let Some(Service { policy, .. }) = self.fleet.services.get_mut(self.service) else {
            return;
        };
        policy.wave = None;
        policy.wave_percent = None;
        if has_capacity {
            policy.max_unavailable_percent = Some(100);
        }
    }

    fn service(&self) -> &Service {
        &self.fleet.services[self.service]
    }

    fn rollout(&self, id: RolloutId) -> Option<&Rollout> {
        self.service().rollouts().get(&id).map(|rollout| &**rollout)
    }

    /// The parts of the forecast that are known before the simulation runs.
    fn initial_forecast(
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
        let members = || self.fleet.hosts_declaring(self.service);
        let to_fetch = members().filter(|(host, host_service)| {
            takes_part(host) && !host_service.staged.contains(&release.id)
        });
        let busy = members().filter_map(|(host, host_service)| {
            Some((host.clone(), host_service.change.as_ref()?.phase))
        });
        let has_ended = self.rollout(rollout).is_some_and(|rollout| rollout.outcome().is_some());
        let migrated = members().filter(|(host, _)| open(host) && !has_ended);
        let mut states = migrated.map(|(host, _)| service.migration(release, host));
        let out = members().filter(|(_, host_service)| {
            host_service.counts_toward_capacity() && host_service.is_out()
        });
        let up_to_date = members().filter(|(host, host_service)| {
            part(host) == Some(PartState::Changed) && host_service.current_id() == Some(&release.id)
        });
        Forecast {
            service: self.service.clone(),
            release: release.clone(),
            start,
            replaces,
            downtime: self.rollout(rollout).is_some_and(|it| it.downtime.requested && !has_ended),
            max_unavailable: self.fleet.max_unavailable(self.service),
            unavailable: out
                .map(|(host, host_service)| {
                    (host.clone(), super::budget::unavailable_reason(host_service))
                })
                .collect(),
            busy: busy.collect(),
            up_to_date: up_to_date.map(|(host, _)| host.clone()).collect(),
            fetch: to_fetch.filter(|_| !has_ended).map(|(host, _)| host.clone()).collect(),
            migration: match release.migrates {
                false => MigrationForecast::NotNeeded,
                true if states.all(|state| state == MigrationState::Succeeded) => {
                    MigrationForecast::Done
                }
                true => MigrationForecast::NotReached,
            },
            waves: Vec::new(),
            skipped: Vec::new(),
            end: End::Held,
        }
    }
}
