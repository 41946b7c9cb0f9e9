//! The actions that a service needs, besides those that its holds name. The terminal and the web
//! page say "needs action" for exactly these, for such holds, and for notices that name an action.

use model::advice::RemoveHost;

use crate::{
    format::join_truncated,
    sentences::BalancerState,
    v1::{Health, HostPhase, HostStatus, Notice, ServiceStatus, StatusResponse},
};

const MAX_LISTED_HOSTS: usize = 3;

/// A problem, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    /// It quotes no program's output, so its commands are safe to offer.
    pub text: String,
    /// The first host's own report of the problem. It may quote output.
    pub cause: Option<String>,
}

impl Action {
    /// Covers all services of these hosts. `None` if there are no hosts.
    #[must_use]
    pub fn for_unreachable(hosts: &[&str]) -> Option<Self> {
        let first = hosts.first()?;
        let problem = match hosts {
            [_] => format!("{first} is unreachable: start the machine or its agent. If it"),
            _ => format!(
                "{} are unreachable: start the machines or their agents. If {first}",
                join_truncated(hosts, MAX_LISTED_HOSTS)
            ),
        };
        Some(Self::from(format!("{problem} {}", RemoveHost(first).when_gone())))
    }
}

impl From<String> for Action {
    fn from(text: String) -> Self {
        Self { text, cause: None }
    }
}

impl StatusResponse {
    /// Whether something besides the services needs action.
    #[must_use]
    pub fn has_fleet_action(&self) -> bool {
        self.notices.iter().any(Notice::needs_action) || !self.oddities().is_empty()
    }

    /// The unreachable hosts of all services, for a view that names each only once.
    #[must_use]
    pub fn unreachable_hosts(&self) -> Vec<&str> {
        let mut hosts: Vec<_> =
            self.with_system().flat_map(ServiceStatus::unreachable_hosts).collect();
        hosts.sort_unstable();
        hosts.dedup();
        hosts
    }
}

impl ServiceStatus {
    /// The actions that no hold names.
    #[must_use]
    pub fn actions(&self) -> Vec<Action> {
        let unreachable = Action::for_unreachable(&self.unreachable_hosts());
        unreachable.into_iter().chain(self.own_actions()).collect()
    }

    /// Like [`Self::actions`], without the one for unreachable hosts.
    #[must_use]
    pub fn own_actions(&self) -> Vec<Action> {
        let name = &self.service;
        let mut actions = self.system_actions();
        let is_idle = self.active.is_none() && self.holds.is_empty();
        if self.hosts.is_empty() && is_idle && !self.is_system() {
            actions.push(Action::from(format!(
                "no host has it in its configuration; if it is no longer needed: `deployinator remove {name}`"
            )));
        }
        if self.mixed && self.active.is_none() {
            let text = "hosts run different releases; push the release that all should run";
            actions.push(text.to_owned().into());
        }
        if self.is_system() || !self.capacity().condition.is_alarming() {
            return actions;
        }

        actions.extend(self.excluded_on_quarantined().map(|HostStatus { host, .. }| {
            Action::from(format!(
                "{host} is excluded, and serves a quarantined release. To update it: `deployinator hosts include {host} --service {name}`"
            ))
        }));
        actions.extend(self.balancer_actions());
        actions.extend(self.action_for(has_failed, |hosts, only| {
            let host = only.map(|host| format!(" --host {host}")).unwrap_or_default();
            format!("{name} is failing on {hosts}. Read its output: `deployinator logs --service {name}{host}`")
        }));
        // A leader before 0.8.0 also advises a rollback for a healthy process.
        if self.hosts.iter().any(HostStatus::is_failing) {
            actions.extend(self.rollback_advice.clone().map(Action::from));
        }
        actions
    }

    /// The unreachable hosts from which the service suffers, unless a hold gives advice for them.
    #[must_use]
    pub fn unreachable_hosts(&self) -> Vec<&str> {
        let mut hosts: Vec<_> =
            self.unheld_hosts().filter(|host| host.silent_ms.is_some()).collect();
        if !hosts.is_empty() && !self.capacity().condition.is_alarming() {
            hosts.clear();
        }
        hosts.into_iter().map(|host| host.host.as_str()).collect()
    }

    fn unheld_hosts(&self) -> impl Iterator<Item = &HostStatus> {
        self.needed_hosts()
            .filter(|host| self.holds.iter().all(|hold| hold.host.as_ref() != Some(&host.host)))
    }

    /// One action for all reachable hosts that pass `test`. `text` gets their names, and the host
    /// if there is only one.
    fn action_for(
        &self,
        test: impl Fn(&HostStatus) -> bool,
        text: impl FnOnce(&str, Option<&str>) -> String,
    ) -> Option<Action> {
        let hosts: Vec<_> =
            self.unheld_hosts().filter(|host| host.silent_ms.is_none() && test(host)).collect();
        let first = hosts.first()?;
        let names: Vec<_> = hosts.iter().map(|host| &host.host).collect();
        let only = (hosts.len() == 1).then_some(first.host.as_str());
        Some(Action {
            text: text(&join_truncated(&names, MAX_LISTED_HOSTS), only),
            cause: (!first.trouble.is_empty())
                .then(|| format!("{}: {}", first.host, first.trouble)),
        })
    }

    /// A target that awaits its first health checks needs no action.
    fn balancer_actions(&self) -> impl Iterator<Item = Action> {
        let name = &self.service;
        let state = |host: &HostStatus| {
            let health = host.health.as_ref().filter(|_| host.is_out() && host.awaits_balancer());
            health.map(Health::balancer_state)
        };
        // A host that waits for something is still trying to register by itself.
        let is_deregistered = |host: &HostStatus| {
            state(host) == Some(BalancerState::Absent) && host.waits_for.is_empty()
        };
        let is_unused = |host: &HostStatus| {
            state(host).is_some_and(|state| state != BalancerState::Initial)
                && !is_deregistered(host)
        };
        let deregistered = self.action_for(is_deregistered, |hosts, _| {
            format!(
                "{name} is running on {hosts}, but is not registered with its balancer. Unless that is \
                 intended, register it again: `deployinator restart --service {name}`"
            )
        });
        let unused = self.action_for(is_unused, |hosts, _| {
            format!(
                "{name} is running on {hosts}, but its balancer sends it no requests. Check the \
                 balancer, and its health checks"
            )
        });
        deregistered.into_iter().chain(unused)
    }

    fn system_actions(&self) -> Vec<Action> {
        let is_damaged = |host: &HostStatus| {
            host.system.as_ref().is_some_and(|system| {
                host.phase().map_or(system.damaged, |phase| phase == HostPhase::Stuck)
            })
        };
        let has_drifted = |host: &HostStatus| {
            host.change.is_none() && host.system.as_ref().is_some_and(|system| system.drifted)
        };
        let damaged = self.action_for(is_damaged, |hosts, _| {
            format!("{hosts} could not undo a failed release: read `journalctl -t deployinator-guard` there, and push a working system")
        });
        let drifted = self.action_for(has_drifted, |hosts, only| {
            let verb = if only.is_some() { "was" } else { "were" };
            format!("{hosts} {verb} changed by hand, and the next push replaces that: add the change to your configuration")
        });
        damaged.into_iter().chain(drifted).collect()
    }
}

/// Whether the service's output may show why the host does not serve.
fn has_failed(host: &HostStatus) -> bool {
    match host.phase() {
        Some(phase) => phase == HostPhase::Stuck,
        None => host.is_failing() || (host.current.is_none() && host.last_failure.is_some()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{condition::tests::service, v1::Hold};

    fn texts(service: &ServiceStatus) -> Vec<String> {
        service.actions().into_iter().map(|action| action.text).collect()
    }

    #[test]
    fn each_problem_names_its_action() {
        for (hosts, expected) in [
            ("in changing drained", &[][..]),
            ("recovering", &[]),
            ("healthy-initial", &[]),
            ("in excluded-silent-in excluded-out", &[]),
            ("excluded-silent-in standby", &["h1 is unreachable"]),
            ("in silent-in silent-in", &["h2, h3 are unreachable"]),
            ("excluded-sick", &["logs --service web --host h1`", "To go back"]),
            ("sick looping", &["failing on h1, h2.", "To go back"]),
            ("healthy-absent", &["`deployinator restart --service web`"]),
            ("healthy-unhealthy", &["its balancer sends it no requests"]),
            ("", &["`deployinator remove web`"]),
        ] {
            let rollback_advice = Some("To go back".to_owned());
            let actions = texts(&ServiceStatus { rollback_advice, ..service(hosts) });
            let agree = actions.iter().zip(expected).all(|(text, part)| text.contains(part));
            assert!(agree && actions.len() == expected.len(), "{hosts}: {actions:?}");
        }
    }

    #[test]
    fn hold_replaces_the_action_for_its_host() {
        let holds = vec![Hold { host: Some("h2".into()), ..Hold::default() }];
        let actions = texts(&ServiceStatus { holds, ..service("in silent-in") });
        assert!(actions.is_empty(), "{actions:?}");
    }
}
