//! What becomes of the calls of host machines.

use std::time::Duration;

use model::{
    Fence, Release,
    fleet::{Task, TaskStep},
    host::{Denied, Effect, Event, FaultKind, Observation, ObservedFault, ProbeError, TargetHealth, Ticket},
};

use super::{Happening, Runs, Spot, World};
use crate::{
    HostNo, ServiceNo,
    scenario::{Ill, Work, ms},
};

/// Longest time for one call to the balancer, in milliseconds.
const BALANCER_LIMIT: u64 = 10_000;
/// How long a slow balancer takes, and a slow store, in milliseconds.
const SLOW: (u64, u64) = (6_000, 20_000);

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
        // What an agent that died had sent may still arrive; what it had not sent does not.
        if !here.power || gone && self.chance.one_in(2) {
            return;
        }
        if here.stopped != 0 {
            return self.later(700, Happening::Call { host, service, run, effect: Box::new(effect) });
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
            // Each host asks for itself: an answer that is shared counts no longer than one of its own.
            Effect::QueryStanding { ticket, .. } => self.query_standing(from, spots, ticket),
            Effect::Leave { ticket, .. } => self.balance(from, spots, ticket, false),
            Effect::Join { ticket } => self.balance(from, spots, ticket, true),
            Effect::QueryStaged { ticket } => {
                let result = Ok(self.hosts[host].disks[service].staged.clone());
                self.answer(from, 1, Event::StagedRead { ticket, result });
            }
            Effect::Stage { ticket, release, .. } => {
                let after = if self.hosts[host].store_slow > 0 { SLOW.1 } else { self.way() };
                let result = self.stage(host, service, &release);
                self.answer(from, after, Event::StageEnded { ticket, result });
            }
            Effect::Collect { ticket, keep } => {
                let result = Ok(self.collect(host, service, &keep));
                self.answer(from, 1, Event::Collected { ticket, result });
            }
            Effect::PrestartCheck { ticket, releases, .. } => {
                let outlook = self.outlook(host, &releases);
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
        self.later(after, Happening::ToMachine { host, service, run, event: Box::new(event) });
    }

    fn probe(&mut self, from: Caller, spots: &[Spot], ticket: Ticket) {
        let result = if self.hosts[from.spot.host].unasked[from.spot.service] > 0 {
            Err(ProbeError::NotRun("ask the service: no such program".to_owned()))
        } else if spots.iter().all(|spot| self.serves(*spot)) {
            Ok(())
        } else {
            Err(ProbeError::Service("status 503".to_owned()))
        };
        let after = self.chance.between(1, 20);
        self.answer(from, after, Event::Probed { ticket, result });
    }

    fn query_standing(&mut self, from: Caller, spots: &[Spot], ticket: Ticket) {
        let back = self.way();
        let balancer = &self.balancers[from.spot.service];
        let (after, result) = if balancer.throttled > 0 {
            (back, Err(fault(FaultKind::Throttled, "slow down")))
        } else if balancer.slow > 0 && self.chance.one_in(2) {
            (BALANCER_LIMIT, Err(fault(FaultKind::Transient, "no answer within 10 s")))
        } else if balancer.slow > 0 {
            (SLOW.0, Ok(self.says_of(spots)))
        } else {
            (back, Ok(self.says_of(spots)))
        };
        if matches!(result, Ok(TargetHealth::InService)) {
            self.watch(|invariants, world| {
                spots.iter().for_each(|spot| invariants.batches.found_in_service(world, *spot));
                Ok(())
            });
        }
        self.answer(from, after, Event::StandingRead { ticket, age: Duration::ZERO, result });
    }

    fn balance(&mut self, from: Caller, spots: &[Spot], ticket: Ticket, join: bool) {
        let drain = self.tells_drain(from.spot.service);
        let event = |result: Result<(), ObservedFault>| {
            if join {
                Event::Joined { ticket, result }
            } else {
                Event::Left { ticket, result: result.map(|()| drain) }
            }
        };
        let back = self.way();
        let balancer = &self.balancers[from.spot.service];
        if balancer.throttled > 0 {
            return self.answer(from, back, event(Err(fault(FaultKind::Throttled, "slow down"))));
        }
        let lost = balancer.answers_lost > 0;
        if balancer.slow > 0 && self.chance.one_in(3) {
            return self.answer(from, BALANCER_LIMIT, event(Err(fault(FaultKind::Transient, "no answer"))));
        }
        for &spot in spots {
            self.watch(|invariants, world| invariants.balances(world, spot, join));
            if join {
                let late = self.balancers[spot.service].registers_late;
                if late == 0 {
                    self.register(spot);
                } else {
                    let leaves = self.target(spot).leaves;
                    self.later(late, Happening::Registers { spot, leaves });
                }
            } else {
                self.deregister(spot);
            }
        }
        if lost {
            let what = fault(FaultKind::Transient, "no answer within 10 s");
            return self.answer(from, BALANCER_LIMIT, event(Err(what)));
        }
        self.answer(from, back, event(Ok(())));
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
                Runs::Running(process) => {
                    // Asked again meanwhile, all are answered when it is gone.
                    let first = !process.stopping;
                    keeper.waiting.push((ticket, from.run));
                    if first {
                        self.watch(|invariants, world| invariants.stops(world, spot));
                        self.terminate(spot, grace);
                    }
                }
                Runs::Exited { .. } => {
                    keeper.runs = Runs::Nothing;
                    self.keeper_news(spot);
                }
                Runs::Nothing => (),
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
            Ok(()) => self.starts(from, spots, fence, release),
        };
        let after = self.chance.between(1, 30);
        self.answer(from, after, Event::Started { ticket, result });
    }

    fn starts(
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
        if self.ill(spot, &release.id) == Some(Ill::NoExec) {
            self.keeper_mut(spot).runs = Runs::Nothing;
            self.keeper_news(spot);
            return Err(Denied::Exec { text: format!("start {}: no such file", release.id) });
        }
        self.watch(|invariants, world| invariants.starts(world, spot.host, spot.service, release, fence));
        self.spawn(spot, &release.id, fence, 0);
        if self.fails_on_secret(spot.service, release) {
            self.later(0, Happening::Exit { spot, pid: self.keeper(spot).pid() });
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
            if keeper.runs != Runs::Nothing {
                let before = std::mem::replace(&mut keeper.keep, keep);
                let ended = matches!(keeper.runs, Runs::Exited { .. });
                if keep && ended && !before {
                    let pid = keeper.pid();
                    self.later(1000, Happening::Restart { spot, pid });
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
            Ok(()) => self.migrates(from, fence, release, step.task),
        };
        let after = self.chance.between(1, 30);
        self.answer(from, after, Event::MigrateCalled { ticket, result });
    }

    fn migrates(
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
        self.watch(|invariants, world| invariants.migrates(world, from.spot, release, fence, task));
        self.spawn_migration(from.spot, &release.id, fence, task);
        self.amid(from.spot.host, from.spot.service, Work::Migration);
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
