//! Starts and ends the items of a scenario.

use std::collections::BTreeSet;

use model::{fleet::Request, host::Exit};

use super::{ProcessState, SimEvent, World, agents::Disk};
use crate::{
    HostIndex, ServiceIndex,
    coverage::Group,
    scenario::{ARMED_FOR_MS, Item, Work, disruption_label, item_label},
};

/// The time that a service gets to serve again after a reboot or a lost keeper record. It exceeds the start time plus
/// all retry delays.
pub(super) const RECOVERY_LIMIT_MS: u64 = 60_000;

impl World {
    pub(super) fn begin_item(&mut self, number: usize) {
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
    pub(super) fn trigger_fault(&mut self, host: HostIndex, service: ServiceIndex, work: Work) {
        let now = self.at;
        self.armed.retain(|(_, until)| now < *until);
        let matching_fault = |number: usize| match self.scenario.items[number].1 {
            Item::During { work: of, service: at, after, disruption } if of == work && at == service => {
                Some((number, after, disruption))
            }
            _ => None,
        };
        let Some((number, after, disruption)) =
            self.armed.iter().find_map(|(number, _)| matching_fault(*number))
        else {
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
            Item::Terminated { host, reported_after } => {
                self.terminate_host(host, false, Some(reported_after.ms()));
            }
            Item::Rebuilt { host, removed, .. } if self.may_lose(host) => {
                self.cut_power(host);
                self.hosts[host].rebuilt.get_or_insert(removed.ms());
            }
            Item::Vanished { host } => self.terminate_host(host, true, None),
            Item::AgentDies { host, down } => {
                self.kill_agent(host);
                self.schedule(down.ms(), SimEvent::Start { host });
            }
            Item::AgentDiesAt { host, effects, down } => {
                self.hosts[host].planned_crash = Some((effects, down.ms()));
            }
            Item::KeeperDies { service, host } => {
                let instance = self.pick_instance(host, service);
                self.keeper_mut(instance).adopted = true;
            }
            Item::RecordLost { service, host } => {
                let instance = self.pick_instance(host, service);
                self.lose_record(instance);
            }
            Item::PowerLost { host, .. } => self.cut_power(host),
            Item::AgentFrozen { host, .. } => self.hosts[host].frozen += 1,
            Item::HostFrozen { host, .. } => {
                self.hosts[host].frozen += 1;
                self.hosts[host].stopped += 1;
                self.record_host_failure(host);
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
            Item::StoreLoses { service, host } => self.drop_unused_releases(service, host),
            Item::StoreCorrupted { service, host } => {
                let disk = &mut self.hosts[host].disks[service];
                disk.corrupted = disk.staged.clone();
            }
            Item::Killed { service, host } => {
                let instance = self.pick_instance(host, service);
                if let Some(process) = self.keeper(instance).process() {
                    let pid = process.pid;
                    let release = process.release.clone();
                    self.killed.insert((service, release));
                    self.exit_unexpectedly(instance, pid, Exit::Signal(9));
                }
            }
            Item::LeaderChange { unaware } => {
                let candidates: Vec<HostIndex> =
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

    pub(super) fn end_item(&mut self, number: usize) {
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
                let instance = self.pick_instance(host, service);
                self.drop_target(instance);
            }
            _ => (),
        }
    }

    fn drop_unused_releases(&mut self, service: ServiceIndex, host: HostIndex) {
        let node = &mut self.hosts[host];
        let kept: BTreeSet<_> = node.keepers[service]
            .iter()
            .filter_map(|keeper| Some(keeper.process()?.release.clone()))
            .collect();
        node.disks[service].corrupted.retain(|release| kept.contains(release));
        node.disks[service].staged = kept;
    }

    fn schedule_health_checks(&mut self, host: HostIndex) {
        for instance in self.host_instances(host) {
            self.schedule_health_check(instance);
        }
    }

    pub(super) fn cut_power(&mut self, host: HostIndex) {
        self.kill_agent(host);
        if !self.hosts[host].power {
            return;
        }
        self.hosts[host].power = false;
        self.kill_jobs(host);
        self.record_host_failure(host);
        for instance in self.host_instances(host) {
            let keeper = self.keeper_mut(instance);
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
            self.end_migration(instance, Exit::Unknown, false);
            self.check_traffic(instance);
        }
        self.schedule_health_checks(host);
    }

    fn restore_power(&mut self, host: HostIndex) {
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

    fn record_host_failure(&mut self, host: HostIndex) {
        for instance in self.host_instances(host) {
            self.record_service_failure(instance);
        }
    }

    /// Replaces the host by an empty machine with the same name.
    fn rebuild_host(&mut self, host: HostIndex) {
        let node = &mut self.hosts[host];
        node.state = format!("{}, built anew", node.state);
        node.disks.fill(Disk::default());
        for (keeper, ever_staged) in node.keepers.iter_mut().zip(&mut node.ever_staged) {
            *keeper = keeper.each_ref().map(super::Keeper::blank);
            ever_staged.clear();
        }
        self.trace(|| format!("h{host} is rebuilt"));
        self.check_invariants(|invariants, _| {
            invariants.migrate_once.forget_host(host);
            Ok(())
        });
    }

    fn unfreeze(&mut self, host: HostIndex, whole: bool) {
        let node = &mut self.hosts[host];
        node.frozen -= 1;
        node.stopped -= u32::from(whole);
        if node.frozen == 0 {
            self.thaw(host);
        }
        for instance in self.host_instances(host) {
            self.check_traffic(instance);
        }
        self.schedule_health_checks(host);
    }

    /// Whether the host still has its disk, and a majority of the voters' disks would remain without it.
    fn may_lose(&self, host: HostIndex) -> bool {
        let has_disk = |host: HostIndex| !self.hosts[host].terminated && self.hosts[host].rebuilt.is_none();
        let voters = self.voters();
        let left = voters.iter().filter(|voter| **voter != host && has_disk(**voter)).count();
        has_disk(host) && voters.len() < 2 * left
    }

    /// Terminates a host permanently, unless it is the last one or is needed for a majority.
    fn terminate_host(&mut self, host: HostIndex, removed: bool, reported_after: Option<u64>) {
        if !self.may_lose(host) {
            return;
        }
        self.cut_power(host);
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
            let node = &mut self.hosts[host];
            node.disk_full = 0;
            node.store_empty = 0;
            node.store_slow = 0;
            node.lag_ms = 0;
            node.frozen = 0;
            node.stopped = 0;
            node.planned_crash = None;
            node.behind = None;
            node.probe_faults.fill(0);
            let was_misconfigured = node.config_errors.iter().any(|count| *count > 0);
            node.config_errors.fill(0);
            self.restore_power(host);
            if was_misconfigured {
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
    pub(super) fn check_serving(&mut self, host: HostIndex, boot: u64) {
        let node = &self.hosts[host];
        if self.at < node.disturbed + RECOVERY_LIMIT_MS {
            return self.schedule(RECOVERY_LIMIT_MS, SimEvent::CheckServing { host, boot });
        }
        if node.boots != boot || !node.power || node.agent.is_none() || node.frozen != 0 || node.disk_full > 0
        {
            return;
        }
        self.check_invariants(|invariants, world| invariants.check_serving_after_boot(world, host));
    }
}
