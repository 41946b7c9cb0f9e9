//! Deployments from a channel that CI publishes to.

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::SERVICE,
    releases::{Defect, Recipe},
};
use tests::{
    TestFleet, WAIT_TIMEOUT, WebServer, client, expect_exit, policy, poll_until, run_ok,
    test_operator, web,
};

/// Starts three hosts that follow `url`, with the test policy.
async fn fleet_with_channel(url: &str) -> Result<TestFleet> {
    let mut fixture = TestFleet::with_service_config(
        3,
        &format!("channel = {{ url = \"{url}\", poll = \"200ms\" }}\n"),
    )
    .await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let request = v1::SetPolicyRequest {
        service: SERVICE.into(),
        by: test_operator("shorter waits"),
        policy: Some(policy()),
        expected: None,
    };
    poll_until("a host has declared the service", async || {
        client(fixture.fleet.agents[0].address).await.ok()?.set_policy(request.clone()).await.ok()
    })
    .await?;
    Ok(fixture)
}

/// Waits until the newest of `count` rollouts is over, and all hosts are in service.
async fn wait_for_rollout(fixture: &mut TestFleet, count: usize) -> Result<v1::Rollout> {
    let description = format!("rollout {count} is over");
    let newest = poll_until(&description, async || {
        let history = fixture.history_at(0).await.ok()?;
        let newest =
            history.first().filter(|newest| history.len() == count && newest.ended_ms.is_some())?;
        Some(newest.clone())
    });
    let newest = newest.await?;
    let release = newest.target.clone().context("missing target")?.id;
    fixture.wait_until_all_serve(&release).await?;
    Ok(newest)
}

fn channel(status: &v1::StatusResponse) -> Option<&v1::Channel> {
    web(status)?.channel.as_ref()
}

/// Counts the occurrences of `expected` in all agents' logs.
fn count_in_logs(fixture: &TestFleet, expected: &str) -> usize {
    let logs =
        fixture.fleet.agents.iter().filter_map(|agent| std::fs::read_to_string(&agent.log).ok());
    logs.map(|log| log.matches(expected).count()).sum()
}

async fn refusals(fixture: &TestFleet) -> Result<Vec<String>> {
    let events = fixture.events_at(0).await?;
    Ok(events
        .into_iter()
        .filter(|event| event.kind == "channel_refused")
        .map(|event| event.text)
        .collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_channel_release_is_rolled_out_once() -> Result<()> {
    let server = WebServer::start().await?;
    let mut fixture = fleet_with_channel(&server.url()).await?;
    server.wait_for_requests(2).await?;
    let first = fixture.release(&Recipe::good("release-1"))?;
    server.set_body(&format!("{first}\n"));
    wait_for_rollout(&mut fixture, 1).await?;

    let second = fixture.release(&Recipe::good("release-2"))?;
    server.set_body(&format!(
        r#"{{"path": "{second}", "git_rev": "1a2b", "run": "https://ci/7", "author": "ann"}}"#
    ));
    let rollout = wait_for_rollout(&mut fixture, 2).await?;
    let provenance = rollout.provenance.context("missing provenance")?;
    assert_eq!(
        [provenance.git_rev, provenance.ci_run, provenance.author],
        ["1a2b", "https://ci/7", "ann"]
    );
    assert_eq!(rollout.by.context("missing requester")?.name, format!("channel {}", server.url()));
    let unchanged = server.not_modified_count();
    server.wait_for_requests(3).await?;
    ensure!(unchanged < server.not_modified_count(), "polls should send the ETag");
    assert_eq!(
        fixture.history_at(0).await?.len(),
        2,
        "an unchanged channel should start no rollout"
    );

    // The channel does not undo an operator's rollback.
    let rollback = v1::RollbackRequest {
        service: SERVICE.into(),
        by: test_operator("it is slow"),
        basis: None,
    };
    client(fixture.fleet.agents[1].address).await?.rollback(rollback).await?;
    wait_for_rollout(&mut fixture, 3).await?;
    server.wait_for_requests(3).await?;
    assert_eq!(fixture.history_at(0).await?.len(), 3);

    // The rollback also survives a failover and a full restart, although each new leader reads the
    // channel afresh.
    let leader = fixture.fleet.status().await?.leader.context("missing leader")?;
    let leader = fixture.number(&leader)?;
    fixture.fleet.kill(leader)?;
    server.wait_for_requests(3).await?;
    for number in (0..3).filter(|number| *number != leader) {
        let ended = fixture.fleet.stop(number).await?;
        ensure!(ended.success(), "the agent should stop cleanly: {ended}");
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    server.wait_for_requests(3).await?;
    assert_eq!(fixture.history_at(0).await?.len(), 3, "an old release should not be pushed again");

    // A new release is still rolled out.
    let third = fixture.release(&Recipe::good("release-3"))?;
    server.set_body(&third);
    let rollout = wait_for_rollout(&mut fixture, 4).await?;
    let status = fixture.fleet.status().await?;
    let channel = channel(&status).context("missing channel")?;
    assert_eq!(
        (channel.url.clone(), channel.release.clone()),
        (server.url(), rollout.target.map(|it| it.id))
    );
    assert_eq!((&channel.refused, &channel.trouble), (&None, &None));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn refused_release_is_reported_once_and_retried() -> Result<()> {
    const NOT_PUSHED: &str = "the channel's release was not pushed";
    let server = WebServer::start().await?;
    let mut fixture = fleet_with_channel(&server.url()).await?;
    server.set_body("one\ntwo\n");
    server.wait_for_requests(4).await?;
    let reported = refusals(&fixture).await?;
    ensure!(reported.len() == 1 && reported[0].contains("more than one line"), "{reported:?}");
    assert_eq!(count_in_logs(&fixture, NOT_PUSHED), 1);
    let status = fixture.fleet.status().await?;
    let refused = channel(&status).and_then(|channel| channel.refused.clone());
    ensure!(refused.as_ref().is_some_and(|why| why.contains("more than one line")), "{refused:?}");

    // The channel names the release before it exists.
    let ready = fixture.release(&Recipe::good("release-1"))?;
    let future_path = fixture.dir().join("later").display().to_string();
    server.set_body(&future_path);
    server.wait_for_requests(4).await?;
    let reported = refusals(&fixture).await?;
    ensure!(reported.len() == 2 && reported[1].contains(&future_path), "{reported:?}");
    std::fs::rename(&ready, &future_path)?;
    wait_for_rollout(&mut fixture, 1).await?;
    let status = fixture.fleet.status().await?;
    assert_eq!(channel(&status).and_then(|channel| channel.refused.clone()), None);

    // A failed release is not retried, even with new metadata.
    let bad = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-2") })?;
    server.set_body(&bad);
    poll_until("the bad release is rolled back", async || {
        let history = fixture.history_at(0).await.ok()?;
        (history.len() == 3 && history.iter().all(|rollout| rollout.ended_ms.is_some()))
            .then_some(())
    })
    .await?;
    server.wait_for_requests(3).await?;
    assert_eq!(refusals(&fixture).await?.len(), 2, "a failed rollout is not a refusal");
    server.set_body(&format!(r#"{{"path": "{bad}", "run": "https://ci/8"}}"#));
    server.wait_for_requests(4).await?;
    let reported = refusals(&fixture).await?;
    ensure!(reported.len() == 3 && reported[2].contains("quarantined"), "{reported:?}");
    assert_eq!(fixture.history_at(0).await?.len(), 3);
    assert_eq!(count_in_logs(&fixture, NOT_PUSHED), 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unreadable_channel_is_reported_and_harmless() -> Result<()> {
    let server = WebServer::start().await?;
    server.set_failing(true);
    let mut fixture = fleet_with_channel(&server.url()).await?;
    let is_unreadable = |status: &v1::StatusResponse| {
        let error = channel(status).and_then(|channel| channel.trouble.as_deref());
        error.is_some_and(|why| why.contains("it answered 503"))
    };
    fixture
        .fleet
        .wait_for("the status says that the channel cannot be read", WAIT_TIMEOUT, is_unreadable)
        .await?;
    server.wait_for_requests(2).await?;
    let first = fixture.serve(&Recipe::good("release-1")).await?;
    assert_eq!(
        count_in_logs(&fixture, "the channel cannot be read"),
        1,
        "the error should be logged once"
    );
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;

    server.set_failing(false);
    let is_readable = |status: &v1::StatusResponse| {
        channel(status).is_some_and(|channel| channel.trouble.is_none())
    };
    fixture
        .fleet
        .wait_for("the status says that the channel can be read", WAIT_TIMEOUT, is_readable)
        .await?;
    assert_eq!(count_in_logs(&fixture, "the channel can be read again"), 1);
    let second = fixture.release(&Recipe::good("release-2"))?;
    server.set_body(&second);
    wait_for_rollout(&mut fixture, 2).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn file_channel_bootstraps_a_new_fleet() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("web");
    let line = format!("channel = {{ url = \"file:{}\", poll = \"200ms\" }}\n", file.display());
    let mut fixture = TestFleet::with_service_config(3, &line).await?;
    let first = fixture.release(&Recipe::good("release-1"))?;
    std::fs::write(&file, first)?;
    fixture.fleet.start_all()?;
    let rollout = wait_for_rollout(&mut fixture, 1).await?;
    assert_eq!(rollout.parts.len(), 3, "all hosts should take part");
    assert_eq!(fixture.migration_count("release-1"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watch_reports_the_channel_releases_result() -> Result<()> {
    let server = WebServer::start().await?;
    let fixture = fleet_with_channel(&server.url()).await?;
    let publish = |path: &str, commit: &str| {
        server.set_body(&format!(r#"{{"path":"{path}","git_rev":"{commit}"}}"#));
    };
    let watch = async |options: &str, result| {
        expect_exit(&fixture, &[], 0, format!("watch web {options}").trim_end(), result).await
    };
    watch("--release aaaa --timeout 2s", (75, "aaaa has not been pushed yet")).await?;
    let first = fixture.release(&Recipe::good("release-1"))?;
    publish(&first, "aaaa111");
    watch("--release aaaa", (0, "completed")).await?;
    publish(&first, "bbbb222");
    watch("--release bbbb222", (0, "completed")).await?;

    publish(&format!("{first}/bin"), "cccc333");
    watch("--release cccc333", (5, "has no bin/serve")).await?;
    watch("", (5, "the channel's release was refused")).await?;
    watch("--release dir-", (0, "completed")).await?;

    let second = fixture.release(&Recipe::good("release-2"))?;
    run_ok(&fixture, &[0], &format!("push {second} --git-rev dddd444")).await?;
    watch("", (0, "completed")).await?;
    watch("--release dir-", (5, "ambiguous")).await?;
    watch("--release aaaa111", (4, "replaced later")).await?;
    run_ok(&fixture, &[0], "rollback").await?;
    watch("--release dddd444", (1, "rolled back later")).await?;
    watch("--release aaaa111", (0, "completed")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn first_release_waits_for_a_usable_first_policy() -> Result<()> {
    let server = WebServer::start().await?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("web.toml");
    let config = format!(
        "channel = {{ url = '{}', poll = '200ms' }}\nfirst_policy = {file:?}\n",
        server.url()
    );
    let mut fixture = TestFleet::with_service_config(1, &config).await?;
    let release = fixture.release(&Recipe::good("release-1"))?;
    server.set_body(&release);
    fixture.fleet.start_all()?;

    // First the file is missing. Then it is valid, but the fleet refuses it.
    for (policy, cause) in [(None, "web.toml"), (Some("schema_of = 'absent'"), "absent")] {
        if let Some(policy) = policy {
            std::fs::write(&file, policy)?;
        }
        let is_waiting = |status: &v1::StatusResponse| {
            channel(status).is_some_and(|it| it.trouble().contains(cause))
        };
        fixture.wait_at(0, "the channel names the cause", is_waiting).await?;
        for flag in ["--dry-run", "--wait"] {
            expect_exit(&fixture, &[], 0, &format!("push {release} {flag}"), (5, cause)).await?;
        }
    }

    std::fs::write(&file, "soak = '123ms'")?;
    wait_for_rollout(&mut fixture, 1).await?;
    assert!(run_ok(&fixture, &[0], "policy show web").await?.contains("123ms"));
    Ok(())
}
