//! The start order of a host's services after a boot.

use std::{fs, net::IpAddr};

use anyhow::{Context, Result};
use api::v1;
use demo::{
    fleet::{SERVICE, SERVICE_PORT},
    releases::Recipe,
};
use tests::{
    TestFleet, WAIT_TIMEOUT, client, host, policy, poll_until, query_release, query_release_at,
    service_pids, test_operator,
};

const DB_PORT: u16 = SERVICE_PORT + 10;

/// Starts one host that serves both `web` and `db`. `web` is configured to start after `db`.
async fn web_after_db() -> Result<(TestFleet, IpAddr)> {
    let mut fixture =
        TestFleet::with_service_config(1, "after = [\"db\"]\nafter_limit = \"60s\"\n").await?;
    let agent = &fixture.fleet.agents[0];
    let ip = agent.address.ip();
    let db = format!(
        "\n[service.db]\nport = {DB_PORT}\naddress = \"{ip}\"\nprobe = {{ kind = \"http\", path = \"/healthz\" }}\n\
         environment = {{ DEMO_BIND = \"{ip}\" }}\n"
    );
    let text = fs::read_to_string(&agent.config)?;
    fs::write(&agent.config, text + &db)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let source = fixture.release(&Recipe { start_ms: 3_000, ..Recipe::good("db-1") })?;
    let request = v1::PushRequest {
        service: "db".into(),
        source,
        policy: Some(policy()),
        by: test_operator("a test"),
        provenance: None,
        basis: None,
        ..Default::default()
    };
    client(fixture.fleet.agents[0].address).await?.push(request).await?;
    poll_until("db serves", async || query_release_at(ip, DB_PORT).await.ok()).await?;
    let steady = |status: &v1::StatusResponse| {
        let db = status.services.iter().find(|service| service.service == "db");
        db.is_some_and(|db| {
            db.active.is_none() && db.hosts.iter().all(|host| host.current.is_some())
        })
    };
    fixture.fleet.wait_for("db's rollout is over", WAIT_TIMEOUT, steady).await?;
    Ok((fixture, ip))
}

#[tokio::test(flavor = "multi_thread")]
async fn service_waits_for_its_dependency_after_boot() -> Result<()> {
    let (mut fixture, ip) = web_after_db().await?;
    let before = service_pids(&fixture.fleet.agents[0]);
    assert_eq!(before.len(), 2, "{SERVICE} and db");
    fixture.reboot(0)?;
    let is_waiting = |status: &v1::StatusResponse| {
        host(status, "h1").is_some_and(|host| host.waits_for.starts_with("db to be healthy, for "))
    };
    fixture.wait_at(0, "web waits for db", is_waiting).await?;
    // Without `after`, web would answer long before db, which takes seconds to start.
    poll_until("web serves again", async || query_release(ip).await.ok()).await?;
    query_release_at(ip, DB_PORT).await.context("web was started before db was healthy")?;
    let after = service_pids(&fixture.fleet.agents[0]);
    assert!(
        after.len() == 2 && !after.iter().any(|pid| before.contains(pid)),
        "{before:?}, {after:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn agent_restart_does_not_wait_for_dependencies() -> Result<()> {
    let (mut fixture, _) = web_after_db().await?;
    let before = service_pids(&fixture.fleet.agents[0]);
    fixture.fleet.kill(0)?;
    fixture.fleet.start(0)?;
    let in_service = |status: &v1::StatusResponse| {
        let entry = host(status, "h1");
        entry.is_some_and(|entry| {
            entry.waits_for.is_empty() && entry.availability == i32::from(v1::Availability::In)
        })
    };
    fixture.wait_at(0, "web is in service", in_service).await?;
    assert_eq!(service_pids(&fixture.fleet.agents[0]), before);
    Ok(())
}
