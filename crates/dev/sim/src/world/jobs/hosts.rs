//! Hosts ask to start their granted runs, run them, and report how they ended.

use std::{collections::BTreeMap, time::Duration};

use model::{
    JobName, ServiceName,
    fleet::{AssignedJobs, JobEnd, JobReport, JobRun, Mutation, Reply, Report},
};

use crate::{
    HostIndex, ServiceIndex, SimTime,
    coverage::Group,
    world::{Origin, World},
};

/// A run that has really started. It outlives its agent.
pub(crate) struct JobProcess {
    pub(crate) host: HostIndex,
    pub(crate) service: ServiceIndex,
    pub(crate) run: JobRun,
    pub(crate) started_at: SimTime,
    pub(crate) ends_at: SimTime,
    end: JobEnd,
}

/// An agent's memory of jobs. A restart clears it.
#[derive(Default)]
pub(crate) struct JobAgent {
    pub(crate) assigned: BTreeMap<ServiceName, AssignedJobs>,
    /// The unanswered proposals, by index.
    pending: BTreeMap<usize, Topic>,
}

/// An agent has at most one unanswered proposal on each topic.
#[derive(PartialEq)]
pub(super) enum Topic {
    Step(ServiceName, JobName),
    Run(ServiceIndex, Box<JobRun>),
    Running(ServiceIndex),
}

impl World {
    pub(crate) fn running_jobs(&self) -> impl Iterator<Item = &JobProcess> {
        self.jobs.processes.iter().filter(|process| process.ends_at > self.at)
    }

    pub(super) fn submit_once(&mut self, host: HostIndex, topic: Topic, mutation: Mutation) {
        let Some(agent) = &mut self.hosts[host].agent else { return };
        if agent.jobs.pending.values().all(|pending| *pending != topic) {
            agent.jobs.pending.insert(self.proposals.len(), topic);
            self.submit(host, Origin::Job, mutation);
        }
    }

    pub(super) fn report_jobs(&mut self, host: HostIndex) {
        let Some(agent) = &self.hosts[host].agent else { return };
        let name = self.hosts[host].name.clone();
        for (service, assigned) in agent.jobs.assigned.clone() {
            let Some(number) = self.service_number(&service) else { continue };
            let mutation = |report| Mutation::Report {
                host: name.clone(),
                service: service.clone(),
                report: Report::Job(report),
            };
            if assigned.must_report {
                let local_jobs =
                    self.running_jobs().filter(|it| it.host == host && it.service == number);
                let report =
                    JobReport::Running(local_jobs.map(|process| process.run.clone()).collect());
                self.submit_once(host, Topic::Running(number), mutation(report));
            }
            for run in assigned.runs {
                if let Some(report) = self.report_on(&run) {
                    let topic = Topic::Run(number, Box::new(JobRun { started: true, ..run }));
                    self.submit_once(host, topic, mutation(report));
                }
            }
        }
    }

    fn report_on(&self, run: &JobRun) -> Option<JobReport> {
        let job = run.job.clone();
        let fence = run.fence;
        let (end, elapsed_ms) =
            match self.jobs.processes.iter().rfind(|process| process.run.fence == fence) {
                Some(process) if process.ends_at > self.at => return None,
                Some(process) => (process.end.clone(), process.ends_at - process.started_at),
                None if run.started => {
                    (JobEnd::Unknown { reason: "the host has no record".into() }, 0)
                }
                None => return Some(JobReport::Start { job, fence }),
            };
        Some(JobReport::Ended {
            job,
            fence,
            end,
            duration: Duration::from_millis(elapsed_ms),
            left_processes: false,
        })
    }

    pub(in crate::world) fn on_job_reply(
        &mut self,
        host: HostIndex,
        proposal: usize,
        reply: &Reply,
    ) {
        let Some(agent) = &mut self.hosts[host].agent else { return };
        let Some(Topic::Run(service, run)) = agent.jobs.pending.remove(&proposal) else { return };
        let Mutation::Report { report: Report::Job(report), .. } =
            &self.proposals[proposal].command.mutation
        else {
            return;
        };
        match (report, reply) {
            (JobReport::Start { .. }, Reply::Refused(_)) => {
                self.jobs.coverage.hit(Group::Job, "refused start");
            }
            (JobReport::Start { .. }, _) => self.spawn_job(host, service, *run),
            _ if self.jobs.processes.iter().all(|process| process.run.fence != run.fence) => {
                self.jobs.coverage.hit(Group::Job, "no record");
            }
            _ => (),
        }
    }

    fn spawn_job(&mut self, host: HostIndex, service: ServiceIndex, run: JobRun) {
        // A crash here leaves a run that the fleet has allowed, and that the host has no record of.
        if !self.settling && self.rng.one_in(50) {
            return self.restart_agent(host);
        }
        let (duration_ms, end) = match self.rng.below(10) {
            0 => (60_000, JobEnd::TimedOut),
            1 => (100, JobEnd::Failed { reason: "exit code 1".into() }),
            _ => (*self.rng.pick(&[100, 3_000, 25_000]), JobEnd::Succeeded),
        };
        self.trace(|| {
            format!(
                "h{host} {service}: job {} runs for {duration_ms} ms: {:?}",
                run.job, run.trigger
            )
        });
        let process = JobProcess {
            host,
            service,
            run,
            started_at: self.at,
            ends_at: self.at + duration_ms,
            end,
        };
        self.check_invariants(|invariants, world| invariants.check_job_start(world, &process));
        self.jobs.processes.push(process);
    }

    /// The host has lost power.
    pub(in crate::world) fn kill_jobs(&mut self, host: HostIndex) {
        for process in
            self.jobs.processes.iter_mut().filter(|it| it.host == host && it.ends_at > self.at)
        {
            process.ends_at = self.at;
            process.end = JobEnd::Unknown { reason: "the host rebooted".into() };
            self.jobs.coverage.hit(Group::Job, "lost in a reboot");
        }
    }
}
