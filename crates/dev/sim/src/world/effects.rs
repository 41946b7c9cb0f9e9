//! Executes the effects of host machines.

use std::time::Duration;

use model::{
    Fence, Release,
    fleet::{Task, TaskStep},
    host::{
        Denied, Effect, Event, FaultKind, Observation, ObservedFault, ProbeError, TargetHealth,
        Ticket,
    },
};

use super::{Instance, ProcessState, SimEvent, World};
use crate::{
    HostIndex, ServiceIndex,
    scenario::{Defect, Work, ms},
};

/// The timeout of a balancer call.
const BALANCER_TIMEOUT_MS: u64 = 10_000;
const SLOW_BALANCER_MS: u64 = 6_000;
const SLOW_STORE_MS: u64 = 20_000;

/// Where a call comes from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    instance: Instance,
    run: u64,
}

impl World {
    pub(super) fn execute_effect(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        run: u64,
        effect: Effect,
    ) {
        let node = &self.hosts[host];
        let is_agent_dead = node.run_count != run || node.agent.is_none();
        // A dead agent's call arrives only if it had already been sent.
        if !node.has_power || is_agent_dead && self.rng.one_in(2) {
            return;
        }
        if node.host_stalls != 0 {
            return self
                .schedule(700, SimEvent::Call { host, service, run, effect: Box::new(effect) });
        }
        let (only, effect) = effect.by_instances();
        let (side, effect) = effect.by_side();
        let instance = Instance { host, service, side, index: 0 };
        let selected =
            |instance: &Instance| only.as_ref().is_none_or(|only| only.contains(&instance.index));
        let instances: &[Instance] = &self.instances(instance).filter(selected).collect::<Vec<_>>();
        let caller = Caller { instance, run };
        match effect {
            Effect::Observe { ticket } => {
                let result = Ok(self.observation(instance));
                self.answer(caller, 1, Event::Observed { ticket, result });
            }
            // Each host queries the balancer itself. Answers shared between hosts are not
            // simulated, because they stay valid no longer than a host's own answer.
            Effect::QueryTargetHealth { ticket, .. } => {
                self.query_target_health(caller, instances, ticket);
            }
            Effect::Leave { ticket, .. } => self.join_or_leave(caller, instances, ticket, false),
            Effect::Join { ticket } => self.join_or_leave(caller, instances, ticket, true),
            Effect::QueryStaged { ticket } => {
                let result = Ok(self.hosts[host].disks[service].staged.clone());
                self.answer(caller, 1, Event::StagedRead { ticket, result });
            }
            Effect::Stage { ticket, release, .. } => {
                let delay = if self.hosts[host].store_slow > 0 {
                    SLOW_STORE_MS
                } else {
                    self.call_latency()
                };
                let result = self.stage(host, service, &release);
                self.answer(caller, delay, Event::StageEnded { ticket, result });
            }
            Effect::Collect { ticket, keep } => {
                let result = Ok(self.collect(host, service, &keep));
                self.answer(caller, 1, Event::Collected { ticket, result });
            }
            Effect::PrestartCheck { ticket, releases, .. } => {
                let result = self.prestart_check(host, &releases);
                self.answer(caller, 1, Event::PrestartChecked { ticket, obstacles: result });
            }
            Effect::Stop { ticket, fence, grace, .. } => {
                self.stop(caller, instances, ticket, fence, ms(grace));
            }
            Effect::VerifyAndStart { ticket, fence, release } => {
                self.start(caller, instances, ticket, fence, &release);
            }
            Effect::KeepRunning { ticket, fence, auto_restart: keep } => {
                self.keep_running(caller, instances, ticket, fence, keep);
            }
            Effect::Probe { ticket, .. } => self.probe(caller, instances, ticket),
            Effect::Migrate { ticket, fence, release, step } => {
                self.migrate(caller, ticket, fence, &release, step);
            }
            Effect::StopMigration { ticket, fence, .. } => {
                self.stop_migration(caller, ticket, fence);
            }
            Effect::ReadTail { ticket, .. } => {
                self.answer(caller, 1, Event::TailRead { ticket, result: Ok("the end".into()) });
            }
            Effect::Persist(_)
            | Effect::Propose { .. }
            | Effect::Log(_)
            | Effect::Beside(_)
            | Effect::Only(..) => (),
        }
    }

    fn answer(&mut self, caller: Caller, delay: u64, event: Event) {
        let Caller { instance: Instance { host, service, .. }, run } = caller;
        self.schedule(delay, SimEvent::ToMachine { host, service, run, event: Box::new(event) });
    }

    fn probe(&mut self, caller: Caller, instances: &[Instance], ticket: Ticket) {
        let result = if self.hosts[caller.instance.host].probe_faults[caller.instance.service] > 0 {
            Err(ProbeError::NotRun("ask the service: no such program".to_owned()))
        } else if instances.iter().all(|instance| self.serves(*instance)) {
            Ok(())
        } else if instances.iter().all(|instance| self.hangs(*instance)) {
            Err(ProbeError::TimedOut("no answer".to_owned()))
        } else if instances.iter().any(|instance| self.hangs(*instance)) {
            Err(ProbeError::PartlyTimedOut("no answer".to_owned()))
        } else {
            Err(ProbeError::Service("status 503".to_owned()))
        };
        let delay = self.rng.between(1, 20);
        self.answer(caller, delay, Event::Probed { ticket, result });
    }

    fn query_target_health(&mut self, caller: Caller, instances: &[Instance], ticket: Ticket) {
        let latency = self.call_latency();
        let balancer = &self.balancers[caller.instance.service];
        let (delay, result) = if balancer.throttled > 0 {
            (latency, Err(fault(FaultKind::Throttled, "slow down")))
        } else if balancer.slow > 0 && self.rng.one_in(2) {
            (BALANCER_TIMEOUT_MS, Err(fault(FaultKind::Transient, "no answer within 10 s")))
        } else if balancer.slow > 0 {
            (SLOW_BALANCER_MS, Ok(self.combined_health(instances)))
        } else {
            (latency, Ok(self.combined_health(instances)))
        };
        if matches!(result, Ok(TargetHealth::InService)) {
            self.check_invariants(|invariants, world| {
                instances.iter().for_each(|instance| {
                    invariants.batches.on_reported_in_service(world, *instance);
                });
                Ok(())
            });
        }
        self.answer(caller, delay, Event::TargetHealthRead { ticket, age: Duration::ZERO, result });
    }

    fn join_or_leave(
        &mut self,
        caller: Caller,
        instances: &[Instance],
        ticket: Ticket,
        join: bool,
    ) {
        let drain = self.reported_drain(caller.instance.service);
        let event = |result: Result<(), ObservedFault>| {
            if join {
                Event::Joined { ticket, result }
            } else {
                Event::Left { ticket, result: result.map(|()| drain) }
            }
        };
        let latency = self.call_latency();
        let balancer = &self.balancers[caller.instance.service];
        if balancer.throttled > 0 {
            return self.answer(
                caller,
                latency,
                event(Err(fault(FaultKind::Throttled, "slow down"))),
            );
        }
        let lost = balancer.answers_lost > 0;
        if balancer.slow > 0 && self.rng.one_in(3) {
            return self.answer(
                caller,
                BALANCER_TIMEOUT_MS,
                event(Err(fault(FaultKind::Transient, "no answer"))),
            );
        }
        for &instance in instances {
            self.check_invariants(|invariants, world| {
                invariants.check_balancer_call(world, instance, join)
            });
            if join {
                let delay = self.balancers[instance.service].registration_delay_ms;
                if delay == 0 {
                    self.register(instance);
                } else {
                    let deregistrations = self.target(instance).deregistrations;
                    self.schedule(delay, SimEvent::LateRegistration { instance, deregistrations });
                }
            } else {
                self.deregister(instance);
            }
        }
        if lost {
            let timeout = fault(FaultKind::Transient, "no answer within 10 s");
            return self.answer(caller, BALANCER_TIMEOUT_MS, event(Err(timeout)));
        }
        self.answer(caller, latency, event(Ok(())));
    }

    fn stop(
        &mut self,
        caller: Caller,
        instances: &[Instance],
        ticket: Ticket,
        fence: Fence,
        grace: u64,
    ) {
        if let Err(stale) = self.check_fence(instances, fence) {
            return self.answer(caller, 1, Event::Stopped { ticket, result: Err(stale) });
        }
        for &instance in instances {
            let keeper = self.keeper_mut(instance);
            keeper.newest_fence = Some(fence);
            keeper.keep_running = false;
            match &keeper.state {
                ProcessState::Running(process) => {
                    // Repeated calls are all answered when the process has exited.
                    let first = !process.stopping;
                    keeper.waiting.push((ticket, caller.run));
                    if first {
                        self.check_invariants(|invariants, world| {
                            invariants.check_stop(world, instance)
                        });
                        self.terminate(instance, grace);
                    }
                }
                ProcessState::Exited { .. } => {
                    keeper.state = ProcessState::Stopped;
                    self.notify_agent(instance);
                }
                ProcessState::Stopped => (),
            }
        }
        if instances.iter().all(|instance| self.keeper(*instance).process().is_none()) {
            let result = Ok(self.observation(caller.instance));
            self.answer(caller, 2, Event::Stopped { ticket, result });
        }
    }

    /// Returns the newest fence that these keepers have seen, or an error if `fence` is older than
    /// that.
    fn check_fence(&self, instances: &[Instance], fence: Fence) -> Result<Option<Fence>, Denied> {
        match instances.iter().filter_map(|instance| self.keeper(*instance).newest_fence).max() {
            Some(newest) if fence < newest => Err(Denied::Stale { newest }),
            newest => Ok(newest),
        }
    }

    fn start(
        &mut self,
        caller: Caller,
        instances: &[Instance],
        ticket: Ticket,
        fence: Fence,
        release: &Release,
    ) {
        let verified =
            self.verify_staged(caller.instance.host, caller.instance.service, &release.id);
        let result = match verified {
            Err(fault) => Err(Denied::Fault(fault)),
            Ok(()) => self.start_all(caller, instances, fence, release),
        };
        let delay = self.rng.between(1, 30);
        self.answer(caller, delay, Event::Started { ticket, result });
    }

    fn start_all(
        &mut self,
        caller: Caller,
        instances: &[Instance],
        fence: Fence,
        release: &Release,
    ) -> Result<Observation, Denied> {
        let newest = self.check_fence(instances, fence)?;
        let running: Vec<_> =
            instances.iter().filter_map(|instance| self.keeper(*instance).process()).collect();
        // If an earlier call has started only some of the instances, start the rest under that
        // call's fence.
        let incomplete = running
            .first()
            .filter(|it| running.len() < instances.len() && newest == Some(it.fence));
        let fence = incomplete.map_or(fence, |process| process.fence);
        if let Some(other) = running.iter().find(|it| it.release != release.id || it.fence != fence)
        {
            return Err(Denied::Occupied { text: format!("{} runs", other.release) });
        }
        let mut result = Ok(());
        for &instance in instances {
            if self.keeper(instance).process().is_none() {
                result = result.and(self.start_one(instance, fence, release));
            }
        }
        result.map(|()| self.observation(caller.instance))
    }

    fn start_one(
        &mut self,
        instance: Instance,
        fence: Fence,
        release: &Release,
    ) -> Result<(), Denied> {
        let keeper = self.keeper_mut(instance);
        keeper.newest_fence = Some(fence);
        keeper.keep_running = false;
        if self.defect(instance, &release.id) == Some(Defect::NoExec) {
            self.keeper_mut(instance).state = ProcessState::Stopped;
            self.notify_agent(instance);
            return Err(Denied::Exec { text: format!("start {}: no such file", release.id) });
        }
        self.check_invariants(|invariants, world| {
            invariants.check_start(world, instance.host, instance.service, release, fence)
        });
        self.spawn(instance, &release.id, fence, 0);
        if self.fails_on_secret(instance.service, release) {
            self.schedule(0, SimEvent::Exit { instance, pid: self.keeper(instance).pid() });
        }
        Ok(())
    }

    fn keep_running(
        &mut self,
        caller: Caller,
        instances: &[Instance],
        ticket: Ticket,
        fence: Fence,
        auto_restart: bool,
    ) {
        if let Err(stale) = self.check_fence(instances, fence) {
            return self.answer(caller, 1, Event::KeepRunningSet { ticket, result: Err(stale) });
        }
        for &instance in instances {
            let keeper = self.keeper_mut(instance);
            keeper.newest_fence = Some(fence);
            if keeper.state != ProcessState::Stopped {
                let before = std::mem::replace(&mut keeper.keep_running, auto_restart);
                let ended = matches!(keeper.state, ProcessState::Exited { .. });
                if auto_restart && ended && !before {
                    let pid = keeper.pid();
                    self.schedule(1000, SimEvent::Restart { instance, pid });
                }
            }
        }
        self.answer(caller, 1, Event::KeepRunningSet { ticket, result: Ok(()) });
    }

    fn migrate(
        &mut self,
        caller: Caller,
        ticket: Ticket,
        fence: Fence,
        release: &Release,
        step: TaskStep,
    ) {
        let lacks_backup = self.scenario.backs_up(caller.instance.host, caller.instance.service)
            && !step.backed_up
            && !step.task.is_backup();
        let verified =
            self.verify_staged(caller.instance.host, caller.instance.service, &release.id);
        let result = match verified {
            Err(fault) => Err(Denied::Fault(fault)),
            // The lock was granted before the fleet knew that this host has a backup hook.
            Ok(()) if lacks_backup => Err(Denied::Fault(ObservedFault {
                kind: FaultKind::Permanent,
                text: "no backup was made".into(),
            })),
            Ok(()) => self.start_migration(caller, fence, release, step.task),
        };
        let delay = self.rng.between(1, 30);
        self.answer(caller, delay, Event::MigrateCalled { ticket, result });
    }

    fn start_migration(
        &mut self,
        caller: Caller,
        fence: Fence,
        release: &Release,
        task: Task,
    ) -> Result<Observation, Denied> {
        let keeper = self.keeper_mut(caller.instance);
        if let Some(newest) = keeper.newest_migration_fence.filter(|newest| fence < *newest) {
            return Err(Denied::Stale { newest });
        }
        if let Some(last) = &keeper.migration {
            if last.fence == fence {
                return Ok(self.observation(caller.instance));
            }
            if last.end.is_none() {
                return Err(Denied::Occupied {
                    text: format!("the migration of {} runs", last.release),
                });
            }
        }
        keeper.newest_migration_fence = Some(fence);
        self.check_invariants(|invariants, world| {
            invariants.check_task_start(world, caller.instance, release, fence, task)
        });
        self.spawn_migration(caller.instance, &release.id, fence, task);
        self.trigger_fault(caller.instance.host, caller.instance.service, Work::Migration);
        self.trigger_loss();
        Ok(self.observation(caller.instance))
    }

    fn stop_migration(&mut self, caller: Caller, ticket: Ticket, fence: Fence) {
        let keeper = self.keeper(caller.instance);
        if let Some(newest) = keeper.newest_migration_fence.filter(|newest| fence < *newest) {
            return self.answer(
                caller,
                1,
                Event::MigrationStopped { ticket, result: Err(Denied::Stale { newest }) },
            );
        }
        if keeper.is_migrating() {
            self.end_migration(caller.instance, model::host::Exit::Signal(15), false);
        }
        let result = Ok(self.observation(caller.instance));
        self.answer(caller, 3, Event::MigrationStopped { ticket, result });
    }
}

fn fault(kind: FaultKind, text: &str) -> ObservedFault {
    ObservedFault { kind, text: format!("ask the balancer: {text}") }
}
