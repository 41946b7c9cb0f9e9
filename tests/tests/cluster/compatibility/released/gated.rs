//! The fleet that `record-gated.sh` recorded. Release 3 serves, and h3 is drained. The rollout of
//! release 4 waits for a second approval, and for an operator to lift a freeze.

use std::{fs, net::SocketAddr, time::Duration};

use anyhow::{Context, Result};
use demo::programs::Released;
use serde_json::Value;
use tests::{TestFleet, http, poll_until, query_release};
use tokio::{task::JoinSet, time::sleep};

use super::{
    answers,
    cli::{self, expect, json, run},
    recording_path, restore_fleet,
};
use crate::observability::notifications::receiver::Receiver;

const CHECK_PORT: u16 = 8079;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

tests::for_each_recording!(from level 3: frozen_fleet_keeps_rules_and_finishes_rollout);

/// All checks share one test, because the recording has fixed addresses and so allows only one
/// replay at a time.
async fn frozen_fleet_keeps_rules_and_finishes_rollout(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "gated.tar.gz", 3).await?;
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    for file in ["url", "secret"] {
        fs::copy(receiver.files.path().join(file), fixture.dir().join(file))?;
    }
    let _balancer = start_health_checks(&fixture);
    fixture.fleet.start_all()?;
    wait_for_responders(&fixture, [200, 200, 503]).await?;
    for agent in &fixture.fleet.agents {
        // A responder that cannot read its targets logs that, and falls back to the agent's list.
        let log = fs::read_to_string(agent.state.join("services/web/responder/responder.log"))?;
        assert!(!log.contains("targets.json"), "{log}");
    }
    poll_until("the service is healthy", async || run(&fixture, "status --check").await.ok())
        .await?;
    answers::compare(&fixture, &recording_path(release, "gated-answers.txt"), || {
        cli::command(&fixture)
    })
    .await?;

    let history = json(&fixture, "history").await?;
    let [held, third, second, first] = [0, 1, 2, 3].map(|index| &history["rollouts"][index]);
    check_notifications(&receiver, [first, second, third]).await?;
    check_bans(&fixture).await?;
    run(&fixture, "hosts admit h3 --wait").await?;
    wait_for_responders(&fixture, [200; 3]).await?;
    assert_all_serve(&fixture, third).await?;
    check_gate_and_freeze(&fixture, held).await?;
    assert_all_serve(&fixture, held).await?;

    // The schema floor is 2 until `contract` raises it. So release 1 is refused now, and release 2
    // only afterwards.
    expect(&fixture, "push pushed/release-1", (5, "dump-migrate")).await?;
    let to_second = format!("rollback --to {} --dry-run", release_of(second)?);
    run(&fixture, &to_second).await?;
    run(&fixture, "contract --wait").await?;
    expect(&fixture, &to_second, (5, "dump-contract")).await?;

    // Release 3 was uploaded, so this rollback depends on the copies that the hosts have kept.
    run(&fixture, "rollback --wait").await?;
    assert_all_serve(&fixture, third).await?;
    assert_eq!(fs::read_to_string(fixture.dir().join("runs"))?, "migrate 4\ncontract\n");
    Ok(())
}

fn id_of(rollout: &Value) -> Result<&str> {
    rollout["rollout"].as_str().with_context(|| format!("no id in {rollout}"))
}

fn release_of(rollout: &Value) -> Result<&str> {
    rollout["release"].as_str().with_context(|| format!("no release in {rollout}"))
}

fn responders(fixture: &TestFleet) -> impl Iterator<Item = SocketAddr> {
    fixture.fleet.agents.iter().map(|agent| SocketAddr::new(agent.address.ip(), CHECK_PORT))
}

/// Polls the responders as a balancer would, until the result is dropped.
fn start_health_checks(fixture: &TestFleet) -> JoinSet<()> {
    let poll = |address| async move {
        loop {
            let _ = http(address, "GET /").await;
            sleep(CHECK_INTERVAL).await;
        }
    };
    responders(fixture).map(poll).collect()
}

async fn wait_for_responders(fixture: &TestFleet, statuses: [u16; 3]) -> Result<()> {
    for (address, expected) in responders(fixture).zip(statuses) {
        let answers =
            async || http(address, "GET /").await.ok().filter(|(status, _)| *status == expected);
        poll_until(&format!("{address} answers {expected}"), answers).await?;
    }
    Ok(())
}

async fn assert_all_serve(fixture: &TestFleet, rollout: &Value) -> Result<()> {
    for agent in &fixture.fleet.agents {
        assert_eq!(
            query_release(agent.address.ip()).await?,
            release_of(rollout)?,
            "{}",
            agent.host
        );
    }
    Ok(())
}

async fn check_notifications(receiver: &Receiver, completed: [&Value; 3]) -> Result<()> {
    let mut arrivals = Vec::new();
    for rollout in completed {
        let message =
            receiver.wait_for_message(&format!("{} of web: completed", id_of(rollout)?)).await?;
        message.assert_signed();
        arrivals.push(message.at);
    }
    assert!(arrivals.is_sorted());
    Ok(())
}

async fn check_bans(fixture: &TestFleet) -> Result<()> {
    expect(fixture, "ban list", (0, "h4")).await?;
    for person in ["eve", "stolen"] {
        expect(fixture, &format!("status --tls {person}"), (5, "banned")).await?;
    }
    run(fixture, "ban lift --person eve").await?;
    poll_until("the ban is lifted", async || run(fixture, "status --tls eve").await.ok())
        .await
        .map(drop)
}

async fn check_gate_and_freeze(fixture: &TestFleet, rollout: &Value) -> Result<()> {
    let id = id_of(rollout)?;
    expect(fixture, "watch --until held", (3, "1 of 2 approvals")).await?;
    expect(fixture, &format!("approve {id}"), (5, "ann is the pusher")).await?;
    run(fixture, &format!("approve {id} --tls cat")).await?;
    expect(fixture, "watch --until held", (3, "incident")).await?;
    assert!(!fixture.dir().join("runs").exists(), "a migration ran during the freeze");
    run(fixture, "thaw").await?;
    run(fixture, &format!("watch {id}")).await.map(drop)
}
