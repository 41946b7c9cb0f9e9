//! State shared by the listeners, health checks and deregistration timers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use ports::Target;

use crate::{
    group::{self, Epoch, Group, Pick},
    health,
    proxy::{InFlight, Route},
    server::Tasks,
    wire::{Change, Counters, Faults, GroupOptions, TargetView},
};

#[derive(Debug)]
pub(crate) struct Shared {
    state: Mutex<State>,
    pub(crate) tasks: Tasks,
}

#[derive(Debug)]
struct State {
    groups: BTreeMap<String, Group>,
    /// The group for requests without a group header.
    default_group: Option<String>,
    defaults: GroupOptions,
    faults: Faults,
}

/// The fault to inject into an admin call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InjectedFault {
    Normal,
    Throttle,
    Error,
    Refuse,
    Missing,
    LoseAnswer,
}

impl Shared {
    pub(crate) fn new(defaults: GroupOptions) -> Self {
        let state = State {
            groups: BTreeMap::new(),
            default_group: None,
            defaults,
            faults: Faults::default(),
        };
        Self { state: Mutex::new(state), tasks: Tasks::default() }
    }

    pub(crate) fn configure(&self, group: &str, options: GroupOptions) {
        self.lock().group(group).options = options;
    }

    pub(crate) fn register(self: &Arc<Self>, group: &str, target: Target) {
        let address = target.address;
        let epoch = self.lock().group(group).update(|members| members.register(target));
        if let Some(epoch) = epoch {
            self.tasks.spawn(health::check(self.clone(), group.to_owned(), epoch, address));
        }
    }

    pub(crate) fn deregister(self: &Arc<Self>, group: &str, target: &Target) {
        let mut state = self.lock();
        let drain_off = state.faults.drain_off;
        let Some(members) = state.groups.get_mut(group) else { return };
        if drain_off {
            return members.update(|members| members.remove(target));
        }
        if let Some(epoch) = members.update(|members| members.deregister(target)) {
            let shared = self.clone();
            let group = group.to_owned();
            let delay = members.options.deregistration_delay;
            self.tasks.spawn(async move {
                tokio::time::sleep(delay).await;
                if let Some(members) = shared.lock().groups.get_mut(&group) {
                    members.update(|members| members.expire(epoch));
                }
            });
        }
    }

    pub(crate) fn remove_targets(&self, group: &str) {
        self.lock().group(group).update(Group::clear);
    }

    pub(crate) fn describe(&self, group: &str, target: &Target) -> TargetView {
        self.lock()
            .groups
            .get(group)
            .map_or_else(|| group::absent(target), |members| members.describe(target))
    }

    pub(crate) fn list(&self, group: &str) -> Vec<TargetView> {
        self.lock().groups.get(group).map(Group::list).unwrap_or_default()
    }

    pub(crate) fn group_names(&self) -> Vec<String> {
        self.lock().groups.keys().cloned().collect()
    }

    pub(crate) fn changes(&self, group: &str) -> Vec<Change> {
        self.lock().groups.get(group).map(Group::changes).unwrap_or_default()
    }

    pub(crate) fn counters(&self, group: &str) -> Counters {
        self.lock().groups.get(group).map(Group::counters).unwrap_or_default()
    }

    pub(crate) fn reset_counters(&self, group: &str) {
        if let Some(members) = self.lock().groups.get_mut(group) {
            members.reset_counters();
        }
    }

    pub(crate) fn faults(&self) -> Faults {
        self.lock().faults
    }

    pub(crate) fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// Consumes one injected fault. Also returns the delay to apply before the call.
    pub(crate) fn next_fault(&self) -> (InjectedFault, Duration) {
        let faults = &mut self.lock().faults;
        let counters = [
            (&mut faults.throttle_calls, InjectedFault::Throttle),
            (&mut faults.error_calls, InjectedFault::Error),
            (&mut faults.refuse_calls, InjectedFault::Refuse),
            (&mut faults.missing_calls, InjectedFault::Missing),
            (&mut faults.lose_answers, InjectedFault::LoseAnswer),
        ];
        let injected = counters.into_iter().find(|(remaining, _)| **remaining > 0).map_or(
            InjectedFault::Normal,
            |(remaining, injected)| {
                *remaining -= 1;
                injected
            },
        );
        (injected, Duration::from_millis(faults.slow_ms))
    }

    /// The health check options, or `None` if checks for `epoch` should stop.
    pub(crate) fn check_options(&self, group: &str, epoch: Epoch) -> Option<GroupOptions> {
        let state = self.lock();
        let members = state.groups.get(group)?;
        members.should_check(epoch).then(|| members.options.clone())
    }

    pub(crate) fn record_check(&self, group: &str, epoch: Epoch, outcome: Result<(), String>) {
        if let Some(members) = self.lock().groups.get_mut(group) {
            members.update(|members| members.record_check(epoch, outcome));
        }
    }

    /// Picks a target from `group`, which defaults to the first group created.
    pub(crate) fn pick(self: &Arc<Self>, group: Option<&str>) -> Option<(Route, InFlight)> {
        let mut state = self.lock();
        let group = group.or(state.default_group.as_deref())?.to_owned();
        let Pick { member, route } = state.groups.get_mut(&group)?.pick()?;
        let shared = self.clone();
        let in_flight = InFlight::new(move |end| {
            if let Some(members) = shared.lock().groups.get_mut(&group) {
                members.update(|members| members.finish_request(member, end));
            }
        });
        Some((route, in_flight))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Group {
    /// Runs `mutate` and timestamps the resulting state changes.
    fn update<T>(&mut self, mutate: impl FnOnce(&mut Self) -> T) -> T {
        let result = mutate(self);
        self.stamp(SystemTime::now());
        result
    }
}

impl State {
    /// Returns the named group, creating it if necessary.
    fn group(&mut self, name: &str) -> &mut Group {
        self.default_group.get_or_insert_with(|| name.to_owned());
        self.groups.entry(name.to_owned()).or_insert_with(|| Group::new(self.defaults.clone()))
    }
}
