//! `--cron`: wall clocks, the leader's plans for jobs, and operators. The hosts' part is in `hosts`.

mod hosts;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    Fence,
    definition::Schedule,
    fleet::{
        Act, Fleet, JobReport, JobStep, Lock, Operator, Predecessor, RebuildParams, Reply, Report, Request,
    },
    planner::jobs::{DueTimes, JobPlanner, MAX_CLOCK_SKEW_MS},
    time::WallTime,
};

use self::hosts::Topic;
pub(crate) use self::hosts::{JobAgent, JobProcess};
use super::World;
use crate::{
    Coverage, HostIndex, ServiceIndex,
    coverage::{EXCEPTIONS, Group, Names, hold_label},
    invariants::Applied,
    scenario::JobEvent,
};

/// The true wall time at the start of a run.
const EPOCH: u64 = 1_800_000_000_000;
const HOLDS: &[&str] = &["job_running", "job_host_silent"];
const CASES: &[&str] = &[
    "reschedule",
    "grant",
    "revoke",
    "skip",
    "manual run",
    "broken lock",
    "start",
    "refused start",
    "end",
    "lost in a reboot",
    "no record",
    "restored lock",
];
pub(crate) const NAMES: Names = &[(Group::Job, CASES), (Group::Job, HOLDS), (Group::Exception, EXCEPTIONS)];

/// The facts about jobs, kept apart from the fleet's records.
#[derive(Default)]
pub(crate) struct Jobs {
    /// Every run that has really started.
    pub(crate) processes: Vec<JobProcess>,
    /// The hosts with `jobs = false`.
    pub(crate) opted_out: BTreeSet<(HostIndex, ServiceIndex)>,
    clock_errors: BTreeMap<HostIndex, i64>,
    /// The most that any clock has been behind, in milliseconds.
    pub(crate) max_lag: u64,
    /// The hosts whose clock has been ahead by more than the tolerated skew.
    were_ahead: BTreeSet<HostIndex>,
    /// Such hosts have been a majority of the voters.
    pub(crate) was_majority_ahead: bool,
    /// The state before the entries on jobs at the end of the log.
    replica: Arc<Fleet>,
    /// Earlier proposals were sent to the cluster before the recovery.
    pub(super) first_proposal: usize,
    /// The runs whose start the recovered log lacks, with the true time of the recovery.
    pub(crate) lost_starts: BTreeMap<Fence, WallTime>,
    pub(super) coverage: Coverage,
}

pub(crate) fn due_times(schedule: &Schedule, now: WallTime) -> DueTimes {
    let period: u64 = schedule.cron.parse().expect("a period in milliseconds");
    let latest = now.0 - now.0 % period;
    DueTimes { latest: Some(WallTime(latest)), next: Some(WallTime(latest + period)) }
}

impl World {
    pub(crate) fn true_wall(&self) -> WallTime {
        WallTime(EPOCH + self.at)
    }

    fn wall(&self, host: HostIndex) -> WallTime {
        let error = self.jobs.clock_errors.get(&host).filter(|_| !self.settling);
        WallTime(self.true_wall().0.saturating_add_signed(error.copied().unwrap_or_default()))
    }

    pub(super) fn on_job_event(&mut self, event: JobEvent) {
        match event {
            JobEvent::Run { service, job } => {
                self.ask(service, Request::RunJob { job: job.parse().expect("a valid name"), host: None });
            }
            JobEvent::BreakLocks { service } => {
                let jobs = self.service_record(service).map(|known| known.jobs.clone()).unwrap_or_default();
                for run in jobs.values().filter_map(|job| job.lock.as_ref()) {
                    self.ask(
                        service,
                        Request::BreakGrant { lock: Lock::Job(run.job.clone()), fence: run.fence },
                    );
                }
            }
            JobEvent::SetClock { host, error } => {
                for host in host.map_or(0..self.hosts.len(), |host| host..host + 1) {
                    self.jobs.clock_errors.insert(host, error);
                    if error < 0 {
                        self.jobs.max_lag = self.jobs.max_lag.max(error.unsigned_abs());
                    } else if error.unsigned_abs() > MAX_CLOCK_SKEW_MS {
                        self.jobs.were_ahead.insert(host);
                    }
                }
            }
            JobEvent::ToggleOptOut { service, host } => {
                if !self.jobs.opted_out.remove(&(host, service)) {
                    self.jobs.opted_out.insert((host, service));
                }
                self.restart_agent(host);
            }
            JobEvent::Recover => self.recover(),
        }
    }

    /// The other invariants do not model a recovery, so it only happens between rollouts.
    fn recover(&mut self) {
        if !self.is_settled() {
            return;
        }
        let mut fleet = Fleet::clone(&self.jobs.replica);
        for (_, command) in (1..).zip(&self.committed).filter(|(revision, _)| *revision > fleet.revision.0) {
            if let Act::Report { report: Report::Job(JobReport::Start { fence, .. }), .. } = &command.act {
                self.jobs.lost_starts.insert(*fence, self.true_wall());
            }
        }
        let from = Predecessor {
            cluster: "old".parse().expect("a valid name"),
            last: fleet.revision,
            host: self.hosts[0].name.clone(),
            by: Operator::new("ann", "the majority is lost"),
        };
        let newest = self.fleet.incarnation;
        fleet.rebuild(RebuildParams { from, newest, drawn: 1, gone: BTreeSet::new(), at: self.true_wall() });
        self.trace(|| "the cluster is recovered".to_owned());
        self.fleet = Arc::new(fleet);
        self.jobs.first_proposal = self.proposals.len();
        for host in 0..self.hosts.len() {
            self.hosts[host].behind = None;
            self.restart_agent(host);
        }
    }

    /// A host's status report has reached the leader.
    pub(super) fn hear_clock(&mut self, host: HostIndex) {
        let wall = self.wall(host);
        let Some(leader) = self.leaders.last_mut().filter(|_| self.scenario.has_jobs) else { return };
        let now = self.hosts[leader.host].clock.read(self.at);
        leader.sightings.record_clock(&self.hosts[host].name, wall, now);
    }

    /// An agent's work on jobs, once a second. A deposed leader plans too, until it learns of the election.
    pub(super) fn tick_jobs(&mut self, host: HostIndex) {
        if !self.scenario.has_jobs || !self.is_awake(host) {
            return;
        }
        if let Some(index) = self.leaders.iter().rposition(|leader| leader.host == host) {
            self.plan_jobs(index, host);
        }
        self.report_jobs(host);
    }

    fn plan_jobs(&mut self, index: usize, host: HostIndex) {
        let voters = self.voters();
        let ahead = voters.iter().filter(|voter| self.jobs.were_ahead.contains(voter)).count();
        self.jobs.was_majority_ahead |= ahead > voters.len() / 2;
        let voters = voters.iter().map(|voter| self.hosts[*voter].name.clone()).collect();
        self.leaders[index].sightings.set_voters(self.hosts[host].name.clone(), voters);
        let leader = &self.leaders[index];
        for word in leader.holds.iter().map(|hold| hold_label(&hold.why)).filter(|word| HOLDS.contains(word))
        {
            self.jobs.coverage.hit(Group::Job, word);
        }
        let planner = JobPlanner {
            fleet: leader.frozen.as_ref().unwrap_or(&self.fleet),
            sightings: &leader.sightings,
            holds: leader.holds.iter().collect(),
            now: self.hosts[host].clock.read(self.at),
            wall: self.wall(host),
            calendar: &|schedule, now| Ok(due_times(schedule, now)),
        };
        for act in planner.plan().acts {
            let Act::Job { service, job, .. } = &act else { continue };
            self.submit_once(host, Topic::Step(service.clone(), job.clone()), act);
        }
    }

    pub(super) fn record_job_entry(&mut self, applied: &Applied<'_>) {
        if !self.scenario.has_jobs {
            return;
        }
        if !matches!(applied.act, Act::Job { .. } | Act::Report { report: Report::Job(_), .. }) {
            self.jobs.replica = self.fleet.clone();
        }
        if let Some(case) = case_of(applied.act).filter(|_| !matches!(applied.reply, Reply::Refused(_))) {
            self.jobs.coverage.hit(Group::Job, case);
        }
    }
}

fn case_of(act: &Act) -> Option<&'static str> {
    Some(match act {
        Act::Job { step: JobStep::Reschedule { .. }, .. } => "reschedule",
        Act::Job { step: JobStep::Grant { .. }, .. } => "grant",
        Act::Job { step: JobStep::Revoke { .. }, .. } => "revoke",
        Act::Job { step: JobStep::Skip { .. }, .. } => "skip",
        Act::Ask { request: Request::RunJob { .. }, .. } => "manual run",
        Act::Ask { request: Request::BreakGrant { lock: Lock::Job(_), .. }, .. } => "broken lock",
        Act::Report { report: Report::Job(report), .. } => match report {
            JobReport::Start { .. } => "start",
            JobReport::Ended { .. } => "end",
            JobReport::Running(runs) if runs.is_empty() => return None,
            JobReport::Running(_) => "restored lock",
        },
        _ => return None,
    })
}
