//! Chooses the services that get the settings for fast rollouts.

use std::collections::BTreeSet;

use api::Failure;
use model::{Policy, ServiceName, fleet::since};

use super::{Edit, Planner};
use crate::inspect::facts::version_number;

/// Whether an agent with this `--version` knows `beside_fallback` and `after_canary`.
pub(crate) fn supports_fast_rollouts(version: &str) -> bool {
    version_number(version).is_none_or(|number| number >= [0, 5, 0])
}

impl Planner {
    /// Whether the fleet is at level 5, or will be once it has formed.
    pub(super) fn has_level_5(&self) -> bool {
        let mut versions = self.hosts.iter().filter_map(|host| host.facts.version.as_deref());
        let level_suffices = !self.local.formed || self.status.fleet_level >= since::FAST_ROLLOUTS;
        level_suffices && versions.all(supports_fast_rollouts) && !self.findings.has_old_programs
    }

    pub(super) fn is_fast_requested(&self, service: &ServiceName) -> bool {
        self.args.fast && self.args.service.contains(service)
    }

    pub(super) fn is_new_site(&self, service: &ServiceName) -> bool {
        self.stored().services.get(service).is_none_or(|it| it.ports.is_none())
    }

    /// New sites, new workers, and the services of `--fast`.
    pub(super) fn fast_services(&self, plans: &[Edit]) -> Result<BTreeSet<ServiceName>, Failure> {
        let services = || plans.iter().flat_map(|plan| &plan.settings.services);
        let refuse = |text: String, next| Err(Failure::rejected(text, next));
        if self.args.fast {
            if !self.has_level_5() {
                return refuse(
                    "--fast needs fleet level 5".into(),
                    "upgrade the agents: `deployinator hosts upgrade`",
                );
            }
            if let Some(unknown) =
                self.args.service.iter().find(|name| services().all(|(known, _)| known != *name))
            {
                return refuse(
                    format!("no host runs {unknown}"),
                    "list the services: `deployinator hosts list`",
                );
            }
        }

        let requested = self.args.service.iter().filter(|name| self.is_fast_requested(name));
        Ok(requested.cloned().chain(self.new_services(plans)).collect())
    }

    /// The new sites and workers that have no policy of their own.
    pub(super) fn new_services(&self, plans: &[Edit]) -> BTreeSet<ServiceName> {
        if !self.has_level_5() {
            return BTreeSet::new();
        }

        let services = plans.iter().flat_map(|plan| &plan.settings.services);
        let new = services.filter(|(name, service)| {
            let gets_site = self.request(name).is_some_and(|it| !it.fronts.is_empty());
            let has_own_policy = self
                .status
                .service(name.as_str())
                .is_some_and(|it| it.effective_policy() != Policy::default().into());
            let is_known = self.status.service(name.as_str()).is_some()
                || self.stored().services.get(name).is_some_and(|it| !it.is_removed());
            (gets_site && self.is_new_site(name) && !has_own_policy)
                || (!is_known && service.port().is_none())
        });
        new.map(|(name, _)| name.clone()).collect()
    }
}
