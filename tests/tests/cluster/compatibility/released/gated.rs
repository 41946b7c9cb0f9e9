//! The fleet of `record-gated.sh`. Release 3 serves, h3 is drained, and release 4 waits for a second approval and a thaw.

use std::{fs, net::SocketAddr, time::Duration};

use anyhow::{Context, Result};
use demo::programs::Released;
use serde_json::Value;
use tests::{Stage, answer, http, within};
use tokio::{task::JoinSet, time::sleep};

use super::{
    answers,
    cli::{self, expect, json, run},
    recorded, restored,
};
use crate::observability::notifications::receiver::Receiver;

const CHECK_PORT: u16 = 8079;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

tests::for_each_recording!(from level 3: a_frozen_fleet_keeps_its_rules_and_finishes_its_rollout);

/// One test, because the recording's addresses allow only one replay at a time.
async fn a_frozen_fleet_keeps_its_rules_and_finishes_its_rollout(release: Released) -> Result<()> {
    let (_turn, mut stage) = restored(release, "gated.tar.gz", 3).await?;
    let receiver = Receiver::up(|_, _| Some(200))?;
    for file in ["url", "secret"] {
        fs::copy(receiver.files.path().join(file), stage.dir().join(file))?;
    }
    let _balancer = start_health_checks(&stage);
    stage.fleet.start_all()?;
    responders_answer(&stage, [200, 200, 503]).await?;
    for agent in &stage.fleet.agents {
        // A responder that cannot read its targets logs that, and falls back to the agent's list.
        let log = fs::read_to_string(agent.state.join("services/web/responder/responder.log"))?;
        assert!(!log.contains("targets.json"), "{log}");
    }
    within("the service is healthy", async || run(&stage, "status --check").await.ok()).await?;
    answers::compare(&stage, &recorded(release, "gated-answers.txt"), || cli::command(&stage)).await?;

    let history = json(&stage, "history").await?;
    let [held, third, second, first] = [0, 1, 2, 3].map(|index| &history["rollouts"][index]);
    notifications_arrive(&receiver, [first, second, third]).await?;
    bans_hold(&stage).await?;
    run(&stage, "hosts admit h3 --wait").await?;
    responders_answer(&stage, [200; 3]).await?;
    all_serve(&stage, third).await?;
    gate_and_freeze_hold(&stage, held).await?;
    all_serve(&stage, held).await?;

    // The floor is 2 until the recorded contract runs.
    expect(&stage, "push pushed/release-1", (5, "dump-migrate")).await?;
    let to_second = format!("rollback --to {} --dry-run", release_of(second)?);
    run(&stage, &to_second).await?;
    run(&stage, "contract --wait").await?;
    expect(&stage, &to_second, (5, "dump-contract")).await?;

    // The hosts have the only copies of this upload.
    run(&stage, "rollback --wait").await?;
    all_serve(&stage, third).await?;
    assert_eq!(fs::read_to_string(stage.dir().join("runs"))?, "migrate 4\ncontract\n");
    Ok(())
}

fn id_of(rollout: &Value) -> Result<&str> {
    rollout["rollout"].as_str().with_context(|| format!("no id in {rollout}"))
}

fn release_of(rollout: &Value) -> Result<&str> {
    rollout["release"].as_str().with_context(|| format!("no release in {rollout}"))
}

fn responders(stage: &Stage) -> impl Iterator<Item = SocketAddr> {
    stage.fleet.agents.iter().map(|agent| SocketAddr::new(agent.address.ip(), CHECK_PORT))
}

/// Polls the responders as a balancer would, until the result is dropped.
fn start_health_checks(stage: &Stage) -> JoinSet<()> {
    let poll = |address| async move {
        loop {
            let _ = http(address, "GET /").await;
            sleep(CHECK_INTERVAL).await;
        }
    };
    responders(stage).map(poll).collect()
}

async fn responders_answer(stage: &Stage, statuses: [u16; 3]) -> Result<()> {
    for (address, expected) in responders(stage).zip(statuses) {
        let answers = async || http(address, "GET /").await.ok().filter(|(status, _)| *status == expected);
        within(&format!("{address} answers {expected}"), answers).await?;
    }
    Ok(())
}

async fn all_serve(stage: &Stage, rollout: &Value) -> Result<()> {
    for agent in &stage.fleet.agents {
        assert_eq!(answer(agent.address.ip()).await?, release_of(rollout)?, "{}", agent.host);
    }
    Ok(())
}

async fn notifications_arrive(receiver: &Receiver, completed: [&Value; 3]) -> Result<()> {
    let mut arrivals = Vec::new();
    for rollout in completed {
        let message = receiver.gets(&format!("{} of web: completed", id_of(rollout)?)).await?;
        message.assert_signed();
        arrivals.push(message.at);
    }
    assert!(arrivals.is_sorted());
    Ok(())
}

async fn bans_hold(stage: &Stage) -> Result<()> {
    expect(stage, "ban list", (0, "h4")).await?;
    for person in ["eve", "stolen"] {
        expect(stage, &format!("status --tls {person}"), (5, "banned")).await?;
    }
    run(stage, "ban lift --person eve").await?;
    within("the ban is lifted", async || run(stage, "status --tls eve").await.ok()).await.map(drop)
}

async fn gate_and_freeze_hold(stage: &Stage, rollout: &Value) -> Result<()> {
    let id = id_of(rollout)?;
    expect(stage, "watch --until held", (3, "1 of 2 approvals")).await?;
    expect(stage, &format!("approve {id}"), (5, "ann is the pusher")).await?;
    run(stage, &format!("approve {id} --tls cat")).await?;
    expect(stage, "watch --until held", (3, "incident")).await?;
    assert!(!stage.dir().join("runs").exists(), "a migration ran during the freeze");
    run(stage, "thaw").await?;
    run(stage, &format!("watch {id}")).await.map(drop)
}
