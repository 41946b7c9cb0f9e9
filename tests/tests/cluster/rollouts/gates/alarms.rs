//! The sources of alarms, the hosts' allow list, and policies that the agent refuses.

mod server;

use std::fs;

use anyhow::Result;
use demo::releases::Recipe;
use rustix::process::Signal;
use tests::{
    AgentCommand, TestFleet, poll_until, push_with_policy, run_cli, run_ok, wait_for_output,
    wait_for_unknown_alarm,
};

use self::server::Server;

/// A fleet with these lines in `[alarms]`. `DIR` stands for the test's directory.
async fn start_fleet(hosts: usize, alarms: &str) -> Result<TestFleet> {
    let mut fixture = TestFleet::headless(hosts, "[alarms]\n")?;
    let alarms = alarms.replace("DIR", &fixture.dir().to_string_lossy());
    for number in 0..hosts {
        daemon(&fixture, number)
            .replace("[alarms]", &format!("[alarms]\npoll = '100ms'\ntimeout = '1s'\n{alarms}"))?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    Ok(fixture)
}

fn daemon(fixture: &TestFleet, number: usize) -> AgentCommand {
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[number].config)
}

/// The body of a Prometheus query response: an instant vector with one sample for each of `values`.
fn vector(values: &[&str]) -> String {
    let result: Vec<_> = values.iter().map(|it| serde_json::json!({ "value": [1, it] })).collect();
    serde_json::json!({ "status": "success", "data": { "resultType": "vector", "result": result } })
        .to_string()
}

fn alarm(source: &str) -> String {
    format!("[[alarm]]\nname = 'errors'\nlasting = '300ms'\nthen = 'rollback'\n{source}\n")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn invalid_policy_is_refused_without_requests() -> Result<()> {
    let server = Server::start().await?;
    let fixture = start_fleet(1, "").await?;
    let file = fixture.dir().join("policy.toml");
    let release = fixture.release(&Recipe::good("release-2"))?;
    for (policy, cause) in [
        (
            "[[gate]]\nname = 'hours'\nopen = ['Mon']\nzone = 'Europe/Berlim'".into(),
            "unknown time zone",
        ),
        ("[[gate]]\nname = 'hours'\nclosed = ['2000-01-01..2999-01-01']".into(), "never opens"),
        (alarm(&format!("url = '{}'", server.url)), "alarms.allow"),
        (alarm(&format!("prometheus = '{}'\nquery = 'up'", server.url)), "alarms.allow"),
        (alarm("program = 'true'"), "there is no program"),
        (alarm("cloudwatch = 'arn:aws:cloudwatch:eu-west-1:1:alarm:a'"), "alarms.cloudwatch"),
    ] {
        fs::write(&file, policy)?;
        for verb in [
            "policy set".into(),
            format!("push {release} --policy"),
            format!("push {release} --dry-run --policy"),
        ] {
            let (code, output) =
                run_cli(&fixture, &[0], &format!("{verb} {} --service web", file.display()))
                    .await?;
            assert!(code != 0 && output.contains(cause), "{verb}: {code}: {output}");
        }
    }
    assert_eq!((fixture.history_at(0).await?.len(), server.requests.lock().await.len()), (1, 0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn url_alarm_holds_until_allowed_and_healthy() -> Result<()> {
    let server = Server::start().await?;
    let redirect_target = Server::start().await?;
    let url = &server.url;
    let fixture = start_fleet(
        1,
        &format!("allow = ['{url}/web']\nheaders = [{{ url = '{url}/', file = 'DIR/token' }}]"),
    )
    .await?;
    let before = fixture.served_releases().await?;
    let push =
        push_with_policy(&fixture, "release-2", &alarm(&format!("url = '{url}/web/ok'"))).await?;
    wait_for_unknown_alarm(&fixture, "token of alarms.headers").await?;
    assert!(daemon(&fixture, 0).check().await?.output.contains("an alarm will be unknown"));
    fs::write(fixture.dir().join("token"), "Authorization: Bearer private")?;
    wait_for_unknown_alarm(&fixture, "no answer within 1 s").await?;
    let redirect = format!("302 Found\r\nlocation: {}", redirect_target.url);
    for (status, cause) in [
        ("404", "answered 404"),
        ("401", "credentials"),
        (&redirect, "redirects"),
        ("500", "answered 500"),
    ] {
        server.respond(status, "private").await;
        assert!(!wait_for_unknown_alarm(&fixture, cause).await?.contains("private"));
    }
    server.respond("503", "").await;
    fixture.wait_at(0, "the alarm fires", |it| tests::hold(it, "alarm_firing").is_some()).await?;
    wait_for_output(&fixture, "status", &format!("last value 503; source: {url}/web/ok")).await?;

    daemon(&fixture, 0).replace("/web']", "/other']")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_unknown_alarm(&fixture, "is not in alarms.allow").await?;
    server.respond("204", "").await;
    assert_eq!(fixture.served_releases().await?, before);
    daemon(&fixture, 0).replace("/other']", "/web']")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);

    let request = server.requests.lock().await.remove(0);
    assert!(request.starts_with("GET /web/ok ") && request.contains("Bearer private"), "{request}");
    assert!(redirect_target.requests.lock().await.is_empty());
    assert!(!fs::read_to_string(&fixture.fleet.agents[0].log)?.contains("Bearer"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn invalid_query_result_holds_without_rollback() -> Result<()> {
    let server = Server::start().await?;
    let fixture = start_fleet(2, &format!("allow = ['{}']", server.url)).await?;
    let source =
        format!("prometheus = '{}/'\nquery = 'errors{{instance=~\"$changed\"}}'", server.url);
    let before = fixture.served_releases().await?;
    let push = push_with_policy(&fixture, "release-2", &alarm(&source)).await?;
    for (body, cause) in [
        (vector(&[]), "has no result"),
        (vector(&["1", "1"]), "has 2 results"),
        (vector(&["NaN"]), "is NaN"),
        (vector(&["1"; 5000]), "too large"),
        ("<html>private".into(), "not a query result"),
    ] {
        server.respond("200", &body).await;
        assert!(!wait_for_unknown_alarm(&fixture, cause).await?.contains("private"));
    }
    server.stall().await;
    wait_for_unknown_alarm(&fixture, "no answer within 1 s").await?;
    let after = fixture.served_releases().await?;
    assert!(
        after[0] != before[0] && after[1] == before[1],
        "only the canary should have changed: {after:?}"
    );
    server.respond("200", &vector(&["0"])).await;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert!(server.requests.lock().await[0].starts_with("GET /api/v1/query?query=errors%7B"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn already_firing_query_holds_the_start() -> Result<()> {
    let server = Server::start().await?;
    let mut fixture = start_fleet(2, &format!("allow = ['{}']", server.url)).await?;
    let source = format!("prometheus = '{}'\nquery = '$changed'", server.url);
    let before = fixture.served_releases().await?;
    server.respond("200", &vector(&["1"])).await;
    let push = push_with_policy(&fixture, "release-2", &alarm(&source)).await?;
    fixture.wait_for_hold("alarm_firing").await?;
    assert_eq!(
        (fixture.migration_count("release-2"), fixture.served_releases().await?),
        (0, before)
    );
    assert!(server.requests.lock().await.iter().any(|request| request.contains("h1%7Ch2")));
    server.respond("200", &vector(&["0"])).await;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn comparison_alarm_on_a_single_host_needs_an_override() -> Result<()> {
    let server = Server::start().await?;
    let mut fixture = start_fleet(1, &format!("allow = ['{}']", server.url)).await?;
    let source = format!("prometheus = '{}'\nquery = '$changed > bool $unchanged'", server.url);
    server.respond("200", &vector(&["0"])).await;
    let push = push_with_policy(&fixture, "release-2", &alarm(&source)).await?;
    fixture.wait_for_hold("alarm_unknown").await?;
    run_ok(&fixture, &[0], "gate open errors --reason one-host --yes").await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn program_alarm_rolls_back_only_on_exit_code_1() -> Result<()> {
    let mut fixture = start_fleet(3, "program.smoke.command = ['sh', 'DIR/smoke']").await?;
    let temporary = fixture.dir().join("new");
    let script = fixture.dir().join("smoke");
    let set_post_canary_script = |line: &str| {
        fs::write(&temporary, format!("[ -n \"$DEPLOYINATOR_CHANGED\" ] || exit 0\n{line}\n"))?;
        fs::rename(&temporary, &script)
    };
    set_post_canary_script("sleep 600")?;
    let before = fixture.served_releases().await?;
    let push = push_with_policy(&fixture, "release-2", &alarm("program = 'smoke'")).await?;
    wait_for_unknown_alarm(&fixture, "raise alarms.program.smoke.timeout").await?;
    set_post_canary_script(
        "echo $DEPLOYINATOR_SERVICE/$DEPLOYINATOR_ALARM/$DEPLOYINATOR_CHANGED/$DEPLOYINATOR_UNCHANGED >&2; exit 2",
    )?;
    wait_for_unknown_alarm(&fixture, "exited with code 2: web/errors/h1/h2 h3").await?;

    poll_until("all hosts vote", async || {
        tests::cluster_show(&fixture, 0).await.ok().filter(|it| it.voters.len() == 3)
    })
    .await?;
    let leader = fixture.leader().await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;
    fixture.fleet.start(leader)?;
    wait_for_output(&fixture, "status", "exited with code 2").await?;
    set_post_canary_script("exit 1")?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 1);
    assert_eq!(fixture.served_releases().await?, before);
    assert!(run_ok(&fixture, &[0], "events").await?.contains("alarm errors"));
    Ok(())
}
