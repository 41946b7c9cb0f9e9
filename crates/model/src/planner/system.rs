//! Plans system changes around the hosts' services and the cluster's voters.
//!
//! Guarantee (P17): no system change is granted that would take the voters' majority.
//!
//! Limit: with fewer than three voters, every change of a voter takes the majority, so the rule
//! does not apply.

use std::{collections::BTreeSet, time::Duration};

use super::{HoldReason, ServicePlanner, budget::CapacityBudget, hold::SystemWait};
use crate::{
    HostId, Release, ServiceName,
    fleet::{Availability, Halt, HostService, PartState, PhaseKind, Rollout, RolloutPhase, Step},
    system::Verdict,
};

impl ServicePlanner<'_> {
    pub(super) fn changes_system(&self, host: &HostId) -> bool {
        self.index.changing_system.contains(host)
    }

    /// For `@system`: whether one of the host's services is unavailable. Such a host uses up the
    /// budget that a healthy canary would need.
    pub(super) fn has_unavailable_service(&self, host: &HostId) -> bool {
        let record = if self.name.is_system() { self.fleet.hosts.get(host) } else { None };
        record.into_iter().flat_map(|record| record.services.values()).any(|host_service| {
            host_service.counts_toward_capacity()
                && host_service.change.is_none()
                && host_service.availability == Availability::Out
        })
    }

    /// Whether a service may act on the host. Records a hold if the host's system is changing.
    pub(super) fn is_free_of_system(&mut self, rollout: Option<&Rollout>, host: &HostId) -> bool {
        let is_free = self.name.is_system() || !self.changes_system(host);
        if !is_free {
            self.hold(rollout, HoldReason::System { wait: SystemWait::Changing(host.clone()) });
        }
        is_free
    }

    /// Whether a service must wait for a new host to install the last completed system. If the host
    /// cannot install it, the service starts anyway.
    pub(super) fn awaits_system(&mut self, host: &HostId, host_service: &HostService) -> bool {
        let Some((system, record)) =
            self.fleet.services.get(&ServiceName::system()).zip(self.fleet.hosts.get(host))
        else {
            return false;
        };
        let Some((wanted, host_system)) = system.last_completed().zip(record.system()) else {
            return false;
        };
        let is_new = !self.name.is_system() && !host_service.counted && !host_system.counted;
        let can_install = host_system.excluded.is_none()
            && host_system.failed.is_none()
            && !host_system.staging_errors.contains_key(&wanted.id)
            && system.active().is_none_or(|active| !active.has_host(host))
            && self.check_host_slot(host).is_ok();
        if is_new && can_install {
            self.hold(None, HoldReason::System { wait: SystemWait::SystemFirst(host.clone()) });
        }
        is_new && can_install
    }

    /// For `@system`: whether the services' capacity and the quorum allow taking the host down now.
    /// Otherwise records a hold.
    pub(super) fn may_take_host_down(
        &mut self,
        rollout: Option<&Rollout>,
        host: &HostId,
        host_service: &HostService,
    ) -> bool {
        let to = rollout.map_or(self.service.last_completed(), |rollout| rollout.target.as_ref());
        if !self.name.is_system()
            || host_service.keeps_system(to, rollout.is_some_and(Rollout::is_rollback))
        {
            return true;
        }
        // Grant at most once per plan, because the checks do not see earlier steps. The grant
        // triggers the next plan.
        if self.steps.iter().any(|step| matches!(step, Step::Grant { .. } | Step::Converge { .. }))
        {
            return false;
        }
        self.check_host_slot(host)
            .map_err(|wait| self.hold(rollout, HoldReason::System { wait }))
            .is_ok()
    }

    pub(super) fn check_host_slot(&self, host: &HostId) -> Result<(), SystemWait> {
        let declared = self.fleet.hosts.get(host).into_iter().flat_map(|record| &record.services);
        for (name, host_service) in declared.filter(|(name, _)| !name.is_system()) {
            let Some(service) = self.fleet.services.get(name) else { continue };
            let rolls = service.active().is_some_and(|active| {
                active.has_host(host)
                    && active.paused.is_none()
                    && matches!(active.phase, RolloutPhase::Migrating | RolloutPhase::Rolling)
                    // A gate can hold a rollout for days, and that must not block a system
                    // rollback.
                    && !self.is_held_at_gate(active)
            });
            let stops = service.stopped().is_some() && host_service.awaits_stop();
            if rolls
                || stops
                || host_service.is_busy(host, service)
                || host_service.awaits_drain(service)
            {
                return Err(SystemWait::ServicesFirst(name.clone()));
            }
            let unverified = self.sightings.unverified.get(name);
            let budget = CapacityBudget::new(self.index.members(name), service, unverified);
            if host_service.change.is_none()
                && budget.check(host, host_service, budget.limit).is_err()
            {
                let out: Vec<HostId> =
                    budget.unavailable.into_iter().map(|(host, _)| host).collect();
                return Err(match out.iter().find(|other| self.changes_system(other)) {
                    Some(other) => SystemWait::Changing(other.clone()),
                    None => SystemWait::ServiceCapacity { service: name.clone(), out },
                });
            }
        }
        self.check_voters(host)
    }

    /// P17: changes one voter at a time, and only if the other reachable voters are a majority.
    /// With fewer than three voters that is impossible, so the majority is not required.
    fn check_voters(&self, host: &HostId) -> Result<(), SystemWait> {
        let voters = self.sightings.voters();
        if !voters.contains(host) {
            // A host needs a leader to confirm its new system. With fewer than three voters, there
            // is no leader while a voter changes its own system.
            let needed = voters.iter().find(|voter| voters.len() < 3 && self.changes_system(voter));
            return needed.map_or(Ok(()), |voter| Err(SystemWait::Changing(voter.clone())));
        }
        let mut changing =
            self.fleet.present().map(|(other, _)| other).filter(|other| self.changes_system(other));
        let is_included = |other: &HostId| {
            self.fleet.hosts[other].system().is_some_and(|system| system.excluded.is_none())
        };
        if let Some(other) = changing
            .find(|other| is_included(other) && (voters.len() < 3 || voters.contains(*other)))
        {
            return Err(SystemWait::Changing(other.clone()));
        }
        let is_reachable = |other: &&HostId| {
            *other != host
                && self.sightings.has_reported(other)
                && !self.is_silent(other)
                && !self.changes_system(other)
        };
        if voters.len() < 3 || voters.len() < 2 * voters.iter().filter(is_reachable).count() {
            Ok(())
        } else {
            Err(SystemWait::VoterNeeded(host.clone()))
        }
    }

    /// The time until a host that fell silent during its system change counts as lost.
    pub(super) fn time_until_lost(
        &self,
        host: &HostId,
        host_service: &HostService,
    ) -> Option<Duration> {
        host_service
            .change
            .as_ref()
            .filter(|change| change.phase != PhaseKind::Granted && self.is_silent(host))?;
        Some(
            host_service
                .system
                .as_ref()?
                .silence_limit
                .saturating_sub(self.sightings.since_last_report(host, self.now)),
        )
    }

    /// P18: halts the rollout if a host has not come back from its trial. Returns whether it did.
    pub(super) fn halt_if_lost(&mut self, rollout: &Rollout) -> bool {
        if !self.name.is_system() || rollout.is_undo() {
            return false;
        }
        let is_lost = |(host, host_service): &(&HostId, &HostService)| {
            rollout.has_host(host)
                && self.time_until_lost(host, host_service) == Some(Duration::ZERO)
        };
        let Some((host, _)) = self.members().find(is_lost) else { return false };
        let reason =
            "it has not come back from its trial; reset the machine, or check its console".into();
        self.steps.push(Step::Halt {
            rollout: rollout.id,
            why: Halt::Trial { host: host.clone(), reason },
        });
        true
    }

    /// Halts the rollout if a host refuses the system after staging. A rollback fails on that host
    /// instead. Returns whether a host refused.
    pub(super) fn halt_if_refused(&mut self, rollout: &Rollout) -> bool {
        let Some(target) = rollout.target.as_ref().filter(|_| self.name.is_system()) else {
            return false;
        };
        for (host, _) in rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending) {
            if let Some(Verdict::Refused(reason)) =
                self.host_service(host).and_then(|host_service| host_service.verdict(target))
            {
                let why = Halt::Trial {
                    host: host.clone(),
                    reason: format!("it refuses this system: {reason}"),
                };
                self.steps.push(Step::Halt { rollout: rollout.id, why });
                return true;
            }
        }
        false
    }

    /// The reason to halt if one of `hosts` refuses the system, or if the release is an index of
    /// several systems that has no entry for any of the hosts.
    pub(super) fn wrong_system(&self, hosts: &[&HostId], target: &Release) -> Option<Halt> {
        let verdict = |host: &HostId| self.host_service(host)?.verdict(target);
        let names_none = hosts.iter().all(|host| verdict(host) == Some(&Verdict::Unnamed));
        hosts.iter().find_map(|host| {
            let reason = match verdict(host)? {
                Verdict::Refused(reason) => reason.clone(),
                _ if names_none => "the index has no entry for the system.name of any host".into(),
                _ => return None,
            };
            Some(Halt::WrongSystem { host: (*host).clone(), reason })
        })
    }

    /// Finds the first system that no host has run successfully yet, and returns those of `hosts`
    /// that would get it. A release can be an index of several systems, and each of them needs
    /// its own canary.
    pub(super) fn system_canaries<'h>(
        &self,
        rollout: &Rollout,
        hosts: &[&'h HostId],
    ) -> Option<Vec<&'h HostId>> {
        let target =
            rollout.target.as_ref().filter(|_| self.name.is_system() && rollout.has_canary())?;
        let system = |host: &HostId| match self.host_service(host)?.verdict(target)? {
            Verdict::Ready { system } => Some(system),
            _ => None,
        };
        let changed = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Changed);
        let proven: BTreeSet<&String> = changed.filter_map(|(host, _)| system(host)).collect();
        let unproven =
            hosts.iter().filter_map(|host| system(host)).find(|path| !proven.contains(path))?;
        Some(hosts.iter().copied().filter(|host| system(host) == Some(unproven)).collect())
    }
}
