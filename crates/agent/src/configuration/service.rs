//! When each setting of a service may change.

use config::Balancer;
use model::{ServiceName, host::Ledger};

use super::{Keys, Version, changed};

/// The settings of a service that may change at a given moment. Each scope includes the preceding ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// Settings that only the agent uses, such as the channel.
    Agent,
    /// Settings that only the next process sees.
    Launch,
    /// Health checks. The running process could fail a different probe.
    Checks,
    /// The address and balancer. The running process must be deregistered with the old values.
    Placement,
}

impl Scope {
    /// The scope of a key below `service.NAME`.
    pub(crate) fn of(key: &str) -> Self {
        match key.split('.').next().unwrap_or_default() {
            "after" | "after_limit" | "channel" | "signatures" | "sources" | "log_limit_bytes" => Self::Agent,
            "probe" | "ready" => Self::Checks,
            "port" | "address" | "beside" | "instances" | "balancer" | "socket" => Self::Placement,
            _ => Self::Launch,
        }
    }

    /// The scope that may change now, or `None` in the middle of a step. `starts` means that the process is about to start.
    pub(crate) fn at(ledger: &Ledger, starts: bool) -> Option<Self> {
        match &ledger.change {
            _ if ledger.is_idle() => Some(Self::Placement),
            None => Some(Self::Launch),
            Some(change) if !starts => change.is_stuck().then_some(Self::Checks),
            Some(change)
                if change.order.replaces() && change.batches.is_none() && ledger.other().is_none() =>
            {
                Some(Self::Placement)
            }
            Some(_) => Some(Self::Checks),
        }
    }
}

/// Whether the balancer may change under a running process, because no registration is left behind. A wrong check port or
/// command blocks every rollout, so its correction cannot wait for one.
fn is_adjustment(old: Option<&Balancer>, new: Option<&Balancer>) -> bool {
    matches!(
        (old, new),
        (None | Some(Balancer::Check(_)), Some(Balancer::Check(_)))
            | (Some(Balancer::Program(_)), Some(Balancer::Program(_)))
    )
}

/// The settings of one service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Table {
    pub(crate) settings: config::Service,
    /// The values as written, by key name below `service.NAME`.
    pub(crate) keys: Keys,
}

impl Table {
    pub(crate) fn of(version: &Version, name: &ServiceName) -> Option<Self> {
        let start = format!("service.{name}.");
        let keys = version
            .keys
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(&start)?.into(), value.clone())));
        Some(Self { settings: version.settings.services.get(name)?.clone(), keys: keys.collect() })
    }

    /// This table, with as much of `wanted` as the scope allows.
    pub(crate) fn towards(&self, wanted: &Self, scope: Scope) -> Self {
        let (old, mut new) = (self.settings.clone(), wanted.settings.clone());
        if self.keys.get("address") == wanted.keys.get("address") {
            // Its default follows `agent.listen`, which changes only with a restart.
            new.address.set_ip(old.address.ip());
        }
        if scope < Scope::Checks {
            (new.probe, new.readiness) = (old.probe, old.readiness);
        }
        if scope < Scope::Placement {
            if self.moves_to(wanted) {
                // The new placement applies only when all instances are stopped, so the next change stops them together.
                new.instances_at_once = None;
            }
            (new.address, new.beside, new.instances) = (old.address, old.beside, old.instances);
            new.programs.holds_socket = old.programs.holds_socket;
        }
        let is_adjusted = is_adjustment(old.balancer.as_ref(), new.balancer.as_ref());
        if scope < Scope::Placement && !is_adjusted {
            new.balancer = old.balancer;
        }
        let needed = |key: &str| {
            if is_adjusted && key.starts_with("balancer") { Scope::Agent } else { Scope::of(key) }
        };
        let kept = self.keys.iter().filter(|(key, _)| scope < needed(key));
        let taken = wanted.keys.iter().filter(|(key, _)| needed(key) <= scope);
        Self {
            settings: new,
            keys: kept.chain(taken).map(|(key, value)| (key.clone(), value.clone())).collect(),
        }
    }

    /// Whether `wanted` has another address, instance count or balancer.
    fn moves_to(&self, wanted: &Self) -> bool {
        changed(&self.keys, &wanted.keys).any(|key| Scope::of(key) == Scope::Placement)
    }

    /// The keys of `on_disk` that are not yet in effect, given this table and a process that was started with `started`.
    pub(crate) fn pending(&self, started: &Keys, on_disk: &Self) -> Vec<String> {
        let of_process = changed(started, &on_disk.keys).filter(|key| Scope::of(key) == Scope::Launch);
        let mut keys: Vec<String> =
            changed(&self.keys, &on_disk.keys).chain(of_process).map(str::to_owned).collect();
        keys.sort();
        keys.dedup();
        keys
    }
}
