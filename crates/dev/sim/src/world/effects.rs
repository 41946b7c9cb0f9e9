//! Executes the effects of host machines.

use std::time::Duration;

use model::{
    Fence, Release,
    fleet::{Task, TaskStep},
    host::{Denied, Effect, Event, FaultKind, Observation, ObservedFault, ProbeError, TargetHealth, Ticket},
};

use super::{SimEvent, ProcessState, Spot, World};
use crate::{
    HostNo, ServiceNo,
    scenario::{Defect, Work, ms},
};

/// The timeout of a balancer call.
const BALANCER_TIMEOUT_MS: u64 = 10_000;
const SLOW_BALANCER_MS: u64 = 6_000;
const SLOW_STORE_MS: u64 = 20_000;

/// Where a call comes from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    spot: Spot,
    run: u64,
}

impl World {
    pub(super) fn call(&mut self, host: HostNo, service: ServiceNo, run: u64, effect: Effect) {
        let here = &self.hosts[host];
        let gone = here.runs != run || here.agent.is_none();
        // A dead agent's call arrives only if it had already been sent.
        if !here.power || gone && self.rng.one_in(2) {
            return;
        }
        if here.stopped != 0 {
            return self.schedule(700, SimEvent::Call { host, service, run, effect: Box::new(effect) });
        }
        let (only, effect) = effect.by_instances();
        let (side, effect) = effect.by_side();
        let spot = Spot { host, service, side, instance: 0 };
        let selected = |spot: &Spot| only.as_ref().is_none_or(|only| only.contains(&spot.instance));
        let spots: &[Spot] = &self.instances(spot).filter(selected).collect::<Vec<_>>();
        let from = Caller { spot, run };
        match effect {
            Effect::Observe { ticket } => {
                let result = Ok(self.observed(spot));
                self.answer(from, 1, Event::Observed { ticket, result });
            }
            // Each host queries for itself. A shared answer would be valid no longer than its own.
            Effect::QueryStanding { ticket, .. } => self.query_standing(from, spots, ticket),
            Effect::Leave { ticket, .. } => self.balance(from, spots, ticket, false),
            Effect::Join { ticket } => self.balance(from, spots, ticket, true),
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
            Effect::Stop { ticket, fence, grace, .. } => self.stop(from, spots, ticket, fence, ms(grace)),
            Effect::VerifyAndStart { ticket, fence, release } => {
                self.start(from, spots, ticket, fence, &release);
            }
            Effect::KeepRunning { ticket, fence, keep } => {
                self.keep_running(from, spots, ticket, fence, keep);
            }
            Effect::Probe { ticket } => self.probe(from, spots, ticket),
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
        let Caller { spot: Spot { host, service, .. }, run } = from;
        self.schedule(after, SimEvent::ToMachine { host, service, run, event: Box::new(event) });
    }

    fn probe(&mut self, from: Caller, spots: &[Spot], ticket: Ticket) {
        let result = if self.hosts[from.spot.host].probe_faults[from.spot.service] > 0 {
            Err(ProbeError::NotRun("ask the service: no such program".to_owned()))
        } else if spots.iter().all(|spot| self.serves(*spot)) {
            Ok(())
        } else {
            Err(ProbeError::Service("status 503".to_owned()))
        };
        let after = self.rng.between(1, 20);
        self.answer(from, after, Event::Probed { ticket, result });
    }

    fn query_standing(&mut self, from: Caller, spots: &[Spot], ticket: Ticket) {
        let latency = self.call_latency();
        let balancer = &self.balancers[from.spot.service];
        let (after, result) = if balancer.throttled > 0 {
            (latency, Err(fault(FaultKind::Throttled, "slow down")))
        } else if balancer.slow > 0 && self.rng.one_in(2) {
            (BALANCER_TIMEOUT_MS, Err(fault(FaultKind::Transient, "no answer within 10 s")))
        } else if balancer.slow > 0 {
            (SLOW_BALANCER_MS, Ok(self.combined_health(spots)))
        } else {
            (latency, Ok(self.combined_health(spots)))
        };
        if matches!(result, Ok(TargetHealth::InService)) {
            self.check_invariants(|invariants, world| {
                spots.iter().for_each(|spot| invariants.batches.found_in_service(world, *spot));
                Ok(())
            });
        }
        self.answer(from, after, Event::StandingRead { ticket, age: Duration::ZERO, result });
    }

    fn balance(&mut self, from: Caller, spots: &[Spot], ticket: Ticket, join: bool) {
        let drain = self.reported_drain(from.spot.service);
        let event = |result: Result<(), ObservedFault>| {
            if join {
                Event::Joined { ticket, result }
            } else {
                Event::Left { ticket, result: result.map(|()| drain) }
            }
        };
        let latency = self.call_latency();
        let balancer = &self.balancers[from.spot.service];
        if balancer.throttled > 0 {
            return self.answer(from, latency, event(Err(fault(FaultKind::Throttled, "slow down"))));
        }
        let lost = balancer.answers_lost > 0;
        if balancer.slow > 0 && self.rng.one_in(3) {
            return self.answer(from, BALANCER_TIMEOUT_MS, event(Err(fault(FaultKind::Transient, "no answer"))));
        }
        for &spot in spots {
            self.check_invariants(|invariants, world| invariants.balances(world, spot, join));
            if join {
                let late = self.balancers[spot.service].registers_late;
                if late == 0 {
                    self.register(spot);
                } else {
                    let leaves = self.target(spot).leaves;
                    self.schedule(late, SimEvent::LateRegistration { spot, leaves });
                }
            } else {
                self.deregister(spot);
            }
        }
        if lost {
            let timeout = fault(FaultKind::Transient, "no answer within 10 s");
            return self.answer(from, BALANCER_TIMEOUT_MS, event(Err(timeout)));
        }
        self.answer(from, latency, event(Ok(())));
    }

    fn stop(&mut self, from: Caller, spots: &[Spot], ticket: Ticket, fence: Fence, grace: u64) {
        if let Err(stale) = self.check_fence(spots, fence) {
            return self.answer(from, 1, Event::Stopped { ticket, result: Err(stale) });
        }
        for &spot in spots {
            let keeper = self.keeper_mut(spot);
            keeper.newest = Some(fence);
            keeper.keep = false;
            match &keeper.runs {
                ProcessState::Running(process) => {
                    // Repeated calls are all answered when the process has exited.
                    let first = !process.stopping;
                    keeper.waiting.push((ticket, from.run));
                    if first {
                        self.check_invariants(|invariants, world| invariants.stops(world, spot));
                        self.terminate(spot, grace);
                    }
                }
                ProcessState::Exited { .. } => {
                    keeper.runs = ProcessState::Nothing;
                    self.notify_agent(spot);
                }
                ProcessState::Nothing => (),
            }
        }
        if spots.iter().all(|spot| self.keeper(*spot).process().is_none()) {
            let result = Ok(self.observed(from.spot));
            self.answer(from, 2, Event::Stopped { ticket, result });
        }
    }

    /// The newest fence that these keepers have seen, unless `fence` is older.
    fn check_fence(&self, spots: &[Spot], fence: Fence) -> Result<Option<Fence>, Denied> {
        match spots.iter().filter_map(|spot| self.keeper(*spot).newest).max() {
            Some(newest) if fence < newest => Err(Denied::Stale { newest }),
            newest => Ok(newest),
        }
    }

    fn start(&mut self, from: Caller, spots: &[Spot], ticket: Ticket, fence: Fence, release: &Release) {
        let verified = self.is_staged(from.spot.host, from.spot.service, &release.id);
        let result = match verified {
            Err(fault) => Err(Denied::Fault(fault)),
            Ok(()) => self.start_all(from, spots, fence, release),
        };
        let after = self.rng.between(1, 30);
        self.answer(from, after, Event::Started { ticket, result });
    }

    fn start_all(
        &mut self,
        from: Caller,
        spots: &[Spot],
        fence: Fence,
        release: &Release,
    ) -> Result<Observation, Denied> {
        let newest = self.check_fence(spots, fence)?;
        let running: Vec<_> = spots.iter().filter_map(|spot| self.keeper(*spot).process()).collect();
        // An incomplete start is completed under its own fence.
        let incomplete = running.first().filter(|it| running.len() < spots.len() && newest == Some(it.fence));
        let fence = incomplete.map_or(fence, |process| process.fence);
        if let Some(other) = running.iter().find(|it| it.release != release.id || it.fence != fence) {
            return Err(Denied::Occupied { text: format!("{} runs", other.release) });
        }
        let mut result = Ok(());
        for &spot in spots {
            if self.keeper(spot).process().is_none() {
                result = result.and(self.start_one(spot, fence, release));
            }
        }
        result.map(|()| self.observed(from.spot))
    }

    fn start_one(&mut self, spot: Spot, fence: Fence, release: &Release) -> Result<(), Denied> {
        let keeper = self.keeper_mut(spot);
        keeper.newest = Some(fence);
        keeper.keep = false;
        if self.defect(spot, &release.id) == Some(Defect::NoExec) {
            self.keeper_mut(spot).runs = ProcessState::Nothing;
            self.notify_agent(spot);
            return Err(Denied::Exec { text: format!("start {}: no such file", release.id) });
        }
        self.check_invariants(|invariants, world| invariants.starts(world, spot.host, spot.service, release, fence));
        self.spawn(spot, &release.id, fence, 0);
        if self.fails_on_secret(spot.service, release) {
            self.schedule(0, SimEvent::Exit { spot, pid: self.keeper(spot).pid() });
        }
        Ok(())
    }

    fn keep_running(&mut self, from: Caller, spots: &[Spot], ticket: Ticket, fence: Fence, keep: bool) {
        if let Err(stale) = self.check_fence(spots, fence) {
            return self.answer(from, 1, Event::Kept { ticket, result: Err(stale) });
        }
        for &spot in spots {
            let keeper = self.keeper_mut(spot);
            keeper.newest = Some(fence);
            if keeper.runs != ProcessState::Nothing {
                let before = std::mem::replace(&mut keeper.keep, keep);
                let ended = matches!(keeper.runs, ProcessState::Exited { .. });
                if keep && ended && !before {
                    let pid = keeper.pid();
                    self.schedule(1000, SimEvent::Restart { spot, pid });
                }
            }
        }
        self.answer(from, 1, Event::Kept { ticket, result: Ok(()) });
    }

    fn migrate(&mut self, from: Caller, ticket: Ticket, fence: Fence, release: &Release, step: TaskStep) {
        let lacks_backup = self.scenario.backs_up(from.spot.host, from.spot.service)
            && !step.backed_up
            && !step.task.is_backup();
        let verified = self.is_staged(from.spot.host, from.spot.service, &release.id);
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
        let keeper = self.keeper_mut(from.spot);
        if let Some(newest) = keeper.newest_migration.filter(|newest| fence < *newest) {
            return Err(Denied::Stale { newest });
        }
        if let Some(last) = &keeper.migration {
            if last.fence == fence {
                return Ok(self.observed(from.spot));
            }
            if last.end.is_none() {
                return Err(Denied::Occupied { text: format!("the migration of {} runs", last.release) });
            }
        }
        keeper.newest_migration = Some(fence);
        self.check_invariants(|invariants, world| invariants.migrates(world, from.spot, release, fence, task));
        self.spawn_migration(from.spot, &release.id, fence, task);
        self.trigger_fault(from.spot.host, from.spot.service, Work::Migration);
        Ok(self.observed(from.spot))
    }

    fn stop_migration(&mut self, from: Caller, ticket: Ticket, fence: Fence) {
        let keeper = self.keeper(from.spot);
        if let Some(newest) = keeper.newest_migration.filter(|newest| fence < *newest) {
            return self.answer(
                from,
                1,
                Event::MigrationStopped { ticket, result: Err(Denied::Stale { newest }) },
            );
        }
        if keeper.migrates() {
            self.end_migration(from.spot, model::host::Exit::Signal(15), false);
        }
        let result = Ok(self.observed(from.spot));
        self.answer(from, 3, Event::MigrationStopped { ticket, result });
    }
}

fn fault(kind: FaultKind, text: &str) -> ObservedFault {
    ObservedFault { kind, text: format!("ask the balancer: {text}") }
}
