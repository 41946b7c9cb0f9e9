//! A test environment for one host in virtual time, with a fake supervisor, balancer, store and
//! fleet.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{balancer::Registration, fence, grant, process::Behaviour};
use crate::{
    Fence, ReleaseId, Revision, Timestamp,
    fleet::{ChangeGrant, MigrationGrant, Report, ServiceAssignment},
    host::{
        Denied, Event, FaultKind, HostMachine, Ledger, MigrationRun, PrestartResult, Process,
        Setup, TargetHealth,
    },
};

pub(super) enum Scheduled {
    /// An event for the host machine, with the `agent_run` that it is addressed to.
    ToHost(u64, Box<Event>),
    Exit(u32),
    Restart(u32),
}

pub(super) struct World {
    pub(super) now: Timestamp,
    pub(super) host: HostMachine,
    pub(super) disk: Ledger,
    pub(super) assignment: ServiceAssignment,
    pub(super) revision: u64,
    pub(super) setup: Setup,
    pub(super) queue: BTreeMap<(Timestamp, u64), Scheduled>,
    /// Orders the entries of `queue` that are due at the same time.
    pub(super) counter: u64,
    /// Counts agent restarts. Events for an earlier run are dropped.
    pub(super) agent_run: u64,
    // The supervisor.
    pub(super) process: Process,
    /// Empty unless the service has several instances.
    pub(super) instances: Vec<Process>,
    pub(super) started: Timestamp,
    /// The note that the supervisor attaches to an exit.
    pub(super) note: Option<String>,
    pub(super) keep_running: bool,
    /// Probes cannot run, because the keeper does not respond.
    pub(super) keeper_is_unresponsive: bool,
    /// While set, every probe fails in this way.
    pub(super) probe_error: Option<crate::host::ProbeError>,
    /// Errors to inject once each, by operation: start, stop, migrate, stop migration.
    pub(super) injected_errors: Vec<(&'static str, Denied)>,
    /// Observe and stop calls fail.
    pub(super) supervisor_is_down: bool,
    pub(super) newest_fence: Option<Fence>,
    pub(super) change_count: u64,
    pub(super) pid: u32,
    pub(super) migration: Option<(ReleaseId, MigrationRun)>,
    pub(super) behaviours: BTreeMap<String, Behaviour>,
    // The balancer.
    pub(super) registration: Registration,
    pub(super) drain: Duration,
    /// The drain time that the balancer reports.
    pub(super) reported_drain: Option<Duration>,
    /// The number of uncached health queries.
    pub(super) health_queries: u32,
    /// A cached response from another host's query, with its time.
    pub(super) cached_health: Option<(Timestamp, TargetHealth)>,
    pub(super) api_down_until: Timestamp,
    /// The balancer's error until `api_down_until`.
    pub(super) api_fault: FaultKind,
    /// The error to return for every deregistration.
    pub(super) leave_fault: Option<FaultKind>,
    /// The `next` release of the last `Leave` effect.
    pub(super) next_release: Option<ReleaseId>,
    /// The balancer reports the target as unhealthy until this time, as after a stall.
    pub(super) unhealthy_until: Timestamp,
    /// The target is unused until this time. Health checks begin afterwards.
    pub(super) unused_until: Timestamp,
    // The store and the fleet.
    pub(super) staged: BTreeSet<ReleaseId>,
    pub(super) stage_faults: u32,
    /// The result of prestart checks.
    pub(super) obstacles: PrestartResult,
    /// Listing the store fails.
    pub(super) store_is_down: bool,
    /// The number of migrate calls that succeed without starting anything.
    pub(super) ignored_migrations: u32,
    pub(super) partitioned: bool,
    pub(super) fleet_latency: Duration,
    pub(super) probe_ms: u64,
    pub(super) prestart_check_ms: u64,
    /// The duration of `VerifyAndStart`.
    pub(super) verify_ms: u64,
    pub(super) refuses_start: bool,
    // Recorded activity.
    pub(super) actions: Vec<String>,
    pub(super) reports: Vec<Report>,
    /// The ids of `reports`.
    pub(super) report_ids: Vec<u64>,
    pub(super) logs: Vec<String>,
    pub(super) effects: usize,
    pub(super) crash_at: Option<usize>,
    /// Crash again after this many effects. Polls do not count, because their number depends on
    /// the length of a wait.
    pub(super) crash_every: Option<usize>,
    /// The real fleet machine. If `None`, a stub responds to reports.
    pub(super) fleet: Option<Box<super::with_fleet::RealFleet>>,
}

impl World {
    pub(super) fn new(setup: Setup, ledger: Ledger, assignment: ServiceAssignment) -> Self {
        let staged = ["a", "b", "c"].iter().map(|id| id.parse().unwrap()).collect();
        Self {
            now: Timestamp(1_000_000),
            host: HostMachine::new(setup, ledger.clone()),
            disk: ledger,
            assignment,
            revision: 100,
            setup,
            queue: BTreeMap::new(),
            counter: 0,
            agent_run: 0,
            process: Process::Stopped,
            instances: vec![],
            started: Timestamp(0),
            note: None,
            keep_running: false,
            keeper_is_unresponsive: false,
            probe_error: None,
            injected_errors: vec![],
            supervisor_is_down: false,
            newest_fence: None,
            change_count: 0,
            pid: 10,
            migration: None,
            behaviours: BTreeMap::new(),
            registration: Registration::Absent,
            drain: Duration::from_secs(3),
            reported_drain: None,
            health_queries: 0,
            cached_health: None,
            api_down_until: Timestamp(0),
            api_fault: FaultKind::Throttled,
            leave_fault: None,
            next_release: None,
            unhealthy_until: Timestamp(0),
            unused_until: Timestamp(0),
            staged,
            stage_faults: 0,
            obstacles: PrestartResult::default(),
            store_is_down: false,
            ignored_migrations: 0,
            partitioned: false,
            fleet_latency: Duration::from_millis(10),
            probe_ms: 2,
            prestart_check_ms: 5,
            verify_ms: 10,
            refuses_start: false,
            actions: vec![],
            reports: vec![],
            report_ids: vec![],
            logs: vec![],
            effects: 0,
            crash_at: None,
            crash_every: None,
            fleet: None,
        }
    }

    /// Starts the agent, and delivers its assignment shortly afterwards.
    pub(super) fn boot(&mut self) {
        self.feed(Event::Booted);
        self.assign();
    }

    /// Kills and restarts the agent. Calls in flight take effect, but their responses are lost.
    pub(super) fn crash(&mut self) {
        self.agent_run += 1;
        self.host = HostMachine::new(self.setup, self.disk.clone());
        self.boot();
    }

    pub(super) fn assign(&mut self) {
        if self.partitioned {
            return;
        }
        self.revision += 1;
        let revision = Revision(self.revision);
        let assignment = Box::new(self.assignment.clone());
        self.send_after(10, Event::Assigned { revision, assignment });
    }

    pub(super) fn grant(&mut self, change_grant: ChangeGrant) {
        self.assignment.change = Some(change_grant);
        self.assign();
    }

    /// Grants a change under fence 5.
    pub(super) fn change(&mut self, from: Option<&str>, to: Option<&str>) -> &mut Self {
        self.grant(grant(5, from, to));
        self
    }

    pub(super) fn migrate(&mut self, id: &str, revision: u64) {
        self.assignment.migrate = Some(MigrationGrant {
            fence: fence(revision),
            release: super::release(id),
            started: false,
            step: Default::default(),
        });
        self.assign();
    }

    pub(super) fn set_behaviour(&mut self, id: &str, behaviour: Behaviour) {
        self.behaviours.insert(id.to_owned(), behaviour);
    }

    pub(super) fn clear_history(&mut self) {
        self.actions.clear();
        self.reports.clear();
        self.effects = 0;
    }

    pub(super) fn send_after(&mut self, ms: u64, event: Event) {
        let at = self.now + Duration::from_millis(ms);
        let agent_run = self.agent_run;
        self.schedule(at, Scheduled::ToHost(agent_run, Box::new(event)));
    }

    pub(super) fn schedule(&mut self, at: Timestamp, scheduled: Scheduled) {
        self.counter += 1;
        self.queue.insert((at, self.counter), scheduled);
    }

    /// Advances virtual time by `length`.
    pub(super) fn run(&mut self, length: Duration) {
        let end = self.now + length;
        self.run_while(length, |_| true);
        self.now = end;
    }

    /// Advances time until `done` holds, for at most `length`. Returns whether it holds.
    pub(super) fn run_until(&mut self, length: Duration, done: impl Fn(&Self) -> bool) -> bool {
        self.run_while(length, |world| !done(world));
        done(self)
    }

    pub(super) fn run_while(&mut self, length: Duration, condition: impl Fn(&Self) -> bool) {
        let end = self.now + length;
        let mut events_left = 200_000;
        while condition(self) {
            let next = self.queue.first_key_value().map(|((at, _), _)| *at);
            let Some(at) =
                next.into_iter().chain(self.host.deadline()).min().filter(|at| *at <= end)
            else {
                break;
            };
            events_left -= 1;
            assert!(events_left > 0, "livelock at {at:?}: {:?}", self.host.sighting(self.now));
            self.now = self.now.max(at);
            if next == Some(at) {
                let (_, scheduled) = self.queue.pop_first().unwrap();
                self.deliver(scheduled);
            } else {
                self.feed(Event::DeadlinePassed);
            }
        }
    }

    pub(super) fn deliver(&mut self, scheduled: Scheduled) {
        match scheduled {
            Scheduled::ToHost(agent_run, event) if agent_run == self.agent_run => self.feed(*event),
            Scheduled::ToHost(..) => {}
            Scheduled::Exit(pid) => self.exit_process(pid),
            Scheduled::Restart(pid) => self.restart_process(pid),
        }
    }

    pub(super) fn feed(&mut self, event: Event) {
        let effects = self.host.handle(event, self.now);
        for effect in effects {
            if self.crash_at == Some(self.effects) {
                self.crash_at = self.crash_every.map(|every| self.effects + every);
                return self.crash();
            }
            let is_poll = matches!(
                effect,
                crate::host::Effect::QueryTargetHealth { .. } | crate::host::Effect::Probe { .. }
            );
            self.effects += usize::from(self.crash_every.is_none() || !is_poll);
            self.perform(effect);
        }
    }

    /// The names of the reports, in order.
    pub(super) fn report_names(&self) -> Vec<String> {
        self.reports.iter().map(report_name).collect()
    }

    pub(super) fn report_count(&self, expected: &str) -> usize {
        self.report_names().iter().filter(|name| *name == expected).count()
    }
}

pub(super) fn report_name(report: &Report) -> String {
    match report {
        Report::Staged { release } => format!("staged {release}"),
        Report::NotStaged { release, .. } => format!("not staged {release}"),
        Report::Overlap(_) => "overlap".into(),
        Report::System(_) => "system".into(),
        Report::Removal { .. } => "removal".into(),
        Report::Job(_) | Report::Disk(_) => "job".into(),
        Report::Secrets(_) => "secrets".into(),
        Report::CurrentRelease { .. } => "runs".into(),
        Report::PhaseChanged { from, to, .. } => format!("{from} > {to}"),
        Report::Failed { .. } => "failed".into(),
        Report::Changed { .. } | Report::HandedOff { .. } => "changed".into(),
        Report::Reverted { .. } => "reverted".into(),
        Report::Stuck { .. } => "stuck".into(),
        Report::Abandoned { .. } => "abandoned".into(),
        Report::DataReceived(_) => "data received".into(),
        Report::DataMissing(_) => "data missing".into(),
        Report::DataRestore(_) => "data restore".into(),
        Report::Hung { .. } => "hung".into(),
        Report::Parked { .. } => "parked".into(),
        Report::Availability { availability, .. } => format!("{availability}"),
        Report::MigrationStarted { .. } => "migration started".into(),
        Report::MigrationEnded { .. } => "migration ended".into(),
    }
}
