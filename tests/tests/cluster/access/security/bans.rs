//! Bans of people, keys and hosts.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use serde_json::Value;
use tests::{
    TestFleet, WAIT_TIMEOUT, cluster_show, expect_exit, poll_until, run_cli, run_cli_with, run_ok,
    wait_for_new_cluster, web,
};
use tokio::io::AsyncReadExt as _;

use super::{audit_lines, person, start_fleet};

type Environment = [(String, String)];

async fn wait_for_exit(
    fixture: &TestFleet,
    caller: &Environment,
    at: usize,
    arguments: &str,
    expected: (i32, &str),
) -> Result<()> {
    let description = format!("`{arguments}` at {at} ends with {expected:?}");
    poll_until(&description, async || {
        expect_exit(fixture, caller, at, arguments, expected).await.ok()
    })
    .await
    .map(drop)
}

async fn key_of(fixture: &TestFleet, caller: &Environment) -> Result<String> {
    let output: Value = serde_json::from_str(
        &expect_exit(fixture, caller, 0, "whoami --output json", (0, "")).await?,
    )?;
    Ok(output["key"].as_str().context("missing key")?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ban_ends_streams_and_root_on_voter_lifts_it() -> Result<()> {
    let fixture = start_fleet(TestFleet::headless(6, "[people.ann]\nrole = 'admin'\n")?).await?;
    let (voters, followers) =
        crate::recovery::from_backup::wait_for_five_voters(&fixture, 0).await?;
    let voter = voters[0];
    let follower = followers[0];
    let lost_laptop = person(&fixture, "ann", "lost")?;
    let new_laptop = person(&fixture, "ann", "new")?;
    let guest = person(&fixture, "guest", "guest")?;
    let key = key_of(&fixture, &lost_laptop).await?;

    let mut events = tokio::process::Command::from(fixture.fleet.cli());
    events
        .args(["events", "--follow"])
        .envs(lost_laptop.clone())
        .env("DEPLOYINATOR_AGENTS", fixture.fleet.agents[voter].address.to_string());
    let mut events =
        events.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    events.stdout.as_mut().context("missing stdout")?.read_u8().await?;

    expect_exit(&fixture, &guest, voter, "ban add --person ann", (5, "this needs admin")).await?;
    expect_exit(
        &fixture,
        &new_laptop,
        follower,
        &format!("ban add --key {key} --reason laptop"),
        (0, "is banned"),
    )
    .await?;
    let exit = tokio::time::timeout(WAIT_TIMEOUT, events.wait_with_output()).await??;
    ensure!(String::from_utf8_lossy(&exit.stderr).contains("is banned"), "{exit:?}");
    // The follower may not know of the ban yet, but the leader does. A ban that arrives mid-call
    // closes the connection.
    let (code, output) =
        run_cli_with(&fixture, &lost_laptop, &[follower], "cluster require-tls").await?;
    ensure!(code == 5 && output.contains("is banned") || code == 69, "{code}: {output}");
    wait_for_exit(&fixture, &lost_laptop, follower, "status", (5, "is banned")).await?;
    expect_exit(&fixture, &new_laptop, follower, "ban list", (0, "laptop")).await?;
    ensure!(
        audit_lines(&fixture, follower, "AddBan")?[0]["key"]
            == key_of(&fixture, &new_laptop).await?
    );

    run_ok(&fixture, &[voter], "ban add --person ann").await?;
    wait_for_exit(&fixture, &new_laptop, voter, "status", (5, "person ann is banned")).await?;
    let as_root = async |at: usize, arguments: &str, expected| {
        let arguments =
            format!("{arguments} --agent {}/agent.sock", fixture.fleet.agents[at].state.display());
        expect_exit(
            &fixture,
            &[("DEPLOYINATOR_TLS".into(), String::new())],
            at,
            &arguments,
            expected,
        )
        .await
    };
    as_root(follower, "ban lift --person ann", (5, "only on a voter")).await?;
    as_root(voter, "ban add --person guest", (5, "this needs admin")).await?;
    as_root(voter, "ban lift --person anne", (5, "no such ban")).await?;
    let leader = cluster_show(&fixture, voter).await?.leader;
    let other = *voters
        .iter()
        .find(|it| Some(&fixture.fleet.agents[**it].host) != leader.as_ref())
        .context("missing voter")?;
    as_root(other, "ban lift --person ann", (0, "lifted")).await?;
    wait_for_exit(&fixture, &new_laptop, voter, "status", (0, "")).await?;
    expect_exit(&fixture, &lost_laptop, voter, "status", (5, "is banned")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn bans_cut_off_leader_but_preserve_majority() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let leader = fixture.leader().await?;
    let second = fixture.other_than(&[leader])?;
    let [banned, name] = [leader, second].map(|number| fixture.fleet.agents[number].host.clone());
    let folder = fixture.dir().join(format!("{name}.tls")).display().to_string();
    let key = key_of(&fixture, &[("DEPLOYINATOR_TLS".into(), folder)]).await?;

    run_ok(&fixture, &[leader], &format!("ban add --host {banned}")).await?;
    let is_silent = |status: &api::v1::StatusResponse| {
        web(status).is_some_and(|web| {
            web.hosts.iter().all(|host| host.silent_ms.is_some() == (host.host == banned))
        })
    };
    fixture.wait_at(second, "the banned host is silent", is_silent).await?;
    for subject in [format!("--host {name}"), format!("--key {key}")] {
        expect_exit(
            &fixture,
            &[],
            second,
            &format!("ban add {subject}"),
            (5, "only 1 of 3 voters"),
        )
        .await?;
    }
    fixture.served_releases().await.context("the banned host's service should keep running")?;
    run_ok(&fixture, &[second], &format!("ban lift --host {banned}")).await?;
    let is_back = |status: &api::v1::StatusResponse| {
        !status.stale
            && web(status).is_some_and(|web| web.hosts.iter().all(|host| host.silent_ms.is_none()))
    };
    fixture.wait_at(leader, "the agent is back", is_back).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ban_survives_recovery_from_older_backup() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::headless(1, "")?).await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let file = fixture.dir().join("backup").display().to_string();
    let old = cluster_show(&fixture, 0).await?.cluster;
    run_ok(&fixture, &[0], "ban add --person ann").await?;
    run_ok(&fixture, &[0], &format!("cluster backup --to {file}")).await?;
    run_ok(&fixture, &[0], "ban add --person bob").await?;
    let bob = person(&fixture, "bob", "bob")?;
    wait_for_exit(&fixture, &bob, 0, "status", (5, "is banned")).await?;

    fixture.fleet.stop(0).await?;
    let state = fixture.fleet.agents[0].state.clone();
    std::fs::remove_dir_all(state.join("raft"))?;
    ["identity.json", "forming.json"]
        .iter()
        .try_for_each(|file| std::fs::remove_file(state.join(file)))?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    let empty = cluster_show(&fixture, 0).await?.cluster;
    ensure!(empty != old);
    run_ok(&fixture, &[0], &format!("cluster recover --from {file} --lost h1 --reason fire --yes"))
        .await?;
    wait_for_new_cluster(&fixture, 0, &empty).await?;
    let (_, list) = run_cli(&fixture, &[0], "ban list").await?;
    ensure!(list.contains("person ann") && list.contains("person bob"), "{list}");
    wait_for_exit(&fixture, &bob, 0, "status", (5, "is banned")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ban_is_refused_without_tls() -> Result<()> {
    let fixture = start_fleet(TestFleet::plaintext(1).await?).await?;
    expect_exit(&fixture, &[], 0, "ban add --person ann", (5, "would have no effect"))
        .await
        .map(drop)
}

fn lose_log(fixture: &mut TestFleet, host: usize) -> Result<()> {
    if fixture.fleet.agents[host].is_running() {
        fixture.fleet.kill(host)?;
    }
    let state = &fixture.fleet.agents[host].state;
    std::fs::remove_dir_all(state.join("raft"))?;
    for file in ["identity.json", "forming.json"] {
        std::fs::remove_file(state.join(file))?;
    }
    Ok(())
}

/// Bans ann, and then bob's key instead. `outdated` is left stopped, and knows only the first ban.
async fn change_bans_without(
    fixture: &mut TestFleet,
    outdated: usize,
    bob: &Environment,
) -> Result<()> {
    let ann = person(fixture, "ann", "ann")?;
    let key = key_of(fixture, bob).await?;
    let leader = fixture.leader().await?;
    wait_for_exit(fixture, &[], leader, "ban add --person ann", (0, "")).await?;
    wait_for_exit(fixture, &ann, outdated, "status", (5, "is banned")).await?;
    fixture.fleet.stop(outdated).await?;

    run_ok(fixture, &[leader], "ban lift --person ann").await?;
    run_ok(fixture, &[leader], &format!("ban add --key {key} --reason laptop")).await?;
    let book = fixture.fleet.agents[leader].state.join("tls/keys.json");
    let is_saved = async || std::fs::read_to_string(&book).ok()?.contains(&key).then_some(());
    poll_until("the leader saves the ban", is_saved).await
}

#[tokio::test(flavor = "multi_thread")]
async fn adoption_keeps_only_the_voters_bans() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::headless(2, "")?).await?;
    let voter = fixture.leader().await?;
    let other = 1 - voter;
    let bob = person(&fixture, "bob", "bob")?;
    let key = key_of(&fixture, &bob).await?;
    change_bans_without(&mut fixture, other, &bob).await?;

    lose_log(&mut fixture, voter)?;
    lose_log(&mut fixture, other)?;
    fixture.fleet.start_all()?;
    let list = poll_until("the ban is adopted", async || {
        assert_ne!(run_cli_with(&fixture, &bob, &[voter], "whoami").await.ok()?.0, 0);
        run_ok(&fixture, &[voter], "ban list").await.ok().filter(|list| list.contains("adopted"))
    })
    .await?;
    ensure!(!list.contains("person ann"), "{list}");
    wait_for_exit(&fixture, &bob, other, "status", (5, "is banned")).await?;

    // The other host misses the lifting, and the voter begins a new term.
    fixture.fleet.stop(other).await?;
    run_ok(&fixture, &[voter], &format!("ban lift --key {key}")).await?;
    fixture.fleet.stop(voter).await?;
    fixture.fleet.start_all()?;
    wait_for_exit(&fixture, &bob, other, "status", (0, "")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn outdated_host_adopts_the_bans_of_a_former_voter() -> Result<()> {
    let mut fixture = start_fleet(TestFleet::headless(4, "")?).await?;
    let names: Vec<String> =
        cluster_show(&fixture, 0).await?.voters.into_iter().map(|voter| voter.host).collect();
    let voters = names.iter().map(|name| fixture.number(name)).collect::<Result<Vec<_>>>()?;
    let survivor = fixture.other_than(&voters)?;
    let leader = fixture.leader().await?;
    let bob = person(&fixture, "bob", "bob")?;
    change_bans_without(&mut fixture, survivor, &bob).await?;

    voters.iter().try_for_each(|voter| lose_log(&mut fixture, *voter))?;
    fixture.fleet.start(survivor)?;
    fixture.fleet.start(leader)?;
    let lost: Vec<String> =
        names.into_iter().filter(|name| *name != fixture.fleet.agents[leader].host).collect();
    let adopt = format!("cluster recover --adopt --lost {} --reason lost --yes", lost.join(" "));
    wait_for_exit(&fixture, &[], survivor, &format!("{adopt} --dry-run"), (0, "")).await?;
    run_ok(&fixture, &[survivor], &adopt).await?;

    expect_exit(&fixture, &bob, survivor, "status", (5, "is banned")).await?;
    let list = run_ok(&fixture, &[survivor], "ban list").await?;
    ensure!(!list.contains("person ann"), "{list}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn banning_yourself_prints_a_warning() -> Result<()> {
    let fixture = start_fleet(TestFleet::headless(1, "[people.ann]\nrole = 'admin'\n")?).await?;
    let ann = person(&fixture, "ann", "laptop")?;
    let output = expect_exit(&fixture, &ann, 0, "ban add --person bob", (0, "is banned")).await?;
    ensure!(!output.contains("this bans you"), "{output}");
    // The ban may close the connection before the answer is sent.
    let (code, output) = run_cli_with(&fixture, &ann, &[0], "ban add --person ann").await?;
    ensure!(
        output.contains("this bans you") && (code == 0 || output.contains("deployinator whoami")),
        "{code}: {output}"
    );
    wait_for_exit(&fixture, &ann, 0, "whoami", (5, "is banned")).await
}
