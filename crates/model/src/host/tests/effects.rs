//! Executes effects against the fake supervisor, balancer, store and fleet.

use std::time::Duration;

use super::{balancer::Registration, world::World};
use crate::{
    Fence, Release, ReleaseId,
    fleet::{Availability, PhaseKind, Report},
    host::{
        Answer, Denied, Effect, Event, Exit, FaultKind, MigrationRun, Observation, ObservedFault,
        Process, ReportId, Stored, TargetHealth,
    },
};

impl World {
    pub(super) fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Persist(ledger) => {
                // Round-trip through the on-disk format.
                let text = serde_json::to_string(&Stored::from(*ledger)).unwrap();
                self.disk = serde_json::from_str::<Stored>(&text).unwrap().into();
            }
            Effect::Log(text) => self.logs.push(text),
            Effect::Observe { ticket } => {
                let result = self.query_supervisor();
                self.send_after(5, Event::Observed { ticket, result });
            }
            Effect::QueryTargetHealth { ticket, age } => {
                let (cache_age, result) = match &self.cached_health {
                    Some((at, target_health)) if self.now.since(*at) < age => {
                        (self.now.since(*at), Ok(target_health.clone()))
                    }
                    _ => {
                        self.health_queries += 1;
                        (Duration::ZERO, self.check_balancer_api().map(|()| self.target_health()))
                    }
                };
                self.send_after(20, Event::TargetHealthRead { ticket, age: cache_age, result });
            }
            Effect::QueryStaged { ticket } => {
                let text = "list the store: no such file".to_owned();
                let fault = ObservedFault { kind: FaultKind::Transient, text };
                let result = if self.store_is_down { Err(fault) } else { Ok(self.staged.clone()) };
                self.send_after(5, Event::StagedRead { ticket, result });
            }
            Effect::Stage { ticket, release, preflight } => {
                let usable = if preflight && self.setup.has_balancer {
                    self.check_balancer_api()
                } else {
                    Ok(())
                };
                let result = usable.and_then(|()| self.stage(release));
                self.send_after(400, Event::StageEnded { ticket, result });
            }
            Effect::Collect { ticket, keep } => {
                let removed: Vec<_> = self.staged.difference(&keep).cloned().collect();
                self.staged.retain(|release| keep.contains(release));
                self.send_after(5, Event::Collected { ticket, result: Ok(removed) });
            }
            Effect::PrestartCheck { ticket, .. } => {
                let obstacles = self.obstacles.clone();
                self.send_after(
                    self.prestart_check_ms,
                    Event::PrestartChecked { ticket, obstacles },
                );
            }
            Effect::Leave { ticket, next } => {
                self.next_release = next;
                let result = self.leave().map(|()| self.reported_drain);
                self.send_after(20, Event::Left { ticket, result });
            }
            Effect::Join { ticket } => {
                let result = self.join();
                self.send_after(20, Event::Joined { ticket, result });
            }
            effect => self.supervise(effect),
        }
    }

    fn query_supervisor(&self) -> Result<Observation, ObservedFault> {
        let text = "connect to the keeper of web: too many open files".to_owned();
        let fault = ObservedFault { kind: FaultKind::Transient, text };
        if self.supervisor_is_down { Err(fault) } else { Ok(self.observed()) }
    }

    fn supervise(&mut self, effect: Effect) {
        match effect {
            Effect::Stop { ticket, .. } if self.supervisor_is_down => {
                let result = self.query_supervisor().map_err(Denied::Fault);
                self.send_after(50, Event::Stopped { ticket, result });
            }
            Effect::Stop { ticket, fence, .. } => {
                let result = self.stop(fence);
                self.send_after(50, Event::Stopped { ticket, result });
            }
            Effect::VerifyAndStart { ticket, fence, release } => {
                let result = self.start(fence, release.id);
                self.send_after(self.verify_ms, Event::Started { ticket, result });
            }
            Effect::KeepRunning { ticket, fence, auto_restart: keep } => {
                let result = self.check_fence(fence);
                self.keep_running = keep;
                self.schedule_auto_restart();
                self.send_after(5, Event::KeepRunningSet { ticket, result });
            }
            Effect::Probe { ticket, .. } => {
                let result = self.probe();
                self.send_after(self.probe_ms, Event::Probed { ticket, result });
            }
            Effect::Migrate { ticket, fence, release, .. } => {
                let result = self.start_migration(fence, release.id).map(|()| self.observed());
                self.send_after(10, Event::MigrateCalled { ticket, result });
            }
            Effect::StopMigration { ticket, .. } => {
                self.actions.push("stop migration".into());
                let result = self.take_injected_error("stop migration").map(|()| {
                    self.end_migration(Exit::Signal(15));
                    self.observed()
                });
                self.send_after(10, Event::MigrationStopped { ticket, result });
            }
            Effect::ReadTail { ticket, fence, .. } => {
                // Stands in for the end of the process's log.
                let result = Ok(format!("the last words under {fence}"));
                self.send_after(3, Event::TailRead { ticket, result });
            }
            Effect::Propose { id, report } => self.propose(id, report),
            other => panic!("{other:?} is performed elsewhere"),
        }
    }

    fn stage(&mut self, release: Release) -> Result<(), ObservedFault> {
        self.actions.push(format!("stage {}", release.id));
        if self.stage_faults > 0 {
            self.stage_faults -= 1;
            let text = format!("fetch: no route {}", self.stage_faults / 2);
            return Err(ObservedFault { kind: FaultKind::Transient, text });
        }
        self.staged.insert(release.id);
        Ok(())
    }

    fn leave(&mut self) -> Result<(), ObservedFault> {
        self.check_balancer_api()?;
        if let Some(kind) = self.leave_fault {
            return Err(ObservedFault { kind, text: "deregister: access denied".into() });
        }
        self.actions.push("leave".into());
        if let Registration::Joined(_) = self.registration {
            self.registration = Registration::Left(self.now);
        }
        Ok(())
    }

    fn join(&mut self) -> Result<(), ObservedFault> {
        assert!(
            self.is_healthy() || self.setup.probe,
            "promise P4 (order): joined without a process"
        );
        self.check_balancer_api()?;
        self.actions.push("join".into());
        if !matches!(self.registration, Registration::Joined(_)) {
            let is_aborting = self.host.sighting(self.now).phase == PhaseKind::Aborting;
            // An abort rejoins with a process that was never stopped, so it needs no probe.
            assert!(
                is_aborting || self.is_healthy(),
                "promise P4 (order): joined before the probe passed"
            );
            self.registration = Registration::Joined(self.now);
        }
        Ok(())
    }

    fn check_fence(&mut self, offered: Fence) -> Result<(), Denied> {
        match self.newest_fence {
            Some(newest) if offered < newest => Err(Denied::Stale { newest }),
            _ => {
                self.newest_fence = Some(offered);
                Ok(())
            }
        }
    }

    /// Consumes and returns the injected error for an operation, if there is one.
    fn take_injected_error(&mut self, operation: &str) -> Result<(), Denied> {
        match self.injected_errors.iter().position(|(name, _)| *name == operation) {
            Some(at) => Err(self.injected_errors.remove(at).1),
            None => Ok(()),
        }
    }

    fn stop(&mut self, fence: Fence) -> Result<Observation, Denied> {
        self.take_injected_error("stop")?;
        self.check_fence(fence)?;
        if let Process::Running { .. } = self.process {
            let is_deregistered = matches!(self.target_health(), TargetHealth::Absent);
            assert!(
                is_deregistered || !self.setup.has_balancer || self.host.has_data_moved,
                "promise P4 (order): stopped while the balancer says {:?}",
                self.target_health()
            );
            self.actions.push("stop".into());
        }
        self.process = Process::Stopped;
        self.keep_running = false;
        self.notify();
        Ok(self.observed())
    }

    fn start(&mut self, fence: Fence, id: ReleaseId) -> Result<Observation, Denied> {
        self.take_injected_error("start")?;
        self.check_fence(fence)?;
        if let Process::Running { release, fence: process_fence, .. } = &self.process {
            if (release, *process_fence) == (&id, fence) {
                return Ok(self.observed());
            }
            return Err(Denied::Occupied { text: format!("{release} runs") });
        }
        if !self.staged.contains(&id) {
            let text = format!("verify {id}: it is not there");
            return Err(Denied::Fault(ObservedFault { kind: FaultKind::Permanent, text }));
        }
        self.actions.push(format!("start {id}"));
        self.keep_running = false;
        self.run_process(id, fence, 0);
        self.notify();
        Ok(self.observed())
    }

    fn start_migration(&mut self, fence: Fence, id: ReleaseId) -> Result<(), Denied> {
        self.take_injected_error("migrate")?;
        if self.ignored_migrations > 0 {
            self.ignored_migrations -= 1;
            return Ok(());
        }
        let is_repeat = self.migration.as_ref().is_some_and(|(release, run)| {
            *release == id
                && matches!(run, MigrationRun::Running { fence: process_fence, .. } | MigrationRun::Ended { fence: process_fence, .. } if *process_fence == fence)
        });
        if is_repeat {
            return Ok(());
        }
        self.actions.push(format!("migrate {id}"));
        self.migration = Some((id, MigrationRun::Running { fence, pid: 9 }));
        self.notify();
        Ok(())
    }

    pub(super) fn end_migration(&mut self, exit: Exit) {
        if let Some((id, MigrationRun::Running { fence, .. })) = self.migration.clone() {
            self.migration = Some((id, MigrationRun::Ended { fence, exit }));
            self.notify();
        }
    }

    fn propose(&mut self, id: ReportId, report: Report) {
        let is_start_request =
            matches!(&report, Report::PhaseChanged { to: PhaseKind::Draining, .. });
        if self.partitioned {
            return;
        }
        if self.fleet.is_some() {
            return self.propose_to_real_fleet(id, report);
        }
        let answer = if is_start_request && self.refuses_start {
            Answer::Refused("no".into())
        } else {
            Answer::Accepted
        };
        if answer == Answer::Accepted {
            self.apply_report(&report);
        }
        self.reports.push(report);
        self.report_ids.push(id.0);
        let took = self.fleet_latency;
        let ms = u64::try_from(took.as_millis()).unwrap();
        self.send_after(ms, Event::ReportAnswered { id, answer, took });
    }

    /// Applies a report to the stub fleet's assignment.
    fn apply_report(&mut self, report: &Report) {
        let granted = self.assignment.change.clone();
        let assignment = &mut self.assignment;
        match report {
            Report::Staged { release } => drop(assignment.staged.insert(release.clone())),
            Report::CurrentRelease { release, .. } => assignment.current.clone_from(release),
            Report::Availability { availability, .. } => assignment.availability = *availability,
            Report::Changed { .. } => {
                assignment.current = granted.and_then(|granted| granted.to);
                assignment.availability =
                    if assignment.current.is_some() { Availability::In } else { Availability::Out };
                assignment.change = None;
            }
            Report::Reverted { .. } | Report::Abandoned { .. } => {
                assignment.current = granted.and_then(|granted| granted.from);
                assignment.availability =
                    if assignment.current.is_some() { Availability::In } else { Availability::Out };
                assignment.change = None;
            }
            Report::MigrationEnded { .. } => assignment.migrate = None,
            Report::PhaseChanged { to, .. } => {
                if let Some(change) = &mut assignment.change {
                    change.phase = *to;
                }
                assignment.availability = Availability::Out;
            }
            _ => return,
        }
        self.assign();
    }
}
