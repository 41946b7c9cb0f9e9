//! Starts and ends the items of a scenario.

use std::collections::BTreeSet;

use model::{fleet::Request, host::Exit};

use super::{ProcessState, SimEvent, World, agents::Disk};
use crate::{
    HostIndex, ServiceIndex,
    coverage::Group,
    scenario::{ARMED_FOR_MS, Item, Work, disruption_label, item_label},
};

/// The time that a service gets to serve again after a reboot or a lost keeper record. It exceeds
/// the start time plus all retry delays.
pub(super) const RECOVERY_LIMIT_MS: u64 = 60_000;

impl World {
    pub(super) fn begin_item(&mut self, number: usize) {
        let item = self.item(number);
        self.coverage.hit(Group::Item, item_label(&item));
        let shown_number = self.scenario.item_number(number);
        self.trace(|| format!("({shown_number}) {}: {item:?}", item_label(&item)));
        if matches!(item, Item::During { .. }) {
            return self.armed_faults.push((number, self.at + ARMED_FOR_MS));
        }
        let duration = item.duration_ms();
        if duration > 0 {
            self.schedule(duration, SimEvent::ItemEnds(number));
        }
        match item {
            Item::Push { service, release } => self.push(service, release),
            Item::Deploy { services, release, downtime } => {
                self.deploy(&services, release, downtime);
            }
            Item::Contract { service } => self.send_request(service, Request::Contract),
            Item::Restore { service } => self.restore(service),
            Item::PushAgain { service } => self.push_again(service),
            Item::Rollback { service } => self.send_request(service, Request::Rollback),
            Item::Race { service, abort } => self.race(service, abort),
            Item::Channel { service, release } => self.read_channel(service, release),
            Item::Stop { service } => self.send_request(service, Request::Stop),
            Item::Start { service } => self.send_request(service, Request::Start),
            Item::DrainHost { host } => self.drain_host(host),
            Item::Restart { service } => self.send_request(service, Request::Restart),
            Item::Secrets { services, stage, wrong } => self.set_secret(&services, stage, wrong),
            Item::UnsetSecret { service, stage } => self.unset_secret(service, stage),
            Item::GrantSecrets { service, host, revoke } => {
                self.grant_secrets(service, host, revoke);
            }
            Item::UrgentRollback { service } => {
                let partners =
                    self.scenario.sharing_database(service).filter(|other| *other != service);
                let also = partners.map(|other| self.services[other].clone()).collect();
                self.send_request(
                    service,
                    Request::Revert(model::fleet::Revert {
                        also,
                        urgent: true,
                        ..Default::default()
                    }),
                );
            }
            Item::RollBackWithSecrets { service } => self.roll_back_with_secrets(service),
            Item::Pause { service } => self.send_request(service, Request::Pause),
            Item::Resume { service } => self.send_request(service, Request::Resume),
            Item::Abort { service, leave } => self.send_request(service, Request::Abort { leave }),
            Item::SetPolicy { service, policy } => {
                let policy = self.scenario.service(service).policies[policy].clone();
                self.send_request(service, Request::SetPolicy { policy });
            }
            Item::BreakSlot { service, host } => {
                self.break_slot(service, host);
            }
            Item::BreakMigrationLock { service, again } => {
                self.break_migration_lock(service, again);
            }
            Item::Exclude { service, host } => {
                let host = self.hosts[host].name.clone();
                self.send_request(service, Request::Exclude { host });
            }
            Item::Include { service, host } => {
                let host = self.hosts[host].name.clone();
                self.send_request(service, Request::Include { host });
            }
            Item::Drain { service, host } => {
                let host = self.hosts[host].name.clone();
                self.send_request(service, Request::Drain { host });
            }
            Item::Admit { service, host } => {
                let host = self.hosts[host].name.clone();
                self.send_request(service, Request::Admit { host });
            }
            Item::Resolve { service, verdict } => self.resolve(service, verdict),
            Item::Unquarantine { service } => self.unquarantine(service),
            Item::Incident(incident) => self.incident(incident),
            Item::Outage { outage, length } => self.begin_outage(outage, length),
            Item::DrainDataHost { service } => self.drain_data_host(service),
            Item::MoveData { service, to } => self.move_data(service, to),
            Item::Job(event) => self.on_job_event(event),
            Item::Recovery(event) => self.on_recovery_event(event),
            Item::Gates { action, seed } => self.apply_gate_action(action, seed),
            other => self.inject_fault(&other),
        }
    }

    /// Triggers a fault that was waiting for a host to begin this work.
    pub(super) fn trigger_fault(&mut self, host: HostIndex, service: ServiceIndex, work: Work) {
        let now = self.at;
        self.armed_faults.retain(|(_, until)| now < *until);
        let matching_fault = |number: usize| match self.scenario.items[number].1 {
            Item::During { work: trigger, service: target, after, disruption }
                if trigger == work && target == service =>
            {
                Some((number, after, disruption))
            }
            _ => None,
        };
        let Some((number, after, disruption)) =
            self.armed_faults.iter().find_map(|(number, _)| matching_fault(*number))
        else {
            return;
        };
        self.armed_faults.retain(|(other, _)| *other != number);
        self.coverage.hit(Group::Disruption, disruption_label(&disruption));
        self.scenario.items[number].1 = disruption.to_item(work, service, host);
        self.schedule(after.ms(), SimEvent::Item(number));
    }

    fn inject_fault(&mut self, item: &Item) {
        match *item {
            Item::Join => self.add_host(),
            Item::Remove { host } => self.terminate_host(host, true, Some(1000)),
            Item::Terminated { host, reported_after } => {
                self.terminate_host(host, false, Some(reported_after.ms()));
            }
            Item::Rebuilt { host, removed, .. } if self.can_lose_host(host) => {
                self.cut_power(host);
                self.hosts[host].removal_delay.get_or_insert(removed.ms());
            }
            Item::Vanished { host } => self.terminate_host(host, true, None),
            Item::AgentDies { host, down } => {
                self.kill_agent(host);
                self.schedule(down.ms(), SimEvent::StartAgent { host });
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
            Item::AgentFrozen { host, .. } => self.hosts[host].agent_stalls += 1,
            Item::HostFrozen { host, .. } => {
                self.hosts[host].agent_stalls += 1;
                self.hosts[host].host_stalls += 1;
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
                self.hosts[host].stale_view = Some(self.fleet.clone());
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
                    self.make_leader(host, unaware.ms());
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
        let shown_number = self.scenario.item_number(number);
        self.trace(|| format!("({shown_number}) ended: {}", item_label(&item)));
        match item {
            Item::PowerLost { host, .. } | Item::Rebuilt { host, .. } => self.restore_power(host),
            Item::AgentFrozen { host, .. } => self.end_stall(host, false),
            Item::HostFrozen { host, .. } => self.end_stall(host, true),
            Item::DiskFull { host, .. } => {
                self.hosts[host].disk_full -= 1;
                self.retry_checkpoints(host);
            }
            Item::StoreEmpty { host, .. } => self.hosts[host].store_empty -= 1,
            Item::StoreSlow { host, .. } => self.hosts[host].store_slow -= 1,
            Item::CannotProbe { service, host, .. } => self.hosts[host].probe_faults[service] -= 1,
            Item::Misconfigured { service, host, .. } => {
                self.hosts[host].config_errors[service] -= 1;
                self.restart_agent(host);
            }
            Item::Behind { host, .. } => self.hosts[host].stale_view = None,
            Item::Lagging { host, length } => self.hosts[host].lag_ms -= length.ms().min(20_000),
            _ => self.toggle_fault(&item, false),
        }
        self.elect_if_needed();
    }

    /// Turns a network or balancer fault on or off.
    fn toggle_fault(&mut self, item: &Item, on: bool) {
        let update_count =
            |count: &mut u32| *count = if on { *count + 1 } else { count.saturating_sub(1) };
        match *item {
            Item::CutOff { host, .. } => {
                self.network.drop_inbound(host, on);
                self.network.drop_outbound(host, on);
            }
            Item::InboundLost { host, .. } => self.network.drop_inbound(host, on),
            Item::OutboundLost { host, .. } => self.network.drop_outbound(host, on),
            Item::LinkDown { one, other, .. } => self.network.cut_link(one, other, on),
            Item::Split { side, .. } => self.network.split(side, on),
            Item::Throttled { service, .. } => update_count(&mut self.balancers[service].throttled),
            Item::Slow { service, .. } => update_count(&mut self.balancers[service].slow),
            Item::AnswersLost { service, .. } => {
                update_count(&mut self.balancers[service].answers_lost);
            }
            Item::Stale { service, by, .. } => {
                self.balancers[service].staleness_ms = if on { by.ms() } else { 0 }
            }
            Item::RegistersLate { service, by, .. } => {
                self.balancers[service].registration_delay_ms = if on { by.ms() } else { 0 };
            }
            Item::DrainsLong { service, drain, .. } => {
                self.balancers[service].drain_override_ms = on.then_some(drain.ms());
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
        let running: BTreeSet<_> = node.keepers[service]
            .iter()
            .filter_map(|keeper| Some(keeper.process()?.release.clone()))
            .collect();
        node.disks[service].corrupted.retain(|release| running.contains(release));
        node.disks[service].staged = running;
    }

    fn schedule_health_checks(&mut self, host: HostIndex) {
        for instance in self.host_instances(host) {
            self.schedule_health_check(instance);
        }
    }

    pub(super) fn cut_power(&mut self, host: HostIndex) {
        self.kill_agent(host);
        if !self.hosts[host].has_power {
            return;
        }
        self.hosts[host].has_power = false;
        self.kill_jobs(host);
        self.record_host_failure(host);
        for instance in self.host_instances(host) {
            let keeper = self.keeper_mut(instance);
            if let ProcessState::Running(process) = keeper.state.clone() {
                keeper.state = ProcessState::Exited {
                    release: process.release,
                    fence: process.fence,
                    exit: Exit::Unknown,
                    restarts: process.restarts,
                };
            }
            keeper.keep_running = false;
            keeper.waiting.clear();
            keeper.change_count += 1;
            self.end_migration(instance, Exit::Unknown, false);
            self.check_traffic(instance);
        }
        self.schedule_health_checks(host);
    }

    fn restore_power(&mut self, host: HostIndex) {
        if self.hosts[host].terminated || self.hosts[host].has_power {
            return;
        }
        self.hosts[host].has_power = true;
        if let Some(removed) = self.hosts[host].removal_delay.take() {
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
        node.checkpoints = Default::default();
        for (keeper, ever_staged) in node.keepers.iter_mut().zip(&mut node.ever_staged) {
            *keeper = keeper.each_ref().map(super::Keeper::without_record);
            ever_staged.clear();
        }
        self.trace(|| format!("h{host} is rebuilt"));
        self.check_invariants(|invariants, world| {
            invariants.migrate_once.forget_host(host);
            invariants.facts.on_deleted(host, 0..world.services.len());
            Ok(())
        });
    }

    fn end_stall(&mut self, host: HostIndex, is_whole_host: bool) {
        let node = &mut self.hosts[host];
        node.agent_stalls -= 1;
        node.host_stalls -= u32::from(is_whole_host);
        if node.agent_stalls == 0 {
            self.resume_agent(host);
        }
        for instance in self.host_instances(host) {
            self.check_traffic(instance);
        }
        self.schedule_health_checks(host);
    }

    /// Whether the host still has its disk, and a majority of the voters' disks would remain
    /// without it.
    fn can_lose_host(&self, host: HostIndex) -> bool {
        let voters = self.voters();
        let remaining =
            voters.iter().filter(|voter| **voter != host && self.has_disk(**voter)).count();
        self.has_disk(host) && voters.len() < 2 * remaining
    }

    /// Terminates a host permanently, unless it is the last one or is needed for a majority.
    fn terminate_host(&mut self, host: HostIndex, removed: bool, reported_after: Option<u64>) {
        if !self.can_lose_host(host) {
            return;
        }
        self.cut_power(host);
        self.hosts[host].terminated = true;
        self.hosts[host].removed = removed;
        if let Some(delay) = reported_after {
            self.schedule(delay, SimEvent::TerminationReported { host });
        }
    }

    /// Ends all faults.
    pub(super) fn end_faults(&mut self) {
        self.trace(|| "all faults end".to_owned());
        self.settling = true;
        self.armed_faults.clear();
        self.abandon_removal();
        self.settle_deadline = self.at + super::settling::SETTLE_LIMIT_MS;
        self.network.heal();
        for balancer in &mut self.balancers {
            balancer.throttled = 0;
            balancer.slow = 0;
            balancer.answers_lost = 0;
            balancer.staleness_ms = 0;
            balancer.registration_delay_ms = 0;
            balancer.drain_override_ms = None;
        }
        for host in 0..self.hosts.len() {
            let node = &mut self.hosts[host];
            node.disk_full = 0;
            node.store_empty = 0;
            node.store_slow = 0;
            node.lag_ms = 0;
            node.agent_stalls = 0;
            node.host_stalls = 0;
            node.planned_crash = None;
            node.stale_view = None;
            node.probe_faults.fill(0);
            let was_misconfigured = node.config_errors.iter().any(|count| *count > 0);
            node.config_errors.fill(0);
            self.restore_power(host);
            if was_misconfigured {
                self.restart_agent(host);
            }
            self.start_agent(host);
            self.resume_agent(host);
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
        if self.at < node.disturbed_at + RECOVERY_LIMIT_MS {
            return self.schedule(RECOVERY_LIMIT_MS, SimEvent::CheckServing { host, boot });
        }
        if node.boots != boot
            || !node.has_power
            || node.agent.is_none()
            || node.agent_stalls != 0
            || node.disk_full > 0
        {
            return;
        }
        self.check_invariants(|invariants, world| invariants.check_serving_after_boot(world, host));
    }
}
