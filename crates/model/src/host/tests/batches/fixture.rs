//! A host with three instances, each with its own process and target, in virtual time.

use std::{collections::VecDeque, time::Duration};

use super::super::{fence, grant, idle_assignment, process::running, release, secs};
use crate::{
    Fence, ReleaseId, Revision, Timestamp,
    fleet::{Report, ServiceAssignment},
    host::{
        Answer, Effect, Event, Exit, HostMachine, Ledger, Observation, PrestartResult, ProbeError,
        Process, Setup, Stored, TargetHealth, merge_observations,
    },
};

const TICK: Duration = Duration::from_millis(50);
/// The time that a process needs to become healthy.
const WARM_UP: Duration = Duration::from_millis(300);

pub(super) struct Instance {
    pub(super) process: Process,
    fence: Option<Fence>,
    started: Timestamp,
    /// The releases that fail their probe on this instance.
    pub(super) unhealthy_releases: Vec<&'static str>,
    /// The current process fails its probes.
    pub(super) hangs: bool,
    /// The end of the drain, or `None` while the instance is registered.
    drain_end: Option<Timestamp>,
    pub(super) drain: Duration,
    pub(super) keep_running: bool,
}

pub(super) struct Fixture {
    pub(super) host: HostMachine,
    setup: Setup,
    pub(super) now: Timestamp,
    /// The serialized ledger.
    pub(super) disk: String,
    pub(super) assignment: ServiceAssignment,
    pub(super) instances: Vec<Instance>,
    events: VecDeque<Event>,
    change_count: u64,
    /// Every call that changed a process or a target, such as `stop 1`.
    pub(super) actions: Vec<String>,
    pub(super) reports: Vec<Report>,
    pub(super) fewest_serving: usize,
    /// The number of effects so far, without probes and queries.
    pub(super) effects: usize,
    /// Kill the agent before the effect with this number.
    pub(super) kill_at: Option<usize>,
}

impl Fixture {
    /// Three instances that serve release `a`.
    pub(super) fn serving(setup: Setup) -> Self {
        let ledger =
            Ledger { serving: Some(release("a")), fence: Some(fence(1)), ..Ledger::default() };
        let instance = |pid| Instance {
            process: running(release("a").id, fence(1), pid, 0),
            fence: Some(fence(1)),
            started: Timestamp(0),
            unhealthy_releases: Vec::new(),
            hangs: false,
            drain_end: None,
            drain: secs(3),
            keep_running: true,
        };
        let mut fixture = Self {
            host: HostMachine::new(setup, ledger.clone()),
            setup,
            now: Timestamp(1_000_000),
            disk: serde_json::to_string(&Stored::from(ledger)).unwrap(),
            assignment: idle_assignment(Some("a")),
            instances: (1..=3).map(instance).collect(),
            events: VecDeque::new(),
            change_count: 10,
            actions: Vec::new(),
            reports: Vec::new(),
            fewest_serving: 3,
            effects: 0,
            kill_at: None,
        };
        fixture.restart_agent();
        fixture
    }

    pub(super) fn change_to(&mut self, to: &str) -> &mut Self {
        self.assignment.change = Some(grant(5, Some("a"), Some(to)));
        self.assign()
    }

    pub(super) fn assign(&mut self) -> &mut Self {
        let revision = Revision(self.now.0);
        let assignment = Box::new(self.assignment.clone());
        self.events.push_back(Event::Assigned { revision, assignment });
        self
    }

    pub(super) fn restart_agent(&mut self) {
        self.host = HostMachine::new(
            self.setup,
            serde_json::from_str::<Stored>(&self.disk).unwrap().into(),
        );
        self.events = [Event::Booted].into();
        self.assign();
    }

    /// Advances time until the condition holds.
    #[track_caller]
    pub(super) fn run_until(&mut self, condition: impl Fn(&Self) -> bool) -> &mut Self {
        let deadline = self.now + secs(3600);
        while !condition(self) {
            assert!(self.now < deadline, "{:?}\n{:?}", self.actions, self.host.sighting(self.now));
            self.now = self.now + TICK;
            let event = self.events.pop_front().unwrap_or(Event::DeadlinePassed);
            self.handle(event);
            for _ in 0..self.events.len() {
                self.events.pop_front().into_iter().for_each(|event| self.handle(event));
            }
        }
        self
    }

    #[track_caller]
    pub(super) fn run_until_action(&mut self, action: &str) -> &mut Self {
        self.run_until(|fixture| fixture.actions.iter().any(|done| done == action))
    }

    #[track_caller]
    pub(super) fn run_until_finished(&mut self) -> &mut Self {
        self.run_until(|fixture| fixture.assignment.change.is_none())
    }

    pub(super) fn wait(&mut self, length: Duration) -> &mut Self {
        let end = self.now + length;
        self.run_until(|fixture| end <= fixture.now)
    }

    /// The release of each instance, `-` if it does not run.
    pub(super) fn releases(&self) -> String {
        let release = |instance: &Instance| {
            instance.process.started().map_or("-".into(), |(_, id)| id.to_string())
        };
        self.instances.iter().map(release).collect()
    }

    pub(super) fn crash(&mut self, number: usize) {
        let (fence, release) = self.instances[number].process.started().unwrap();
        let release = release.clone();
        let exit = Exit::Code(3);
        self.set_process(number, Process::Exited { release, fence, exit, restarts: 0, note: None });
    }

    pub(super) fn set_process(&mut self, number: usize, process: Process) {
        self.instances[number].process = process;
        self.instances[number].started = self.now;
        self.instances[number].hangs = false;
        self.change_count += 1;
        self.events.push_back(Event::ProcessChanged(self.observe()));
    }

    fn observe(&self) -> Observation {
        let observe_instance = |instance: &Instance| Observation {
            change_count: self.change_count,
            process: instance.process.clone(),
            migration: None,
            fence: instance.fence,
            instances: Vec::new(),
            beside: None,
        };
        merge_observations(&self.instances.iter().map(observe_instance).collect::<Vec<_>>(), 3)
    }

    fn is_healthy(&self, number: usize) -> bool {
        let instance = &self.instances[number];
        let passes_probe =
            |(_, id): (Fence, &ReleaseId)| !instance.unhealthy_releases.contains(&id.as_str());
        instance.process.started().is_some_and(passes_probe)
            && !instance.hangs
            && instance.started + WARM_UP <= self.now
    }

    fn health(&self, number: usize) -> TargetHealth {
        match self.instances[number].drain_end {
            Some(end) if end <= self.now => TargetHealth::Absent,
            Some(_) => TargetHealth::Draining,
            None if self.is_healthy(number) => TargetHealth::InService,
            None => TargetHealth::Unhealthy { reason: "timeout".into() },
        }
    }

    fn handle(&mut self, event: Event) {
        for effect in self.host.handle(event, self.now) {
            let (selected, effect) = effect.by_instances();
            if !matches!(effect, Effect::Probe { .. } | Effect::QueryTargetHealth { .. }) {
                self.effects += 1;
                if self.kill_at == Some(self.effects) {
                    return self.restart_agent();
                }
            }
            let selected = selected.unwrap_or_else(|| (0..3).collect());
            let numbers: Vec<usize> = selected.into_iter().map(|number| number as usize).collect();
            let response = self.perform(effect, &numbers);
            self.events.extend(response);
            let serving =
                (0..3).filter(|number| self.health(*number) == TargetHealth::InService).count();
            self.fewest_serving = self.fewest_serving.min(serving);
        }
    }

    fn perform(&mut self, effect: Effect, selected: &[usize]) -> Option<Event> {
        selected.iter().for_each(|number| self.apply_to_instance(&effect, *number));
        Some(match effect {
            Effect::Persist(ledger) => {
                self.disk = serde_json::to_string(&Stored::from(*ledger)).unwrap();
                return None;
            }
            Effect::Observe { ticket } => Event::Observed { ticket, result: Ok(self.observe()) },
            Effect::QueryTargetHealth { ticket, .. } => {
                let mut healths: Vec<_> =
                    selected.iter().map(|number| self.health(*number)).collect();
                healths.dedup();
                let health =
                    if healths.len() == 1 { healths.remove(0) } else { TargetHealth::Initial };
                Event::TargetHealthRead { ticket, age: Duration::ZERO, result: Ok(health) }
            }
            Effect::Probe { ticket, .. } => {
                let passes = selected.iter().all(|number| self.is_healthy(*number));
                Event::Probed {
                    ticket,
                    result: passes.then_some(()).ok_or(ProbeError::Service("503".into())),
                }
            }
            Effect::QueryStaged { ticket } => Event::StagedRead {
                ticket,
                result: Ok(["a", "b", "c"].map(|id| release(id).id).into()),
            },
            Effect::PrestartCheck { ticket, .. } => {
                Event::PrestartChecked { ticket, obstacles: PrestartResult::default() }
            }
            Effect::Leave { ticket, .. } => Event::Left { ticket, result: Ok(None) },
            Effect::Join { ticket } => Event::Joined { ticket, result: Ok(()) },
            Effect::Stop { ticket, .. } => Event::Stopped { ticket, result: Ok(self.observe()) },
            Effect::VerifyAndStart { ticket, .. } => {
                Event::Started { ticket, result: Ok(self.observe()) }
            }
            Effect::KeepRunning { ticket, .. } => Event::KeepRunningSet { ticket, result: Ok(()) },
            Effect::ReadTail { ticket, .. } => {
                Event::TailRead { ticket, result: Ok(String::new()) }
            }
            Effect::Propose { id, report } => {
                if matches!(
                    report,
                    Report::Changed { .. } | Report::Reverted { .. } | Report::Abandoned { .. }
                ) {
                    self.assignment.change = None;
                    self.assignment.current.clone_from(&self.host.ledger().serving);
                    self.assign();
                }
                self.reports.push(report);
                Event::ReportAnswered { id, answer: Answer::Accepted, took: TICK }
            }
            _ => return None,
        })
    }

    fn apply_to_instance(&mut self, effect: &Effect, number: usize) {
        let health = self.health(number);
        let instance = &mut self.instances[number];
        let action = match effect {
            Effect::Leave { .. } if instance.drain_end.is_none() => {
                instance.drain_end = Some(self.now + instance.drain);
                "leave".to_owned()
            }
            Effect::Join { .. } if instance.drain_end.take().is_some() => "join".to_owned(),
            Effect::Stop { fence, .. } if instance.process != Process::Stopped => {
                let is_drained = !self.setup.has_balancer || health == TargetHealth::Absent;
                assert!(
                    is_drained || !instance.process.is_running(),
                    "instance {number} is stopped while {health:?}"
                );
                instance.fence = Some(*fence);
                instance.keep_running = false;
                self.set_process(number, Process::Stopped);
                "stop".to_owned()
            }
            Effect::VerifyAndStart { fence, release, .. } if !instance.process.is_running() => {
                instance.fence = Some(*fence);
                let pid = u32::try_from(self.change_count).unwrap();
                self.set_process(number, running(release.id.clone(), *fence, pid, 0));
                format!("start {}", release.id)
            }
            Effect::VerifyAndStart { fence, release, .. } => {
                return assert_eq!(
                    instance.process.started(),
                    Some((*fence, &release.id)),
                    "{number} is occupied"
                );
            }
            Effect::KeepRunning { fence, .. } => {
                instance.fence = Some(*fence);
                instance.keep_running = true;
                return;
            }
            _ => return,
        };
        self.actions.push(format!("{action} {number}"));
    }
}
