//! A snapshot of the fleet's status, events and histories.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use api::{
    ClientError,
    application::{Names, Push},
    format::shortened,
    v1::{Cursor, Event, Rollout, ServiceStatus, StatusResponse, WhoAmIResponse},
    view::State,
};

#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    /// The most recently received status.
    pub(crate) status: StatusResponse,
    /// When the last status that was not stale arrived, in milliseconds since 1970.
    pub(crate) status_at_ms: u64,
    /// When the last poll ended, successfully or not.
    pub(crate) polled_at_ms: u64,
    /// The error of the last status request, if it failed.
    pub(crate) error: Option<ClientError>,
    /// Set if fetching events or histories failed, so that they may lag behind the status.
    pub(crate) details_error: Option<String>,
    pub(crate) caller: Option<WhoAmIResponse>,
    /// Oldest first, and without gaps.
    pub(crate) events: VecDeque<Arc<Event>>,
    pub(crate) histories: BTreeMap<String, Arc<History>>,
    /// The commits of each service's releases.
    names: BTreeMap<String, Arc<Names>>,
}

pub(crate) struct History {
    pub(crate) version: HistoryVersion,
    pub(crate) rollouts: Vec<Rollout>,
}

/// Changes whenever a service's history has to be read again.
#[derive(PartialEq, Eq)]
pub(crate) struct HistoryVersion {
    open: [Option<u64>; 2],
    last_event: Option<Cursor>,
    stale: bool,
}

impl Snapshot {
    pub(crate) fn new(status: StatusResponse, status_at_ms: u64) -> Self {
        let mut snapshot = Self { status, status_at_ms, ..Self::default() };
        snapshot.update_names();
        snapshot
    }

    /// Call this after the status or the histories have changed.
    pub(crate) fn update_names(&mut self) {
        let names_of = |service: &ServiceStatus| {
            let mut names = Names::default();
            names.add_rollouts(self.rollouts(service).into_iter());
            names.add_service(service);
            (service.service.clone(), Arc::new(names))
        };
        self.names = self.status.with_system().map(names_of).collect();
    }

    /// Calls the service's releases in `text` by their commits, as `status` does.
    pub(crate) fn with_commits(&self, service: &str, text: &str) -> String {
        self.names.get(service).map_or_else(|| shortened(text), |names| names.apply(text))
    }

    pub(crate) fn is_live(&self) -> bool {
        self.error.is_none() && !self.status.stale
    }

    /// Unlike in the metrics, every named action counts as `NeedsPerson`, not only that of a hold.
    pub(crate) fn state(&self) -> State {
        let needs_action = self.status.has_fleet_action()
            || self.status.with_system().any(|service| !service.actions().is_empty());
        self.shown_state(self.status.state(), needs_action)
    }

    pub(crate) fn state_of(&self, service: &ServiceStatus) -> State {
        self.shown_state(self.status.state_of(service), !service.actions().is_empty())
    }

    fn shown_state(&self, state: State, needs_action: bool) -> State {
        match state {
            _ if !self.is_live() => State::Unknown,
            _ if needs_action => state.min(State::NeedsPerson),
            _ => state,
        }
    }

    pub(crate) fn events_of(&self, service: &str) -> impl DoubleEndedIterator<Item = &Event> {
        self.events
            .iter()
            .map(Arc::as_ref)
            .filter(move |event| event.service.as_deref() == Some(service))
    }

    pub(crate) fn history_version(&self, service: &ServiceStatus) -> HistoryVersion {
        let last_event =
            self.events_of(&service.service).rfind(|event| event.kind.starts_with("rollout_"));
        HistoryVersion {
            open: [&service.active, &service.next].map(|rollout| rollout.as_ref().map(|it| it.id)),
            last_event: last_event.and_then(|event| event.cursor),
            stale: self.status.stale,
        }
    }

    /// A service's rollouts, newest first. Those in the status replace their older copies in the
    /// history.
    pub(crate) fn rollouts<'a>(&'a self, service: &'a ServiceStatus) -> Vec<&'a Rollout> {
        let history = self.histories.get(&service.service).into_iter().flat_map(|it| &it.rollouts);
        let by_id: BTreeMap<_, _> =
            history.chain(&service.active).chain(&service.next).map(|it| (it.id, it)).collect();
        by_id.into_values().rev().collect()
    }

    pub(crate) fn push_of<'a>(&'a self, rollout: &'a Rollout) -> Push<'a> {
        let partners = rollout.joint.iter().filter_map(|name| self.status.service(name));
        Push::of(rollout, partners.flat_map(|service| self.rollouts(service)))
    }

    /// The active or last rollout. An automatic rollback is shown as the end of the rollout that
    /// caused it.
    pub(crate) fn current_rollout<'a>(&'a self, service: &'a ServiceStatus) -> Option<&'a Rollout> {
        let rollouts = self.rollouts(service);
        let latest = service.active.as_ref().or(rollouts.first().copied())?;
        Some(rollouts.into_iter().find(|it| it.id == latest.watched_id().0).unwrap_or(latest))
    }
}
