//! Roles that are limited to some services, the leader's check of forwarded calls, CI tokens, and
//! the audit trail.

use std::fs;

use anyhow::{Context, Result};
use demo::{releases::Recipe, trust};
use oidc::fake::Issuer;
use serde_json::Value;
use tests::{TestFleet, expect_exit, run_ok};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn roles_are_scoped_and_checked_by_the_leader() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "[people.bob]\nrole = 'admin'\nservices = ['web']\n")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let leader = fixture.leader().await?;
    let forwarder = fixture.other_than(&[leader])?;
    fixture.fleet.stop(forwarder).await?;
    let config = &fixture.fleet.agents[forwarder].config;
    fs::write(config, fs::read_to_string(config)? + "[people.eve]\nrole = 'admin'\n")?;
    fixture.fleet.start(forwarder)?;
    let name = fixture.fleet.agents[forwarder].host.clone();
    fixture
        .wait_at(forwarder, "the forwarder's roles differ from the leader's", |status| {
            status.other_roles == [name.as_str()]
        })
        .await?;

    for (caller, arguments, expected) in [
        ("bob", "status", (0, "1 with roles that differ from the leader's")),
        ("bob", "whoami", (0, "bob, admin of web, authenticated by certificate")),
        ("bob", "restart web", (0, "")),
        (
            "bob",
            "restart db",
            (5, "bob is known here as admin of web, and this needs deployer of db"),
        ),
        ("bob", "cluster require-tls", (5, "this needs admin of all services")),
        ("eve", "restart web", (5, "refuses: eve is known here as viewer")),
    ] {
        let folder = fixture.dir().join(caller);
        trust::person(caller, &folder)?;
        expect_exit(
            &fixture,
            &[("DEPLOYINATOR_TLS".into(), folder.display().to_string())],
            forwarder,
            arguments,
            expected,
        )
        .await?;
    }
    let log = fs::read_to_string(&fixture.fleet.agents[forwarder].log)?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let restarts = lines.filter(|line| line["audit"] == "Restart");
    let entries: Vec<_> =
        restarts.map(|line| (line["name"].clone(), line["result"] == "done")).collect();
    assert_eq!(entries, [("bob".into(), true), ("bob".into(), false), ("eve".into(), false)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn oidc_token_allows_push_and_cannot_be_reused() -> Result<()> {
    let issuer = Issuer::start().await?;
    let rule =
        "[people.ci]\nrole = 'deployer'\noidc.claims = { repository_id = '7', ref = 'main' }";
    let mut fixture =
        TestFleet::headless(3, &format!("{rule}\noidc.issuer = '{}'\n", issuer.url()))?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let leader = fixture.leader().await?;
    let forwarder = fixture.other_than(&[leader])?;
    let third = fixture.other_than(&[leader, forwarder])?;

    let dir = fixture.dir().display();
    let job = |machine: &str, source: &str, mut environment: Vec<(String, String)>| {
        environment.push(("XDG_CONFIG_HOME".into(), format!("{dir}/{machine}")));
        environment.push(("DEPLOYINATOR_TLS".into(), format!("ca:demo:{dir}/h1.tls/ca.crt")));
        environment.push(("DEPLOYINATOR_OIDC".into(), source.into()));
        environment
    };
    let gitlab = |machine: &str, token: &str| {
        job(machine, "env:TOKEN", vec![("TOKEN".into(), token.into())])
    };
    let main = [("repository_id", "7"), ("ref", "main")];
    let token = issuer.token("deployinator:demo", &main);
    let topic = issuer.token("deployinator:demo", &[("repository_id", "7"), ("ref", "topic")]);
    let other_key_token = issuer.token(&format!("deployinator:demo:{}", "0".repeat(64)), &main);
    let push =
        format!("push {} --service web --wait", fixture.release(&Recipe::good("release-2"))?);
    for (caller, at, arguments, expected) in [
        (
            job("runner", "github", issuer.github_environment(&main)),
            forwarder,
            &*push,
            (0, "completed"),
        ),
        (gitlab("runner", &token), forwarder, "whoami", (0, "ci, deployer, authenticated by oidc")),
        (gitlab("runner", &token), third, "restart web", (0, "")),
        (gitlab("runner", &token), third, "hosts drain h1", (5, "this needs operator")),
        (gitlab("thief", &token), third, "status", (5, "token was used before")),
        (gitlab("runner", &topic), forwarder, "status", (5, "ref = \"topic\"")),
        (
            gitlab("runner", &issuer.token("deployinator:staging", &main)),
            forwarder,
            "status",
            (5, "audience"),
        ),
        (gitlab("thief", &other_key_token), forwarder, "status", (5, "audience")),
        (gitlab("runner", ""), forwarder, "status", (64, "is not set")),
    ] {
        println!("{}", expect_exit(&fixture, &caller, at, arguments, expected).await?);
    }
    run_ok(&fixture, &[0], "events")
        .await?
        .find("by ci (as ann)")
        .context("events should name the job")
        .map(drop)
}
