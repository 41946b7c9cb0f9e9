//! Scheduled jobs on real agents.

mod output;

mod lost_work;

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tests::{
    AgentCommand, TestFleet, expect_exit, poll_until, run_ok, signal, wait_for_new_cluster,
    wait_for_output,
};
use tokio::time::{sleep, timeout};

use crate::observability::notifications::receiver::Receiver;

const RARELY: &str = "schedule = '0 0 29 2 *'";
const EVERY_MINUTE: &str = "schedule = '* * * * *'";
/// Runs until the test creates the file `finish`.
const WAIT: &str = "until [ -e $TEST_DIR/finish ]; do sleep 0.1; done";

async fn start(mut fixture: TestFleet) -> Result<TestFleet> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    let hosts = fixture.fleet.agents.len();
    poll_until("all hosts vote", async || {
        tests::cluster_show(&fixture, 0).await.ok().filter(|it| it.voters.len() == hosts)
    })
    .await?;
    fixture.set_policy("").await?;
    Ok(fixture)
}

/// A release whose job `report` appends a line to the file `starts`, and then runs `script`.
fn release(fixture: &TestFleet, name: &str, keys: &str, script: &str) -> Result<String> {
    let source = fixture.release(&Recipe::good(name))?;
    let manifest = format!(
        "version = 1\n[service.web]\nenvironment = {{ WHICH = '{name}', TEST_DIR = '{}' }}\n\
         [job.report]\ncommand = ['sh', 'job.sh']\n{keys}\n",
        fixture.dir().display()
    );
    fs::write(Path::new(&source).join("deployinator.toml"), manifest)?;
    let record = "echo $DEPLOYINATOR_SCHEDULED_AT $(cat NAME) $WHICH >> $TEST_DIR/starts";
    fs::write(Path::new(&source).join("job.sh"), format!("{record}\n{script}\n"))?;
    Ok(source)
}

async fn deploy(fixture: &TestFleet, name: &str, keys: &str, script: &str) -> Result<()> {
    run_ok(fixture, &[0], &format!("push {} --wait", release(fixture, name, keys, script)?))
        .await
        .map(drop)
}

fn starts(fixture: &TestFleet) -> Vec<String> {
    fs::read_to_string(fixture.dir().join("starts"))
        .unwrap_or_default()
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Waits longer than `poll_until`, because due times are a minute apart.
async fn wait_for_starts(fixture: &TestFleet, count: usize) -> Result<()> {
    let started = async {
        while starts(fixture).len() < count {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(100), started)
        .await
        .with_context(|| format!("wait for start {count}"))
}

fn let_job_finish(fixture: &TestFleet) -> Result<()> {
    Ok(fs::write(fixture.dir().join("finish"), "")?)
}

/// Starts the job on a host, and returns the run's id.
async fn detach(fixture: &TestFleet, host: &str) -> Result<String> {
    let before = starts(fixture).len();
    let output = run_ok(fixture, &[0], &format!("run --job report --detach --host {host}")).await?;
    wait_for_starts(fixture, before + 1).await?;
    Ok(output.lines().next().context("missing run id")?.to_owned())
}

fn runs_dir(fixture: &TestFleet) -> PathBuf {
    fixture.fleet.agents[0].state.join("services/web/runs")
}

/// The first host's record of a run.
fn run_record(fixture: &TestFleet, run: &str) -> Option<Value> {
    serde_json::from_slice(&fs::read(runs_dir(fixture).join(run).join("run.json")).ok()?).ok()
}

/// Waits until the fleet has the run's result, and checks that the output of `status` contains
/// `expected`.
async fn assert_run_result(fixture: &TestFleet, run: &str, expected: &str) -> Result<()> {
    let has_result = |status: &api::v1::StatusResponse| {
        let job = tests::web(status).and_then(|web| web.jobs.first());
        job.is_some_and(|job| {
            job.lock.is_none() && job.last.as_ref().is_some_and(|last| last.run == run)
        })
    };
    fixture.wait_at(0, "the run has a result", has_result).await?;
    expect_exit(fixture, &[], 0, "status --details", (0, expected)).await.map(drop)
}

fn configure(fixture: &TestFleet, host: usize, old: &str, new: &str) -> Result<()> {
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[host].config).replace(old, new)
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_run_takes_the_lock_and_keeps_output() -> Result<()> {
    let fixture = TestFleet::headless(1, "")?;
    configure(&fixture, 0, "[service.web]", "[service.web]\nrun = false")?;
    let fixture = start(fixture).await?;
    deploy(&fixture, "one", RARELY, &format!("{WAIT}; echo output of $DEPLOYINATOR_JOB")).await?;
    let run = detach(&fixture, "h1").await?;
    expect_exit(&fixture, &[], 0, "run --job report", (5, "still running")).await?;
    wait_for_output(&fixture, "locks list", "report").await?;
    let_job_finish(&fixture)?;
    assert_run_result(&fixture, &run, "succeeded").await?;
    expect_exit(&fixture, &[], 0, &format!("runs logs {run}"), (0, "output of report")).await?;
    expect_exit(&fixture, &[], 0, "run --job report", (0, "output of report")).await?;
    assert_eq!(starts(&fixture).len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn job_runs_once_per_due_time_through_failover_and_rollout() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "")?;
    // Skew the agents' clocks so that their next minute begins in 20 seconds.
    let second = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() % 60)?;
    for agent in &mut fixture.fleet.agents {
        agent
            .environment
            .push(("DEPLOYINATOR_WRONG_CLOCK_MS".into(), ((40 - second) * 1000).to_string()));
    }
    let mut fixture = start(fixture).await?;
    deploy(&fixture, "one", EVERY_MINUTE, WAIT).await?;
    wait_for_starts(&fixture, 1).await?;

    // The first scheduled run is still going, and the second is due while the canary has the new
    // release.
    fixture
        .set_policy("[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 1\nself_approval = true")
        .await?;
    let push = format!("push {} --until held", release(&fixture, "two", EVERY_MINUTE, "")?);
    expect_exit(&fixture, &[], 0, &push, (3, "review")).await?;
    for count in [1, 2] {
        wait_for_starts(&fixture, count).await?;
        let leader = fixture.leader().await?;
        fixture.fleet.kill(leader)?;
        fixture.wait_for_new_leader(leader).await?;
        let_job_finish(&fixture)?;
        fixture.fleet.start(leader)?;
        fixture.fleet.wait_until_formed().await?;
    }
    let approve = format!("approve r{}", fixture.wait_for_hold("gate_approval").await?.rollout());
    run_ok(&fixture, &[0], &approve).await?;
    wait_for_starts(&fixture, 3).await?;

    let starts = starts(&fixture);
    let (times, releases): (Vec<_>, Vec<_>) =
        starts.iter().filter_map(|line| line.split_once(":00Z ")).unzip();
    assert_eq!(releases, ["one one", "one one", "two two"], "{starts:?}");
    let minutes =
        times.iter().map(|time| time[time.len() - 2..].parse()).collect::<Result<Vec<u32>, _>>()?;
    assert!(minutes.windows(2).all(|pair| pair[1] == (pair[0] + 1) % 60), "{starts:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn timeout_is_enforced_without_agent_or_keeper() -> Result<()> {
    let mut fixture = start(TestFleet::headless(1, "")?).await?;
    deploy(&fixture, "one", &format!("{RARELY}\ntimeout = '5s'"), "sleep 600 & wait").await?;
    let run = detach(&fixture, "h1").await?;
    fixture.fleet.kill(0)?;
    let ended = poll_until("the job times out", async || {
        run_record(&fixture, &run).filter(|it| it["timed_out"] == true)
    })
    .await?;
    assert!(ended["duration"]["secs"].as_u64() >= Some(5), "{ended}");
    fixture.fleet.start(0)?;
    assert_run_result(&fixture, &run, "timed out").await?;

    // Kill the run's keeper and shell. The timeout must still end their child `sleep`, whose pid is
    // not recorded.
    let run = detach(&fixture, "h1").await?;
    let pid_of = |key: &str| {
        Pid::from_raw(run_record(&fixture, &run)?[key]["pid"].as_i64()?.try_into().ok()?)
    };
    let shell = poll_until("the command is recorded", async || pid_of("process")).await?;
    let children = format!("/proc/{0}/task/{0}/children", shell.as_raw_nonzero());
    let child = poll_until("sleep runs", async || {
        fs::read_to_string(&children).ok().filter(|it| !it.is_empty())
    })
    .await?;
    signal(pid_of("keeper").context("missing keeper pid")?, Signal::KILL)?;
    signal(shell, Signal::KILL)?;
    assert_run_result(&fixture, &run, "timed out").await?;
    assert!(fs::read_link(format!("/proc/{}/exe", child.trim())).is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn repeated_failure_notifies_once() -> Result<()> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let fixture = start(TestFleet::headless(1, &receiver.webhook_config("team"))?).await?;
    deploy(&fixture, "one", RARELY, "exit 7").await?;
    for _ in 0..3 {
        let run = detach(&fixture, "h1").await?;
        assert_run_result(&fixture, &run, "exit code 7").await?;
        receiver.wait_for_message("needs_person").await?;
    }
    // Notifications arrive in order. Once the one about this rollout is here, all those about the
    // job have arrived.
    let pushed = fixture.serve(&Recipe::good("two")).await?;
    receiver.wait_for_message(&pushed.release.context("missing release")?.id).await?;
    let messages = receiver.distinct_bodies();
    let failures = messages.iter().filter(|it| it["type"].to_string().contains("needs_person"));
    assert_eq!(failures.count(), 1, "{messages:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hosts_opt_out_and_in() -> Result<()> {
    let fixture = TestFleet::headless(3, "")?;
    for host in 0..3 {
        configure(&fixture, host, "[service.web]", "[service.web]\njobs = false")?;
    }
    let fixture = start(fixture).await?;
    deploy(&fixture, "one", RARELY, "echo ran on $DEPLOYINATOR_HOST").await?;
    expect_exit(&fixture, &[], 0, "run --job report", (5, "jobs = false")).await?;
    configure(&fixture, 1, "jobs = false", "")?;
    fixture.fleet.signal(1, Signal::HUP)?;
    wait_for_output(&fixture, "run --job report", "ran on h2").await?;
    assert_eq!(starts(&fixture).len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_host_keeps_the_lock_until_break_or_reboot() -> Result<()> {
    let mut fixture = start(TestFleet::headless(3, "")?).await?;
    deploy(&fixture, "one", RARELY, WAIT).await?;
    let run = detach(&fixture, "h2").await?;
    fixture.reboot(1)?;
    assert_run_result(&fixture, &run, "rebooted").await?;

    detach(&fixture, "h3").await?;
    fixture.power_off(2)?;
    wait_for_output(&fixture, "status", "locks break").await?;
    expect_exit(&fixture, &[], 0, "run --job report", (5, "still running on h3")).await?;
    run_ok(&fixture, &[0], "locks break --job report --reason lost --yes").await?;
    let_job_finish(&fixture)?;
    run_ok(&fixture, &[0], "run --job report").await?;
    assert_eq!(starts(&fixture).len(), 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn downtime_waits_for_running_job() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?).await?;
    deploy(&fixture, "one", RARELY, WAIT).await?;
    let run = detach(&fixture, "h1").await?;
    let push = format!("push {} --downtime", release(&fixture, "two", RARELY, "")?);
    run_ok(&fixture, &[0], &push).await?;
    wait_for_output(&fixture, "status", "the job report of web is running on h1").await?;
    assert_eq!(fixture.migration_count("two"), 0);
    run_ok(&fixture, &[0], &format!("runs stop {run}")).await?;
    assert_run_result(&fixture, &run, "stopped").await?;
    poll_until("the migration runs", async || (fixture.migration_count("two") == 1).then_some(()))
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn frequent_job_evicts_only_its_own_runs() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?).await?;
    deploy(&fixture, "one", &format!("{RARELY}\n[job.often]\ncommand = ['true']\n{RARELY}"), "")
        .await?;
    let rare = detach(&fixture, "h1").await?;
    for _ in 0..35 {
        run_ok(&fixture, &[0], "run --job often").await?;
    }
    assert!(run_record(&fixture, &rare).is_some());
    // Old runs are pruned to 32 before each start, so the frequent job ends up with 33.
    assert_eq!(fs::read_dir(runs_dir(&fixture))?.count(), 1 + 33);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recovered_cluster_restores_the_lock() -> Result<()> {
    let mut fixture = start(TestFleet::headless(3, "")?).await?;
    deploy(&fixture, "one", RARELY, WAIT).await?;
    let run = detach(&fixture, "h1").await?;
    let old = tests::cluster_show(&fixture, 0).await?.cluster;
    fixture.fleet.destroy_host(1)?;
    fixture.fleet.destroy_host(2)?;
    wait_for_output(&fixture, "cluster recover --lost h2 h3 --reason fire --yes", "was rebuilt on")
        .await?;
    wait_for_new_cluster(&fixture, 0, &old).await?;
    wait_for_output(&fixture, "run --job report --detach", "still running on h1").await?;
    let_job_finish(&fixture)?;
    assert_run_result(&fixture, &run, "succeeded").await?;
    assert_eq!(starts(&fixture).len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn running_job_blocks_removal_but_not_a_preview() -> Result<()> {
    let fixture = start(TestFleet::headless(1, "")?).await?;
    let push = format!("push {} --wait", release(&fixture, "one", RARELY, WAIT)?);
    expect_exit(&fixture, &[], 0, &push, (0, "job report of web: added")).await?;
    let run = detach(&fixture, "h1").await?;
    expect_exit(&fixture, &[], 0, "remove web --yes", (5, "while its job report runs")).await?;

    let daily = release(&fixture, "two", "schedule = '17 3 * * *'", "")?;
    let preview = run_ok(&fixture, &[0], &format!("push {daily} --downtime --dry-run")).await?;
    assert!(preview.contains("job report of web: changed"), "{preview}");
    assert_eq!(preview.matches("03:17:00").count(), 3, "{preview}");
    let_job_finish(&fixture)?;
    assert_run_result(&fixture, &run, "succeeded").await
}
