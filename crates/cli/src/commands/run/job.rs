//! `run --job`: asks the fleet for a run of a job, and follows it.

use std::{pin::pin, time::Duration};

use api::{
    Client, Exit,
    v1::{self, JobOutcome},
};
use model::{
    JobName, ServiceName,
    fleet::{JobWait, Operator, since},
};
use provision::join;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    args::Run,
    commands::{
        Context, check_quorum, into_service, operator_name,
        shared::{
            application, argument, fleet_level,
            run_console::{self, Masking},
            run_hosts::{self, Hosts},
            scratch,
            wait::{OUTAGE_TIMEOUT, POLL_INTERVAL, is_transient},
        },
    },
    failure::Failure,
    render,
};

/// How long to wait for the fleet to record a result that the CLI has already received from the
/// host.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(context: &mut Context, job: &JobName, args: &Run) -> Result<u8, Failure> {
    let service = find_service(context, job, args).await?;
    let request = v1::RunJobRequest {
        service: service.to_string(),
        by: Some(Operator::new(operator_name(None), "").into()),
        job: job.to_string(),
        host: args.host.as_ref().map(ToString::to_string),
    };
    let has_waited = args.host.is_none() && wait_for_update(&context.client, &service, job).await?;

    let mut interrupted = pin!(scratch::interrupted());
    let granted = loop {
        match context.client.run_job(request.clone()).await.map_err(Failure::from) {
            // A scheduled run has waited for the same update, and got the lock first.
            Err(failure) if has_waited && failure.kind == api::FailureKind::JobRunning => (),
            result => break result,
        }
        if timeout(RETRY_INTERVAL, &mut interrupted).await.is_ok() {
            return Err(Failure::new(Exit::Interrupted, "interrupted; no run was started", None));
        }
    };
    let id = match granted {
        Err(failure) if failure.exit == Exit::Rejected && failure.next.is_none() => {
            return Err(explain_refusal(&context.client, &service, job, args, &failure).await);
        }
        result => result?,
    };
    let run = GrantedRun { client: context.client.clone(), service, job, id };
    tokio::select! {
        result = run.follow(context, args) => result,
        () = interrupted => Err(run.unfinished_error(Exit::Interrupted, "interrupted; the job keeps running")),
    }
}

/// Waits while the host with the job's files is being updated, because the fleet would grant the
/// run on another host. Returns whether it had to wait.
async fn wait_for_update(
    client: &Client,
    service: &ServiceName,
    job: &JobName,
) -> Result<bool, Failure> {
    let mut has_waited = false;
    let mut last_contact = Instant::now();
    loop {
        // The update may restart the agent that answers, or the leader.
        let may_retry = has_waited && last_contact.elapsed() < OUTAGE_TIMEOUT;
        match client.status(Some(service)).await {
            Err(error) if may_retry && is_transient(&error) => (),
            Ok(status) if may_retry && status.stale => (),
            response => {
                let status = response?;
                let job = status.service(service.as_str()).and_then(|it| it.job(job.as_str()));
                let Some(wait) = job.and_then(update_wait) else { return Ok(has_waited) };
                if !has_waited {
                    render::warn(&format!(
                        "{wait}; waiting. --host moves the job now, but its files stay behind"
                    ));
                }
                has_waited = true;
                last_contact = Instant::now();
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn update_wait(job: &v1::JobStatus) -> Option<JobWait> {
    let wait = JobWait::HostUpdating(job.last.as_ref()?.host.parse().ok()?);
    (job.blocked_by() == wait.to_string()).then_some(wait)
}

/// Adds advice to a refusal. The refusal has no error code, so this matches its text, which is
/// fixed per fleet level.
async fn explain_refusal(
    client: &Client,
    service: &ServiceName,
    job: &JobName,
    args: &Run,
    refusal: &Failure,
) -> Failure {
    if let Some(host) = &args.host
        && refusal.kind == api::FailureKind::NoJobHost
    {
        let text = format!(
            "{host} cannot run the job {job}: it is not a host of {service}, is out of service, \
             lacks the release, or has jobs = false"
        );
        let next =
            format!("omit --host, or choose another host from `deployinator status {service}`");
        return Failure::rejected(text, &next);
    }
    let status = client.status(Some(service)).await.ok();
    let lock = status
        .as_ref()
        .and_then(|it| it.service(service.as_str())?.job(job.as_str())?.lock.as_ref());
    let next = match lock.filter(|lock| lock.started) {
        Some(lock) => {
            format!("follow it: `deployinator runs logs {} --service {service} --follow`", lock.run)
        }
        None => format!("see what the job waits for: `deployinator status {service}`"),
    };
    Failure::rejected(&refusal.text, &next)
}

async fn find_service(
    context: &Context,
    job: &JobName,
    args: &Run,
) -> Result<ServiceName, Failure> {
    let named = args.service_arg.name();
    let mut status = match context.find_application(args.service_arg.named.as_ref()).await? {
        Some(status) => status,
        None => context.client.status(named.as_ref()).await?,
    };
    check_quorum(&status, "run a job")?;
    fleet_level::check_at_least(since::JOBS, &status, "run --job")?;
    // Another application may have a job of the same name.
    if named.is_some() {
        application::check_named(&context.client, &argument::names(&status, |_| true)).await?;
    } else if !application::project_services()?.is_empty() {
        let selected = context.services(None).await?;
        status.services.retain(|it| selected.iter().any(|name| name.as_str() == it.service));
    }
    let owners = status.services.iter().filter(|it| it.job(job.as_str()).is_some());
    let mut owners: Vec<ServiceName> = owners.filter_map(|it| it.service.parse().ok()).collect();
    if owners.len() > 1 {
        let text = format!("several services have a job {job}: {}", join(&owners));
        return Err(Failure::usage(text, "name one with --service"));
    }
    owners.pop().ok_or_else(|| {
        let known = join(status.services.iter().flat_map(|it| &it.jobs).map(|it| &it.job));
        let known = if known.is_empty() { known } else { format!("; the jobs are: {known}") };
        let next =
            format!("check the name and the service, or push a release that has [job.{job}]");
        Failure::rejected(format!("no job {job} is deployed{known}"), &next)
    })
}

struct GrantedRun<'a> {
    client: Client,
    service: ServiceName,
    job: &'a JobName,
    id: String,
}

impl GrantedRun<'_> {
    async fn follow(&self, context: &mut Context, args: &Run) -> Result<u8, Failure> {
        let Run { detach, mask, .. } = *args;
        let found = loop {
            let has_ended = self.lock(&self.wait_for(|lock| lock.started).await?).is_none();
            match self.find_on_host().await {
                Ok(None) if !has_ended => sleep(POLL_INTERVAL).await,
                found => break found,
            }
        };
        let outcome = match found {
            Ok(Some((_, status))) if detach => {
                context.printer.run_detached(&status);
                return Ok(0);
            }
            Ok(Some((host, _))) => self.print_output(&host, mask).await,
            Ok(None) => return self.fleet_result().await,
            Err(failure) => Err(failure),
        };
        match outcome {
            Ok(status) => {
                // Until the lock is free, a script's next `run --job` would be refused.
                let _ = timeout(REPORT_TIMEOUT, self.wait_for(|_| false)).await;
                if status.left_processes {
                    render::warn(api::jobs::KILLED_PROCESSES);
                }
                run_console::exit_code(&status)
            }
            Err(failure) if detach || failure.exit == Exit::Failed => Err(self.unfinished_error(
                Exit::Unavailable,
                &format!("{}; the job may be running", failure.text),
            )),
            Err(failure) => {
                render::warn(&format!(
                    "{}; waiting for the job's result without its output",
                    failure.text
                ));
                self.fleet_result().await
            }
        }
    }

    /// `None` until the host has started the command.
    async fn find_on_host(&self) -> Result<Option<(Client, v1::RunStatus)>, Failure> {
        let mut hosts = Hosts::new(&self.client, &self.service).await?;
        let host = hosts.client(run_hosts::host_of(&self.id)?).await?;
        let request =
            v1::ListRunsRequest { service: self.service.to_string(), with_not_started: false };
        let runs = host.list_runs(request).await?;
        Ok(runs.into_iter().find(|it| it.run == self.id).map(|status| (host, status)))
    }

    async fn print_output(&self, host: &Client, mask: bool) -> Result<v1::RunStatus, Failure> {
        let masking = Masking::choose(mask, true);
        let request = v1::ReadRunRequest {
            service: self.service.to_string(),
            run: self.id.clone(),
            follow: true,
            mask: masking != Masking::Off,
        };
        let mut output = host.read_run(request).await?;
        run_console::print_until_closed(&mut output, &self.service, masking).await
    }

    /// Waits for the result in the fleet's status, which records whether the command failed, but
    /// not its exit code.
    async fn fleet_result(&self) -> Result<u8, Failure> {
        let service = self.wait_for(|_| false).await?;
        let Some(result) = self.result(&service) else {
            return Err(self
                .unfinished_error(Exit::Unavailable, "the fleet no longer has the run's result"));
        };
        let exit = match result.outcome() {
            JobOutcome::Succeeded => return Ok(0),
            JobOutcome::Stopped => Exit::Interrupted,
            JobOutcome::Unknown | JobOutcome::Unspecified => Exit::Unavailable,
            _ => Exit::Failed,
        };
        Err(Failure::new(
            exit,
            format!("the job {} {result}", self.job),
            result.output_hint(&service).as_deref(),
        ))
    }

    /// Polls until the run's lock meets the condition, or is gone. Fails if the command will never
    /// start.
    async fn wait_for(
        &self,
        condition: fn(&v1::JobLock) -> bool,
    ) -> Result<v1::ServiceStatus, Failure> {
        let mut last_contact = Instant::now();
        while last_contact.elapsed() < OUTAGE_TIMEOUT {
            let status = match self.client.status(Some(&self.service)).await {
                Err(error) if !is_transient(&error) => {
                    return Err(self.unfinished_error(Exit::Unavailable, &error.to_string()));
                }
                response => response.ok().filter(|status| !status.stale),
            };
            if let Some(service) = status.and_then(|status| into_service(status, &self.service)) {
                if let Some(result) =
                    self.result(&service).filter(|it| it.outcome() == JobOutcome::NotStarted)
                {
                    let next = "fix the cause and run it again, or choose another host with --host; the job's files stay behind";
                    return Err(Failure::rejected(format!("the job {} {result}", self.job), next));
                }
                let Some(lock) = self.lock(&service).filter(|lock| !condition(lock)) else {
                    return Ok(service);
                };
                if service.host(&lock.host).is_some_and(|host| host.silent_ms.is_none()) {
                    last_contact = Instant::now();
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(self.unfinished_error(
            Exit::Unavailable,
            "the fleet or the job's host does not answer; the job may be running",
        ))
    }

    fn lock<'s>(&self, service: &'s v1::ServiceStatus) -> Option<&'s v1::JobLock> {
        service.job(self.job.as_str())?.lock.as_ref().filter(|lock| lock.run == self.id)
    }

    fn result<'s>(&self, service: &'s v1::ServiceStatus) -> Option<&'s v1::JobResult> {
        service.job(self.job.as_str())?.last.as_ref().filter(|last| last.run == self.id)
    }

    /// The error for when the CLI exits before the job's result is known.
    fn unfinished_error(&self, exit: Exit, text: &str) -> Failure {
        let Self { id, service, .. } = self;
        let next = format!(
            "follow it: `deployinator runs logs {id} --service {service} --follow`; \
             or stop it: `deployinator runs stop {id} --service {service}`"
        );
        Failure::new(exit, text, Some(&next))
    }
}
