//! Promise P4 (order): the shortest soak that each change may have, by the manual's rules.

use std::{collections::BTreeMap, time::Duration};

use model::{
    Fence, Release,
    fleet::{Request, Rollout, Service, UpgradeLock},
    policy::AfterCanary,
};

use super::AppliedEntry;
use crate::{
    HostIndex, ServiceIndex,
    coverage::Exception,
    world::{Instance, World},
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum SoakExemption {
    PastCanary,
    Together,
    Urgent,
}

#[derive(Default)]
pub(crate) struct Soaks(BTreeMap<(ServiceIndex, HostIndex, Fence), SoakExemption>);

impl Soaks {
    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        for (name, service) in &applied.after.services {
            for (host, host_service) in applied.after.hosts_declaring(name) {
                let Some(change) = &host_service.change else { continue };
                let Some((number, host)) = world.service_number(name).zip(world.host_number(host))
                else {
                    continue;
                };
                let key = (number, host, change.fence);
                if service.active().is_some_and(|active| is_urgent(world, active)) {
                    self.0.insert(key, SoakExemption::Urgent);
                } else if applied.new_change(host_service).is_some()
                    && is_past_canary(service, change)
                {
                    self.0.insert(
                        key,
                        if change.order.replaces() {
                            SoakExemption::PastCanary
                        } else {
                            SoakExemption::Together
                        },
                    );
                }
            }
        }
    }

    pub(crate) fn required(
        &self,
        world: &World,
        instance: Instance,
        fence: Fence,
        policy_soak: Duration,
        release: &Release,
    ) -> Duration {
        let Some(&exemption) = self.0.get(&(instance.service, instance.host, fence)) else {
            return policy_soak.max(release.soak(&world.services[instance.service]));
        };
        let is_skipped = !world.scenario.service(instance.service).has_target_group
            && (world.exempts(Exception::SoakTogether, exemption == SoakExemption::Together)
                || world.exempts(Exception::UrgentSoak, exemption == SoakExemption::Urgent));
        if is_skipped { Duration::ZERO } else { policy_soak }
    }

    /// Whether the host has a later grant that skips the soak, because its rollback is urgent.
    pub(crate) fn has_urgent_successor(
        &self,
        world: &World,
        instance: Instance,
        fence: Fence,
    ) -> bool {
        !world.scenario.service(instance.service).has_target_group
            && self.0.iter().any(|(&(service, host, granted), &exemption)| {
                (service, host) == (instance.service, instance.host)
                    && granted > fence
                    && exemption == SoakExemption::Urgent
            })
    }
}

/// Whether `after_canary = "together"` applies to a change that has just been granted.
pub(super) fn is_past_canary(service: &Service, change: &UpgradeLock) -> bool {
    let rollout = change.purpose.rollout().and_then(|id| service.rollouts().get(&id));
    service.policy.after_canary == AfterCanary::Together
        && rollout.is_none_or(|it| it.is_rollback() || (it.waves > 1 && it.is_proven()))
}

pub(super) fn is_urgent(world: &World, rollout: &Rollout) -> bool {
    rollout.urgent
        && rollout.is_rollback()
        && world
            .was_requested(|request| matches!(request, Request::Revert(revert) if revert.urgent))
}
