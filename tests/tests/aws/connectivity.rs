//! `deployinatord check --connect`.

use anyhow::{Context, Result};
use demo::fleet::Agent;
use fakeaws::{Fault, FaultKind};
use tests::{AgentCommand, TestFleet, WAIT_TIMEOUT};
use tokio::{process::Command, time::timeout};

use super::keys::AwsFixture;

/// Runs the check, and returns its exit code and the lines of its standard output.
async fn check(fixture: &TestFleet, agent: &Agent) -> Result<(i32, Vec<String>)> {
    let mut command = Command::new(fixture.agent_program());
    demo::cloud::clear_aws_env(command.as_std_mut());
    command.args(["check", "--connect", "--config"]).arg(&agent.config);
    command.envs(agent.environment.iter().cloned()).kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT, command.output()).await??;
    let lines = String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect();
    Ok((output.status.code().context("missing exit code")?, lines))
}

/// Checks that only this step fails, and that its line contains `expected`.
async fn assert_fails(fixture: &TestFleet, step: &str, expected: &str) -> Result<()> {
    let (code, lines) = check(fixture, &fixture.fleet.agents[0]).await?;
    let failed: Vec<_> = lines.iter().filter(|line| !line.starts_with("ok: ")).collect();
    assert_eq!((code, failed.len()), (69, 1), "{lines:#?}");
    assert!(
        failed[0].starts_with(&format!("failed: {step}: ")) && failed[0].contains(expected),
        "{lines:#?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn check_connect_reports_the_failing_step() -> Result<()> {
    let mut setup = AwsFixture::with_iam_auth(3).await?;
    let cloud = &setup.cloud;
    let fixture = &mut setup.fixture;
    let config = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    config
        .replace("[service.web]\n", "[service.web]\nchannel = { url = 's3://releases/web' }\n")?;
    cloud.control.put_object("releases", "other", Vec::new()).await?;

    let (code, lines) = check(fixture, &fixture.fleet.agents[0]).await?;
    let steps: Vec<_> =
        lines.iter().filter_map(|line| line.strip_prefix("ok: ")?.split(": ").next()).collect();
    assert_eq!(
        steps,
        ["identity", "inventory", "peers", "cluster", "channel", "target groups"],
        "{lines:#?}"
    );
    assert_eq!(code, 0, "{lines:#?}");

    for (step, action) in [
        ("identity", "sts:GetCallerIdentity"),
        ("inventory", "ec2:DescribeInstances"),
        ("channel", "s3:GetObject"),
        ("target groups", "elasticloadbalancing:DescribeTargetGroups"),
    ] {
        cloud.control.add_fault(&Fault::new(action, FaultKind::Denied)).await?;
        assert_fails(fixture, step, action).await?;
        cloud.control.clear_faults().await?;
    }

    config.replace("targetgroup/web/", "targetgroup/typo/")?;
    assert_fails(fixture, "target groups", "typo").await?;
    config.replace("targetgroup/typo/", "targetgroup/web/")?;

    fixture.fleet.kill(0)?;
    assert_fails(fixture, "cluster", "start the agent").await?;

    fixture.fleet.kill(1)?;
    fixture.fleet.kill(2)?;
    let (_, lines) = check(fixture, &fixture.fleet.agents[0]).await?;
    assert!(
        lines[2].starts_with("failed: peers: 0 of 2 answer") && lines[2].contains("TCP port 7100"),
        "{lines:#?}"
    );
    Ok(())
}
