//! Limits on what a compromised host can do to the rest of the fleet.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use api::{
    Call,
    v1::{
        self, agent_client::AgentClient, deployinator_client::DeployinatorClient,
        peer_client::PeerClient,
    },
    warrant,
};
use demo::{releases::Recipe, trust};
use serde_json::{Value, json};
use tests::{TestFleet, cluster_show, poll_until, run_ok, wait_for_new_cluster};
use tls::Credentials;

use crate::recovery::from_backup::{host_names, wait_for_five_voters};

/// An encoded `RestartRequest` for `web`. Appending a source makes it a `PushRequest`.
const RESTART: &[u8] = b"\n\x03web";

/// The warrant that an agent receives with a call signed by `caller`.
fn signed(caller: &Credentials, call: Call, request: &[u8], at: SystemTime) -> Option<v1::Warrant> {
    warrant::sign(caller, call, request, at)
        .map(|signed| v1::Warrant { certificates: caller.chain(), ..signed })
}

fn operator_mutation(request: &Value) -> Value {
    let by = json!({ "name": "", "reason": "x", "caller": { "known_by": "agent", "name": "h9" } });
    json!({ "ask": { "service": "web", "by": by, "request": request } })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn follower_cannot_forge_calls_raft_or_recovery() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let leader = fixture.leader().await?;
    let address = fixture.fleet.agents[leader].address;
    let cluster = cluster_show(&fixture, leader).await?.cluster;
    trust::host("h9", &fixture.dir().join("h9"))?;
    let compromised = Credentials::open(&fixture.dir().join("h9"))?;
    let admin = Credentials::open(&fixture.dir().join(trust::PERSON))?;
    tls::Authority::new(&"staging".parse()?)?.issue(
        tls::Kind::Person,
        &trust::PERSON.parse()?,
        1,
        &fixture.dir().join("staging"),
    )?;
    let other_fleet = Credentials::open(&fixture.dir().join("staging"))?;
    let channel = trust::connect_as(compromised.clone(), address).await?;

    let now = SystemTime::now();
    let skew = Duration::from_secs(20 * 60);
    let restart = |caller, at| signed(caller, Call::Restart, RESTART, at);
    let good = restart(&admin, now).context("missing warrant")?;
    let altered =
        v1::Warrant { call: restart(&admin, now).context("missing warrant")?.call, ..good.clone() };
    let evil = json!({ "push": { "release": { "id": "evil", "source": "/evil", "migrates": false }, "policy": null } });
    // A push of a real release, which has a migration.
    let source = fixture.release(&Recipe::good("release-2"))?;
    let preview = v1::PreviewPushRequest {
        service: "web".into(),
        source: source.clone(),
        ..Default::default()
    };
    let id = tests::client(address)
        .await?
        .preview_push(preview)
        .await?
        .into_inner()
        .release
        .context("missing release")?
        .id;
    let unmigrated = json!({ "push": { "release": { "id": id, "source": source, "migrates": false }, "policy": null } });
    let push = [RESTART, &[0x12, source.len().try_into()?], source.as_bytes()].concat();
    let table = [
        (json!("restart"), None, "without its caller's signature"),
        (json!({ "drain": { "host": "h1" } }), None, "without its caller's signature"),
        (json!({ "drain": { "host": "h9" } }), None, "unknown_host"),
        (json!("restart"), restart(&compromised, now), "is a host, not a person"),
        (json!("restart"), restart(&other_fleet, now), "signed for the fleet"),
        (json!("restart"), restart(&admin, now - skew), "5 minutes"),
        (json!("restart"), restart(&admin, now + skew), "5 minutes"),
        (json!("restart"), Some(altered), "signature is not valid"),
        (evil.clone(), signed(&admin, Call::Push, &push, now), "has not signed"),
        // The leader executes the signed request instead of the proposed one.
        (evil, Some(good.clone()), "accepted"),
        (json!("restart"), Some(good), "ticket_reused"),
        (unmigrated, signed(&admin, Call::Push, &push, now), "accepted"),
    ];
    for (sequence, (request, warrant, expected)) in (1..).zip(table) {
        let command = json!({ "proposer": "h9/run", "sequence": sequence, "at": 0, "act": operator_mutation(&request) });
        let proposal = v1::ProposeRequest {
            version: 1,
            cluster: cluster.clone(),
            command: command.to_string().into(),
            warrant,
            may_relay: false,
        };
        let reply = String::from_utf8(
            AgentClient::new(channel.clone()).propose(proposal).await?.into_inner().reply,
        )?;
        ensure!(reply.contains(expected), "{request} returned {reply}, expected {expected:?}");
    }
    ensure!(!format!("{:?}", fixture.history_at(leader).await?).contains("evil"));
    fixture
        .wait_at(leader, "the omitted migration is reported", |status| {
            format!("{status:?}").contains("it has a bin/migrate")
        })
        .await?;

    let voter = fixture.other_than(&[leader])?;
    for (caller, is_refused) in [(compromised, true), (fixture.fleet.credentials_of(voter)?, false)]
    {
        let message = v1::PeerRequest {
            cluster: cluster.clone(),
            from: format!("{}.1", caller.name().id),
            ..Default::default()
        };
        let answer = format!(
            "{:?}",
            PeerClient::new(trust::connect_as(caller, address).await?).exchange(message).await
        );
        assert_eq!(answer.contains("not a member of the cluster"), is_refused, "{answer}");
    }

    // A client that cannot sign is redirected to the leader, which needs no signature.
    for (number, expected) in [(voter, address.to_string()), (leader, "Ok(".into())] {
        let mut client = DeployinatorClient::new(
            trust::connect_as(admin.clone(), fixture.fleet.agents[number].address).await?,
        );
        let answer = format!("{:?}", client.require_tls(v1::RequireTlsRequest::default()).await);
        ensure!(answer.contains(&expected), "{answer}");
    }

    let succession =
        json!({ "cluster": "r1-made-up", "predecessors": [cluster] }).to_string().into();
    let announcement =
        v1::SucceedRequest { version: 1, name: "demo".into(), succession, members: Vec::new() };
    let accepts_recovery = async || {
        anyhow::Ok(
            AgentClient::new(channel.clone())
                .succeed(announcement.clone())
                .await?
                .get_ref()
                .follows,
        )
    };
    assert!(
        !accepts_recovery().await?,
        "a recovery should be refused while a majority is reachable"
    );
    for number in (0..3).filter(|number| *number != leader) {
        fixture.fleet.kill(number)?;
    }
    poll_until("the recovery is accepted without a majority", async || {
        accepts_recovery().await.ok()?.then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn false_leader_is_refused_but_real_recovery_spreads() -> Result<()> {
    let mut fixture = TestFleet::formed(7).await?;
    let (voters, followers) = wait_for_five_voters(&fixture, 0).await?;
    let one = followers[0];
    let other = followers[1];
    let old = &cluster_show(&fixture, 0).await?.cluster;
    let compromised = fixture.fleet.credentials_of(one)?;
    let message = v1::PeerRequest {
        cluster: old.clone(),
        from: format!("{}.1", compromised.name().id),
        ..Default::default()
    };
    let mut victim = PeerClient::new(
        trust::connect_as(compromised.clone(), fixture.fleet.agents[other].address).await?,
    );
    poll_until("a follower refuses a false leader", async || {
        victim
            .exchange(message.clone())
            .await
            .err()
            .filter(|status| status.message().contains("not a member of the cluster"))
    })
    .await?;

    let file = fixture.dir().join("backup").display().to_string();
    run_ok(&fixture, &[one], &format!("cluster backup --to {file}")).await?;
    for number in voters.iter().chain([&other]) {
        fixture.fleet.kill(*number)?;
    }
    let recover = format!(
        "cluster recover --from {file} --lost {} --reason fire --yes",
        host_names(&fixture, voters.clone())
    );
    run_ok(&fixture, &[one], &recover).await?;
    let new = wait_for_new_cluster(&fixture, one, old).await?;
    fixture.fleet.start(other)?;
    wait_for_new_cluster(&fixture, other, old).await?;
    // Restart the voters of the old cluster. None of them knows of the recovery yet.
    voters.iter().try_for_each(|number| fixture.fleet.start(*number))?;
    for number in voters {
        assert_eq!(wait_for_new_cluster(&fixture, number, old).await?, new);
    }
    Ok(())
}
