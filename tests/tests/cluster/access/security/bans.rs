//! Bans of people, keys and hosts.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use serde_json::Value;
use tests::{PATIENCE, Stage, done, ends_with, goes_over, show, typed, typed_with, web, within};
use tokio::io::AsyncReadExt as _;

use super::{audited, person, started};

type Environment = [(String, String)];

async fn comes_to(
    stage: &Stage,
    who: &Environment,
    at: usize,
    arguments: &str,
    end: (i32, &str),
) -> Result<()> {
    let what = format!("`{arguments}` at {at} ends with {end:?}");
    within(&what, async || ends_with(stage, who, at, arguments, end).await.ok()).await.map(drop)
}

async fn key_of(stage: &Stage, who: &Environment) -> Result<String> {
    let said: Value =
        serde_json::from_str(&ends_with(stage, who, 0, "whoami --output json", (0, "")).await?)?;
    Ok(said["key"].as_str().context("a key")?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_ban_ends_streams_on_voters_and_followers_and_only_root_on_a_voter_lifts_it_without_a_role()
-> Result<()> {
    let stage = started(Stage::headless(6, "[people.ann]\nrole = 'admin'\n")?).await?;
    let (voters, followers) = crate::recovery::from_backup::five_vote(&stage, 0).await?;
    let voter = voters[0];
    let follower = followers[0];
    let lost = person(&stage, "ann", "lost")?;
    let new = person(&stage, "ann", "new")?;
    let guest = person(&stage, "guest", "guest")?;
    let key = key_of(&stage, &lost).await?;

    let mut events = tokio::process::Command::from(stage.fleet.cli());
    events
        .args(["events", "--follow"])
        .envs(lost.clone())
        .env("DEPLOYINATOR_AGENTS", stage.fleet.agents[voter].address.to_string());
    let mut events = events.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    events.stdout.as_mut().context("its output")?.read_u8().await?;

    ends_with(&stage, &guest, voter, "ban add --person ann", (5, "this needs admin")).await?;
    ends_with(&stage, &new, follower, &format!("ban add --key {key} --reason laptop"), (0, "is banned"))
        .await?;
    let ended = tokio::time::timeout(PATIENCE, events.wait_with_output()).await??;
    ensure!(String::from_utf8_lossy(&ended.stderr).contains("is banned"), "{ended:?}");
    // The follower may not know of the ban yet, but the leader does. If the ban arrives during the call, it ends the connection.
    let (code, said) = typed_with(&stage, &lost, &[follower], "cluster require-tls").await?;
    ensure!(code == 5 && said.contains("is banned") || code == 69, "{code}: {said}");
    comes_to(&stage, &lost, follower, "status", (5, "is banned")).await?;
    ends_with(&stage, &new, follower, "ban list", (0, "laptop")).await?;
    ensure!(audited(&stage, follower, "AddBan")?[0]["key"] == key_of(&stage, &new).await?);

    done(&stage, &[voter], "ban add --person ann").await?;
    comes_to(&stage, &new, voter, "status", (5, "person ann is banned")).await?;
    let as_root = async |at: usize, arguments: &str, end| {
        let arguments = format!("{arguments} --agent {}/agent.sock", stage.fleet.agents[at].state.display());
        ends_with(&stage, &[("DEPLOYINATOR_TLS".into(), String::new())], at, &arguments, end).await
    };
    as_root(follower, "ban lift --person ann", (5, "only on a voter")).await?;
    as_root(voter, "ban add --person guest", (5, "this needs admin")).await?;
    as_root(voter, "ban lift --person anne", (5, "no such ban")).await?;
    let leader = show(&stage, voter).await?.leader;
    let other = *voters
        .iter()
        .find(|it| Some(&stage.fleet.agents[**it].host) != leader.as_ref())
        .context("a voter")?;
    as_root(other, "ban lift --person ann", (0, "lifted")).await?;
    comes_to(&stage, &new, voter, "status", (0, "")).await?;
    ends_with(&stage, &lost, voter, "status", (5, "is banned")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_banned_leader_is_cut_off_and_no_ban_costs_the_majority() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let leader = stage.leader().await?;
    let second = stage.other_than(&[leader])?;
    let [banned, name] = [leader, second].map(|number| stage.fleet.agents[number].host.clone());
    let folder = stage.dir().join(format!("{name}.tls")).display().to_string();
    let key = key_of(&stage, &[("DEPLOYINATOR_TLS".into(), folder)]).await?;

    done(&stage, &[leader], &format!("ban add --host {banned}")).await?;
    let is_silent = |status: &api::v1::StatusResponse| {
        web(status)
            .is_some_and(|web| web.hosts.iter().all(|host| host.silent_ms.is_some() == (host.host == banned)))
    };
    stage.wait_at(second, "the banned host is silent", is_silent).await?;
    for subject in [format!("--host {name}"), format!("--key {key}")] {
        ends_with(&stage, &[], second, &format!("ban add {subject}"), (5, "only 1 of 3 voters")).await?;
    }
    stage.answers().await.context("its service runs on")?;
    done(&stage, &[second], &format!("ban lift --host {banned}")).await?;
    let is_back = |status: &api::v1::StatusResponse| {
        !status.stale && web(status).is_some_and(|web| web.hosts.iter().all(|host| host.silent_ms.is_none()))
    };
    stage.wait_at(leader, "it is back", is_back).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_ban_outlasts_a_recovery_from_an_older_backup() -> Result<()> {
    let mut stage = started(Stage::headless(1, "")?).await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let file = stage.dir().join("backup").display().to_string();
    let old = show(&stage, 0).await?.cluster;
    done(&stage, &[0], "ban add --person ann").await?;
    done(&stage, &[0], &format!("cluster backup --to {file}")).await?;
    done(&stage, &[0], "ban add --person bob").await?;
    let bob = person(&stage, "bob", "bob")?;
    comes_to(&stage, &bob, 0, "status", (5, "is banned")).await?;

    stage.fleet.stop(0).await?;
    let state = stage.fleet.agents[0].state.clone();
    std::fs::remove_dir_all(state.join("raft"))?;
    ["identity.json", "forming.json"].iter().try_for_each(|file| std::fs::remove_file(state.join(file)))?;
    stage.fleet.start(0)?;
    stage.fleet.formed().await?;
    let empty = show(&stage, 0).await?.cluster;
    ensure!(empty != old);
    comes_to(&stage, &bob, 0, "status", (0, "")).await?;
    done(&stage, &[0], &format!("cluster recover --from {file} --lost h1 --reason fire --yes")).await?;
    goes_over(&stage, 0, &empty).await?;
    let (_, list) = typed(&stage, &[0], "ban list").await?;
    ensure!(list.contains("person ann") && list.contains("person bob"), "{list}");
    comes_to(&stage, &bob, 0, "status", (5, "is banned")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_fleet_without_tls_takes_no_ban() -> Result<()> {
    let stage = started(Stage::plaintext(1).await?).await?;
    ends_with(&stage, &[], 0, "ban add --person ann", (5, "would have no effect")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_who_bans_themselves_is_warned() -> Result<()> {
    let stage = started(Stage::headless(1, "[people.ann]\nrole = 'admin'\n")?).await?;
    let ann = person(&stage, "ann", "laptop")?;
    let said = ends_with(&stage, &ann, 0, "ban add --person bob", (0, "is banned")).await?;
    ensure!(!said.contains("this bans you"), "{said}");
    // The ban may close the connection before the answer is sent.
    let (code, said) = typed_with(&stage, &ann, &[0], "ban add --person ann").await?;
    ensure!(
        said.contains("this bans you") && (code == 0 || said.contains("deployinator whoami")),
        "{code}: {said}"
    );
    comes_to(&stage, &ann, 0, "whoami", (5, "is banned")).await
}
