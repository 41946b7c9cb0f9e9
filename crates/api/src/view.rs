//! Summaries of a status, shared by the CLI, the web page, metrics and notifications so that all
//! show the same state.

use std::collections::BTreeMap;

use crate::{
    Condition,
    v1::{Hold, HostPhase, RolloutWord, ServiceStatus, StatusResponse},
};

/// The state of a service or a fleet. Worse states sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// The status is stale, because no leader is reachable.
    Unknown,
    /// No instance serves on any host.
    Down,
    /// Some expected hosts are out of service.
    Degraded,
    /// A hold needs a person.
    NeedsPerson,
    /// A rollback is in progress.
    RollingBack,
    /// A rollout or another change is in progress.
    InProgress,
    /// An operator has stopped the service.
    Stopped,
    /// No release has been deployed.
    NotDeployed,
    /// None of the above.
    Ok,
}

impl State {
    /// The machine-readable name, such as `needs_person`. A rollback counts as `in_progress`, which
    /// existing queries rely on.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Down => "down",
            Self::Degraded => "degraded",
            Self::NeedsPerson => "needs_person",
            Self::RollingBack | Self::InProgress => "in_progress",
            Self::Stopped => "stopped",
            Self::NotDeployed => "not_deployed",
            Self::Ok => "ok",
        }
    }
}

impl StatusResponse {
    /// The worst state among all services and `@system`. A fleet is `Stopped` or `NotDeployed` only
    /// if no service runs.
    #[must_use]
    pub fn state(&self) -> State {
        match self.with_system().map(|service| self.state_of(service)).min() {
            _ if self.stale => State::Unknown,
            Some(State::Stopped | State::NotDeployed)
                if self.services.iter().any(|it| self.state_of(it) == State::Ok) =>
            {
                State::Ok
            }
            worst => worst.unwrap_or(State::Ok),
        }
    }

    #[must_use]
    pub fn state_of(&self, service: &ServiceStatus) -> State {
        match service.capacity().condition {
            _ if self.stale => State::Unknown,
            Condition::Down => State::Down,
            Condition::Degraded => State::Degraded,
            _ if service.needs_person() => State::NeedsPerson,
            _ if service.is_rolling_back() => State::RollingBack,
            _ if service.is_in_progress() => State::InProgress,
            Condition::Stopped => State::Stopped,
            Condition::Ok if !service.is_deployed() => State::NotDeployed,
            Condition::Ok => State::Ok,
        }
    }
}

impl ServiceStatus {
    /// Whether any of the service's holds needs a person. A stale status has no holds.
    #[must_use]
    pub fn needs_person(&self) -> bool {
        self.holds.iter().any(Hold::waits_for_person)
    }

    /// Whether an automatic or requested rollback is in progress, and not halted.
    #[must_use]
    pub fn is_rolling_back(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|it| it.is_rollback() && it.phase_kind() != RolloutWord::Halted)
    }

    /// Whether any release has been deployed. Always true for `@system`: hosts have an operating
    /// system from the start.
    fn is_deployed(&self) -> bool {
        self.is_system()
            || self.completed.is_some()
            || self.hosts.iter().any(|host| host.current.is_some())
    }

    fn is_in_progress(&self) -> bool {
        self.active.is_some()
            || !self.holds.is_empty()
            || self
                .hosts
                .iter()
                .any(|host| host.phase().is_some_and(|phase| phase != HostPhase::Parked))
    }
}

impl Hold {
    /// Whether the hold needs a person. Unlike the field `needs_person`, this also works with
    /// agents before 0.3.0.
    #[must_use]
    pub fn waits_for_person(&self) -> bool {
        // Only older agents omit the field, so new holds need not be added to this list.
        self.needs_person.unwrap_or_else(|| match self.name.as_str() {
            "changing" | "leader_learning" | "migrating" | "queued" | "retiring"
            | "retry_later" | "staging" | "wave_soak" => false,
            "host_silent" => self.ends_in_ms.is_none(),
            // A person is needed if a drained host holds the slot, which agents of 0.1.0 report
            // only in this text.
            "no_free_slot" => crate::sentences::ends_with_an_admit(self),
            _ => true,
        })
    }
}

/// Holds that differ only in their host.
#[derive(Debug, Clone, PartialEq)]
pub struct HoldGroup<'a> {
    pub first: &'a Hold,
    /// The hosts of the remaining holds.
    pub others: Vec<&'a str>,
}

/// Groups the holds of one service. Those that need a person come first.
#[must_use]
pub fn hold_groups(holds: &[Hold]) -> Vec<HoldGroup<'_>> {
    let mut groups: Vec<HoldGroup<'_>> = Vec::new();
    let mut positions = BTreeMap::new();
    for hold in holds {
        if let Some(host) = &hold.host {
            let words: Vec<&str> =
                hold.text.split(' ').map(|word| if word == host { "" } else { word }).collect();
            let key = (&hold.name, hold.rollout, hold.waits_for_person(), words);
            let position = *positions.entry(key).or_insert(groups.len());
            if let Some(group) = groups.get_mut(position) {
                group.others.push(host);
                continue;
            }
        }
        groups.push(HoldGroup { first: hold, others: Vec::new() });
    }
    groups.sort_by_key(|group| !group.first.waits_for_person());
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Availability, HostStatus};

    fn hold(name: &str, host: &str, needs_person: Option<bool>) -> Hold {
        let text = format!("{host} is {name}");
        Hold { name: name.into(), text, host: Some(host.into()), needs_person, ..Hold::default() }
    }

    fn service(traits: &str) -> ServiceStatus {
        let host = |availability: Availability| HostStatus {
            current: Some(Default::default()),
            availability: availability.into(),
            ..Default::default()
        };
        let mut service = ServiceStatus::default();
        for word in traits.split(' ') {
            match word {
                "in" => service.hosts.push(host(Availability::In)),
                "out" => service.hosts.push(host(Availability::Out)),
                "new" => service.hosts.push(HostStatus::default()),
                "rolling" => service.active = Some(Default::default()),
                "stopped" => service.stopped = Some(Default::default()),
                name => service.holds.push(hold(name, "h1", None)),
            }
        }
        service
    }

    #[test]
    fn a_fleet_has_the_state_of_its_worst_service() {
        for (services, expected) in [
            (&[][..], State::Ok),
            (&["in", "out stopped"], State::Ok),
            (&["new"], State::NotDeployed),
            (&["new", "in"], State::Ok),
            (&["new", "out stopped"], State::Stopped),
            (&["out stopped"], State::Stopped),
            (&["in", "in rolling"], State::InProgress),
            (&["in staging"], State::InProgress),
            (&["in rolling", "in rolling halted"], State::NeedsPerson),
            (&["in out halted"], State::Degraded),
            (&["in out", "out"], State::Down),
        ] {
            let status = StatusResponse {
                services: services.iter().copied().map(service).collect(),
                ..Default::default()
            };
            assert_eq!(status.state(), expected, "{services:?}");
            assert_eq!(StatusResponse { stale: true, ..status }.state(), State::Unknown);
        }
    }

    #[test]
    fn needs_person_falls_back_to_hold_name() {
        assert!(hold("staging", "h1", Some(true)).waits_for_person());
        assert!(!hold("budget_spent", "h1", Some(false)).waits_for_person());
        let silent = hold("host_silent", "h1", None);
        let full = hold("no_free_slot", "h1", None);
        assert!(silent.waits_for_person() && !full.waits_for_person());
        assert!(!Hold { ends_in_ms: Some(1), ..silent }.waits_for_person());
        assert!(
            Hold { ends_when: "`deployinator hosts admit h1`".into(), ..full }.waits_for_person()
        );
    }

    #[test]
    fn a_hold_that_needs_a_person_is_not_hidden_in_a_group() {
        let holds = [("h1", false), ("h2", true), ("h3", false)]
            .map(|(host, needs)| hold("changing", host, Some(needs)));
        let expected = [
            HoldGroup { first: &holds[1], others: vec![] },
            HoldGroup { first: &holds[0], others: vec!["h3"] },
        ];
        assert_eq!(hold_groups(&holds), expected);
    }
}
