//! Remembers that this cluster has taken the place of one that was lost with all its hosts (fleet
//! level 8).
//!
//! The new hosts have no trace of the old cluster, so their services look as if they had never been
//! deployed. Only the cloud can tell: one of their groups is much older than this cluster. The
//! leader asks it, and records the answer, which then outlasts leaders and hosts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Revision, ServiceName,
    fleet::{Fleet, Operator, RolloutKind, Service},
    time::WallTime,
};

/// The time in which a group's first hosts arrive. A group may replace instances that fail to boot,
/// or wait for capacity.
const GROUP_START: Duration = Duration::from_secs(3600);

/// How a cluster began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// No leader has recorded the cloud's answer.
    #[default]
    Unknown,
    /// The cluster began in an older group. A service that was not deployed since may be lost.
    Replacement,
    /// No loss is left to report. A service without a release is simply new.
    Established,
}

impl Fleet {
    /// The services whose state is lost if this cluster has replaced another one.
    #[must_use]
    pub fn possibly_lost_services(&self) -> Vec<&ServiceName> {
        let is_lost = |service: &Service| {
            !self.was_deployed_on_request(service) && service.stopped().is_none()
        };
        let services = self.own_services().filter(|(_, service)| is_lost(service));
        services.map(|(name, _)| name).collect()
    }

    /// The host that has been in the cluster for the longest time.
    #[must_use]
    pub fn oldest_host(&self) -> Option<&HostId> {
        self.present().min_by_key(|(_, host)| host.enrolled).map(|(name, _)| name)
    }

    /// When the cluster formed, unless its first event was evicted before level 8.
    #[must_use]
    pub fn formed_at(&self) -> Option<WallTime> {
        let first = self.events.front().filter(|_| self.last_evicted == Revision::default());
        self.formed.or(first.map(|event| event.at))
    }

    /// Keeps the time of forming, which the events will lose. An upgraded fleet that misses no
    /// service needs none.
    pub(super) fn record_forming(&mut self, now: WallTime) {
        if self.may_establish(now) {
            self.origin = Origin::Established;
        } else {
            self.formed = self.formed_at();
        }
    }

    /// Whether the hosts of another group may still arrive, with more services.
    fn is_forming(&self, now: WallTime) -> bool {
        let age = |formed: WallTime| Duration::from_millis(now.0.saturating_sub(formed.0));
        self.events.is_empty() || self.formed_at().is_some_and(|at| age(at) < GROUP_START)
    }

    /// Whether only the cloud can tell if services are lost.
    #[must_use]
    pub fn needs_origin(&self, now: WallTime) -> bool {
        self.origin == Origin::Unknown
            && !self.possibly_lost_services().is_empty()
            && !self.may_establish(now)
    }

    /// Whether a group is so much older than this cluster that it must have had another one.
    /// `oldest_launch` is the launch time of [`Self::oldest_host`]. Both times are in seconds.
    #[must_use]
    pub fn is_older_group(&self, created: u64, oldest_launch: u64) -> bool {
        // A group's first hosts may form their cluster late, or be replaced after they formed it.
        let formed = self.formed_at().or(self.events.front().map(|event| event.at));
        let began = oldest_launch.min(formed.map_or(u64::MAX, |at| at.0 / 1000));
        began > created + GROUP_START.as_secs()
    }

    /// The origin to record for the cloud's answer, if that answer is final.
    #[must_use]
    pub fn origin_for(&self, has_older_group: bool, now: WallTime) -> Option<Origin> {
        if has_older_group {
            return Some(Origin::Replacement);
        }
        // The hosts of an older group may arrive at any time, for example once it has capacity.
        let lacks_release = self
            .own_services()
            .any(|(_, service)| service.last_completed().is_none() && service.stopped().is_none());
        // Without a time of forming, the cluster would look younger with each replaced host.
        let awaits_hosts = self.is_forming(now) || (lacks_release && self.formed_at().is_some());
        (!awaits_hosts).then_some(Origin::Established)
    }

    /// Whether the origin may become [`Origin::Established`] without the cloud's answer.
    #[must_use]
    pub fn may_establish(&self, now: WallTime) -> bool {
        if self.origin == Origin::Established || self.is_forming(now) {
            return false;
        }
        // The cloud cannot help an upgraded fleet in use whose time of forming is unknown.
        if self.origin == Origin::Unknown && self.formed_at().is_none() {
            return self.own_services().any(|(_, service)| self.was_deployed_on_request(service));
        }
        self.possibly_lost_services().is_empty()
    }

    fn own_services(&self) -> impl Iterator<Item = (&ServiceName, &Service)> {
        self.listed_services().filter(|(name, _)| !name.is_system())
    }

    /// Whether the service has a release, and has had a rollout that an operator requested. A
    /// channel's rollouts and automatic rollbacks do not count, because they also follow an
    /// unnoticed loss.
    fn was_deployed_on_request(&self, service: &Service) -> bool {
        let rollouts = || service.rollouts().values();
        // The history may have lost the first rollout.
        let may_be_replacement = self.origin == Origin::Replacement || self.formed.is_some();
        let is_empty_cluster = may_be_replacement && !self.has_adopted;
        let began_empty =
            rollouts().next().is_some_and(|first| is_empty_cluster || first.before.is_none());
        let has_only_followed = began_empty
            && rollouts().all(|rollout| {
                rollout.by.name.starts_with(Operator::CHANNEL_PREFIX)
                    || rollout.by.name == Operator::PROBATION
                    || matches!(rollout.kind, RolloutKind::RollbackOf { aborted: false, .. })
            });
        service.last_completed().is_some() && !has_only_followed
    }
}
