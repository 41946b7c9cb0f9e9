//! Starts and ends the items of a scenario.

use std::collections::BTreeSet;

use model::{fleet::Request, host::Exit};

use super::{SimEvent, ProcessState, World, agents::Disk};
use crate::{
    HostNo, ServiceNo,
    coverage::Group,
    scenario::{ARMED_FOR_MS, Item, Work, disruption_label, item_label},
};

/// The time that a service gets to serve again after a reboot or a lost keeper record. It exceeds the start time plus
/// all retry delays.
pub(super) const RECOVERY_LIMIT_MS: u64 = 60_000;

impl World {
    pub(super) fn begin(&mut self, number: usize) {
        let item = self.item(number);
        self.coverage.hit(Group::Item, item_label(&item));
        self.trace(|| format!("({number}) {}: {item:?}", item_label(&item)));
        if matches!(item, Item::During { .. }) {
            return self.armed.push((number, self.at + ARMED_FOR_MS));
        }
        let lasts = item.lasts();
        if lasts > 0 {
            self.schedule(lasts, SimEvent::ItemEnds(number));
        }
        match item {
            Item::Push { service, release } => self.push(service, release),
            Item::Deploy { services, release, downtime } => self.deploy(&services, release, downtime),
            Item::Contract { service } => self.ask(service, Request::Contract),
            Item::Restore { service } => self.restore(service),
            Item::PushAgain { service } => self.push_again(service),
            Item::Rollback { service } => self.ask(service, Request::Rollback),
            Item::Race { service, abort } => self.race(service, abort),
            Item::Channel { service, release } => self.read_channel(service, release),
            Item::Stop { service } => self.ask(service, Request::Stop),
            Item::Start { service } => self.ask(service, Request::Start),
            Item::DrainHost { host } => self.drain_host(host),
            Item::Restart { service } => self.ask(service, Request::Restart),
            Item::Secrets { services, stage, wrong } => self.set_secret(&services, stage, wrong),
            Item::UnsetSecret { service, stage } => self.unset_secret(service, stage),
            Item::GrantSecrets { service, host, revoke } => self.grant_secrets(service, host, revoke),
            Item::UrgentRollback { service } => {
                let partners = self.scenario.sharing(service).filter(|other| *other != service);
                let also = partners.map(|other| self.services[other].clone()).collect();
                self.ask(
                    service,
                    Request::Revert(model::fleet::Revert { also, urgent: true, ..Default::default() }),
                );
            }
            Item::RollBackWithSecrets { service } => self.roll_back_with_secrets(service),
            Item::Pause { service } => self.ask(service, Request::Pause),
            Item::Resume { service } => self.ask(service, Request::Resume),
            Item::Abort { service, leave } => self.ask(service, Request::Abort { leave }),
            Item::SetPolicy { service, policy } => {
                let policy = self.scenario.service(service).policies[policy].clone();
                self.ask(service, Request::SetPolicy { policy });
            }
            Item::BreakSlot { service, host } => {
                self.break_slot(service, host);
            }
            Item::BreakMigrationLock { service, again } => self.break_migration_lock(service, again),
            Item::Exclude { service, host } => {
                let host = self.hosts[host].name.clone();
                self.ask(service, Request::Exclude { host });
            }
            Item::Include { service, host } => {
                let host = self.hosts[host].name.clone();
                self.ask(service, Request::Include { host });
            }
            Item::Drain { service, host } => {
                let host = self.hosts[host].name.clone();
                self.ask(service, Request::Drain { host });
            }
            Item::Admit { service, host } => {
                let host = self.hosts[host].name.clone();
                self.ask(service, Request::Admit { host });
            }
            Item::Resolve { service, verdict } => self.resolve(service, verdict),
            Item::Unquarantine { service } => self.unquarantine(service),
            Item::Incident(incident) => self.incident(incident),
            Item::Job(event) => self.on_job_event(event),
            Item::Gates { action, seed } => self.act_on_gates(action, seed),
            other => self.inject_fault(&other),
        }
    }

    /// Triggers a fault that was waiting for a host to begin this work.
    pub(super) fn trigger_fault(&mut self, host: HostNo, service: ServiceNo, work: Work) {
        let now = self.at;
        self.armed.retain(|(_, until)| now < *until);
        let waits = |number: usize| match self.scenario.items[number].1 {
            Item::During { work: of, service: at, after, disruption } if of == work && at == service => {
                Some((number, after, disruption))
            }
            _ => None,
        };
        let Some((number, after, disruption)) = self.armed.iter().find_map(|(number, _)| waits(*number)) else {
            return;
        };
        self.armed.retain(|(other, _)| *other != number);
        self.coverage.hit(Group::Disruption, disruption_label(&disruption));
        self.scenario.items[number].1 = disruption.of(work, service, host);
        self.schedule(after.ms(), SimEvent::Item(number));
    }

    fn inject_fault(&mut self, item: &Item) {
        match *item {
            Item::Join => self.add_host(),
            Item::Remove { host } => self.terminate_host(host, true, Some(1000)),
            Item::Terminated { host, reported_after } => self.terminate_host(host, false, Some(reported_after.ms())),
            Item::Rebuilt { host, removed, .. } if self.may_lose(host) => {
                self.power_lost(host);
                self.hosts[host].rebuilt.get_or_insert(removed.ms());
            }
            Item::Vanished { host } => self.terminate_host(host, true, None),
            Item::AgentDies { host, down } => {
                self.kill_agent(host);
                self.schedule(down.ms(), SimEvent::Start { host });
            }
            Item::AgentDiesAt { host, effects, down } => self.hosts[host].planned_crash = Some((effects, down.ms())),
            Item::KeeperDies { service, host } => {
                let spot = self.pick_instance(host, service);
                self.keeper_mut(spot).adopted = true;
            }
            Item::RecordLost { service, host } => {
                let spot = self.pick_instance(host, service);
                self.record_lost(spot);
            }
            Item::PowerLost { host, .. } => self.power_lost(host),
            Item::AgentFrozen { host, .. } => self.hosts[host].frozen += 1,
            Item::HostFrozen { host, .. } => {
                self.hosts[host].frozen += 1;
                self.hosts[host].stopped += 1;
                self.services_fail(host);
                self.schedule_health_checks(host);
            }
            Item::DiskFull { host, .. } => self.hosts[host].disk_full += 1,
            Item::StoreEmpty { host, .. } => self.hosts[host].store_empty += 1,
            Item::StoreSlow { host, .. } => self.hosts[host].store_slow += 1,
            Item::CannotProbe { service, host, .. } => self.hosts[host].probe_faults[service] += 1,
            Item::Misconfigured { service, host, .. } => {
                self.hosts[host].config_errors[service] += 1;
                self.restart_agent(host);
            }
            Item::Behind { host, restarts, .. } => {
                self.hosts[host].behind = Some(self.fleet.clone());
                self.schedule(restarts.ms(), SimEvent::RestartAgent { host });
            }
            Item::StoreLoses { service, host } => self.store_loses(service, host),
            Item::StoreCorrupted { service, host } => {
                let disk = &mut self.hosts[host].disks[service];
                disk.corrupted = disk.staged.clone();
            }
            Item::Killed { service, host } => {
                let spot = self.pick_instance(host, service);
                if let Some(process) = self.keeper(spot).process() {
                    let pid = process.pid;
                    let release = process.release.clone();
                    self.killed.insert((service, release));
                    self.exit_unexpectedly(spot, pid, Exit::Signal(9));
                }
            }
            Item::LeaderChange { unaware } => {
                let candidates: Vec<HostNo> =
                    self.voters().into_iter().filter(|voter| self.has_majority(*voter)).collect();
                if !candidates.is_empty() {
                    let host = *self.rng.pick(&candidates);
                    self.lead(host, unaware.ms());
                }
            }
            Item::Lagging { host, length } => self.hosts[host].lag_ms += length.ms().min(20_000),
            _ => self.toggle_fault(item, true),
        }
        self.elect_if_needed();
    }

    pub(super) fn end(&mut self, number: usize) {
        if self.settling {
            return;
        }
        let item = self.item(number);
        self.trace(|| format!("({number}) {} is over", item_label(&item)));
        match item {
            Item::PowerLost { host, .. } | Item::Rebuilt { host, .. } => self.restore_power(host),
            Item::AgentFrozen { host, .. } => self.unfreeze(host, false),
            Item::HostFrozen { host, .. } => self.unfreeze(host, true),
            Item::DiskFull { host, .. } => self.hosts[host].disk_full -= 1,
            Item::StoreEmpty { host, .. } => self.hosts[host].store_empty -= 1,
            Item::StoreSlow { host, .. } => self.hosts[host].store_slow -= 1,
            Item::CannotProbe { service, host, .. } => self.hosts[host].probe_faults[service] -= 1,
            Item::Misconfigured { service, host, .. } => {
                self.hosts[host].config_errors[service] -= 1;
                self.restart_agent(host);
            }
            Item::Behind { host, .. } => self.hosts[host].behind = None,
            Item::Lagging { host, length } => self.hosts[host].lag_ms -= length.ms().min(20_000),
            _ => self.toggle_fault(&item, false),
        }
        self.elect_if_needed();
    }

    /// Turns a network or balancer fault on or off.
    fn toggle_fault(&mut self, item: &Item, on: bool) {
        let step = |count: &mut u32| *count = if on { *count + 1 } else { count.saturating_sub(1) };
        match *item {
            Item::CutOff { host, .. } => {
                self.network.drop_inbound(host, on);
                self.network.drop_outbound(host, on);
            }
            Item::InboundLost { host, .. } => self.network.drop_inbound(host, on),
            Item::OutboundLost { host, .. } => self.network.drop_outbound(host, on),
            Item::LinkDown { one, other, .. } => self.network.cut_link(one, other, on),
            Item::Split { side, .. } => self.network.split(side, on),
            Item::Throttled { service, .. } => step(&mut self.balancers[service].throttled),
            Item::Slow { service, .. } => step(&mut self.balancers[service].slow),
            Item::AnswersLost { service, .. } => step(&mut self.balancers[service].answers_lost),
            Item::Stale { service, by, .. } => self.balancers[service].stale = if on { by.ms() } else { 0 },
            Item::RegistersLate { service, by, .. } => {
                self.balancers[service].registers_late = if on { by.ms() } else { 0 };
            }
            Item::DrainsLong { service, drain, .. } => {
                self.balancers[service].drains = on.then_some(drain.ms());
            }
            Item::LosesTarget { service, host } if on => {
                let spot = self.pick_instance(host, service);
                self.lose(spot);
            }
            _ => (),
        }
    }

    fn store_loses(&mut self, service: ServiceNo, host: HostNo) {
        let here = &mut self.hosts[host];
        let kept: BTreeSet<_> = here.keepers[service]
            .iter()
            .filter_map(|keeper| Some(keeper.process()?.release.clone()))
            .collect();
        here.disks[service].corrupted.retain(|release| kept.contains(release));
        here.disks[service].staged = kept;
    }

    fn schedule_health_checks(&mut self, host: HostNo) {
        for spot in self.spots(host) {
            self.schedule_health_check(spot);
        }
    }

    pub(super) fn power_lost(&mut self, host: HostNo) {
        self.kill_agent(host);
        if !self.hosts[host].power {
            return;
        }
        self.hosts[host].power = false;
        self.kill_jobs(host);
        self.services_fail(host);
        for spot in self.spots(host) {
            let keeper = self.keeper_mut(spot);
            if let ProcessState::Running(process) = keeper.runs.clone() {
                keeper.runs = ProcessState::Exited {
                    release: process.release,
                    fence: process.fence,
                    exit: Exit::Unknown,
                    restarts: process.restarts,
                };
            }
            keeper.keep = false;
            keeper.waiting.clear();
            keeper.change += 1;
            self.end_migration(spot, Exit::Unknown, false);
            self.check_traffic(spot);
        }
        self.schedule_health_checks(host);
    }

    fn restore_power(&mut self, host: HostNo) {
        if self.hosts[host].terminated || self.hosts[host].power {
            return;
        }
        self.hosts[host].power = true;
        if let Some(removed) = self.hosts[host].rebuilt.take() {
            self.rebuild_host(host);
            self.schedule(removed, SimEvent::RemovePredecessor { host });
        }
        self.hosts[host].boots += 1;
        let boot = self.hosts[host].boots;
        self.schedule(RECOVERY_LIMIT_MS, SimEvent::CheckServing { host, boot });
        self.start_agent(host);
    }

    fn services_fail(&mut self, host: HostNo) {
        for spot in self.spots(host) {
            self.service_fails(spot);
        }
    }

    /// Replaces the host by an empty machine with the same name.
    fn rebuild_host(&mut self, host: HostNo) {
        let here = &mut self.hosts[host];
        here.state = format!("{}, built anew", here.state);
        here.disks.fill(Disk::default());
        for (keeper, ever_staged) in here.keepers.iter_mut().zip(&mut here.ever_staged) {
            *keeper = keeper.each_ref().map(super::Keeper::blank);
            ever_staged.clear();
        }
        self.trace(|| format!("h{host} is rebuilt"));
        self.check_invariants(|invariants, _| {
            invariants.migrate_once.forget_host(host);
            Ok(())
        });
    }

    fn unfreeze(&mut self, host: HostNo, whole: bool) {
        let here = &mut self.hosts[host];
        here.frozen -= 1;
        here.stopped -= u32::from(whole);
        if here.frozen == 0 {
            self.thaw(host);
        }
        for spot in self.spots(host) {
            self.check_traffic(spot);
        }
        self.schedule_health_checks(host);
    }

    /// Whether the host still has its disk, and a majority of the voters' disks would remain without it.
    fn may_lose(&self, host: HostNo) -> bool {
        let here = |host: HostNo| !self.hosts[host].terminated && self.hosts[host].rebuilt.is_none();
        let voters = self.voters();
        let left = voters.iter().filter(|voter| **voter != host && here(**voter)).count();
        here(host) && voters.len() < 2 * left
    }

    /// Terminates a host permanently, unless it is the last one or is needed for a majority.
    fn terminate_host(&mut self, host: HostNo, removed: bool, reported_after: Option<u64>) {
        if !self.may_lose(host) {
            return;
        }
        self.power_lost(host);
        self.hosts[host].terminated = true;
        self.hosts[host].removed = removed;
        if let Some(delay) = reported_after {
            self.schedule(delay, SimEvent::Evidence { host });
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.trace(|| "all faults end".to_owned());
        self.settling = true;
        self.armed.clear();
        self.settles_until = self.at + super::settling::LIMIT;
        self.network.heal();
        for balancer in &mut self.balancers {
            balancer.throttled = 0;
            balancer.slow = 0;
            balancer.answers_lost = 0;
            balancer.stale = 0;
            balancer.registers_late = 0;
            balancer.drains = None;
        }
        for host in 0..self.hosts.len() {
            let here = &mut self.hosts[host];
            here.disk_full = 0;
            here.store_empty = 0;
            here.store_slow = 0;
            here.lag_ms = 0;
            here.frozen = 0;
            here.stopped = 0;
            here.planned_crash = None;
            here.behind = None;
            here.probe_faults.fill(0);
            let config_errors = here.config_errors.iter().any(|config_errors| *config_errors > 0);
            here.config_errors.fill(0);
            self.restore_power(host);
            if config_errors {
                self.restart_agent(host);
            }
            self.start_agent(host);
            self.thaw(host);
            self.schedule_health_checks(host);
        }
        self.schedule(1, SimEvent::Elect);
        if !self.scenario.has_advice {
            self.schedule(1000, SimEvent::OperatorRound);
        }
    }

    /// P8: after a reboot, the last soaked release serves again, even if nothing else is reachable.
    pub(super) fn must_serve(&mut self, host: HostNo, boot: u64) {
        let here = &self.hosts[host];
        if self.at < here.disturbed + RECOVERY_LIMIT_MS {
            return self.schedule(RECOVERY_LIMIT_MS, SimEvent::CheckServing { host, boot });
        }
        if here.boots != boot || !here.power || here.agent.is_none() || here.frozen != 0 || here.disk_full > 0 {
            return;
        }
        self.check_invariants(|invariants, world| invariants.serves_again(world, host));
    }
}
