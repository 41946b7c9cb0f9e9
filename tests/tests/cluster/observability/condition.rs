//! `status` says when a service is down.

use std::{fs, io::Write as _, net::TcpStream, time::Duration};

use anyhow::{Context as _, Result};
use demo::releases::Recipe;
use localbalancer::Faults;
use rustix::process::{Pid, Signal};
use tests::{
    TestFleet, expect_exit, poll_until, poll_with_timeout, run_cli, run_ok, service_pid,
    service_pids, signal, wait_for_output,
};

/// Waits until `status --check` ends with this code and text.
async fn wait_for_check(fixture: &TestFleet, code: i32, text: &str) -> Result<String> {
    poll_with_timeout(text, Duration::from_secs(120), async || {
        let (actual, output) = run_cli(fixture, &[0], "status --check").await.ok()?;
        (actual == code && output.contains(text)).then_some(output)
    })
    .await
}

fn kill_process(pid: u32) -> Result<()> {
    signal(Pid::from_raw(pid.try_into()?).context("invalid pid")?, Signal::KILL)
}

#[tokio::test(flavor = "multi_thread")]
async fn crashes_report_degraded_then_down() -> Result<()> {
    let fixture = TestFleet::formed(2).await?;
    let broken = fixture.dir().join("broken");
    let prelude = format!("[ ! -e '{}' ] || exit 3", broken.display());
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-1") }).await?;
    expect_exit(&fixture, &[], 0, "status --check", (0, "web  running")).await?;
    fs::write(&broken, "")?;
    for (agent, headline) in
        fixture.fleet.agents.iter().zip(["DEGRADED, 1 of 2 in service", "DOWN, 0 of 2 in service"])
    {
        signal(Pid::from_raw(service_pid(agent)?.try_into()?).expect("missing pid"), Signal::KILL)?;
        wait_for_output(&fixture, "status", headline).await?;
        expect_exit(&fixture, &[], 0, "status --check", (1, headline)).await?;
    }
    assert!(
        run_ok(&fixture, &[0], "status --output json").await?.contains(r#""condition":"down""#)
    );
    assert!(
        fs::read_to_string(&fixture.fleet.agents[0].log)?
            .contains("the service is down on this host")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_op_command_fails_only_when_service_is_down() -> Result<()> {
    let mut fixture = TestFleet::with_service_config(1, "instances = 2\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let broken = fixture.dir().join("broken");
    let prelude = format!("[ ! -e '{}' ] || exit 3", broken.display());
    let old = fixture.serve(&Recipe::good("release-1")).await?.release.expect("missing release");
    let new = fixture
        .serve(&Recipe { prelude, ..Recipe::good("release-2") })
        .await?
        .release
        .expect("missing release");
    fs::write(&broken, "")?;
    let results =
        [(0, "DEGRADED, 0 of 1 in service (1 instance still serves)"), (2, "DOWN, 0 of 1")];
    for (pid, expected) in service_pids(&fixture.fleet.agents[0]).into_iter().zip(results) {
        signal(Pid::from_raw(pid.try_into()?).expect("missing pid"), Signal::KILL)?;
        wait_for_output(&fixture, "status", expected.1).await?;
        for command in [
            format!("push {} --wait", new.source),
            format!("push {} --wait --output json", new.source),
            format!("rollback --to {} --wait", new.id),
            format!("watch --release {}", new.id),
        ] {
            expect_exit(&fixture, &[], 0, &command, expected).await?;
        }
    }
    for command in [
        format!("rollback --from {} --wait", old.id),
        format!("push {}", new.source),
        "watch".into(),
    ] {
        expect_exit(&fixture, &[], 0, &command, (0, "warning: web is DOWN")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn quarantined_release_fails_the_check_until_its_rollback() -> Result<()> {
    let fixture = TestFleet::formed(2).await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    fixture.set_policy("on_failure = 'pause'\nwave_soak = '0s'").await?;
    // The release starts on one host only.
    let prelude = format!("mkdir '{}' || exit 3", fixture.dir().join("started").display());
    let source = fixture.release(&Recipe { prelude, ..Recipe::good("release-2") })?;
    expect_exit(&fixture, &[], 0, &format!("push {source} --wait"), (3, "")).await?;
    wait_for_output(&fixture, "status", "serves a wrong release of web").await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, "is quarantined")).await?;

    run_ok(&fixture, &[0], "abort").await?;
    poll_until("the rollback ends", async || {
        let status = run_ok(&fixture, &[0], "status").await.ok()?;
        assert!(!status.contains("wrong release"), "{status}");
        status.contains("web  running").then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn excluded_hosts_pass_the_check_only_while_one_serves() -> Result<()> {
    let mut fixture = TestFleet::formed(2).await?;
    let broken = fixture.dir().join("broken");
    let prelude = format!("[ ! -e '{}' ] || exit 3", broken.display());
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-1") }).await?;
    for host in ["h1", "h2"] {
        run_ok(&fixture, &[0], &format!("hosts exclude {host} --reason test --yes")).await?;
    }
    fixture.fleet.kill(1)?;
    wait_for_check(&fixture, 0, "on 1 host").await?;

    fs::write(&broken, "")?;
    kill_process(service_pid(&fixture.fleet.agents[0])?)?;
    let output = wait_for_check(&fixture, 1, "DOWN").await?;
    assert!(output.contains("needs action: h2 is unreachable"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn refusal_fails_the_check_and_only_a_missing_group_is_down() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let pids = fixture.pids().await?;
    let balancer = fixture.balancer.as_ref().context("no balancer")?;

    balancer.set_faults(Faults { refuse_calls: u32::MAX, ..Faults::default() });
    let output =
        wait_for_check(&fixture, 1, "needs action: h1: is refused by the balancer").await?;
    assert!(output.contains("refused on demand. ") && output.contains("web  running"), "{output}");

    balancer.set_faults(Faults { missing_calls: u32::MAX, ..Faults::default() });
    let output = wait_for_check(&fixture, 1, "DOWN, 0 of 1 in service").await?;
    assert!(output.contains("no such target group. Restore"), "{output}");
    assert!(!output.contains("rollback") && !output.contains("is failing"), "{output}");

    balancer.set_faults(Faults::default());
    wait_for_check(&fixture, 0, "no problems").await?;
    assert_eq!(fixture.pids().await?, pids);
    assert_eq!(fixture.history_at(0).await?.len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn service_that_is_back_after_crashes_is_only_degraded() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let broken = fixture.dir().join("broken");
    let prelude = format!("[ ! -e '{}' ] || exit 3", broken.display());
    fixture.serve(&Recipe { prelude, ..Recipe::good("fragile") }).await?;
    fs::write(&broken, "")?;
    kill_process(service_pid(&fixture.fleet.agents[0])?)?;
    let output = wait_for_check(&fixture, 1, "crash loop").await?;
    assert!(output.contains("DOWN") && output.contains("To go back"), "{output}");

    fs::remove_file(&broken)?;
    let output = wait_for_check(&fixture, 1, "DEGRADED, 1 of 1 in service").await?;
    assert!(!output.contains("rollback") && !output.contains("needs action"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn deregistered_service_is_advised_to_restart_not_to_roll_back() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let balancer = fixture.balancer.as_ref().context("no balancer")?;
    let target = balancer.targets("web").pop().context("no target")?;
    let body = format!(r#"{{"host":"{}","address":"{}"}}"#, target.host, target.address);
    let mut admin = TcpStream::connect(balancer.admin_url().trim_start_matches("http://"))?;
    let head = format!("Host: balancer\r\nContent-Length: {}", body.len());
    write!(admin, "POST /groups/web/deregister HTTP/1.1\r\n{head}\r\n\r\n{body}")?;

    let output = wait_for_check(&fixture, 1, "is not registered with its balancer").await?;
    assert!(!output.contains("rollback"), "{output}");
    let command = output.split("`deployinator ").nth(1).and_then(|rest| rest.split('`').next());
    run_ok(&fixture, &[0], &format!("{} --wait", command.context("no command")?)).await?;
    wait_for_check(&fixture, 0, "no problems").await.map(drop)
}
