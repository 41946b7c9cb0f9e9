//! The leader's unreplicated state: the hosts' status reports and the planner's holds.

mod bans;
mod host_drift;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use host::clock;
use model::{
    HostId, JobName, ServiceName, Timestamp,
    fleet::Fleet,
    host::Sighting,
    planner::{Hold, Sightings, TimedHold, jobs::JobForecast},
    time::WallTime,
};
use tls::Expiry;
use tokio::sync::Notify;

pub(crate) use self::host_drift::{HostProfile, HostProfiles, LEVEL_NOTICE};

/// A host's status report for each of its services. The values are in `Arc`s to save memory,
/// because a `BTreeMap` allocates room for eleven values even if it holds only one.
pub(crate) type ServiceReports = BTreeMap<ServiceName, Arc<Sighting>>;

/// The leader's in-memory state; empty while this agent is not the leader. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Leadership {
    inner: Arc<Mutex<Option<LeaderState>>>,
    /// Wakes the planner.
    pub(crate) replan: Arc<Notify>,
}

pub(crate) struct LeaderState {
    pub(crate) sightings: Sightings,
    pub(crate) holds: Vec<(Hold, Option<Duration>)>,
    pub(crate) jobs: BTreeMap<(ServiceName, JobName), JobForecast>,
    reports: BTreeMap<HostId, (Timestamp, ServiceReports)>,
    channel_errors: BTreeMap<ServiceName, String>,
    pub(crate) channel_contents: BTreeMap<ServiceName, ChannelContent>,
    profiles: HostProfiles,
    /// Hosts that were refused because their certificates have expired.
    expired: BTreeMap<HostId, Expiry>,
    /// When each lost host last tried to enrol.
    pub(crate) returned: BTreeMap<HostId, Timestamp>,
    pub(crate) lagging: BTreeSet<HostId>,
    /// Whether the cloud shows that this cluster began after the loss of all earlier hosts.
    /// `None` until the leader has asked. It counts only until the fleet has recorded its origin.
    pub(crate) replaces_cluster: Option<bool>,
}

/// The details of a channel's content that the fleet does not record.
#[derive(Clone)]
pub(crate) struct ChannelContent {
    pub(crate) fingerprint: String,
    pub(crate) pointer: Option<channel::Pointer>,
    /// Why the latest attempt to resolve the pointer found no release. The replicated state
    /// records only the first reason, such as a download in progress, which may be outdated.
    pub(crate) lookup_error: Option<String>,
}

impl LeaderState {
    fn new(sightings: Sightings) -> Self {
        let (holds, reports, channel_errors, channel_contents, profiles, expired) =
            Default::default();
        Self {
            sightings,
            holds,
            jobs: BTreeMap::new(),
            reports,
            channel_errors,
            channel_contents,
            profiles,
            expired,
            returned: BTreeMap::new(),
            lagging: BTreeSet::new(),
            replaces_cluster: None,
        }
    }
}

/// A snapshot of the leader's unreplicated state.
pub(crate) struct LeaderView {
    /// The reasons why rollouts are waiting.
    pub(crate) holds: Vec<TimedHold>,
    pub(crate) jobs: BTreeMap<(ServiceName, JobName), JobForecast>,
    /// The age and content of each host's last status report.
    pub(crate) hosts: BTreeMap<HostId, (Duration, ServiceReports)>,
    /// The silent hosts, and how long each has been silent.
    pub(crate) silent: BTreeMap<HostId, Duration>,
    /// The error of each service whose channel cannot be read.
    pub(crate) channel_errors: BTreeMap<ServiceName, String>,
    pub(crate) channel_contents: BTreeMap<ServiceName, ChannelContent>,
    pub(crate) profiles: HostProfiles,
    /// Hosts that were refused because their certificates have expired.
    pub(crate) expired: BTreeMap<HostId, Expiry>,
    /// The time since each lost host last tried to enrol.
    pub(crate) returned: BTreeMap<HostId, Duration>,
    /// The reachable members whose log stays behind.
    pub(crate) lagging: BTreeSet<HostId>,
    pub(crate) replaces_cluster: bool,
}

impl Leadership {
    /// Starts a term as the leader.
    pub(crate) fn begin(&self, sightings: Sightings) {
        *self.lock() = Some(LeaderState::new(sightings));
    }

    /// Discards the state when leadership is lost.
    pub(crate) fn end(&self) {
        *self.lock() = None;
    }

    /// Calls `update` with the state locked. Returns `None` if this agent is not the leader.
    pub(crate) fn update<T>(&self, update: impl FnOnce(&mut LeaderState) -> T) -> Option<T> {
        self.lock().as_mut().map(update)
    }

    /// Records a host's status report. Returns `false`, and ignores the report, if this agent is
    /// not the leader.
    pub(crate) fn record_report(
        &self,
        host: &HostId,
        reports: ServiceReports,
        profile: HostProfile,
    ) -> bool {
        let now = clock::now();
        let mut inner = self.lock();
        let Some(leadership) = inner.as_mut() else { return false };
        let was_silent =
            !leadership.sightings.has_reported(host) || leadership.sightings.is_silent(host, now);
        leadership.sightings.record_report(host, now);
        for (service, report) in &reports {
            leadership.sightings.record_health(service, host, report);
            if leadership.sightings.record_balancer(service, host, report) {
                self.replan.notify_one();
            }
            if leadership.sightings.record_assets(
                service,
                host,
                report.health.shared_assets.as_ref(),
            ) {
                self.replan.notify_one();
            }
        }
        if let Some(ahead_ms) = profile.ahead_ms {
            let wall = WallTime(clock::wall().0.saturating_add_signed(ahead_ms));
            leadership.sightings.record_clock(host, wall, now);
        }
        leadership.reports.insert(host.clone(), (now, reports));
        leadership.profiles.0.insert(host.clone(), profile);
        leadership.expired.remove(host);
        if was_silent {
            self.replan.notify_one();
        }
        true
    }

    /// The profiles of the fleet's current hosts; empty if this agent is not the leader.
    pub(crate) fn profiles(&self, fleet: &Fleet) -> HostProfiles {
        self.lock().as_ref().map(|state| state.profiles.present(fleet)).unwrap_or_default()
    }

    /// Returns `None` if the host has not reported to this leader.
    pub(crate) fn profile(&self, host: &HostId) -> Option<HostProfile> {
        self.lock().as_ref()?.profiles.0.get(host).cloned()
    }

    pub(crate) fn is_silent(&self, host: &HostId) -> bool {
        self.lock().as_ref().is_some_and(|state| state.sightings.is_silent(host, clock::now()))
    }

    pub(crate) fn reported_within(&self, limit: Duration) -> BTreeSet<HostId> {
        let now = clock::now();
        let inner = self.lock();
        let reports = inner.iter().flat_map(|leadership| &leadership.reports);
        reports
            .filter(|(_, (at, _))| now.since(*at) < limit)
            .map(|(host, _)| host.clone())
            .collect()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.lock().is_some()
    }

    /// Returns `None` if this agent is not the leader.
    pub(crate) fn view(&self) -> Option<LeaderView> {
        let now = clock::now();
        let mut inner = self.lock();
        let LeaderState {
            sightings,
            holds,
            jobs,
            reports,
            channel_errors,
            channel_contents,
            profiles,
            expired,
            returned,
            lagging,
            replaces_cluster,
        } = inner.as_mut()?;
        let holds = sightings.time_holds(holds, now);
        let hosts = reports
            .iter()
            .map(|(host, (at, reports))| (host.clone(), (now.since(*at), reports.clone())));
        let silent = sightings.silences(now);
        let channel_errors = channel_errors.clone();
        let profiles = profiles.clone();
        Some(LeaderView {
            holds,
            jobs: jobs.clone(),
            hosts: hosts.collect(),
            silent,
            channel_errors,
            channel_contents: channel_contents.clone(),
            profiles,
            expired: expired.clone(),
            returned: returned.iter().map(|(host, at)| (host.clone(), now.since(*at))).collect(),
            lagging: lagging.clone(),
            replaces_cluster: *replaces_cluster == Some(true),
        })
    }

    /// Records that a host has called with an expired certificate. Its reports are refused, so a
    /// new leader would otherwise see the host as unreachable without knowing why.
    pub(crate) fn record_expired(&self, host: HostId, expiry: Expiry) {
        if let Some(state) = self.lock().as_mut() {
            state.expired.insert(host, expiry);
        }
    }

    /// Sets or clears the error of a service's channel.
    pub(crate) fn set_channel_error(&self, service: &ServiceName, error: Option<String>) {
        let mut inner = self.lock();
        let Some(LeaderState { channel_errors, .. }) = inner.as_mut() else { return };
        match error {
            Some(why) => channel_errors.insert(service.clone(), why),
            None => channel_errors.remove(service),
        };
    }

    /// The status report history and the current time, for planning ahead. Returns `None` if this
    /// agent is not the leader.
    pub(crate) fn sightings(&self) -> Option<(Sightings, Timestamp)> {
        let now = clock::now();
        self.lock().as_ref().map(|leadership| (leadership.sightings.clone(), now))
    }

    fn lock(&self) -> MutexGuard<'_, Option<LeaderState>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
