//! The fleet of `record-secure.sh`: TLS keys, signatures, a held socket, and a rollout in the
//! middle of an overlap.

use std::fs;

use anyhow::{Context, Result, ensure};
use demo::{
    fleet::{BESIDE_PORT, SERVICE_PORT},
    programs::Released,
};
use tests::{TestFleet, poll_until, query_release_at, report_skip};
use tls::{Book, Credentials, Kind, Name, SelfSignedKey, Sources};
use tokio::{net::TcpListener, process::Command};

use super::{
    cli::{json, run},
    recording::restore,
    recording_path, remove_state,
};

const CLUSTER: &str = "released";
const HELD_PORT: u16 = 8200;

fn instance_id(number: usize) -> String {
    format!("i-{:017x}", number + 1)
}

/// Restores the recorded fleet, with a static inventory and the local balancer instead of AWS.
async fn restore_secure_fleet(release: Released) -> Result<(TcpListener, TestFleet)> {
    let mut fixture = TestFleet::plaintext(3).await?;
    let lock = restore(&mut fixture, &recording_path(release, "secure.tar.gz")).await?;
    let dir = fixture.dir();
    let agents = &fixture.fleet.agents;
    let host = |number| {
        format!("{{ host = '{}', address = '{}' }}", instance_id(number), agents[number].address)
    };
    let hosts = [0, 1, 2].map(host).join(", ");
    let balancer = fixture.balancer.as_ref().context("missing balancer")?.admin_url();
    for (number, agent) in agents.iter().enumerate() {
        let tls = dir.join(instance_id(number));
        let recorded = fs::read_to_string(&agent.config)?;
        let text = format!(
            "transport.tls = {tls:?}\ninventory = {{ kind = 'static', hosts = [{hosts}] }}\n\
             service.web.balancer = {{ kind = 'local', url = '{balancer}' }}\n{recorded}"
        );
        fs::write(&agent.config, text)?;
    }
    Ok((lock, fixture))
}

/// The number of hosts that the agents know for the service `web`.
async fn host_count(fixture: &TestFleet) -> Option<usize> {
    let status =
        json(fixture, "status web").await.ok().filter(|status| status["stale"].is_null())?;
    Some(status["services"][0]["hosts"].as_array()?.len())
}

async fn signed_overlap_resumes_and_held_socket_reopens(release: Released) -> Result<()> {
    if Command::new("ssh-keygen").arg("-?").output().await.is_err() {
        report_skip("this machine has no ssh-keygen");
        return Ok(());
    }
    let (_lock, mut fixture) = restore_secure_fleet(release).await?;
    let file =
        |number: usize, name: &str| fixture.fleet.agents[number].state.join("services").join(name);
    for number in [0, 1] {
        ensure!(
            fs::read_to_string(file(number, "web/ledger.json"))?.contains("\"v2\""),
            "side B should be in use"
        );
    }
    // Without its own record of signed releases, the third host needs the signatures that the fleet
    // has stored.
    fs::remove_file(file(2, "web/signed.json"))?;
    fixture.fleet.start_all()?;
    poll_until("the agents answer", async || host_count(&fixture).await).await?;
    run(&fixture, "watch web").await?;

    let status = json(&fixture, "status").await?;
    for agent in &fixture.fleet.agents {
        let ip = agent.address.ip();
        let held_socket_release = poll_until("the held socket answers", async || {
            query_release_at(ip, HELD_PORT).await.ok()
        })
        .await?;
        assert_eq!(held_socket_release, status["services"][0]["completed"]);
        assert_eq!(query_release_at(ip, BESIDE_PORT).await?, status["services"][1]["completed"]);
        let is_gone = async || query_release_at(ip, SERVICE_PORT).await.is_err().then_some(());
        poll_until("the old release has stopped", is_gone).await?;
    }
    assert_ne!(status["services"][0]["completed"], status["services"][1]["completed"]);
    ensure!(!fixture.dir().join("runs").exists(), "the migration was run again");

    // The CA still issues certificates that the fleet accepts.
    run(&fixture, "ca person bob").await?;
    assert_eq!(json(&fixture, "whoami --tls bob").await?["role"], "viewer");
    Ok(())
}

async fn backup_with_keys_and_signatures_restores_fleet(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_secure_fleet(release).await?;
    remove_state(&fixture).await?;
    fixture.fleet.start_all()?;
    poll_until("a new cluster has formed", async || {
        host_count(&fixture).await.filter(|hosts| *hosts == 3)
    })
    .await?;
    let lost = [0, 1, 2].map(instance_id).join(" ");
    run(
        &fixture,
        &format!("cluster recover --from fleet.backup --lost {lost} --reason fire --yes"),
    )
    .await?;
    let pushes = 2;
    let restarts = if release.level < 3 { 0 } else { 2 };
    let history =
        async || json(&fixture, "history web").await.ok()?["rollouts"].as_array().map(Vec::len);
    poll_until("the history is back", async || {
        history().await.filter(|rollouts| *rollouts == pushes + restarts)
    })
    .await?;
    Ok(())
}

async fn aws_verified_keys_are_still_trusted(release: Released) -> Result<()> {
    let (_lock, fixture) = restore_secure_fleet(release).await?;
    let books = fixture
        .fleet
        .agents
        .iter()
        .map(|agent| Book::open(&agent.state.join("tls/keys.json"), CLUSTER));
    let books: Vec<Book> = books.collect();
    for (number, agent) in fixture.fleet.agents.iter().enumerate() {
        let name = Name { fleet: CLUSTER.into(), kind: Kind::Host, id: instance_id(number) };
        let own_key = SelfSignedKey { file: agent.state.join("tls/tls.key"), name, ca: None };
        let key = Credentials::new(Sources { self_signed: Some(own_key), ..Sources::default() })?
            .own_key();
        let key = key.context("missing host key")?;
        for book in &books {
            let entry =
                book.get(key, agent.address.ip()).context("key should be in every key book")?;
            assert_eq!(
                entry.verified.owner.host().map(ToString::to_string),
                Some(instance_id(number))
            );
            assert!(book.is_tls_only());
        }
        if number == 0 {
            let renewal: tls::Renewal =
                serde_json::from_slice(&fs::read(agent.state.join("tls/tls.renewal"))?)?;
            assert_eq!(renewal.keys().map(|[_, new]| new), Some(key));
        }
    }
    Ok(())
}

tests::for_each_recording!(
    from level 2:
    signed_overlap_resumes_and_held_socket_reopens,
    backup_with_keys_and_signatures_restores_fleet,
    aws_verified_keys_are_still_trusted
);
