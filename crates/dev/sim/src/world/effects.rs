//! Executes the effects of host machines.

use std::time::Duration;

use model::{
    Fence, Release,
    fleet::{Task, TaskStep},
    host::{Denied, Effect, Event, FaultKind, Observation, ObservedFault, ProbeError, TargetHealth, Ticket},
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
    pub(super) fn call(&mut self, host: HostIndex, service: ServiceIndex, run: u64, effect: Effect) {
        let node = &self.hosts[host];
        let gone = node.runs != run || node.agent.is_none();
        // A dead agent's call arrives only if it had already been sent.
        if !node.power || gone && self.rng.one_in(2) {
            return;
        }
        if node.stopped != 0 {
            return self.schedule(700, SimEvent::Call { host, service, run, effect: Box::new(effect) });
        }
        let (only, effect) = effect.by_instances();
        let (side, effect) = effect.by_side();
        let instance = Instance { host, service, side, index: 0 };
        let selected = |instance: &Instance| only.as_ref().is_none_or(|only| only.contains(&instance.index));
        let instances: &[Instance] = &self.instances(instance).filter(selected).collect::<Vec<_>>();
        let from = Caller { instance, run };
        match effect {
            Effect::Observe { ticket } => {
                let result = Ok(self.observed(instance));
                self.answer(from, 1, Event::Observed { ticket, result });
            }
            // Each host queries for itself. A shared answer would be valid no longer than its own.
            Effect::QueryStanding { ticket, .. } => self.query_standing(from, instances, ticket),
            Effect::Leave { ticket, .. } => self.balance(from, instances, ticket, false),
            Effect::Join { ticket } => self.balance(from, instances, ticket, true),
            Effect::QueryStaged { ticket } => {
                let result = Ok(self.hosts[host].disks[service].staged.clone());
                self.answer(from, 1, Event::StagedRead { ticket, result });
            }
            Effect::Stage { ticket, release, .. } => {
                let after = if self.hosts[host].store_slow > 0 { SLOW_STORE_MS } else { self.call_latency() };
                let result = self.stage(host, service, &release);
                self.answer(from, after, Event::StageEnded { ticket, result });
            }
            Effect::Collect { ticket, keep } => {
                let result = Ok(self.collect(host, service, &keep));
                self.answer(from, 1, Event::Collected { ticket, result });
            }
            Effect::PrestartCheck { ticket, releases, .. } => {
                let outlook = self.prestart_check(host, &releases);
                self.answer(from, 1, Event::PrestartChecked { ticket, outlook });
            }
            Effect::Stop { ticket, fence, grace, .. } => self.stop(from, instances, ticket, fence, ms(grace)),
            Effect::VerifyAndStart { ticket, fence, release } => {
                self.start(from, instances, ticket, fence, &release);
            }
            Effect::KeepRunning { ticket, fence, keep } => {
                self.keep_running(from, instances, ticket, fence, keep);
            }
            Effect::Probe { ticket } => self.probe(from, instances, ticket),
            Effect::Migrate { ticket, fence, release, step } => {
                self.migrate(from, ticket, fence, &release, step);
            }
            Effect::StopMigration { ticket, fence, .. } => {
                self.stop_migration(from, ticket, fence);
            }
            Effect::ReadTail { ticket, .. } => {
                self.answer(from, 1, Event::TailRead { ticket, result: Ok("the end".into()) });
            }
            Effect::Persist(_)
            | Effect::Propose { .. }
            | Effect::Log(_)
            | Effect::Beside(_)
            | Effect::Only(..) => (),
        }
    }

    fn answer(&mut self, from: Caller, after: u64, event: Event) {
        let Caller { instance: Instance { host, service, .. }, run } = from;
        self.schedule(after, SimEvent::ToMachine { host, service, run, event: Box::new(event) });
    }

    fn probe(&mut self, from: Caller, instances: &[Instance], ticket: Ticket) {
        let result = if self.hosts[from.instance.host].probe_faults[from.instance.service] > 0 {
            Err(ProbeError::NotRun("ask the service: no such program".to_owned()))
        } else if instances.iter().all(|instance| self.serves(*instance)) {
            Ok(())
        } else {
            Err(ProbeError::Service("status 503".to_owned()))
        };
        let after = self.rng.between(1, 20);
        self.answer(from, after, Event::Probed { ticket, result });
    }

    fn query_standing(&mut self, from: Caller, instances: &[Instance], ticket: Ticket) {
        let latency = self.call_latency();
        let balancer = &self.balancers[from.instance.service];
        let (after, result) = if balancer.throttled > 0 {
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
                instances.iter().for_each(|instance| invariants.batches.found_in_service(world, *instance));
                Ok(())
            });
        }
        self.answer(from, after, Event::StandingRead { ticket, age: Duration::ZERO, result });
    }

    fn balance(&mut self, from: Caller, instances: &[Instance], ticket: Ticket, join: bool) {
        let drain = self.reported_drain(from.instance.service);
        let event = |result: Result<(), ObservedFault>| {
            if join {
                Event::Joined { ticket, result }
            } else {
                Event::Left { ticket, result: result.map(|()| drain) }
            }
        };
        let latency = self.call_latency();
        let balancer = &self.balancers[from.instance.service];
        if balancer.throttled > 0 {
            return self.answer(from, latency, event(Err(fault(FaultKind::Throttled, "slow down"))));
        }
        let lost = balancer.answers_lost > 0;
        if balancer.slow > 0 && self.rng.one_in(3) {
            return self.answer(
                from,
                BALANCER_TIMEOUT_MS,
                event(Err(fault(FaultKind::Transient, "no answer"))),
            );
        }
        for &instance in instances {
            self.check_invariants(|invariants, world| invariants.check_balancer_call(world, instance, join));
            if join {
                let late = self.balancers[instance.service].registers_late;
                if late == 0 {
                    self.register(instance);
                } else {
                    let leaves = self.target(instance).leaves;
                    self.schedule(late, SimEvent::LateRegistration { instance, leaves });
                }
            } else {
                self.deregister(instance);
            }
        }
        if lost {
            let timeout = fault(FaultKind::Transient, "no answer within 10 s");
            return self.answer(from, BALANCER_TIMEOUT_MS, event(Err(timeout)));
        }
        self.answer(from, latency, event(Ok(())));
    }

    fn stop(&mut self, from: Caller, instances: &[Instance], ticket: Ticket, fence: Fence, grace: u64) {
        if let Err(stale) = self.check_fence(instances, fence) {
            return self.answer(from, 1, Event::Stopped { ticket, result: Err(stale) });
        }
        for &instance in instances {
            let keeper = self.keeper_mut(instance);
            keeper.newest = Some(fence);
            keeper.keep = false;
            match &keeper.runs {
                ProcessState::Running(process) => {
                    // Repeated calls are all answered when the process has exited.
                    let first = !process.stopping;
                    keeper.waiting.push((ticket, from.run));
                    if first {
                        self.check_invariants(|invariants, world| invariants.check_stop(world, instance));
                        self.terminate(instance, grace);
                    }
                }
                ProcessState::Exited { .. } => {
                    keeper.runs = ProcessState::Nothing;
                    self.notify_agent(instance);
                }
                ProcessState::Nothing => (),
            }
        }
        if instances.iter().all(|instance| self.keeper(*instance).process().is_none()) {
            let result = Ok(self.observed(from.instance));
            self.answer(from, 2, Event::Stopped { ticket, result });
        }
    }

    /// The newest fence that these keepers have seen, unless `fence` is older.
    fn check_fence(&self, instances: &[Instance], fence: Fence) -> Result<Option<Fence>, Denied> {
        match instances.iter().filter_map(|instance| self.keeper(*instance).newest).max() {
            Some(newest) if fence < newest => Err(Denied::Stale { newest }),
            newest => Ok(newest),
        }
    }

    fn start(
        &mut self,
        from: Caller,
        instances: &[Instance],
        ticket: Ticket,
        fence: Fence,
        release: &Release,
    ) {
        let verified = self.verify_staged(from.instance.host, from.instance.service, &release.id);
        let result = match verified {
            Err(fault) => Err(Denied::Fault(fault)),
            Ok(()) => self.start_all(from, instances, fence, release),
        };
        let after = self.rng.between(1, 30);
        self.answer(from, after, Event::Started { ticket, result });
    }

    fn start_all(
        &mut self,
        from: Caller,
        instances: &[Instance],
        fence: Fence,
        release: &Release,
    ) -> Result<Observation, Denied> {
        let newest = self.check_fence(instances, fence)?;
        let running: Vec<_> =
            instances.iter().filter_map(|instance| self.keeper(*instance).process()).collect();
        // An incomplete start is completed under its own fence.
        let incomplete =
            running.first().filter(|it| running.len() < instances.len() && newest == Some(it.fence));
        let fence = incomplete.map_or(fence, |process| process.fence);
        if let Some(other) = running.iter().find(|it| it.release != release.id || it.fence != fence) {
            return Err(Denied::Occupied { text: format!("{} runs", other.release) });
        }
        let mut result = Ok(());
        for &instance in instances {
            if self.keeper(instance).process().is_none() {
                result = result.and(self.start_one(instance, fence, release));
            }
        }
        result.map(|()| self.observed(from.instance))
    }

    fn start_one(&mut self, instance: Instance, fence: Fence, release: &Release) -> Result<(), Denied> {
        let keeper = self.keeper_mut(instance);
        keeper.newest = Some(fence);
        keeper.keep = false;
        if self.defect(instance, &release.id) == Some(Defect::NoExec) {
            self.keeper_mut(instance).runs = ProcessState::Nothing;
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
        from: Caller,
        instances: &[Instance],
        ticket: Ticket,
        fence: Fence,
        keep: bool,
    ) {
        if let Err(stale) = self.check_fence(instances, fence) {
            return self.answer(from, 1, Event::Kept { ticket, result: Err(stale) });
        }
        for &instance in instances {
            let keeper = self.keeper_mut(instance);
            keeper.newest = Some(fence);
            if keeper.runs != ProcessState::Nothing {
                let before = std::mem::replace(&mut keeper.keep, keep);
                let ended = matches!(keeper.runs, ProcessState::Exited { .. });
                if keep && ended && !before {
                    let pid = keeper.pid();
                    self.schedule(1000, SimEvent::Restart { instance, pid });
                }
            }
        }
        self.answer(from, 1, Event::Kept { ticket, result: Ok(()) });
    }

    fn migrate(&mut self, from: Caller, ticket: Ticket, fence: Fence, release: &Release, step: TaskStep) {
        let lacks_backup = self.scenario.backs_up(from.instance.host, from.instance.service)
            && !step.backed_up
            && !step.task.is_backup();
        let verified = self.verify_staged(from.instance.host, from.instance.service, &release.id);
        let result = match verified {
            Err(fault) => Err(Denied::Fault(fault)),
            // The lock was granted before the fleet had recorded the hook.
            Ok(()) if lacks_backup => Err(Denied::Fault(ObservedFault {
                kind: FaultKind::Permanent,
                text: "no backup was made".into(),
            })),
            Ok(()) => self.start_migration(from, fence, release, step.task),
        };
        let after = self.rng.between(1, 30);
        self.answer(from, after, Event::MigrateCalled { ticket, result });
    }

    fn start_migration(
        &mut self,
        from: Caller,
        fence: Fence,
        release: &Release,
        task: Task,
    ) -> Result<Observation, Denied> {
        let keeper = self.keeper_mut(from.instance);
        if let Some(newest) = keeper.newest_migration.filter(|newest| fence < *newest) {
            return Err(Denied::Stale { newest });
        }
        if let Some(last) = &keeper.migration {
            if last.fence == fence {
                return Ok(self.observed(from.instance));
            }
            if last.end.is_none() {
                return Err(Denied::Occupied { text: format!("the migration of {} runs", last.release) });
            }
        }
        keeper.newest_migration = Some(fence);
        self.check_invariants(|invariants, world| {
            invariants.check_task_start(world, from.instance, release, fence, task)
        });
        self.spawn_migration(from.instance, &release.id, fence, task);
        self.trigger_fault(from.instance.host, from.instance.service, Work::Migration);
        Ok(self.observed(from.instance))
    }

    fn stop_migration(&mut self, from: Caller, ticket: Ticket, fence: Fence) {
        let keeper = self.keeper(from.instance);
        if let Some(newest) = keeper.newest_migration.filter(|newest| fence < *newest) {
            return self.answer(
                from,
                1,
                Event::MigrationStopped { ticket, result: Err(Denied::Stale { newest }) },
            );
        }
        if keeper.migrates() {
            self.end_migration(from.instance, model::host::Exit::Signal(15), false);
        }
        let result = Ok(self.observed(from.instance));
        self.answer(from, 3, Event::MigrationStopped { ticket, result });
    }
}

fn fault(kind: FaultKind, text: &str) -> ObservedFault {
    ObservedFault { kind, text: format!("ask the balancer: {text}") }
}
