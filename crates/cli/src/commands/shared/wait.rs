//! Polls the status until hosts are in or out of service, or a contract has run.

use std::{collections::BTreeSet, time::Duration};

use api::{
    ClientError, Exit,
    v1::{Availability, HostPhase, HostStatus, ServiceStatus, StatusResponse},
};
use model::{ServiceName, fleet::stored_reason::StoredReason};
use tokio::time::{Instant, sleep};

use crate::{args::WaitFor, commands::Context, failure::Failure, render::host_phase};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Without `--timeout`, how long to wait while the fleet is unavailable.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Advice after a timeout or an interruption.
const STATUS_HINT: &str = "see what is blocking it: `deployinator status`";

/// The state to wait for: out of service or in service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    Out,
    In,
}

/// A service on a host that has not reached its goal.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pending {
    pub(crate) host: String,
    pub(crate) service: String,
    pub(crate) why: String,
}

impl Pending {
    /// Equal for the lines that count as one. People need not see each second of a countdown.
    fn key(&self, is_json: bool) -> String {
        let words =
            self.why.split([' ', '(']).filter(|it| is_json || !it.starts_with(char::is_numeric));
        format!("{} {} {}", self.host, self.service, words.collect::<String>())
    }
}

impl Goal {
    /// Returns `None` if the host has reached the goal.
    pub(crate) fn pending(self, service: &ServiceStatus, host: &HostStatus) -> Option<Pending> {
        let migrates = migrates(service, &host.host);
        let phase = host.phase();
        let has_no_release = host.current.is_none() && service.completed.is_none();
        let reached = match self {
            Self::Out if service.stopped.is_some() && phase.is_none() => {
                host.current.is_none() && !migrates
            }
            // A readmitted host stays in the `Parked` phase until it receives its new assignment.
            Self::Out => {
                phase == Some(HostPhase::Parked)
                    && host.change.as_ref().is_some_and(|it| it.park)
                    && !migrates
            }
            Self::In => {
                phase.is_none()
                    && (host.availability() == Availability::In || has_no_release || host.stands_by)
            }
        };
        let hold = service.holds.iter().find(|hold| {
            hold.host.as_ref() == Some(&host.host)
                || hold.name == "no_free_slot"
                || hold.name == "budget_spent"
        });
        let why = match (&host.change, hold) {
            _ if reached => return None,
            _ if migrates && self == Self::Out => {
                format!(
                    "{} is still running there",
                    api::format::program(service.migration_lock.as_ref()?.program_name())
                )
            }
            // The host's last report is from before the request, and still says that it waits for
            // an operator.
            (Some(_), _) if self == Self::In && phase == Some(HostPhase::Parked) => {
                "waiting for its agent to receive the request".to_owned()
            }
            (Some(change), _) => {
                format!("{}{}", host_phase(change.phase), waiting_suffix(&host.waits_for))
            }
            (None, Some(hold)) => hold.text.clone(),
            (None, None) if self == Self::In && StoredReason(&host.trouble).is_maintenance() => {
                "waiting for its turn".to_owned()
            }
            (None, None) => format!("waiting for its turn{}", detail_suffix(&host.trouble)),
        };
        Some(Pending { host: host.host.clone(), service: service.service.clone(), why })
    }
}

/// The jobs that may still use the database of a stopped service.
pub(crate) fn pending_jobs(service: &ServiceStatus) -> impl Iterator<Item = Pending> {
    let running = service.job_locks().map(|(job, lock)| {
        (
            &lock.host,
            format!(
                "the job {job} is still {}; wait until {}",
                lock.activity(),
                service.job_ends_when(job, lock)
            ),
        )
    });
    let unreported = service.unreported_job_hosts.iter();
    running
        .chain(
            unreported.map(|host| {
                (host, "a job from before the recovery may still be running".to_owned())
            }),
        )
        .map(|(host, why)| Pending { host: host.clone(), service: service.service.clone(), why })
}

pub(crate) fn migrates(service: &ServiceStatus, host: &str) -> bool {
    service.migration_lock.as_ref().is_some_and(|lock| lock.host == host)
}

fn waiting_suffix(condition: &str) -> String {
    if condition.is_empty() { String::new() } else { format!(", waiting for {condition}") }
}

fn detail_suffix(detail: &str) -> String {
    if detail.is_empty() { String::new() } else { format!(": {detail}") }
}

/// The error for a request that another operator reversed during the wait.
pub(crate) fn reversed_error(subject: &str, service: &str) -> Failure {
    let text = format!("wait for {subject}: another operator has reversed the request");
    Failure::failed(text, &format!("see who: `deployinator events --service {service}`"))
}

/// Polls the status until nothing is pending, and prints each change.
pub(crate) async fn until(
    context: &mut Context,
    subject: &str,
    timeout: Option<Duration>,
    pending: impl Fn(&StatusResponse) -> Result<Vec<Pending>, Failure>,
) -> Result<(), Failure> {
    let timeout = timeout.map(|timeout| context.client.remaining(timeout));
    let deadline = async {
        match timeout {
            Some(limit) => sleep(limit).await,
            None => std::future::pending().await,
        }
    };
    let mut state = PollState::new(timeout.is_none());
    let code = tokio::select! {
        reached = poll(context, subject, pending, &mut state) => return reached,
        () = deadline => Exit::GaveUp,
        () = super::scratch::interrupted() => Exit::Interrupted,
    };
    let (code, why) = match (code, state.outage_reason()) {
        (Exit::GaveUp, Some(last_error)) => {
            (Exit::Unavailable, format!("timed out, and the status is unknown: {last_error}"))
        }
        (Exit::GaveUp, None) => (code, "timed out".to_owned()),
        _ => (code, "interrupted".to_owned()),
    };
    Err(Failure::new(
        code,
        format!("wait for {subject}: {why}; the request stays in effect"),
        Some(STATUS_HINT),
    ))
}

async fn poll(
    context: &mut Context,
    subject: &str,
    pending: impl Fn(&StatusResponse) -> Result<Vec<Pending>, Failure>,
    state: &mut PollState,
) -> Result<(), Failure> {
    let mut printed = BTreeSet::new();
    loop {
        state.request_started = Some(Instant::now());
        let response = context.client.without_retries().status(None).await;
        state.request_started = None;
        match response {
            Ok(status) if status.stale => {
                state.record_failure(subject, format!("no quorum: {}", status.stale_reason))?;
            }
            Err(error) if is_transient(&error) => {
                state.record_failure(subject, error.to_string())?;
            }
            Err(error) => return Err(error.into()),
            Ok(status) => {
                (state.last_response, state.last_error) = (Instant::now(), None);
                let current: BTreeSet<Pending> = pending(&status)?.into_iter().collect();
                if current.is_empty() {
                    return Ok(());
                }
                let is_json = context.json;
                for it in current.iter().filter(|it| !printed.contains(&it.key(is_json))) {
                    context.printer.pending(&it.host, &it.service, &it.why);
                }
                printed = current.iter().map(|it| it.key(is_json)).collect();
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn is_transient(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::NoQuorum { .. }
            | ClientError::Unreachable { .. }
            | ClientError::AnswerLost { .. }
    )
}

/// Tracks whether the fleet responds to status requests.
struct PollState {
    last_response: Instant,
    /// When the in-flight request was sent.
    request_started: Option<Instant>,
    /// The error of the last request, if it failed.
    last_error: Option<String>,
    /// Whether to fail after [`OUTAGE_TIMEOUT`] without a current status.
    has_outage_timeout: bool,
}

impl PollState {
    /// Assumes that the fleet has just responded.
    fn new(has_outage_timeout: bool) -> Self {
        Self {
            last_response: Instant::now(),
            request_started: None,
            last_error: None,
            has_outage_timeout,
        }
    }

    /// Returns the reason why the status is unknown: the last request failed, or the current one is
    /// overdue.
    fn outage_reason(self) -> Option<String> {
        let waited = self
            .request_started
            .map(|request_started| request_started.elapsed())
            .filter(|waited| *waited >= POLL_INTERVAL);
        let unanswered =
            || waited.map(|waited| format!("no answer for {:.1} s", waited.as_secs_f32()));
        self.last_error.or_else(unanswered)
    }

    /// Records a failed request. Returns an error if the outage has lasted too long.
    fn record_failure(&mut self, subject: &str, why: String) -> Result<(), Failure> {
        if self.has_outage_timeout && self.last_response.elapsed() >= OUTAGE_TIMEOUT {
            let text = format!("wait for {subject}: {why}; the request stays in effect");
            return Err(Failure::unavailable(text, STATUS_HINT));
        }
        self.last_error = Some(why);
        Ok(())
    }
}

pub(crate) async fn wait_for_service(
    context: &mut Context,
    service: ServiceName,
    wait: &WaitFor,
    goal: Goal,
) -> Result<u8, Failure> {
    if wait.wait {
        until(context, service.as_str(), wait.timeout, |status| pending(status, &service, goal))
            .await?;
        context.printer.reached(
            None,
            &[service],
            if goal == Goal::Out { "stopped" } else { "in service" },
        );
    }
    Ok(0)
}

fn pending(
    status: &StatusResponse,
    name: &ServiceName,
    goal: Goal,
) -> Result<Vec<Pending>, Failure> {
    let Some(service) = status.service(name.as_str()) else {
        // A removed service counts as stopped. The instructions for a database restore still tell
        // the user to stop it, because the fleet keeps its database records.
        if goal == Goal::Out {
            return Ok(Vec::new());
        }
        return Err(Failure::new(
            Exit::Failed,
            format!("wait for {name}: no host declares it"),
            None,
        ));
    };
    if service.stopped.is_some() != (goal == Goal::Out) {
        return Err(reversed_error(name.as_str(), name.as_str()));
    }
    let takes_part = |host: &&HostStatus| goal == Goal::Out || host.is_included();
    let hosts: Vec<&HostStatus> = service.hosts.iter().filter(takes_part).collect();
    let why = match hosts.iter().find(|host| host.phase() == Some(HostPhase::Stuck)) {
        Some(stuck) if goal == Goal::In => {
            let cause = detail_suffix(&stuck.trouble);
            let text = format!("wait for {name}: its last start failed on {}{cause}", stuck.host);
            let next = format!(
                "see why: `deployinator status {name}`. Once the cause is fixed: `deployinator restart {name} --wait`"
            );
            return Err(Failure::failed(text, &next));
        }
        None if goal == Goal::In && hosts.is_empty() => {
            "all of its hosts are drained, excluded or removed".to_owned()
        }
        _ => {
            let jobs = pending_jobs(service).filter(|_| goal == Goal::Out);
            return Ok(hosts
                .into_iter()
                .filter_map(|host| goal.pending(service, host))
                .chain(jobs)
                .collect());
        }
    };
    Err(Failure::failed(
        format!("wait for {name}: {why}"),
        &format!("see why: `deployinator status {name}`"),
    ))
}
