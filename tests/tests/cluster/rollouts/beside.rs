//! A new release starts beside the old one, at a second port.

use std::{fs, net::TcpListener, time::Duration};

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::{
    fleet::{BESIDE_PORT, SERVICE, SERVICE_PORT},
    programs::Released,
    releases::{Bad, Recipe},
};
use localbalancer::{GroupOptions, TargetState};
use tests::{OneDaemon, Stage, done, ends_with, hold, host, policy, says, service_pids, web, within};

const RESTART: &str = "restart --service web --wait";

async fn serving(hosts: usize, more: &str, first: &Recipe) -> Result<Stage> {
    let mut stage = Stage::set_with(hosts, &format!("beside = {BESIDE_PORT}\n{more}")).await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(first).await?;
    Ok(stage)
}

fn ports_in_service(stage: &Stage) -> Vec<u16> {
    let targets = stage.balancer.iter().flat_map(|balancer| balancer.targets(SERVICE));
    let serving = targets.filter(|target| target.state == TargetState::InService);
    let mut ports: Vec<u16> = serving.map(|target| target.address.port()).collect();
    ports.sort_unstable();
    ports
}

/// A fleet on its first ports that has overlapped before: the first overlap waits for its drain.
async fn after_first_overlap(hosts: usize) -> Result<Stage> {
    let stage = serving(hosts, "", &Recipe::good("r1")).await?;
    for _ in 0..2 {
        done(&stage, &[0], RESTART).await?;
    }
    let is_alone =
        async || stage.fleet.agents.iter().all(|agent| service_pids(agent).len() == 1).then_some(());
    within("the old processes have ended", is_alone).await?;
    Ok(stage)
}

/// From now on no drain ends while the test runs.
fn drain_for_ever(stage: &Stage) {
    let deregistration_delay = Duration::from_secs(3600);
    let options = GroupOptions { deregistration_delay, drains_in_full: true, ..GroupOptions::default() };
    stage.balancer.iter().for_each(|balancer| balancer.configure(SERVICE, options.clone()));
}

async fn upgrade(stage: &mut Stage, number: usize) -> Result<()> {
    stage.fleet.stop(number).await?;
    stage.fleet.agents[number].program = None;
    stage.fleet.start(number)?;
    stage.wait_at(number, "it answers", |status| !status.stale && web(status).is_some()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_host_answers_every_request_through_good_and_bad_releases() -> Result<()> {
    let recipe = |name: &str, bad| {
        let first = format!("echo {name} on side $DEPLOYINATOR_SIDE");
        Recipe { first, bad, ..Recipe::good(name) }
    };
    let stage = serving(1, "instances = 2\n", &recipe("r1", None)).await?;
    let load = stage.load()?;
    let push = |name, bad| anyhow::Ok(format!("push {} --service web", stage.release(&recipe(name, bad))?));
    ends_with(&stage, &[], 0, &(push("r2", None)? + " --dry-run"), (0, "h1 (blue-green)")).await?;
    ends_with(&stage, &[], 0, &(push("r2", None)? + " --wait"), (0, "granted → starting")).await?;
    assert_eq!(ports_in_service(&stage), [BESIDE_PORT, BESIDE_PORT + 1]);
    ends_with(&stage, &[], 0, &(push("r3", Some(Bad::Exit))? + " --wait"), (1, "r3 on side a")).await?;
    done(&stage, &[0], &(push("r4", None)? + " --wait")).await?;
    assert_eq!(ports_in_service(&stage), [SERVICE_PORT, SERVICE_PORT + 1]);
    within("only r4 runs", async || (service_pids(&stage.fleet.agents[0]).len() == 2).then_some(())).await?;
    let totals = load.stop().await;
    assert!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
    assert_eq!(["r2", "r3", "r4"].map(|name| stage.migrations_of(name)), [1; 3]);

    let logs = done(&stage, &[0], "logs --service web").await?;
    let at = ["r1 on side a", "r2 on side b", "r3 on side a", "r4 on side a"].map(|line| logs.find(line));
    assert!(at[0].is_some() && at.is_sorted() && logs.contains("h1/b1"), "{logs}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_drain_holds_only_the_next_release_and_going_back_starts_nothing() -> Result<()> {
    let mut stage = after_first_overlap(2).await?;
    let pids = stage.pids().await?;
    drain_for_ever(&stage);
    stage.serve(&Recipe::good("r2")).await?;
    says(&stage, "status", "(draining)").await?;
    done(&stage, &[0], "rollback --service web --wait").await?;
    assert_eq!(ports_in_service(&stage), [SERVICE_PORT; 2]);
    for agent in &stage.fleet.agents {
        assert!(service_pids(agent).contains(&pids[&agent.host]), "{} started it anew", agent.host);
    }
    for (name, migrates) in [("r3", false), ("r4", true)] {
        let push = stage.push(&stage.release(&Recipe { migrates, ..Recipe::good(name) })?, policy()).await?;
        let waits = |status: &v1::StatusResponse| {
            hold(status, "retiring").is_some_and(|hold| hold.rollout == Some(push.rollout))
        };
        stage.wait_at(0, "it waits for the drain", waits).await?;
    }
    assert_eq!(stage.migrations_of("r4"), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_release_that_dies_in_its_soak_gives_way_to_the_old_process() -> Result<()> {
    let mut stage = serving(1, "", &Recipe::good("r1")).await?;
    let old = stage.pids().await?["h1"];
    let long = v1::Policy { soak_ms: Some(600_000), ..policy() };
    let push = stage.push(&stage.release(&Recipe::good("r2"))?, long).await?;
    let mut watch = stage.watch(&push);
    watch.until_phase(HostPhase::Soaking).await?;
    says(&stage, "status", "(idle)").await?;
    let serves = |h1: &v1::HostStatus| h1.availability() == v1::Availability::In && h1.pid.is_some();
    let status = stage.wait_at(0, "h1 counts as in", |status| host(status, "h1").is_some_and(serves)).await?;
    let h1 = host(&status, "h1").context("h1")?;
    let new = rustix::process::Pid::from_raw(h1.pid().try_into()?).context("a pid")?;
    tests::signal(new, rustix::process::Signal::KILL)?;
    watch.until("it is quarantined", |event| event.kind == "quarantined").await?;
    within("r1 is back", async || (ports_in_service(&stage) == [SERVICE_PORT]).then_some(())).await?;
    assert_eq!(service_pids(&stage.fleet.agents[0]), [old]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_release_that_fails_its_soak_stays_registered_if_the_old_one_is_quarantined() -> Result<()> {
    let mut stage = serving(2, "", &Recipe::good("r1")).await?;
    let canary_only = v1::Policy { wave_soak_ms: Some(600_000), ..policy() };
    let second = stage.push(&stage.release(&Recipe::good("r2"))?, canary_only.clone()).await?;
    stage.watch(&second).until("the canary is updated", |event| event.kind == "host_settled").await?;
    let long = v1::Policy { soak_ms: Some(600_000), on_failure: v1::OnFailure::Pause.into(), ..canary_only };
    let third = stage.push(&stage.release(&Recipe::good("r3"))?, long).await?;
    let canary = stage.watch(&third).until_phase(HostPhase::Soaking).await?;
    says(&stage, "status", "(idle)").await?;
    let old = second.release.context("a release")?.id;
    done(&stage, &[0], &format!("quarantine add {old} web --reason bad")).await?;

    let pid = stage.pids().await?[&canary];
    let process = rustix::process::Pid::from_raw(pid.try_into()?).context("a pid")?;
    tests::signal(process, rustix::process::Signal::STOP)?;
    let is_stuck = |it: &v1::HostStatus| it.phase() == Some(HostPhase::Stuck);
    stage.wait_at(0, "the canary is stuck", |status| host(status, &canary).is_some_and(is_stuck)).await?;
    tests::signal(process, rustix::process::Signal::CONT)?;
    let agent = &stage.fleet.agents[stage.number(&canary)?];
    let serves = async || (service_pids(agent) == [pid] && ports_in_service(&stage).len() == 2).then_some(());
    within("only r3 runs there, and it is in service", serves).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_old_process_that_the_new_one_has_broken_is_started_anew() -> Result<()> {
    let mut stage = serving(1, "", &Recipe::good("r1")).await?;
    done(&stage, &[0], RESTART).await?;
    let alone = async || <[u32; 1]>::try_from(service_pids(&stage.fleet.agents[0])).ok();
    let [old] = within("one copy runs", alone).await?;
    let breaks = Recipe { first: format!("kill -STOP {old}; exit 1"), ..Recipe::good("r2") };
    let push =
        stage.push(&stage.release(&breaks)?, v1::Policy { stop_grace_ms: Some(100), ..policy() }).await?;
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 1);
    assert_ne!(stage.pids().await?["h1"], old);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_service_that_cannot_run_twice_is_found_out_and_no_release_is_blamed() -> Result<()> {
    let lock = tempfile::NamedTempFile::new()?;
    let first =
        format!("exec 9<'{}'; flock -n 9 || {{ echo the lock is taken; exit 1; }}", lock.path().display());
    let recipe = |name| Recipe { first: first.clone(), ..Recipe::good(name) };
    let stage = serving(1, "", &recipe("r1")).await?;
    let load = stage.load()?;
    let second = stage.release(&recipe("r2"))?;
    for command in [RESTART.to_owned(), format!("push {second} --service web --wait")] {
        let said = ends_with(&stage, &[], 0, &command, (3, "unable to run twice")).await?;
        assert!(said.contains("the lock is taken"), "{said}");
    }
    assert_eq!(load.stop().await.failed, 0);
    assert_eq!(web(&stage.fleet.status().await?).context("web")?.quarantine, []);
    let file = stage.dir().join("replace.toml");
    fs::write(&file, "beside = false\nsoak = '200ms'")?;
    done(&stage, &[0], &format!("policy set {} --service web", file.display())).await?;
    done(&stage, &[0], "resume --service web").await?;
    done(&stage, &[0], "watch --service web").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_taken_port_holds_the_rollout_and_without_the_key_the_service_returns_to_its_port() -> Result<()> {
    let mut stage = serving(1, "", &Recipe::good("r1")).await?;
    let stranger = TcpListener::bind((stage.fleet.agents[0].address.ip(), BESIDE_PORT))?;
    let push = stage.push(&stage.release(&Recipe::good("r2"))?, policy()).await?;
    says(&stage, "status", &format!("port {BESIDE_PORT} is taken by")).await?;
    assert_eq!(stage.migrations_of("r2"), 0);
    drop(stranger);
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);

    stage.fleet.stop(0).await?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config).replace("beside =", "# beside =")?;
    stage.fleet.start(0)?;
    says(&stage, "status", &format!("at port {BESIDE_PORT}")).await?;
    done(&stage, &[0], RESTART).await?;
    assert_eq!(ports_in_service(&stage), [SERVICE_PORT]);
    assert_eq!(service_pids(&stage.fleet.agents[0]).len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn hosts_overlap_once_the_last_old_agent_is_gone_and_none_comes_back_in_between() -> Result<()> {
    let mut stage = Stage::plaintext(2).await?;
    let older = OneDaemon::new(&Released::FIRST.agent()?, &stage.fleet.agents[0].config);
    for agent in &mut stage.fleet.agents {
        agent.program = Some(Released::FIRST.agent()?);
    }
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    older.replace("[service.web]", &format!("[service.web]\nbeside = {BESIDE_PORT}"))?;
    upgrade(&mut stage, 0).await?;
    stage.serve(&Recipe::good("r1")).await?;
    let second = stage.release(&Recipe::good("r2"))?;
    let refused = stage.push_at(0, &second, Some(v1::Policy { beside: Some(false), ..policy() })).await?;
    assert!(refused.is_err_and(|status| status.message().contains("fleet level 2")));
    stage.serve(&Recipe::good("r2")).await?;
    assert_eq!(ports_in_service(&stage), [SERVICE_PORT; 2]);

    upgrade(&mut stage, 1).await?;
    let third = stage.release(&Recipe::good("r3"))?;
    says(&stage, &format!("push {third} --service web --dry-run"), "h1 (blue-green)").await?;
    stage.serve(&Recipe::good("r3")).await?;
    assert_eq!(ports_in_service(&stage), [SERVICE_PORT, BESIDE_PORT]);

    done(&stage, &[0], "hosts exclude h2 --reason test --yes").await?;
    drain_for_ever(&stage);
    done(&stage, &[0], RESTART).await?;
    stage.fleet.kill(0)?;
    let both = service_pids(&stage.fleet.agents[0]);
    older.replace("beside =", "# beside =")?;
    let ended = older.ends().await?;
    // A voter stops at its log, any other host at its ledger.
    assert!(ended.code != 0 && ended.said.contains("unknown variant"), "{}", ended.said);
    assert_eq!((both.len(), &both), (2, &service_pids(&stage.fleet.agents[0])));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_ports_cannot_be_swapped_during_a_drain() -> Result<()> {
    let mut stage = after_first_overlap(1).await?;
    drain_for_ever(&stage);
    stage.serve(&Recipe::good("r2")).await?;
    stage.fleet.stop(0).await?;
    let agent = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    agent.replace(&format!("port = {SERVICE_PORT}"), &format!("port = {BESIDE_PORT}"))?;
    agent.replace(&format!("beside = {BESIDE_PORT}"), &format!("beside = {SERVICE_PORT}"))?;
    let ended = agent.ends().await?;
    assert!(ended.code != 0 && ended.said.contains("restore the old values"), "{}", ended.said);
    assert_eq!(ports_in_service(&stage), [BESIDE_PORT]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_first_overlap_fails_if_the_new_release_ends_with_the_old_process() -> Result<()> {
    let stage = serving(1, "", &Recipe::good("r1")).await?;
    let old = tests::service_pid(&stage.fleet.agents[0])?;
    // Like a second process that only hands its work to the first one.
    let first = format!(
        "if kill -0 {old}; then (while kill -0 {old}; do sleep 0.02; done; kill -9 $$) & fi 2>/dev/null"
    );
    let source = stage.release(&Recipe { first, ..Recipe::good("r2") })?;
    let (code, said) = tests::typed(&stage, &[0], &format!("push {source} --wait")).await?;
    assert!(code != 0 && said.contains("failed"), "{code}: {said}");
    Ok(())
}
