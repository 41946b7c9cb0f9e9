//! When each setting of a service may change.

use config::{Balancer, Definition, PLACEMENT_KEYS};
use host::driver::DefinedChecks;
use model::{ServiceName, definition::DataMode, host::Ledger};

use super::{Keys, Version, changed};

/// The settings of a service that may change at a given moment. Each scope includes the preceding
/// ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// Settings that only the agent uses, such as the channel.
    Agent,
    /// Settings that only the next process sees.
    Launch,
    /// Health checks. They are not changed while the service runs normally, because the old process
    /// could fail the new probe.
    Checks,
    /// The address and balancer. The running process must be deregistered with the old values.
    Placement,
}

impl Scope {
    /// The scope of a key below `service.NAME`.
    pub(crate) fn of(key: &str) -> Self {
        match key.split('.').next().unwrap_or_default() {
            "after" | "after_limit" | "before_migrate" | "channel" | "run" | "signatures"
            | "sources" | "log_limit_bytes" | "readable_by" | "beside_fallback"
            | "first_policy" | "jobs" => Self::Agent,
            "probe" | "ready" => Self::Checks,
            "port" | "address" | "beside" | "instances" | "balancer" | "socket" => Self::Placement,
            _ => Self::Launch,
        }
    }

    /// The widest scope that may change now, or `None` in the middle of a rollout step.
    /// `is_starting` is set if the service's process is about to start.
    pub(crate) fn allowed_now(ledger: &Ledger, is_starting: bool) -> Option<Self> {
        match &ledger.change {
            _ if ledger.is_idle() => Some(Self::Placement),
            None => Some(Self::Launch),
            Some(change) if !is_starting => change.is_stuck().then_some(Self::Checks),
            Some(change)
                if change.order.replaces()
                    && change.batches.is_none()
                    && ledger.other().is_none() =>
            {
                Some(Self::Placement)
            }
            Some(_) => Some(Self::Checks),
        }
    }
}

/// The state of a service, as far as it decides which settings may change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UpdateContext<'a> {
    pub(crate) scope: Scope,
    /// The keys with which the running process was started.
    pub(crate) started_with: &'a Keys,
    /// Whether the wanted balancer settings come from a reload, rather than only from the files on
    /// disk.
    pub(crate) is_balancer_reloaded: bool,
}

/// Whether the balancer settings may change while the process runs. The kinds `check` and `program`
/// allow this, because a wrong check port or command blocks every rollout, so the fix must apply
/// without one. Other balancer kinds hold a registration that only a drain removes.
fn can_change_balancer_live(old: &config::Service, new: Option<&Balancer>, scope: Scope) -> bool {
    // Never switch kinds with `beside` (blue-green), where the old release may still be draining
    // after its change.
    let may_switch = scope == Scope::Launch && old.beside.is_none();
    match (old.balancer.as_ref(), new) {
        (Some(Balancer::Check(_)), Some(Balancer::Check(_)))
        | (Some(Balancer::Program(_)), Some(Balancer::Program(_))) => true,
        // `Check` to `Program` is not allowed: the responder would stop, and the target would not
        // be registered until the next change.
        (None | Some(Balancer::Program(_)), Some(Balancer::Check(_) | Balancer::Program(_)))
        | (Some(Balancer::Check(_) | Balancer::Program(_)), None) => may_switch,
        _ => false,
    }
}

/// The settings of one service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Table {
    pub(crate) settings: config::Service,
    /// The values as written, by key name below `service.NAME`.
    pub(crate) keys: Keys,
    pub(crate) checks: DefinedChecks,
}

impl Table {
    pub(crate) fn of(version: &Version, name: &ServiceName) -> Option<Self> {
        let prefix = format!("service.{name}.");
        let keys = version
            .keys
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?.into(), value.clone())));
        Some(Self {
            settings: version.settings.services.get(name)?.clone(),
            keys: keys.collect(),
            checks: DefinedChecks::default(),
        })
    }

    /// Applies the placement keys of a release's definition (`defined`), except those that the
    /// host's configuration sets. The definition's other keys are not stored here, because each
    /// process gets them from its own release.
    pub(crate) fn with_placement(mut self, defined: &Keys) -> Self {
        // P27: the host's file may have changed since the push was checked.
        if self.settings.instances > 1 && DataMode::of(defined) == Some(DataMode::Exclusive) {
            self.settings.instances = 1;
            self.keys.remove("instances");
        }

        let mut defined = defined.clone();
        defined.retain(|key, _| {
            PLACEMENT_KEYS.contains(&key.as_str()) && !self.settings.host_keys.contains(key)
        });
        // The prestart check reports an invalid definition.
        if !defined.is_empty()
            && let Ok(definition) = Definition::from_keys(&defined, &self.settings.host_keys)
        {
            self.settings = self.settings.with_placement(&definition);
            self.keys.extend(defined);
        }
        self
    }

    /// Returns this table, updated with those settings of `wanted` that may change in this context.
    pub(crate) fn updated_from(&self, wanted: &Self, context: UpdateContext<'_>) -> Self {
        let UpdateContext { scope, started_with, is_balancer_reloaded } = context;
        let old = self.settings.clone();
        let mut new = wanted.settings.clone();
        let updates_balancer =
            is_balancer_reloaded && can_change_balancer_live(&old, new.balancer.as_ref(), scope);
        let required_scope = |key: &str| {
            if updates_balancer && key.starts_with("balancer") {
                Scope::Agent
            } else {
                Scope::of(key)
            }
        };
        if self.keys.get("address") == wanted.keys.get("address") {
            // This setting's default follows `agent.listen`, which changes only with a restart.
            new.address.set_ip(old.address.ip());
        }
        new.host_keys.retain(|key| required_scope(key) <= scope);
        new.host_keys
            .extend(old.host_keys.iter().filter(|key| scope < required_scope(key)).cloned());
        if scope < Scope::Checks {
            (new.probe, new.readiness) = (old.probe, old.readiness);
        }
        if scope < Scope::Placement {
            let is_pending = changed(&self.keys, &wanted.keys)
                .any(|key| required_scope(key) == Scope::Placement);
            // After an agent restart, the table already has the new values, and only the processes
            // have the old ones.
            let has_moved = changed(started_with, &wanted.keys)
                .any(|key| ["port", "address", "socket"].contains(&key));
            if is_pending || has_moved {
                // A new placement needs all instances stopped, so the next change stops them
                // together.
                new.instances_at_once = None;
            }
            (new.address, new.beside, new.instances) = (old.address, old.beside, old.instances);
            new.programs.holds_socket = old.programs.holds_socket;
            if !updates_balancer {
                new.balancer = old.balancer;
            }
        }
        let kept = self.keys.iter().filter(|(key, _)| scope < required_scope(key));
        let updated = wanted.keys.iter().filter(|(key, _)| required_scope(key) <= scope);
        let keys: Keys =
            kept.chain(updated).map(|(key, value)| (key.clone(), value.clone())).collect();
        if let Some(Balancer::Check(check)) = &mut new.balancer
            && !keys.contains_key("balancer.address")
        {
            // This setting's default follows the address in use, not a pending one.
            check.listen.set_ip(new.address.ip());
        }
        Self { settings: new, keys, checks: wanted.checks }
    }

    /// The keys of `on_disk` that are not yet in effect, given this table and the running process's
    /// `started_with`.
    pub(crate) fn pending(&self, started_with: &Keys, on_disk: &Self) -> Vec<String> {
        let launch_keys =
            changed(started_with, &on_disk.keys).filter(|key| Scope::of(key) == Scope::Launch);
        let mut keys: Vec<String> =
            changed(&self.keys, &on_disk.keys).chain(launch_keys).map(str::to_owned).collect();
        let is_host_key = |key: &String| {
            [self, on_disk].iter().any(|table| table.settings.host_keys.contains(key))
        };
        keys.retain(|key| is_host_key(key) || !PLACEMENT_KEYS.contains(&key.as_str()));
        keys.sort();
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests;
