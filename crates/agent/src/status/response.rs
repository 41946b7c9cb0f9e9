//! `status`: the state of each service, from the replica and the status reports that the leader has
//! received.

use std::time::Duration;

use api::{Stale, brief, failure_to_wire, millis, v1};
use model::{
    Fence, HostId, Release, ServiceName,
    fleet::{
        Availability, Fleet, HostService, PhaseKind, Purpose, Rollout, Service, UpgradeLock, since,
    },
    host::{Health, Probe, Sighting},
    planner::{TimedHold, gate_statuses},
};
use tonic::Status;

use super::{Source, channels::followed_channel, database::database, find_service, records};
use crate::{
    cluster::{
        leadership::{LeaderView, Leadership},
        link::Link,
    },
    context::Context,
    host_of,
};

/// The part of the status that a caller wants.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scope<'a> {
    pub(crate) only: Option<&'a ServiceName>,
    pub(crate) is_brief: bool,
}

pub(crate) fn status(
    context: &Context,
    link: &Link,
    scope: Scope<'_>,
    source: Source,
) -> Result<v1::StatusResponse, Status> {
    let fleet = link.node().state().borrow().clone();
    let build = || status_of(context, link, &fleet, scope, source);
    // A large status must not delay Raft's heartbeats.
    if fleet.hosts.len() > brief::MAX_UNGROUPED_HOSTS {
        atomicfile::blocking(build)
    } else {
        build()
    }
}

/// Like [`status`], for a state other than this agent's replica.
pub(crate) fn status_of(
    context: &Context,
    link: &Link,
    fleet: &Fleet,
    Scope { only, is_brief }: Scope<'_>,
    source: Source,
) -> Result<v1::StatusResponse, Status> {
    let raft = link.node().status().borrow().clone();
    let (view, stale) = source.into_parts();
    if let Some(service) = only.filter(|_| stale.is_none()) {
        find_service(fleet, service)?;
    }
    let services = fleet
        .services
        .iter()
        .filter(|(name, service)| only.map_or(!service.is_removed(), |only| only == *name));
    let dead_sites = services
        .clone()
        .filter_map(|(name, _)| super::dead_sites::notice(fleet, view.as_ref()?, name));
    let refusals = services
        .clone()
        .filter_map(|(name, _)| super::balancer_refusals::notice(fleet, view.as_ref()?, name));
    let mut sites = super::sites::read(context);
    let (mut system, services): (Vec<_>, Vec<_>) = services
        .map(|(name, service)| {
            let domains = sites.remove(name).unwrap_or_default().domains;
            service_status(
                &context.leadership,
                fleet,
                name,
                service,
                domains,
                view.as_ref(),
                is_brief,
            )
        })
        .partition(v1::ServiceStatus::is_system);
    let (stale, stale_reason, missing) = Stale::fields(stale);
    let profiles = view.as_ref().map(|view| view.profiles.present(fleet)).unwrap_or_default();
    let removals = super::removals::list(fleet, view.as_ref());
    let outages = view.iter().flat_map(|view| super::silent_balancers::outages(fleet, view));
    let wrong_releases =
        view.iter().flat_map(|view| super::wrong_releases::notices(fleet, view, only));
    Ok(v1::StatusResponse {
        cluster: link.cluster().to_string(),
        leader: raft.leader.as_ref().and_then(|leader| host_of(leader.as_str())).map(Into::into),
        revision: fleet.revision.0,
        answered_by: link.host().to_string(),
        stale,
        stale_reason,
        missing,
        services,
        system: system.pop(),
        cursor: Some(v1::Cursor::end_of(fleet.revision)),
        plaintext: profiles.plaintext(),
        other_roles: profiles.role_mismatches(link.host()),
        wrong_clocks: profiles.wrong_clocks(),
        notices: view
            .iter()
            .flat_map(|view| profiles.notices(fleet, &view.expired))
            .chain(outages.map(|outage| outage.notice()))
            .chain(dead_sites)
            .chain(refusals)
            .chain(super::certificates::notices(&profiles, only, std::time::SystemTime::now()))
            .chain(super::certificates::missing_notices(fleet, &profiles, only))
            .chain(wrong_releases)
            .chain(view.iter().flat_map(|view| super::members::notices(fleet, view)))
            .chain(api::secret_notices(fleet))
            .chain(super::adoption::notices(fleet))
            .chain(super::adoption::undeployed_notice(fleet, view.as_ref(), only))
            .chain(super::jobs::notices(fleet))
            .chain(super::removals::notices(&removals))
            .collect(),
        removals,
        fleet_level: fleet.level,
        platform: host::images::platform(),
        dynamic_inventory: !matches!(context.settings.inventory, config::Inventory::Static { .. }),
        freeze: fleet.freeze().cloned().map(Into::into),
    })
}

pub(super) fn service_status(
    leadership: &Leadership,
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
    domains: Vec<String>,
    view: Option<&LeaderView>,
    is_brief: bool,
) -> v1::ServiceStatus {
    let holds =
        view.iter().flat_map(|view| &view.holds).filter(|timed| timed.hold.service == *name);
    let holders =
        fleet.hosts_declaring(name).filter(|(_, host_service)| host_service.change.is_some());
    let with_gates = |rollout: &Rollout| {
        // Only the leader has readings of windows and alarms. Copy them only if needed: it is
        // costly in a large fleet.
        let has_gates = view.is_some() && (service.policy.is_gated() || fleet.freeze().is_some());
        let readings = has_gates.then(|| leadership.sightings()).flatten();
        let gates = readings
            .iter()
            .flat_map(|(sightings, now)| gate_statuses(fleet, sightings, *now, rollout));
        v1::Rollout { gates: gates.map(Into::into).collect(), ..rollout.clone().into() }
    };
    let is_brief =
        is_brief && fleet.hosts_declaring(name).nth(brief::MAX_UNGROUPED_HOSTS).is_some();
    let hosts = fleet
        .hosts_declaring(name)
        .map(|member| host_status(fleet, (name, service), member, view, is_brief));
    let hosts = if is_brief { brief::group(hosts) } else { hosts.collect() };

    v1::ServiceStatus {
        service: name.to_string(),
        domains,
        has_second_port: fleet
            .hosts_declaring(name)
            .any(|(_, it)| it.current.is_some() && it.overlap.port.is_some()),
        policy: Some(service.policy.clone().into()),
        data_host: service.data_host().map(ToString::to_string),
        active: service.active().map(with_gates),
        next: service.next().map(with_gates),
        completed: service.last_completed().cloned().map(Into::into),
        quarantine: records::quarantines(fleet, name, service),
        migrations: records::migrations(fleet, service),
        holds: holds.map(|timed| hold(fleet, timed, service, view)).collect(),
        probation: super::last_push::probation(leadership, fleet, service, view),
        rollback_advice: super::last_push::rollback_advice(fleet, service, &hosts),
        hosts,
        slots: Some(v1::Slots {
            limit: fleet.max_unavailable(name),
            holders: holders.map(|(host, _)| host.to_string()).collect(),
        }),
        migration_lock: service.migration_lock().map(|lock| v1::MigrationLock {
            host: lock.host.to_string(),
            fence: Some(lock.fence.into()),
            release: Some(lock.release.clone().into()),
            granted_at_ms: granted_at_ms(fleet, lock.fence),
            program: lock.task.to_string(),
        }),
        mixed: service.is_mixed(),
        rollback_target: service
            .rollback_target()
            .filter(|_| fleet.level >= since::REVERTS)
            .cloned()
            .map(Into::into),
        rolled_back: rolled_back(service),
        git_rev: service
            .last_completed()
            .and_then(|release| service.git_rev(&release.id))
            .map(Into::into),
        database: database(leadership, fleet, name, service),
        stopped: service.stopped().cloned().map(Into::into),
        last_good_push: records::last_good_push(service).map_or(0, |push| push.0),
        active_git_rev: service
            .active()
            .and_then(|active| service.git_rev(&active.target.as_ref()?.id))
            .map(Into::into),
        channel: channel(fleet, name, service, view),
        jobs: super::jobs::list(fleet, name, service, view),
        unreported_job_hosts: service
            .unreported_job_hosts()
            .iter()
            .map(ToString::to_string)
            .collect(),
    }
}

fn rolled_back(service: &Service) -> Vec<String> {
    let mut retreats: Vec<_> = service.retreats().iter().collect();
    retreats.sort_by_key(|(_, retreat)| std::cmp::Reverse(retreat.rollout));
    retreats.into_iter().map(|(release, _)| release.to_string()).collect()
}

fn hold(
    fleet: &Fleet,
    timed: &TimedHold,
    service: &Service,
    view: Option<&LeaderView>,
) -> v1::Hold {
    let hold = &timed.hold;
    let sighting = hold.why.host().and_then(|host| view?.hosts.get(host)?.1.get(&hold.service));
    let is_stalled = sighting
        .is_some_and(|sighting| hold.is_stalled(&service.policy, sighting.phase, sighting.since));
    let wire = v1::Hold::with_advice(timed, &super::advice::for_hold(fleet, hold));
    v1::Hold { needs_person: Some(hold.needs_person || is_stalled), ..wire }
}

/// The followed release channel: its replicated state, and the leader's current error for it.
fn channel(
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
    view: Option<&LeaderView>,
) -> Option<v1::Channel> {
    let url = followed_channel(fleet, name)?;
    let state = service.channels().get(&url);
    let content = view.and_then(|view| view.channel_contents.get(name));
    let content = content
        .filter(|content| state.is_some_and(|state| state.fingerprint == content.fingerprint));
    let pointer = content.and_then(|content| content.pointer.as_ref());
    let recorded_reason = state.and_then(|state| state.refused.clone());
    let channel = v1::Channel {
        release: state.and_then(|state| state.release.clone()).map(Into::into),
        refused: recorded_reason
            .map(|first| content.and_then(|it| it.lookup_error.clone()).unwrap_or(first)),
        trouble: view.and_then(|view| view.channel_errors.get(name)).cloned(),
        revision: state.map(|state| state.at.0),
        delayed: None,
        source: pointer.map(|pointer| model::output::redact(&pointer.source).into()),
        git_rev: pointer
            .map(|pointer| pointer.provenance.git_rev.clone())
            .filter(|rev| !rev.is_empty()),
        url,
    };
    // A release that resolved and is still `retryable` will be pushed: at once, or when a
    // conflicting operation such as a rollback has ended.
    let is_found =
        channel.release.is_some() || content.is_some_and(|content| content.lookup_error.is_none());
    let will_be_pushed = is_found && state.is_some_and(|state| state.retryable);
    Some(v1::Channel { delayed: Some(will_be_pushed || channel.is_delayed()), ..channel })
}

/// When the fence's log entry was proposed, if its events are still retained.
fn granted_at_ms(fleet: &Fleet, fence: Fence) -> Option<u64> {
    if fence.incarnation != fleet.incarnation {
        return None;
    }
    let at = fleet.events.partition_point(|event| event.revision < fence.revision);
    fleet.events.get(at).filter(|event| event.revision == fence.revision).map(|event| event.at.0)
}

fn host_status(
    fleet: &Fleet,
    (name, service): (&ServiceName, &Service),
    (host, host_service): (&HostId, &HostService),
    view: Option<&LeaderView>,
    is_brief: bool,
) -> v1::HostStatus {
    let record = fleet.hosts.get(host);
    let last_report = view.and_then(|view| view.hosts.get(host));
    let sighting =
        last_report.and_then(|(_, sighting)| sighting.get(name)).map(|sighting| &**sighting);
    let report_age = last_report.map_or(Duration::ZERO, |(report_age, _)| *report_age);
    // Use the host's status report only if its phase matches the replicated one.
    let phase = host_service.change.as_ref().map_or(PhaseKind::Steady, |change| change.phase);
    let same_phase = sighting.filter(|sighting| sighting.phase == phase);
    let reported_problem = same_phase.and_then(|sighting| sighting.problem.clone());
    // During a blue-green update, the fleet state conservatively counts the host as out of service.
    // Only the host knows its real availability, so prefer its report.
    let overlaps = host_service.change.as_ref().is_some_and(|change| !change.order.replaces());
    // A host whose disk is ahead reports nothing to the log either.
    let claim = host_service.claim();
    let own_report = sighting.filter(|_| {
        (overlaps || claim.is_some()) && view.is_some_and(|view| !view.silent.contains_key(host))
    });
    // Trust a report that the service is down, even if the fleet state disagrees. That state is out
    // of date just after a reboot, and stays so if the host cannot write to its disk.
    let is_down = same_phase.is_some_and(|sighting| {
        sighting.availability == Availability::Out
            || (sighting.health.up() == 0 && !sighting.health.instances.is_empty())
    });
    let availability = match own_report {
        Some(sighting) => sighting.availability,
        None if host_service.availability == Availability::In && is_down => Availability::Out,
        None => host_service.availability,
    };
    let active = service.active();
    let target = active.and_then(|active| active.target.as_ref());
    let last_failure = host_service.failed.as_ref();
    // Definitions would be most of the status. The service's entry has those of the target and of
    // the last completed release.
    let to_wire = |release: &Release| {
        let mut listed = target.into_iter().chain(service.last_completed());
        if is_brief && listed.any(|it| it.id == release.id) {
            return Release { definition: None, ..release.clone() }.into();
        }
        release.clone().into()
    };

    // `stop --wait` takes a host without a release and a change for stopped.
    let leftover = host_service.leftover.as_ref().filter(|_| service.stopped().is_some());
    let current = claim.map_or(&host_service.current, |claim| &claim.running).as_ref().or(leftover);

    let status = v1::HostStatus {
        host: host.to_string(),
        stands_by: host_service.stands_by,
        address: record.map(|record| record.address.to_string()).unwrap_or_default(),
        zone: record.and_then(|record| record.zone.clone()),
        current: current.map(to_wire),
        change: host_service
            .change
            .as_ref()
            .map(|change| change_status(fleet, change, same_phase, report_age, to_wire)),
        availability: v1::Availability::from(availability).into(),
        counted: host_service.counted,
        excluded: host_service.excluded.clone().map(Into::into),
        parked: host_service.parked.clone().map(Into::into),
        staged: host_service.staged.iter().map(ToString::to_string).collect(),
        stage_trouble: target
            .or(service
                .last_completed()
                .filter(|_| host_service.stands_by || host_service.current.is_none()))
            .and_then(|target| host_service.staging_errors.get(&target.id))
            .cloned(),
        silent_ms: view.and_then(|view| view.silent.get(host)).copied().map(millis),
        pid: sighting.and_then(|sighting| sighting.pid),
        restarts: sighting.map(|sighting| sighting.restarts),
        trouble: reported_problem
            .or_else(|| {
                host_service
                    .out_reason
                    .clone()
                    .filter(|_| host_service.change.is_none() && !host_service.stands_by)
            })
            .unwrap_or_default(),
        waits_for: same_phase.and_then(|sighting| sighting.waits_for.clone()).unwrap_or_default(),
        health: sighting
            .filter(|_| !name.is_system())
            .map(|sighting| health(&sighting.health, report_age).into()),
        staging: sighting.and_then(staging),
        system: name
            .is_system()
            .then(|| super::system::of_host(host_service, target.or(service.last_completed()))),
        last_failure: last_failure
            .map(|(release, failure)| failure_to_wire(host, Some(release), failure)),
        similar: Vec::new(),
        part: active
            .and_then(|active| active.parts.get(host))
            .map_or(v1::PartState::Unspecified, |part| part.state.into())
            .into(),
    };
    super::balancer_refusals::apply(status, sighting)
}

fn change_status(
    fleet: &Fleet,
    change: &UpgradeLock,
    same_phase: Option<&Sighting>,
    report_age: Duration,
    to_wire: impl Fn(&Release) -> v1::Release,
) -> v1::Change {
    v1::Change {
        fence: Some(change.fence.into()),
        to: change.to.as_ref().map(&to_wire),
        from: change.from.as_ref().map(&to_wire),
        phase: v1::HostPhase::from(change.phase).into(),
        // The host measured up to its last status report; add the time since then.
        since_ms: same_phase.map_or(0, |sighting| millis(sighting.since + report_age)),
        revert: change.revert,
        rollout: change.purpose.rollout().map(|rollout| rollout.0),
        beside: !change.order.replaces(),
        for_system: change.purpose == Purpose::System,
        park: change.purpose == Purpose::Park,
        granted_at_ms: granted_at_ms(fleet, change.fence),
    }
}

fn staging(sighting: &Sighting) -> Option<v1::Staging> {
    let release = sighting.staging.as_ref()?;
    let progress = sighting.staging_progress?;
    Some(v1::Staging {
        release: release.to_string(),
        paths_done: progress.paths_done,
        paths: progress.paths,
        bytes_done: progress.bytes_done,
        bytes: progress.bytes,
    })
}

/// Adds the time since the host's last status report to the age of the probe.
fn health(reported: &Health, report_age: Duration) -> Health {
    let probe = reported.probe.clone().map(|probe| Probe { ago: probe.ago + report_age, ..probe });
    Health { probe, ..reported.clone() }
}
