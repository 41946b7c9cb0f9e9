//! Starts the jobs that the fleet grants to this host, and reports their results.
//!
//! One task per grant both starts the command and reports its end, so the end is never reported
//! before the start.

use std::{collections::BTreeSet, io, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use host::{
    driver::Reporter as _,
    runs::{
        RunError,
        jobs::{self, JobOptions, PreparedJob},
    },
};
use model::{
    ServiceName,
    fleet::{JobEnd, JobReport, JobRun, JobTrigger, Report, since},
    host::Answer,
};
use ports::fault::Chain;
use supervisor::runs::Run;
use tokio::{
    sync::Notify,
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tracing::{info, warn};

use super::{RunningService, Services, declarations};
use crate::tasks::Task;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// If the permission to start takes longer than this to arrive, an operator may have force-released
/// the job's lock meanwhile, so the assignment must confirm the start.
const MAX_REPLY_DELAY: Duration = Duration::from_secs(5);

pub(crate) async fn run(task: Task, services: Services) {
    let ended = Notify::new();
    let running = async {
        tokio::join!(follow_grants(&services, &ended), report_running_jobs(&task, &services));
    };
    tokio::select! {
        () = running => (),
        () = prune_history(&services, &ended) => (),
    }
}

async fn prune_history(services: &Services, ended: &Notify) {
    loop {
        ended.notified().await;
        let state_dir = services.context.settings.agent.state_dir.clone();
        let assignments = services.assignments.clone();
        let is_unreported = move |id: &str| {
            assignments.borrow().jobs.values().flat_map(|it| &it.runs).any(|run| run.id() == id)
        };
        let prune = move || host::runs::job_history::prune(&state_dir, is_unreported);
        if let Ok(Err(error)) = spawn_blocking(prune).await {
            warn!(%error, "cannot delete old runs of jobs");
        }
        // Many jobs may end together.
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow_grants(services: &Services, ended: &Notify) {
    let mut assignments = services.assignments.clone();
    let mut followed = BTreeSet::new();
    let mut tasks = FuturesUnordered::new();
    loop {
        let assignment = assignments.borrow_and_update().clone();
        let is_mine = services.link.is_own_state(assignment.state.as_deref());
        for (service, assigned) in assignment.jobs.iter().filter(|_| is_mine) {
            for run in &assigned.runs {
                if followed.insert(run.id()) {
                    tasks.push(
                        Grant { services, service: service.clone(), run: run.clone() }.follow(),
                    );
                }
            }
        }
        tokio::select! {
            changed = assignments.changed() => if changed.is_err() { return },
            Some(id) = tasks.next() => {
                followed.remove(&id);
                ended.notify_one();
            }
        }
    }
}

/// Reports the jobs that still run on this host while the assignment has `must_report`, as after a
/// cluster recovery.
async fn report_running_jobs(task: &Task, services: &Services) {
    let Services { context, link, .. } = services;
    let mut assignments = services.assignments.clone();
    while assignments
        .wait_for(|latest| latest.jobs.values().any(|jobs| jobs.must_report))
        .await
        .is_ok()
    {
        let assignment = assignments.borrow().clone();
        let is_mine = link.is_own_state(assignment.state.as_deref());
        for (service, _) in assignment.jobs.iter().filter(|(_, jobs)| is_mine && jobs.must_report) {
            let running = jobs::running(&context.settings.agent.state_dir, service);
            task.record(running.as_ref().err());
            if let Ok(running) = running {
                let runs = running.into_iter().map(|(_, grant)| grant).collect();
                link.report(service.clone(), Report::Job(JobReport::Running(runs))).await;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

struct Grant<'a> {
    services: &'a Services,
    service: ServiceName,
    run: JobRun,
}

impl Grant<'_> {
    /// Runs the job, and reports its end until the fleet removes the grant. Returns the run's id.
    async fn follow(self) -> String {
        let (end, duration, left_processes) = match self.start().await {
            Ok(()) => self.wait_for_end().await,
            Err(reason) => (JobEnd::NotStarted { reason }, Duration::ZERO, false),
        };
        let level = self.services.assignments.borrow().level;
        while self.assigned().is_some() {
            info!(service = %self.service, run = self.run.id(), ?end, "a job has ended");
            let job = self.run.job.clone();
            self.report(JobReport::Ended {
                job,
                fence: self.run.fence,
                end: end.clone(),
                duration,
                left_processes: left_processes && level >= since::LOST_JOB_WORK,
            })
            .await;
            sleep(RETRY_INTERVAL).await;
        }
        self.run.id()
    }

    /// This grant's entry in the latest assignment, or `None` if the fleet has removed it.
    fn assigned(&self) -> Option<JobRun> {
        let assignment = self.services.assignments.borrow();
        assignment
            .jobs
            .get(&self.service)?
            .runs
            .iter()
            .find(|run| run.id() == self.run.id())
            .cloned()
    }

    fn awaits_start(&self) -> bool {
        self.assigned().is_some_and(|run| !run.started)
    }

    /// Starts the command, unless the grant is revoked or an earlier agent has used it.
    async fn start(&self) -> Result<(), String> {
        let context = &self.services.context;
        while self.awaits_start() {
            if let Some(running) = self.allowed_service() {
                // Ask to start even if the preparation fails, so that the scheduled run is recorded
                // as failed. Otherwise the fleet would grant it again and again,
                // and the failure would go unnoticed.
                let prepared = PreparedJob::new(
                    &running.world,
                    &self.service,
                    &self.run,
                    self.options(&running),
                )
                .await;
                let _delays_shutdown = context.job_starts.token();
                if !context.stop.is_cancelled() && self.ask_to_start().await {
                    info!(service = %self.service, run = self.run.id(), "starting a job");
                    let started = async { prepared?.start().await }.await;
                    return started.map_err(|error| self.record_not_started(&running, &error));
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Keeps the run for `runs list`, and returns the masked reason.
    fn record_not_started(&self, running: &RunningService, error: &RunError) -> String {
        let reason = running.world.mask().excerpt(&Chain(error).to_string());
        let by = self.options(running).by;
        if let Err(error) =
            jobs::record_not_started(&running.world, &self.service, &self.run, by, &reason)
        {
            warn!(run = self.run.id(), %error, "cannot record a job that did not start");
        }
        reason
    }

    /// The job's service, unless this host declines jobs. The fleet may grant a job before it
    /// learns of that setting, and revokes the grant afterwards.
    fn allowed_service(&self) -> Option<RunningService> {
        let mut running_services = self.services.running_services.borrow().clone();
        let declared =
            declarations(&self.services.context, &running_services).remove(&self.service)?;
        running_services.remove(&self.service).filter(|_| !declared.declines_jobs)
    }

    fn options(&self, running: &RunningService) -> JobOptions {
        let (by, at) = match &self.run.trigger {
            JobTrigger::Due(due) => ("schedule", *due),
            JobTrigger::Operator(name) => (name.as_str(), self.run.granted_at),
        };
        let at = std::time::UNIX_EPOCH + Duration::from_millis(at.0);
        JobOptions {
            by: by.to_owned(),
            scheduled_at: humantime::format_rfc3339_seconds(at).to_string(),
            log_limit_bytes: running.table.settings.log_limit_bytes,
            open_files: self.services.context.open_files,
        }
    }

    async fn ask_to_start(&self) -> bool {
        let requested_at = Instant::now();
        let start = JobReport::Start { job: self.run.job.clone(), fence: self.run.fence };
        if self.report(start).await != Answer::Accepted {
            return false;
        }
        while requested_at.elapsed() > MAX_REPLY_DELAY && self.awaits_start() {
            sleep(POLL_INTERVAL).await;
        }
        self.assigned().is_some()
    }

    /// Returns the result, the duration, and whether the command left processes behind.
    async fn wait_for_end(&self) -> (JobEnd, Duration, bool) {
        let parent =
            host::runs::dir(&self.services.context.settings.agent.state_dir, &self.service);
        let run = Run::at(parent.join(self.run.id()));
        let mut has_warned = false;
        loop {
            let checked = match run.status() {
                Ok(status) => match jobs::end_of(&status) {
                    Some(end) => return (end, status.duration, status.left_processes),
                    None => run.enforce_timeout(),
                },
                // A run's record is written before its keeper is spawned, so without a record the
                // command will never start.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let reason =
                        "its host has no record of it; the agent may have died before the start"
                            .into();
                    return (JobEnd::Unknown { reason }, Duration::ZERO, false);
                }
                Err(error) => Err(error),
            };
            if let Err(error) = checked
                && !std::mem::replace(&mut has_warned, true)
            {
                warn!(run = run.id(), %error, "cannot check a job, so it keeps its lock");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn report(&self, report: JobReport) -> Answer {
        self.services.link.report(self.service.clone(), Report::Job(report)).await
    }
}
