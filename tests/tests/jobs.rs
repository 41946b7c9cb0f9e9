//! Scheduled jobs on real agents.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tests::{OneDaemon, Stage, done, ends_with, goes_over, says, signal, within};
use tokio::time::{sleep, timeout};

use crate::notifications::receiver::Receiver;

const RARELY: &str = "schedule = '0 0 29 2 *'";
const EVERY_MINUTE: &str = "schedule = '* * * * *'";
/// Runs until the test creates the file `finish`.
const WAIT: &str = "until [ -e $TEST_DIR/finish ]; do sleep 0.1; done";

async fn start(mut stage: Stage) -> Result<Stage> {
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    says(&stage, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL)).await?;
    let hosts = stage.fleet.agents.len();
    within("all hosts vote", async || {
        tests::show(&stage, 0).await.ok().filter(|it| it.voters.len() == hosts)
    })
    .await?;
    stage.set_policy("").await?;
    Ok(stage)
}

/// A release whose job `report` appends a line to the file `starts`, and then runs `script`.
fn release(stage: &Stage, name: &str, keys: &str, script: &str) -> Result<String> {
    let source = stage.release(&Recipe::good(name))?;
    let manifest = format!(
        "version = 1\n[service.web]\nenvironment = {{ WHICH = '{name}', TEST_DIR = '{}' }}\n\
         [job.report]\ncommand = ['sh', 'job.sh']\n{keys}\n",
        stage.dir().display()
    );
    fs::write(Path::new(&source).join("deployinator.toml"), manifest)?;
    let record = "echo $DEPLOYINATOR_SCHEDULED_AT $(cat NAME) $WHICH >> $TEST_DIR/starts";
    fs::write(Path::new(&source).join("job.sh"), format!("{record}\n{script}\n"))?;
    Ok(source)
}

async fn deploy(stage: &Stage, name: &str, keys: &str, script: &str) -> Result<()> {
    done(stage, &[0], &format!("push {} --wait", release(stage, name, keys, script)?)).await.map(drop)
}

fn starts(stage: &Stage) -> Vec<String> {
    fs::read_to_string(stage.dir().join("starts")).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Waits longer than `within`, because due times are a minute apart.
async fn wait_for_starts(stage: &Stage, count: usize) -> Result<()> {
    let started = async {
        while starts(stage).len() < count {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(100), started).await.with_context(|| format!("wait for start {count}"))
}

fn finish(stage: &Stage) -> Result<()> {
    Ok(fs::write(stage.dir().join("finish"), "")?)
}

/// Starts the job on a host, and returns the run's id.
async fn detach(stage: &Stage, host: &str) -> Result<String> {
    let before = starts(stage).len();
    let output = done(stage, &[0], &format!("run --job report --detach --host {host}")).await?;
    wait_for_starts(stage, before + 1).await?;
    Ok(output.lines().next().context("an id")?.to_owned())
}

fn runs_dir(stage: &Stage) -> PathBuf {
    stage.fleet.agents[0].state.join("services/web/runs")
}

/// The first host's record of a run.
fn record(stage: &Stage, run: &str) -> Option<Value> {
    serde_json::from_slice(&fs::read(runs_dir(stage).join(run).join("run.json")).ok()?).ok()
}

/// Waits until the fleet has the run's result, and checks that `status` describes it with `words`.
async fn expect_result(stage: &Stage, run: &str, words: &str) -> Result<()> {
    let has_result = |status: &api::v1::StatusResponse| {
        let job = tests::web(status).and_then(|web| web.jobs.first());
        job.is_some_and(|job| job.lock.is_none() && job.last.as_ref().is_some_and(|last| last.run == run))
    };
    stage.wait_at(0, "the run has a result", has_result).await?;
    ends_with(stage, &[], 0, "status", (0, words)).await.map(drop)
}

fn configure(stage: &Stage, host: usize, old: &str, new: &str) -> Result<()> {
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[host].config).replace(old, new)
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_run_takes_the_lock_and_keeps_output() -> Result<()> {
    let stage = Stage::headless(1, "")?;
    configure(&stage, 0, "[service.web]", "[service.web]\nrun = false")?;
    let stage = start(stage).await?;
    deploy(&stage, "one", RARELY, &format!("{WAIT}; echo output of $DEPLOYINATOR_JOB")).await?;
    let run = detach(&stage, "h1").await?;
    ends_with(&stage, &[], 0, "run --job report", (5, "still running")).await?;
    says(&stage, "locks list", "report").await?;
    finish(&stage)?;
    expect_result(&stage, &run, "succeeded").await?;
    ends_with(&stage, &[], 0, &format!("runs logs {run}"), (0, "output of report")).await?;
    ends_with(&stage, &[], 0, "run --job report", (0, "output of report")).await?;
    assert_eq!(starts(&stage).len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn job_runs_once_per_due_time_through_failover_and_rollout() -> Result<()> {
    let mut stage = Stage::headless(3, "")?;
    // The agents' next minute begins in 20 seconds.
    let second = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() % 60)?;
    for agent in &mut stage.fleet.agents {
        agent.environment.push(("DEPLOYINATOR_WRONG_CLOCK_MS".into(), ((40 - second) * 1000).to_string()));
    }
    let mut stage = start(stage).await?;
    deploy(&stage, "one", EVERY_MINUTE, WAIT).await?;
    wait_for_starts(&stage, 1).await?;

    // The first due time is running, and the second comes while the canary has the new release.
    stage.set_policy("[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 1\nself_approval = true").await?;
    let push = format!("push {} --until held", release(&stage, "two", EVERY_MINUTE, "")?);
    ends_with(&stage, &[], 0, &push, (3, "review")).await?;
    for count in [1, 2] {
        wait_for_starts(&stage, count).await?;
        let leader = stage.leader().await?;
        stage.fleet.kill(leader)?;
        stage.another_leads(leader).await?;
        finish(&stage)?;
        stage.fleet.start(leader)?;
        stage.fleet.formed().await?;
    }
    let approve = format!("approve r{}", stage.held_by("gate_approval").await?.rollout());
    done(&stage, &[0], &approve).await?;
    wait_for_starts(&stage, 3).await?;

    let starts = starts(&stage);
    let (times, releases): (Vec<_>, Vec<_>) =
        starts.iter().filter_map(|line| line.split_once(":00Z ")).unzip();
    assert_eq!(releases, ["one one", "one one", "two two"], "{starts:?}");
    let minutes = times.iter().map(|time| time[time.len() - 2..].parse()).collect::<Result<Vec<u32>, _>>()?;
    assert!(minutes.windows(2).all(|pair| pair[1] == (pair[0] + 1) % 60), "{starts:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn timeout_holds_without_agent_or_keeper() -> Result<()> {
    let mut stage = start(Stage::headless(1, "")?).await?;
    deploy(&stage, "one", &format!("{RARELY}\ntimeout = '5s'"), "sleep 600 & wait").await?;
    let run = detach(&stage, "h1").await?;
    stage.fleet.kill(0)?;
    let ended =
        within("the job times out", async || record(&stage, &run).filter(|it| it["timed_out"] == true))
            .await?;
    assert!(ended["duration"]["secs"].as_u64() >= Some(5), "{ended}");
    stage.fleet.start(0)?;
    expect_result(&stage, &run, "timed out").await?;

    // Only `sleep` survives, and no record names it.
    let run = detach(&stage, "h1").await?;
    let pid_of = |key: &str| Pid::from_raw(record(&stage, &run)?[key]["pid"].as_i64()?.try_into().ok()?);
    let shell = within("the command is recorded", async || pid_of("process")).await?;
    let children = format!("/proc/{0}/task/{0}/children", shell.as_raw_nonzero());
    let child =
        within("sleep runs", async || fs::read_to_string(&children).ok().filter(|it| !it.is_empty())).await?;
    signal(pid_of("keeper").context("a keeper")?, Signal::KILL)?;
    signal(shell, Signal::KILL)?;
    expect_result(&stage, &run, "timed out").await?;
    assert!(fs::read_link(format!("/proc/{}/exe", child.trim())).is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn repeated_failure_notifies_once() -> Result<()> {
    let receiver = Receiver::up(|_, _| Some(200))?;
    let stage = start(Stage::headless(1, &receiver.webhook("team"))?).await?;
    deploy(&stage, "one", RARELY, "exit 7").await?;
    for _ in 0..3 {
        let run = detach(&stage, "h1").await?;
        expect_result(&stage, &run, "exit code 7").await?;
        receiver.gets("needs_person").await?;
    }
    // Messages arrive in order, so this one follows any about the job.
    let pushed = stage.serve(&Recipe::good("two")).await?;
    receiver.gets(&pushed.release.context("a release")?.id).await?;
    let messages = receiver.distinct();
    let failures = messages.iter().filter(|it| it["type"].to_string().contains("needs_person"));
    assert_eq!(failures.count(), 1, "{messages:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hosts_opt_out_and_in() -> Result<()> {
    let stage = Stage::headless(3, "")?;
    for host in 0..3 {
        configure(&stage, host, "[service.web]", "[service.web]\njobs = false")?;
    }
    let stage = start(stage).await?;
    deploy(&stage, "one", RARELY, "echo ran on $DEPLOYINATOR_HOST").await?;
    ends_with(&stage, &[], 0, "run --job report", (5, "jobs = false")).await?;
    configure(&stage, 1, "jobs = false", "")?;
    stage.fleet.signal(1, Signal::HUP)?;
    says(&stage, "run --job report", "ran on h2").await?;
    assert_eq!(starts(&stage).len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_host_keeps_the_lock_until_break_or_reboot() -> Result<()> {
    let mut stage = start(Stage::headless(3, "")?).await?;
    deploy(&stage, "one", RARELY, WAIT).await?;
    let run = detach(&stage, "h2").await?;
    stage.reboot(1)?;
    expect_result(&stage, &run, "rebooted").await?;

    detach(&stage, "h3").await?;
    stage.power_off(2)?;
    says(&stage, "status", "locks break").await?;
    ends_with(&stage, &[], 0, "run --job report", (5, "still running on h3")).await?;
    done(&stage, &[0], "locks break --job report --reason lost --yes").await?;
    finish(&stage)?;
    done(&stage, &[0], "run --job report").await?;
    assert_eq!(starts(&stage).len(), 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn downtime_waits_for_running_job() -> Result<()> {
    let stage = start(Stage::headless(1, "")?).await?;
    deploy(&stage, "one", RARELY, WAIT).await?;
    let run = detach(&stage, "h1").await?;
    let push = format!("push {} --downtime", release(&stage, "two", RARELY, "")?);
    done(&stage, &[0], &push).await?;
    says(&stage, "status", "the job report of web is running on h1").await?;
    assert_eq!(stage.migrations_of("two"), 0);
    done(&stage, &[0], &format!("runs stop {run}")).await?;
    expect_result(&stage, &run, "stopped").await?;
    within("the migration runs", async || (stage.migrations_of("two") == 1).then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn frequent_job_evicts_only_its_own_runs() -> Result<()> {
    let stage = start(Stage::headless(1, "")?).await?;
    deploy(&stage, "one", &format!("{RARELY}\n[job.often]\ncommand = ['true']\n{RARELY}"), "").await?;
    let rare = detach(&stage, "h1").await?;
    for _ in 0..35 {
        done(&stage, &[0], "run --job often").await?;
    }
    assert!(record(&stage, &rare).is_some());
    // Room is made before each start, so the last run comes on top of 32.
    assert_eq!(fs::read_dir(runs_dir(&stage))?.count(), 1 + 33);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recovered_cluster_restores_the_lock() -> Result<()> {
    let mut stage = start(Stage::headless(3, "")?).await?;
    deploy(&stage, "one", RARELY, WAIT).await?;
    let run = detach(&stage, "h1").await?;
    let old = tests::show(&stage, 0).await?.cluster;
    stage.fleet.lose(1)?;
    stage.fleet.lose(2)?;
    says(&stage, "cluster recover --lost h2 h3 --reason fire --yes", "was rebuilt on").await?;
    goes_over(&stage, 0, &old).await?;
    says(&stage, "run --job report --detach", "still running on h1").await?;
    finish(&stage)?;
    expect_result(&stage, &run, "succeeded").await?;
    assert_eq!(starts(&stage).len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn running_job_blocks_removal_but_not_a_preview() -> Result<()> {
    let stage = start(Stage::headless(1, "")?).await?;
    let push = format!("push {} --wait", release(&stage, "one", RARELY, WAIT)?);
    ends_with(&stage, &[], 0, &push, (0, "job report of web: added")).await?;
    let run = detach(&stage, "h1").await?;
    ends_with(&stage, &[], 0, "remove web --yes", (5, "while its job report runs")).await?;

    let daily = release(&stage, "two", "schedule = '17 3 * * *'", "")?;
    let preview = done(&stage, &[0], &format!("push {daily} --downtime --dry-run")).await?;
    assert!(preview.contains("job report of web: changed"), "{preview}");
    assert_eq!(preview.matches("03:17:00").count(), 3, "{preview}");
    finish(&stage)?;
    expect_result(&stage, &run, "succeeded").await
}
