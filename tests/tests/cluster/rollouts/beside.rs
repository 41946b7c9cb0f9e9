//! A new release starts beside the old one, at a second port.

use std::{net::TcpListener, time::Duration};

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::{
    fleet::{BESIDE_PORT, SERVICE, SERVICE_PORT},
    programs::Released,
    releases::{Defect, Recipe},
};
use localbalancer::{GroupOptions, TargetState};
use tests::{
    AgentCommand, TestFleet, expect_exit, hold, host, policy, poll_until, run_ok, service_pids,
    wait_for_output, web,
};

const STOP_FIRST: &str = "policy set beside=false web";
const RESTART: &str = "restart --service web --wait";

async fn start_fleet(hosts: usize, service_config: &str, first: &Recipe) -> Result<TestFleet> {
    let mut fixture =
        TestFleet::with_service_config(hosts, &format!("beside = {BESIDE_PORT}\n{service_config}"))
            .await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(first).await?;
    Ok(fixture)
}

fn ports_in_service(fixture: &TestFleet) -> Vec<u16> {
    let targets = fixture.balancer.iter().flat_map(|balancer| balancer.targets(SERVICE));
    let serving = targets.filter(|target| target.state == TargetState::InService);
    let mut ports: Vec<u16> = serving.map(|target| target.address.port()).collect();
    ports.sort_unstable();
    ports
}

/// A fleet that has completed two overlaps, and so is back on its first ports.
/// A service's first overlap waits for the old release to drain, which these tests must avoid.
async fn after_first_overlap(hosts: usize) -> Result<TestFleet> {
    let fixture = start_fleet(hosts, "", &Recipe::good("r1")).await?;
    for _ in 0..2 {
        run_ok(&fixture, &[0], RESTART).await?;
    }
    let has_one_process = async || {
        fixture.fleet.agents.iter().all(|agent| service_pids(agent).len() == 1).then_some(())
    };
    poll_until("the old processes have exited", has_one_process).await?;
    Ok(fixture)
}

/// From now on no drain ends while the test runs.
fn drain_forever(fixture: &TestFleet) {
    let deregistration_delay = Duration::from_secs(3600);
    let options =
        GroupOptions { deregistration_delay, drains_in_full: true, ..GroupOptions::default() };
    fixture.balancer.iter().for_each(|balancer| balancer.configure(SERVICE, options.clone()));
}

async fn upgrade(fixture: &mut TestFleet, number: usize) -> Result<()> {
    fixture.fleet.stop(number).await?;
    fixture.fleet.agents[number].program = None;
    fixture.fleet.start(number)?;
    fixture
        .wait_at(number, "the agent answers", |status| !status.stale && web(status).is_some())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn single_host_fails_no_request_during_updates() -> Result<()> {
    let recipe = |name: &str, bad| {
        let prelude = format!("echo {name} on side $DEPLOYINATOR_SIDE");
        Recipe { prelude, bad, ..Recipe::good(name) }
    };
    let fixture = start_fleet(1, "instances = 2\n", &recipe("r1", None)).await?;
    let load = fixture.load()?;
    let push = |name, bad| {
        anyhow::Ok(format!("push {} --service web", fixture.release(&recipe(name, bad))?))
    };
    expect_exit(&fixture, &[], 0, &(push("r2", None)? + " --dry-run"), (0, "h1 (blue-green)"))
        .await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &(push("r2", None)? + " --wait --details"),
        (0, "granted → starting"),
    )
    .await?;
    assert_eq!(ports_in_service(&fixture), [BESIDE_PORT, BESIDE_PORT + 1]);
    expect_exit(
        &fixture,
        &[],
        0,
        &(push("r3", Some(Defect::Exit))? + " --wait"),
        (1, "r3 on side a"),
    )
    .await?;
    run_ok(&fixture, &[0], &(push("r4", None)? + " --wait")).await?;
    assert_eq!(ports_in_service(&fixture), [SERVICE_PORT, SERVICE_PORT + 1]);
    poll_until("only r4 runs", async || {
        (service_pids(&fixture.fleet.agents[0]).len() == 2).then_some(())
    })
    .await?;
    let totals = load.stop().await;
    assert!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
    assert_eq!(["r2", "r3", "r4"].map(|name| fixture.migration_count(name)), [1; 3]);

    let logs = run_ok(&fixture, &[0], "logs --service web").await?;
    let positions = ["r1 on side a", "r2 on side b", "r3 on side a", "r4 on side a"]
        .map(|line| logs.find(line));
    assert!(positions[0].is_some() && positions.is_sorted() && logs.contains("h1/b1"), "{logs}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drain_holds_the_next_push_but_not_a_rollback() -> Result<()> {
    let mut fixture = after_first_overlap(2).await?;
    let pids = fixture.pids().await?;
    drain_forever(&fixture);
    fixture.serve(&Recipe::good("r2")).await?;
    wait_for_output(&fixture, "status --details", "(draining)").await?;
    run_ok(&fixture, &[0], "rollback --service web --wait").await?;
    assert_eq!(ports_in_service(&fixture), [SERVICE_PORT; 2]);
    for agent in &fixture.fleet.agents {
        assert!(
            service_pids(agent).contains(&pids[&agent.host]),
            "{} restarted the old release",
            agent.host
        );
    }
    for (name, migrates) in [("r3", false), ("r4", true)] {
        let push = fixture
            .push(&fixture.release(&Recipe { migrates, ..Recipe::good(name) })?, policy())
            .await?;
        let is_waiting = |status: &v1::StatusResponse| {
            hold(status, "retiring").is_some_and(|hold| hold.rollout == Some(push.rollout))
        };
        fixture.wait_at(0, "the rollout waits for the drain", is_waiting).await?;
    }
    assert_eq!(fixture.migration_count("r4"), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn crash_during_soak_returns_to_the_old_process() -> Result<()> {
    let mut fixture = start_fleet(1, "", &Recipe::good("r1")).await?;
    let old = fixture.pids().await?["h1"];
    let long_soak = v1::Policy { soak_ms: Some(600_000), ..policy() };
    let push = fixture.push(&fixture.release(&Recipe::good("r2"))?, long_soak).await?;
    let mut watch = fixture.watch(&push);
    watch.wait_for_phase(HostPhase::Soaking).await?;
    wait_for_output(&fixture, "status --details", "(idle)").await?;
    let serves =
        |h1: &v1::HostStatus| h1.availability() == v1::Availability::In && h1.pid.is_some();
    let status = fixture
        .wait_at(0, "h1 is in service", |status| host(status, "h1").is_some_and(serves))
        .await?;
    let h1 = host(&status, "h1").context("missing h1")?;
    let new = rustix::process::Pid::from_raw(h1.pid().try_into()?).context("missing pid")?;
    tests::signal(new, rustix::process::Signal::KILL)?;
    watch.wait_for_event("the release is quarantined", |event| event.kind == "quarantined").await?;
    poll_until("r1 is back", async || (ports_in_service(&fixture) == [SERVICE_PORT]).then_some(()))
        .await?;
    assert_eq!(service_pids(&fixture.fleet.agents[0]), [old]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_soak_keeps_serving_if_old_is_quarantined() -> Result<()> {
    let mut fixture = start_fleet(2, "", &Recipe::good("r1")).await?;
    let canary_only = v1::Policy { wave_soak_ms: Some(600_000), ..policy() };
    let second = fixture.push(&fixture.release(&Recipe::good("r2"))?, canary_only.clone()).await?;
    fixture
        .watch(&second)
        .wait_for_event("the canary is updated", |event| event.kind == "host_settled")
        .await?;
    let long_soak = v1::Policy {
        soak_ms: Some(600_000),
        on_failure: v1::OnFailure::Pause.into(),
        ..canary_only
    };
    let third = fixture.push(&fixture.release(&Recipe::good("r3"))?, long_soak).await?;
    let canary = fixture.watch(&third).wait_for_phase(HostPhase::Soaking).await?;
    wait_for_output(&fixture, "status --details", "(idle)").await?;
    let old = second.release.context("missing release")?.id;
    run_ok(&fixture, &[0], &format!("quarantine add {old} web --reason bad")).await?;

    let pid = fixture.pids().await?[&canary];
    let process = rustix::process::Pid::from_raw(pid.try_into()?).context("missing pid")?;
    tests::signal(process, rustix::process::Signal::STOP)?;
    let is_stuck = |it: &v1::HostStatus| it.phase() == Some(HostPhase::Stuck);
    fixture
        .wait_at(0, "the canary is stuck", |status| host(status, &canary).is_some_and(is_stuck))
        .await?;
    tests::signal(process, rustix::process::Signal::CONT)?;
    let agent = &fixture.fleet.agents[fixture.number(&canary)?];
    let serves = async || {
        (service_pids(agent) == [pid] && ports_in_service(&fixture).len() == 2).then_some(())
    };
    poll_until("only r3 runs there, and it is in service", serves).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn broken_old_process_is_restarted() -> Result<()> {
    let mut fixture = start_fleet(1, "", &Recipe::good("r1")).await?;
    run_ok(&fixture, &[0], RESTART).await?;
    let only_pid = async || <[u32; 1]>::try_from(service_pids(&fixture.fleet.agents[0])).ok();
    let [old] = poll_until("one copy runs", only_pid).await?;
    let stalls_old_process =
        Recipe { prelude: format!("kill -STOP {old}; exit 1"), ..Recipe::good("r2") };
    let push = fixture
        .push(
            &fixture.release(&stalls_old_process)?,
            v1::Policy { stop_grace_ms: Some(100), ..policy() },
        )
        .await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 1);
    assert_ne!(fixture.pids().await?["h1"], old);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn single_copy_service_halts_without_quarantine() -> Result<()> {
    let lock = tempfile::NamedTempFile::new()?;
    let prelude = format!(
        "exec 9<'{}'; flock -n 9 || {{ echo the lock is taken; exit 1; }}",
        lock.path().display()
    );
    let recipe = |name| Recipe { prelude: prelude.clone(), ..Recipe::good(name) };
    let fixture = start_fleet(1, "", &recipe("r1")).await?;
    let load = fixture.load()?;
    let second = fixture.release(&recipe("r2"))?;
    for command in [RESTART.to_owned(), format!("push {second} --service web --wait")] {
        let output = expect_exit(&fixture, &[], 0, &command, (3, STOP_FIRST)).await?;
        assert!(output.contains("the lock is taken") && !output.contains("twice"), "{output}");
    }
    assert_eq!(load.stop().await.failed, 0);
    assert_eq!(web(&fixture.fleet.status().await?).context("missing web")?.quarantine, []);
    wait_for_output(&fixture, "status", STOP_FIRST).await?;
    run_ok(&fixture, &[0], STOP_FIRST).await?;
    run_ok(&fixture, &[0], "resume --service web").await?;
    run_ok(&fixture, &[0], "watch --service web").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn busy_port_holds_and_removing_beside_moves_back() -> Result<()> {
    let mut fixture = start_fleet(1, "", &Recipe::good("r1")).await?;
    let port_holder = TcpListener::bind((fixture.fleet.agents[0].address.ip(), BESIDE_PORT))?;
    let push = fixture.push(&fixture.release(&Recipe::good("r2"))?, policy()).await?;
    wait_for_output(&fixture, "status", &format!("port {BESIDE_PORT} is taken by")).await?;
    assert_eq!(fixture.migration_count("r2"), 0);
    drop(port_holder);
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);

    fixture.fleet.stop(0).await?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("beside =", "# beside =")?;
    fixture.fleet.start(0)?;
    wait_for_output(&fixture, "status --details", &format!("at port {BESIDE_PORT}")).await?;
    run_ok(&fixture, &[0], RESTART).await?;
    assert_eq!(ports_in_service(&fixture), [SERVICE_PORT]);
    assert_eq!(service_pids(&fixture.fleet.agents[0]).len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn overlap_needs_new_agents_and_blocks_downgrade() -> Result<()> {
    let mut fixture = TestFleet::plaintext(2).await?;
    let older = AgentCommand::new(&Released::FIRST.agent()?, &fixture.fleet.agents[0].config);
    for agent in &mut fixture.fleet.agents {
        agent.program = Some(Released::FIRST.agent()?);
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    older.replace("[service.web]", &format!("[service.web]\nbeside = {BESIDE_PORT}"))?;
    upgrade(&mut fixture, 0).await?;
    fixture.serve(&Recipe::good("r1")).await?;
    let second = fixture.release(&Recipe::good("r2"))?;
    let refused =
        fixture.push_at(0, &second, Some(v1::Policy { beside: Some(false), ..policy() })).await?;
    assert!(refused.is_err_and(|status| status.message().contains("fleet level 2")));
    fixture.serve(&Recipe::good("r2")).await?;
    assert_eq!(ports_in_service(&fixture), [SERVICE_PORT; 2]);

    upgrade(&mut fixture, 1).await?;
    let third = fixture.release(&Recipe::good("r3"))?;
    wait_for_output(&fixture, &format!("push {third} --service web --dry-run"), "h1 (blue-green)")
        .await?;
    fixture.serve(&Recipe::good("r3")).await?;
    assert_eq!(ports_in_service(&fixture), [SERVICE_PORT, BESIDE_PORT]);

    run_ok(&fixture, &[0], "hosts exclude h2 --reason test --yes").await?;
    drain_forever(&fixture);
    run_ok(&fixture, &[0], RESTART).await?;
    fixture.fleet.kill(0)?;
    let pids = service_pids(&fixture.fleet.agents[0]);
    older.replace("beside =", "# beside =")?;
    let ended = older.run_to_exit().await?;
    // The old agent fails to parse the Raft log on a voter, and the ledger on any other host.
    assert!(ended.code != 0 && ended.output.contains("unknown variant"), "{}", ended.output);
    assert_eq!((pids.len(), &pids), (2, &service_pids(&fixture.fleet.agents[0])));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ports_cannot_be_swapped_during_a_drain() -> Result<()> {
    let mut fixture = after_first_overlap(1).await?;
    drain_forever(&fixture);
    fixture.serve(&Recipe::good("r2")).await?;
    fixture.fleet.stop(0).await?;
    let agent = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    agent.replace(&format!("port = {SERVICE_PORT}"), &format!("port = {BESIDE_PORT}"))?;
    agent.replace(&format!("beside = {BESIDE_PORT}"), &format!("beside = {SERVICE_PORT}"))?;
    let ended = agent.run_to_exit().await?;
    assert!(ended.code != 0 && ended.output.contains("restore the old values"), "{}", ended.output);
    assert_eq!(ports_in_service(&fixture), [BESIDE_PORT]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn first_overlap_detects_dependence_on_old_process() -> Result<()> {
    let fixture = start_fleet(1, "", &Recipe::good("r1")).await?;
    let old = tests::service_pid(&fixture.fleet.agents[0])?;
    // Imitate a program whose second process only hands its work to the first: the new process dies
    // with the old one.
    let prelude = format!(
        "if kill -0 {old}; then (while kill -0 {old}; do sleep 0.02; done; kill -9 $$) & fi 2>/dev/null"
    );
    let source = fixture.release(&Recipe { prelude, ..Recipe::good("r2") })?;
    let (code, output) = tests::run_cli(&fixture, &[0], &format!("push {source} --wait")).await?;
    assert!(code != 0 && output.contains("failed"), "{code}: {output}");
    Ok(())
}
