//! `--cron`: wall clocks, the leader's plans for jobs, and operators. The hosts' part is in
//! `hosts`.

mod hosts;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    Fence,
    definition::Schedule,
    fleet::{
        Fleet, JobReport, JobStep, Lock, Mutation, Operator, Predecessor, RebuildParams, Reply,
        Report, Request,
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
    invariants::AppliedEntry,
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
pub(crate) const NAMES: Names =
    &[(Group::Job, CASES), (Group::Job, HOLDS), (Group::Exception, EXCEPTIONS)];

/// The real state of jobs, independent of the fleet's records.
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
    hosts_ever_ahead: BTreeSet<HostIndex>,
    /// At some time, a majority of the voters was in `hosts_ever_ahead`.
    pub(crate) was_majority_ahead: bool,
    /// The state from which `cluster recover` starts. It lacks the job entries at the end of the
    /// log.
    replica: Arc<Fleet>,
    /// The index of the first proposal after the recovery. Earlier proposals went to the old
    /// cluster, and are dropped.
    pub(super) first_proposal: usize,
    /// The runs whose start the recovered log lacks, with the true time of the recovery.
    pub(crate) lost_starts: BTreeMap<Fence, WallTime>,
    pub(super) coverage: Coverage,
}

pub(crate) fn due_times(schedule: &Schedule, now: WallTime) -> DueTimes {
    let period: u64 =
        schedule.cron.parse().expect("the schedule should be a period in milliseconds");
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
                self.send_request(
                    service,
                    Request::RunJob {
                        job: job.parse().expect("the name should be valid"),
                        host: None,
                    },
                );
            }
            JobEvent::BreakLocks { service } => {
                let jobs = self
                    .service_record(service)
                    .map(|record| record.jobs().clone())
                    .unwrap_or_default();
                for run in jobs.values().filter_map(|job| job.lock.as_ref()) {
                    self.send_request(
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
                        self.jobs.hosts_ever_ahead.insert(host);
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

    /// Simulates `cluster recover`, but only in a settled fleet, because only the job checks model
    /// a recovery.
    fn recover(&mut self) {
        if !self.is_settled() {
            return;
        }
        let mut fleet = Fleet::clone(&self.jobs.replica);
        for (_, command) in
            (1..).zip(&self.committed).filter(|(revision, _)| *revision > fleet.revision.0)
        {
            if let Mutation::Report {
                report: Report::Job(JobReport::Start { fence, .. }), ..
            } = &command.mutation
            {
                self.jobs.lost_starts.insert(*fence, self.true_wall());
            }
        }
        let from = Predecessor {
            cluster: "old".parse().expect("the name should be valid"),
            last: fleet.revision,
            host: self.hosts[0].name.clone(),
            by: Operator::new("ann", "the majority is lost"),
        };
        let newest = self.fleet.incarnation;
        fleet.rebuild(RebuildParams {
            from,
            newest,
            nonce: 1,
            lost_hosts: BTreeSet::new(),
            at: self.true_wall(),
        });
        self.trace(|| "the cluster is recovered".to_owned());
        self.fleet = Arc::new(fleet);
        self.jobs.first_proposal = self.proposals.len();
        for host in 0..self.hosts.len() {
            self.hosts[host].stale_view = None;
            self.restart_agent(host);
        }
    }

    /// A host's status report has reached the leader.
    pub(super) fn record_clock(&mut self, host: HostIndex) {
        let wall = self.wall(host);
        let Some(leader) = self.leaders.last_mut().filter(|_| self.scenario.has_jobs) else {
            return;
        };
        let now = self.hosts[leader.host].clock.read(self.at);
        leader.sightings.record_clock(&self.hosts[host].name, wall, now);
    }

    /// An agent's work on jobs, once a second. A deposed leader plans too, until it learns of the
    /// election.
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
        let ahead =
            voters.iter().filter(|voter| self.jobs.hosts_ever_ahead.contains(voter)).count();
        self.jobs.was_majority_ahead |= ahead > voters.len() / 2;
        let voters = voters.iter().map(|voter| self.hosts[*voter].name.clone()).collect();
        self.leaders[index].sightings.set_voters(self.hosts[host].name.clone(), voters);
        let leader = &self.leaders[index];
        for label in leader
            .holds
            .iter()
            .map(|hold| hold_label(&hold.why))
            .filter(|label| HOLDS.contains(label))
        {
            self.jobs.coverage.hit(Group::Job, label);
        }
        let planner = JobPlanner {
            fleet: leader.deposed_view.as_ref().unwrap_or(&self.fleet),
            sightings: &leader.sightings,
            holds: leader.holds.iter().collect(),
            now: self.hosts[host].clock.read(self.at),
            wall: self.wall(host),
            calendar: &|schedule, now| Ok(due_times(schedule, now)),
        };
        let plan = planner.plan();
        if leader.is_leader() && self.scenario.has_recoveries {
            self.check_invariants(|invariants, world| {
                invariants.jobs.check_forecasts(world, &plan, world.wall(host))
            });
        }
        for mutation in plan.mutations {
            let Mutation::Job { service, job, .. } = &mutation else { continue };
            self.submit_once(host, Topic::Step(service.clone(), job.clone()), mutation);
        }
    }

    pub(super) fn record_job_entry(&mut self, applied: &AppliedEntry<'_>) {
        if !self.scenario.has_jobs {
            return;
        }
        if !matches!(
            applied.mutation,
            Mutation::Job { .. } | Mutation::Report { report: Report::Job(_), .. }
        ) {
            self.jobs.replica = self.fleet.clone();
        }
        if let Some(case) =
            coverage_label(applied.mutation).filter(|_| !matches!(applied.reply, Reply::Refused(_)))
        {
            self.jobs.coverage.hit(Group::Job, case);
        }
    }
}

fn coverage_label(mutation: &Mutation) -> Option<&'static str> {
    Some(match mutation {
        Mutation::Job { step: JobStep::Reschedule { .. }, .. } => "reschedule",
        Mutation::Job { step: JobStep::Grant { .. }, .. } => "grant",
        Mutation::Job { step: JobStep::Revoke { .. }, .. } => "revoke",
        Mutation::Job { step: JobStep::Skip { .. }, .. } => "skip",
        Mutation::Request { request: Request::RunJob { .. }, .. } => "manual run",
        Mutation::Request { request: Request::BreakGrant { lock: Lock::Job(_), .. }, .. } => {
            "broken lock"
        }
        Mutation::Report { report: Report::Job(report), .. } => match report {
            JobReport::Start { .. } => "start",
            JobReport::Ended { .. } => "end",
            JobReport::Running(runs) if runs.is_empty() => return None,
            JobReport::Running(_) => "restored lock",
        },
        _ => return None,
    })
}
