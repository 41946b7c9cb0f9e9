//! Prepares a granted job as a detached run, and reads its result.

use std::{io, path::Path};

use model::{
    ServiceName,
    definition::JobDefinition,
    fleet::{JobEnd, JobRun},
};
use ports::{Fault, FaultKind, supervisor::Exit};
use supervisor::runs::{self, Mode, Modes, Request, Run, RunInfo, Status};

use super::{RunError, dir, make_room};
use crate::{
    clock,
    driver::{LaunchPurpose, World},
    own_program,
};

/// A job that is ready to start.
pub struct PreparedJob {
    run: Run,
    info: RunInfo,
    request: Request,
}

/// The settings of a job's run that its release does not define.
pub struct JobOptions {
    pub by: String,
    /// The time for which the run was scheduled, in RFC 3339 format.
    pub scheduled_at: String,
    pub log_limit_bytes: u64,
    pub open_files: Option<u64>,
}

impl PreparedJob {
    /// Does all slow preparation before [`Self::start`]. Uses the grant's release and secrets,
    /// whatever this host is serving.
    pub async fn new(
        world: &World,
        service: &ServiceName,
        grant: &JobRun,
        options: JobOptions,
    ) -> Result<Self, RunError> {
        let JobOptions { by, scheduled_at, log_limit_bytes, open_files } = options;
        let release = &grant.release;
        let job = release.jobs(service).find(|job| job.name == grant.job).ok_or(RunError::Empty)?;

        // This comes first, because a run that cannot start is recorded too.
        let parent = dir(&world.context.directories.state, service);
        let assigned =
            world.context.assignments.borrow().jobs.get(service).cloned().unwrap_or_default();
        make_room(&parent, |info| {
            let reported = info
                .job
                .as_ref()
                .filter(|old| assigned.runs.iter().all(|it| it.id() != old.id()))?;
            // Group finished runs by job. Runs of jobs that the release no longer defines share one
            // group.
            Some(release.jobs(service).position(|job| job.name == reported.job))
        })?;

        super::current_ledger(world, service)?;
        // Unlike `verify`, this checks the signatures.
        if !world.store.staged().await?.contains(&release.id) {
            let why = "this host does not have it, or does not accept its signatures";
            return Err(Fault::new(FaultKind::Permanent, "check the release", why).into());
        }
        let root = world.store.verify(&release.id).await?;
        let mut launch = world
            .prepare_launch(grant.fence, release, root, LaunchPurpose::Job(&job.command))
            .await?;
        launch.environment.extend([
            ("DEPLOYINATOR_RUN".into(), grant.id()),
            ("DEPLOYINATOR_JOB".into(), grant.job.to_string()),
            ("DEPLOYINATOR_SCHEDULED_AT".into(), scheduled_at),
        ]);

        let info = run_info(grant, job, by);
        let request = Request { launch, mode: Mode::Detached, log_limit_bytes, open_files };
        Ok(Self { run: Run::at(parent.join(grant.id())), info, request })
    }

    /// Starts the job. After an error, the command has definitely not run.
    pub async fn start(self) -> Result<(), RunError> {
        let info = RunInfo { began_ms: clock::wall().0, ..self.info };
        self.run.start(&own_program::keeper(), info, &self.request, &Modes::default()).await?;
        Ok(())
    }
}

fn run_info(grant: &JobRun, job: &JobDefinition, by: String) -> RunInfo {
    let mut recorded = grant.clone();
    recorded.release.retain_jobs(|job| job.name == grant.job);
    RunInfo {
        release: grant.release.id.clone(),
        secrets: grant.release.secrets,
        command: job.command.clone(),
        by,
        began_ms: clock::wall().0,
        detached: true,
        job: Some(recorded),
        timeout: Some(job.timeout),
    }
}

/// Records a run that could not start.
pub fn record_not_started(
    world: &World,
    service: &ServiceName,
    grant: &JobRun,
    by: String,
    reason: &str,
) -> Result<(), RunError> {
    let job =
        grant.release.jobs(service).find(|job| job.name == grant.job).ok_or(RunError::Empty)?;
    let run = Run::at(dir(&world.context.directories.state, service).join(grant.id()));
    Ok(run.record_not_started(run_info(grant, job, by), reason)?)
}

/// The service's running jobs, with their grants.
pub fn running(state_dir: &Path, service: &ServiceName) -> io::Result<Vec<(Run, JobRun)>> {
    let runs = runs::list(&dir(state_dir, service))?
        .into_iter()
        .filter(|(_, status)| status.exit.is_none());
    Ok(runs.filter_map(|(run, status)| Some((run, status.about.job?))).collect())
}

/// Returns `None` while the job is running.
#[must_use]
pub fn end_of(status: &Status) -> Option<JobEnd> {
    Some(match status.exit.as_ref()? {
        _ if let Some(reason) = &status.not_started => {
            JobEnd::NotStarted { reason: reason.clone() }
        }
        _ if status.timed_out => JobEnd::TimedOut,
        _ if status.stopped && status.has_rebooted => {
            JobEnd::Failed { reason: "its host shut down".into() }
        }
        _ if status.stopped => JobEnd::Stopped,
        Exit::Code(0) => JobEnd::Succeeded,
        Exit::Code(code) => JobEnd::Failed { reason: format!("exit code {code}") },
        Exit::Signal(signal) => JobEnd::Failed { reason: format!("killed by signal {signal}") },
        Exit::Unknown => {
            JobEnd::Unknown { reason: "its host rebooted, or its supervisor died".into() }
        }
    })
}
