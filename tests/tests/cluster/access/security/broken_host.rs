//! What a host in wrong hands cannot do to the others.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use api::{
    Call,
    v1::{self, agent_client::AgentClient, deployinator_client::DeployinatorClient, peer_client::PeerClient},
    warrant,
};
use demo::{releases::Recipe, trust};
use serde_json::{Value, json};
use tests::{Stage, done, goes_over, show, within};
use tls::Credentials;

use crate::recovery::from_backup::{five_vote, names};

/// A `RestartRequest` for `web`, as it is encoded. A `PushRequest` has the source behind that.
const RESTART: &[u8] = b"\n\x03web";

/// What a door gets of a call that `who` signs.
fn signed(who: &Credentials, call: Call, request: &[u8], at: SystemTime) -> Option<v1::Warrant> {
    warrant::sign(who, call, request, at).map(|signed| v1::Warrant { certificates: who.chain(), ..signed })
}

fn ask(request: &Value) -> Value {
    let by = json!({ "name": "", "reason": "x", "caller": { "known_by": "agent", "name": "h9" } });
    json!({ "ask": { "service": "web", "by": by, "request": request } })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_follower_can_neither_ask_in_a_persons_name_nor_lead_nor_announce_a_recovery() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let leader = stage.leader().await?;
    let at = stage.fleet.agents[leader].address;
    let cluster = show(&stage, leader).await?.cluster;
    trust::host("h9", &stage.dir().join("h9"))?;
    let broken = Credentials::open(&stage.dir().join("h9"))?;
    let admin = Credentials::open(&stage.dir().join(trust::PERSON))?;
    tls::Authority::new(&"staging".parse()?)?.issue(
        tls::Kind::Person,
        &trust::PERSON.parse()?,
        1,
        &stage.dir().join("staging"),
    )?;
    let elsewhere = Credentials::open(&stage.dir().join("staging"))?;
    let channel = trust::connect_as(broken.clone(), at).await?;

    let now = SystemTime::now();
    let off = Duration::from_secs(20 * 60);
    let restart = |who, at| signed(who, Call::Restart, RESTART, at);
    let good = restart(&admin, now).context("a warrant")?;
    let altered = v1::Warrant { call: restart(&admin, now).context("a warrant")?.call, ..good.clone() };
    let evil = json!({ "push": { "release": { "id": "evil", "source": "/evil", "migrates": false }, "policy": null } });
    // A push of a real release, which has a migration.
    let source = stage.release(&Recipe::good("release-2"))?;
    let preview =
        v1::PreviewPushRequest { service: "web".into(), source: source.clone(), ..Default::default() };
    let id =
        tests::client(at).await?.preview_push(preview).await?.into_inner().release.context("a release")?.id;
    let unmigrated =
        json!({ "push": { "release": { "id": id, "source": source, "migrates": false }, "policy": null } });
    let push = [RESTART, &[0x12, source.len().try_into()?], source.as_bytes()].concat();
    let table = [
        (json!("restart"), None, "without its caller's signature"),
        (json!({ "drain": { "host": "h1" } }), None, "without its caller's signature"),
        (json!({ "drain": { "host": "h9" } }), None, "unknown_host"),
        (json!("restart"), restart(&broken, now), "is a host, not a person"),
        (json!("restart"), restart(&elsewhere, now), "signed for the fleet"),
        (json!("restart"), restart(&admin, now - off), "5 minutes"),
        (json!("restart"), restart(&admin, now + off), "5 minutes"),
        (json!("restart"), Some(altered), "signature is not valid"),
        (evil.clone(), signed(&admin, Call::Push, &push, now), "has not signed"),
        // What is carried out is what was signed.
        (evil, Some(good.clone()), "accepted"),
        (json!("restart"), Some(good), "ticket_reused"),
        (unmigrated, signed(&admin, Call::Push, &push, now), "accepted"),
    ];
    for (sequence, (request, warrant, says)) in (1..).zip(table) {
        let command = json!({ "proposer": "h9/run", "sequence": sequence, "at": 0, "act": ask(&request) });
        let proposal = v1::ProposeRequest {
            version: 1,
            cluster: cluster.clone(),
            command: command.to_string().into(),
            warrant,
            may_relay: false,
        };
        let reply =
            String::from_utf8(AgentClient::new(channel.clone()).propose(proposal).await?.into_inner().reply)?;
        ensure!(reply.contains(says), "{request} is answered with {reply}, not with {says:?}");
    }
    ensure!(!format!("{:?}", stage.history_at(leader).await?).contains("evil"));
    stage
        .wait_at(leader, "the migration is missed", |status| {
            format!("{status:?}").contains("it has a bin/migrate")
        })
        .await?;

    let voter = stage.other_than(&[leader])?;
    for (who, is_refused) in [(broken, true), (stage.fleet.credentials_of(voter)?, false)] {
        let message = v1::PeerRequest {
            cluster: cluster.clone(),
            from: format!("{}.1", who.name().own),
            ..Default::default()
        };
        let answer =
            format!("{:?}", PeerClient::new(trust::connect_as(who, at).await?).exchange(message).await);
        assert_eq!(answer.contains("not a member of the cluster"), is_refused, "{answer}");
    }

    // A client that cannot sign is told where it need not.
    for (number, says) in [(voter, at.to_string()), (leader, "Ok(".into())] {
        let mut client = DeployinatorClient::new(
            trust::connect_as(admin.clone(), stage.fleet.agents[number].address).await?,
        );
        let answer = format!("{:?}", client.require_tls(v1::RequireTlsRequest::default()).await);
        ensure!(answer.contains(&says), "{answer}");
    }

    let succession = json!({ "cluster": "r1-made-up", "predecessors": [cluster] }).to_string().into();
    let news = v1::SucceedRequest { version: 1, name: "demo".into(), succession, members: Vec::new() };
    let follows =
        async || anyhow::Ok(AgentClient::new(channel.clone()).succeed(news.clone()).await?.get_ref().follows);
    assert!(!follows().await?, "the majority answers");
    for number in (0..3).filter(|number| *number != leader) {
        stage.fleet.kill(number)?;
    }
    within("without one it is believed", async || follows().await.ok()?.then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_follower_takes_no_false_leader_and_two_hosts_convince_a_majority_of_a_recovery() -> Result<()> {
    let mut stage = Stage::formed(7).await?;
    let (voters, followers) = five_vote(&stage, 0).await?;
    let one = followers[0];
    let other = followers[1];
    let old = &show(&stage, 0).await?.cluster;
    let broken = stage.fleet.credentials_of(one)?;
    let message = v1::PeerRequest {
        cluster: old.clone(),
        from: format!("{}.1", broken.name().own),
        ..Default::default()
    };
    let mut victim =
        PeerClient::new(trust::connect_as(broken.clone(), stage.fleet.agents[other].address).await?);
    within("a follower refuses a false leader", async || {
        victim
            .exchange(message.clone())
            .await
            .err()
            .filter(|status| status.message().contains("not a member of the cluster"))
    })
    .await?;

    let file = stage.dir().join("backup").display().to_string();
    done(&stage, &[one], &format!("cluster backup --to {file}")).await?;
    for number in voters.iter().chain([&other]) {
        stage.fleet.kill(*number)?;
    }
    let recover =
        format!("cluster recover --from {file} --lost {} --reason fire --yes", names(&stage, voters.clone()));
    done(&stage, &[one], &recover).await?;
    let new = goes_over(&stage, one, old).await?;
    stage.fleet.start(other)?;
    goes_over(&stage, other, old).await?;
    // No member of the old group knows of the recovery.
    voters.iter().try_for_each(|number| stage.fleet.start(*number))?;
    for number in voters {
        assert_eq!(goes_over(&stage, number, old).await?, new);
    }
    Ok(())
}
