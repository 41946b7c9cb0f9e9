//! Scheduled jobs.

use api::{
    Operation,
    fake::{FakeAgent, StreamStep},
    v1::{self, JobOutcome, run_response::Item},
};
use model::fleet::JobWait;
use tokio::io::AsyncReadExt as _;

use crate::support::{
    Output, fleet,
    operators::{agent_with_statuses, assert_contains, operations},
    run, start, wait_for_exit,
};

const RUN: &str = "h1.mail-1";
const FENCE: v1::Fence = v1::Fence { incarnation: 1, revision: 7 };

/// A status with the stopped services `web` and `worker`. `worker` has `job`, under the name
/// `mail`.
fn status(job: v1::JobStatus) -> v1::StatusResponse {
    let service = |name: &str, jobs| v1::ServiceStatus {
        service: name.into(),
        jobs,
        stopped: fleet::by("ann", "restore"),
        hosts: vec![v1::HostStatus { host: "h1".into(), ..Default::default() }],
        ..Default::default()
    };
    let job =
        v1::JobStatus { job: "mail".into(), schedule: "@daily".into(), zone: "UTC".into(), ..job };
    let services = vec![service("web", Vec::new()), service("worker", vec![job])];
    v1::StatusResponse { services, fleet_level: 5, ..Default::default() }
}

fn locked(started: bool) -> v1::StatusResponse {
    let lock = v1::JobLock {
        run: RUN.into(),
        host: "h1".into(),
        fence: Some(FENCE),
        started,
        ..Default::default()
    };
    status(v1::JobStatus { lock: Some(lock), ..Default::default() })
}

fn finished(run: &str, outcome: JobOutcome) -> v1::StatusResponse {
    let last = v1::JobResult {
        run: run.into(),
        host: "h1".into(),
        outcome: outcome.into(),
        ..Default::default()
    };
    status(v1::JobStatus { last: Some(last), ..Default::default() })
}

fn run_status() -> v1::RunStatus {
    v1::RunStatus {
        run: RUN.into(),
        service: "worker".into(),
        job: "mail".into(),
        ..Default::default()
    }
}

/// An agent that starts the job, and sends one line of output.
async fn agent_running_job(end: StreamStep<Item>, last: v1::StatusResponse) -> FakeAgent {
    let agent = agent_with_statuses(vec![status(Default::default()), locked(true), last]).await;
    agent.script().runs = vec![run_status()];
    agent.script().run_output = Some(vec![StreamStep::Send(Item::Output(b"sent\n".into())), end]);
    agent
}

async fn cli(agent: &FakeAgent, line: &str) -> Output {
    run(&[agent], &line.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test]
async fn run_prints_output_and_returns_the_exit_code() {
    for (code, timed_out, expected) in [(0, false, 0), (7, false, 7), (0, true, 1)] {
        let end = Item::Status(v1::RunStatus { exit_code: Some(code), timed_out, ..run_status() });
        let agent = agent_running_job(StreamStep::Send(end), status(Default::default())).await;
        let output = cli(&agent, "run --job mail").await;
        assert_eq!(
            (output.code, output.out.as_str()),
            (Some(expected), "sent\n"),
            "{}",
            output.err
        );
        assert!(
            matches!(&operations(&agent)[..], [Operation::RunJob(it)] if it.service == "worker")
        );
    }
}

#[tokio::test]
async fn lost_connection_uses_only_this_runs_result() {
    for (id, outcome, expected) in [
        (RUN, JobOutcome::Succeeded, 0),
        (RUN, JobOutcome::Failed, 1),
        ("h1.mail-2", JobOutcome::Succeeded, 69),
    ] {
        let agent = agent_running_job(StreamStep::Fail(None), finished(id, outcome)).await;
        assert_eq!(cli(&agent, "run --job mail").await.code, Some(expected));
    }
}

#[tokio::test]
async fn detach_succeeds_only_after_the_start() {
    let output = cli(
        &agent_running_job(StreamStep::KeepOpen, locked(true)).await,
        "run --job mail --detach",
    )
    .await;
    assert_eq!((output.code, output.out.trim()), (Some(0), RUN));
    for started in [false, true] {
        let statuses = vec![
            status(Default::default()),
            locked(started),
            finished(RUN, JobOutcome::NotStarted),
        ];
        let output = cli(&agent_with_statuses(statuses).await, "run --job mail --detach").await;
        assert_eq!(output.code, Some(5));
        assert!(output.err.contains("did not start"), "{}", output.err);
    }
}

#[tokio::test]
async fn interrupt_says_that_the_job_continues() {
    let agent = agent_running_job(StreamStep::KeepOpen, locked(true)).await;
    let mut child = start(&[&agent], &["run", "--job", "mail"]);
    child.stdout.as_mut().unwrap().read_u8().await.unwrap();
    let pid = nix::unistd::Pid::from_raw(child.id().unwrap().cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::SIGINT).unwrap();
    let output = wait_for_exit(child).await;
    assert_eq!(output.code, Some(130));
    assert!(output.err.contains("the job keeps running"), "{}", output.err);
}

#[tokio::test]
async fn typo_lists_the_jobs() {
    let agent = agent_with_statuses(vec![locked(true)]).await;
    let output = cli(&agent, "run --job mial").await;
    assert!(output.err.contains("the jobs are: mail"), "{}", output.err);
    assert_eq!((output.code, operations(&agent)), (Some(5), Vec::new()));
}

#[tokio::test]
async fn status_and_runs_show_a_timeout() {
    let mut status = finished(RUN, JobOutcome::TimedOut);
    let job = &mut status.services[1].jobs[0];
    job.next_ms = Some(86_400_000);
    job.last_skipped_ms = Some(0);
    job.blocked_by = Some("the service is stopped".into());
    let agent = agent_with_statuses(vec![status]).await;
    agent.script().runs = vec![v1::RunStatus { timed_out: true, stopped: true, ..run_status() }];
    assert_contains(
        &cli(&agent, "status").await,
        &[
            "job mail: @daily (UTC), due 1970-01-02",
            "timed out on h1",
            "runs logs h1.mail-1 --service worker",
            "cannot start: the service is stopped",
            "skipped 1970-01-01",
        ],
    );
    assert_contains(&cli(&agent, "runs list worker").await, &["timed out", "job mail"]);
}

#[tokio::test]
async fn lock_is_listed_and_broken_by_its_fence() {
    let agent = agent_with_statuses(vec![locked(true)]).await;
    assert_contains(&cli(&agent, "locks list").await, &["running mail", "runs stop h1.mail-1"]);
    assert_eq!(
        cli(&agent, "locks break h1 --service worker --reason gone --yes").await.code,
        Some(5)
    );
    assert_eq!(
        cli(&agent, "locks break --job mail --service worker --reason gone --yes").await.code,
        Some(0)
    );
    assert!(
        matches!(&operations(&agent)[..], [Operation::BreakLock(it)] if it.expected_fence == Some(FENCE))
    );
}

#[tokio::test]
async fn stop_waits_for_a_running_job() {
    let agent = agent_with_statuses(vec![locked(true)]).await;
    let output = cli(&agent, "stop worker --reason restore --yes --wait --timeout 2s").await;
    assert_eq!(output.code, Some(75));
    assert_contains(&output, &["runs stop h1.mail-1 --service worker"]);
    agent.script().status = Some(Ok(finished(RUN, JobOutcome::Stopped)));
    assert_eq!(cli(&agent, "stop worker --reason restore --yes --wait").await.code, Some(0));
}

#[tokio::test]
async fn refusals_suggest_a_next_step() {
    let idle = || status(Default::default());
    for (state, wait, line, expected) in [
        (idle(), JobWait::NoHost, "run --job mail --host h9", "h9 cannot run the job mail"),
        (idle(), JobWait::Stopped, "run --job mail", "status worker"),
        (
            locked(true),
            JobWait::Running("h1".parse().unwrap()),
            "run --job mail",
            "runs logs h1.mail-1",
        ),
    ] {
        let agent = agent_with_statuses(vec![state]).await;
        agent.script().refusal = Some(api::refusal::refused(&wait.into()));
        let output = cli(&agent, line).await;
        assert_eq!(output.code, Some(5));
        assert!(output.err.contains(expected) && output.err.contains("next:"), "{}", output.err);
    }
}

#[tokio::test]
async fn mask_withholds_the_output_of_an_older_agent() {
    for (line, code) in [("run --job mail", 0), ("runs logs h1.mail-1 worker", 5)] {
        let agent =
            agent_running_job(StreamStep::KeepOpen, finished(RUN, JobOutcome::Succeeded)).await;
        let output = cli(&agent, &format!("{line} --mask")).await;
        assert_eq!((output.code, output.out.as_str()), (Some(code), ""), "{}", output.err);
        assert!(output.err.contains("too old to mask"), "{}", output.err);
    }
}

#[tokio::test]
async fn status_cuts_a_long_list_but_shows_failures() {
    let mut status = finished(RUN, JobOutcome::Failed);
    let quiet = |number| v1::JobStatus { job: format!("a{number}"), ..Default::default() };
    status.services[1].jobs.splice(..0, (1..200).map(quiet));
    status.services[1].jobs[..10].iter_mut().for_each(|job| job.last_skipped_ms = Some(0));
    status.services[1].jobs[99].last =
        Some(v1::JobResult { outcome: JobOutcome::Succeeded.into(), ..Default::default() });
    status.services[1].jobs[99].last_killed_ms = Some(0);
    let agent = agent_with_statuses(vec![status]).await;

    let output = cli(&agent, "status --details").await;
    assert_contains(
        &output,
        &["job mail: last run failed", "job a100: background", "190 more, 0 with a problem"],
    );
    assert!(!output.out.contains("job a199"), "{}", output.out);
    assert_contains(&cli(&agent, "status --all").await, &["job a199"]);
}
