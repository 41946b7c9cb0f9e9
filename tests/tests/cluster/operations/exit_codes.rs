//! Every documented exit code and its message, against a real fleet.

use std::{
    fs,
    process::{Output, Stdio},
};

use anyhow::{Context, Result};
use api::v1::HostPhase;
use demo::releases::{Defect, Recipe};
use tests::{TestFleet, WAIT_TIMEOUT, client, policy, test_operator, web};
use tokio::{process::Child, time::timeout};

/// The contents of the policy file that these tests push with.
const POLICY: &str = "soak = \"200ms\"\n\n[deadlines]\nhealthy = \"10s\"\n";

#[derive(Debug)]
struct CliResult {
    code: i32,
    out: String,
    err: String,
}

fn start(fixture: &TestFleet, arguments: &[&str]) -> Result<Child> {
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    command.args(arguments).env("USER", "tester").env_remove("NO_COLOR").stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command.spawn().context("run deployinator")
}

async fn wait_for_exit(child: Child) -> Result<CliResult> {
    let output = timeout(WAIT_TIMEOUT * 2, child.wait_with_output()).await;
    let Output { status, stdout, stderr } =
        output.context("waited until deployinator exited")??;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let code = status.code().with_context(|| format!("deployinator exited with {status}"))?;
    Ok(CliResult { code, out: text(stdout), err: text(stderr) })
}

async fn run(fixture: &TestFleet, arguments: &[&str]) -> Result<CliResult> {
    wait_for_exit(start(fixture, arguments)?).await
}

/// Writes a policy file in the fixture's directory.
fn write_policy(fixture: &TestFleet, name: &str, text: &str) -> Result<String> {
    let path = fixture.dir().join(name);
    fs::write(&path, text)?;
    Ok(path.display().to_string())
}

async fn push(fixture: &TestFleet, source: &str, extra_arguments: &[&str]) -> Result<CliResult> {
    let arguments: Vec<&str> = ["push", source, "--service", "web", "--wait"]
        .iter()
        .chain(extra_arguments)
        .copied()
        .collect();
    run(fixture, &arguments).await
}

#[tokio::test(flavor = "multi_thread")]
async fn push_exit_code_reflects_the_outcome() -> Result<()> {
    let fixture = TestFleet::formed(3).await?;
    let fast = write_policy(&fixture, "policy.toml", POLICY)?;
    let pause = write_policy(&fixture, "pause.toml", &format!("on_failure = \"pause\"\n{POLICY}"))?;

    let first = fixture.release(&Recipe::good("release-1"))?;
    let result = push(&fixture, &first, &["--policy", &fast]).await?;
    assert_eq!(result.code, 0, "{result:#?}");
    assert!(!result.out.contains('\x1b'), "colour in a pipe: {result:#?}");
    for host in ["h1", "h2", "h3"] {
        assert!(result.out.contains(host), "{result:#?}");
    }
    assert_eq!(
        push(&fixture, &first, &[]).await?.code,
        0,
        "a repeated push should join the completed rollout"
    );

    let bad = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-2") })?;
    let result = push(&fixture, &bad, &[]).await?;
    assert_eq!(result.code, 1, "{result:#?}");
    let all = format!("{}{}", result.out, result.err);
    assert!(all.contains("was built to exit") && all.contains("exited with code 1"), "{result:#?}");
    let result = push(&fixture, &bad, &[]).await?;
    assert_eq!(result.code, 5, "{result:#?}");
    assert!(result.err.contains("quarantine"), "{result:#?}");

    let unmigrated =
        fixture.release(&Recipe { bad: Some(Defect::Migrate), ..Recipe::good("release-3") })?;
    assert_eq!(push(&fixture, &unmigrated, &[]).await?.code, 1);

    let crashing =
        fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-4") })?;
    let result = push(&fixture, &crashing, &["--policy", &pause]).await?;
    assert_eq!(result.code, 3, "{result:#?}");
    assert!(
        format!("{}{}", result.out, result.err).contains("abort"),
        "expected advice: {result:#?}"
    );
    let abort = api::v1::AbortRequest {
        service: "web".into(),
        by: test_operator("over"),
        leave: false,
        basis: None,
    };
    client(fixture.fleet.agents[0].address).await?.abort(abort).await?;
    let history = fixture.history_at(0).await?;
    let aborted = history
        .iter()
        .find(|rollout| rollout.kind() == api::v1::RolloutKind::Push)
        .context("missing push")?;
    let result = run(&fixture, &["watch", &format!("r{}", aborted.id), "--service", "web"]).await?;
    assert_eq!(result.code, 1, "aborted: {result:#?}");
    let result = run(&fixture, &["watch", "--service", "web"]).await?;
    assert_eq!(
        result.code, 1,
        "watch should default to the aborted rollout, not its rollback: {result:#?}"
    );

    // The timeout must leave a busy agent time to answer, or the exit code is rightly 69.
    let slow = fixture.release(&Recipe { start_ms: 3000, ..Recipe::good("release-5") })?;
    let result = push(&fixture, &slow, &["--policy", &fast, "--timeout", "3s"]).await?;
    assert_eq!(result.code, 75, "{result:#?}");
    assert!(result.err.contains("continues") && result.err.contains("watch"), "{result:#?}");
    let waiting = start(&fixture, &["watch", "--service", "web"])?;
    let push_5 = fixture.push(&slow, policy()).await?;
    fixture.watch(&push_5).wait_for_phase(HostPhase::Probing).await?;
    let newer = fixture.release(&Recipe::good("release-6"))?;
    let result = push(&fixture, &newer, &[]).await?;
    assert_eq!(result.code, 0, "{result:#?}");
    let result = wait_for_exit(waiting).await?;
    assert_eq!(result.code, 4, "{result:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_rollback_exits_2_and_keeps_the_slot() -> Result<()> {
    let flag = std::env::temp_dir().join(format!("deployinator-test-flag-{}", std::process::id()));
    let prelude =
        format!("if [ -e '{}' ]; then echo the old one is broken now; exit 9; fi", flag.display());
    let (mut fixture, first) =
        TestFleet::serving_recipe(3, &Recipe { prelude, ..Recipe::good("release-1") }).await?;
    let fast = write_policy(&fixture, "policy.toml", POLICY)?;
    fs::write(&flag, "")?;
    let bad = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-2") })?;
    let result = push(&fixture, &bad, &["--policy", &fast]).await;
    let status = fixture.fleet.status().await;
    // Remove the flag before any assertion can fail, because nothing else cleans it up.
    fs::remove_file(&flag)?;
    let result = result?;
    let status = status?;
    assert_eq!(result.code, 2, "{result:#?}");
    let web = web(&status).context("missing service")?;
    let holders = &web.slots.as_ref().context("missing slots")?.holders;
    assert_eq!(holders.len(), 1, "{web:#?}");
    let hold = web
        .holds
        .iter()
        .find(|hold| hold.name == "host_stuck")
        .with_context(|| format!("{web:#?}"))?;
    assert_eq!(hold.host.as_ref(), holders.first());
    assert!(hold.ends_when.contains("locks break"), "{hold:#?}");
    // Without the flag, the old release starts again and frees the slot.
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rejected_commands_have_specific_exit_codes() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let good = fixture.release(&Recipe::good("release-2"))?;
    for (arguments, code, expected) in [
        (vec![], 64, "Usage"),
        (vec!["push", &good, "--service", "web", "--sideways"], 64, "--sideways"),
        (vec!["push"], 64, "SOURCE"),
        (vec!["push", &good, "--service", "api"], 5, "web"),
        (vec!["push", "/nowhere", "--service", "web"], 5, "/nowhere"),
        (vec!["status", "--service", "api"], 5, "web"),
        (vec!["history", "--service", "api"], 5, "web"),
        (vec!["events", "--service", "api"], 5, "web"),
        (vec!["watch", "r9999", "--service", "web"], 5, "no rollout r9999"),
        (vec!["--agent", "127.0.0.1:1", "status"], 69, "127.0.0.1:1"),
    ] {
        let result = run(&fixture, &arguments).await?;
        assert_eq!(result.code, code, "{arguments:?}: {result:#?}");
        assert!(
            result.err.contains(expected),
            "{arguments:?} is refused without {expected:?}: {result:#?}"
        );
    }
    let result = run(&fixture, &["status", "--output", "json"]).await?;
    assert!(
        result.code == 0
            && result.out.trim_start().starts_with('{')
            && result.out.contains("\"h3\""),
        "{result:#?}"
    );

    fixture.fleet.kill(0)?;
    let result = run(&fixture, &["history", "--service", "web"]).await?;
    assert!(
        result.code == 0 && result.out.contains("test"),
        "the CLI should try another agent: {result:#?}"
    );

    fixture.fleet.kill(1)?;
    let result = push(&fixture, &good, &["--timeout", "3s"]).await?;
    assert_eq!(result.code, 69, "{result:#?}");
    assert!(
        result.err.contains("h1") && result.err.contains("h2"),
        "expected the missing hosts: {result:#?}"
    );
    let result = run(&fixture, &["status"]).await?;
    assert_eq!(result.code, 69, "{result:#?}");
    for expected in ["STALE", "missing: h1, h2", "web  running"] {
        assert!(result.out.contains(expected), "expected {expected:?} in {result:#?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_watch_events_and_history_agree() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let second = fixture.release(&Recipe::good("release-2"))?;
    assert_eq!(push(&fixture, &second, &[]).await?.code, 0);
    let result =
        run(&fixture, &["rollback", "--service", "web", "--wait", "--reason", "ugly"]).await?;
    assert_eq!(result.code, 0, "{result:#?}");
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    let history = fixture.history_at(0).await?;
    assert_eq!(history.len(), 3);
    let result = run(&fixture, &["history", "--service", "web"]).await?;
    let events = run(&fixture, &["events", "--service", "web"]).await?;
    assert_eq!((result.code, events.code), (0, 0), "{result:#?}{events:#?}");
    for rollout in &history {
        let name = format!("r{}", rollout.id);
        assert!(result.out.contains(&name), "expected {name} in {result:#?}");
        assert!(events.out.contains(&name), "expected {name} in {events:#?}");
        let watched = run(&fixture, &["watch", &name, "--service", "web"]).await?;
        assert_eq!(watched.code, 0, "{watched:#?}");
    }
    Ok(())
}
