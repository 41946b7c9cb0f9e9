//! `inventory.kind = "program"`.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::Recipe;
use tests::{OneDaemon, PATIENCE, Stage, client, done, host, policy, typed, web, within};

use super::install;

fn program(stage: &Stage) -> PathBuf {
    stage.dir().join("list-hosts")
}

/// A fleet whose inventory program is not installed yet. No agent is started.
async fn stage(hosts: usize) -> Result<Stage> {
    let stage = Stage::set(hosts).await?;
    for agent in &stage.fleet.agents {
        let text = fs::read_to_string(&agent.config)?;
        let (before, rest) = text.split_once("kind = \"static\"").context("a static inventory")?;
        let (_, after) = rest.split_once("\n]\n").context("the end of its hosts")?;
        let keys =
            format!("kind = 'program'\ncommand = [{:?}]\npoll = '5s'\ntimeout = '2s'\n", program(&stage));
        fs::write(&agent.config, [before, &keys, after].concat())?;
    }
    Ok(stage)
}

/// A command that lists one host, without a port.
fn line(stage: &Stage, number: usize, state: &str) -> String {
    let host = &stage.fleet.agents[number].host;
    let ip = stage.fleet.agents[number].address.ip();
    format!(
        "echo '{{\"host\": \"{host}\", \"address\": \"{ip}\", \"zone\": \"zone-{host}\", \"state\": \"{state}\"}}'\n"
    )
}

fn all_except(stage: &Stage, except: Option<usize>) -> String {
    let numbers = (0..stage.fleet.agents.len()).filter(|number| Some(*number) != except);
    numbers.map(|number| line(stage, number, "present")).collect()
}

async fn until_status_says(stage: &Stage, at: usize, words: &str) -> Result<()> {
    let says = async || typed(stage, &[at], "status").await.ok().filter(|(_, said)| said.contains(words));
    within(&format!("status says {words:?}"), says).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_once_its_missing_program_is_installed() -> Result<()> {
    let mut stage = stage(3).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    let missing = "there is no such program; install it and its interpreter, or correct inventory.command";
    let checked = daemon.checks().await?;
    assert!(checked.code == 0 && checked.said.contains(missing), "{checked:#?}");
    stage.fleet.start_all()?;
    let asked = stage.fleet.agents[0].address;
    let names_cause = async || {
        let shown = client(asked).await.ok()?.cluster_show(v1::ClusterShowRequest {}).await;
        shown.err()?.message().contains(missing).then_some(())
    };
    within("the agent says why no cluster forms", names_cause).await?;

    install(&program(&stage), &all_except(&stage, None)).await?;
    stage.fleet.formed().await?;
    // A host that joins before its own listing works reports its zone later.
    let has_zones = async || {
        let shown = done(&stage, &[0], "cluster show --output json").await.ok()?;
        ["zone-h1", "zone-h2", "zone-h3"].iter().all(|zone| shown.contains(zone)).then_some(())
    };
    within("all hosts have their zones", has_zones).await?;
    assert!(!daemon.checks().await?.said.contains("inventory"));
    daemon.replace("bootstrap_expect = 3", "bootstrap_expect = 1")?;
    let checked = daemon.checks().await?;
    assert!(
        checked.said.contains("two clusters can form from the 3 hosts that inventory.command"),
        "{checked:#?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_an_explicit_termination_frees_the_slot_of_a_lost_host() -> Result<()> {
    let mut stage = stage(3).await?;
    install(&program(&stage), &all_except(&stage, None)).await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let source = stage.release(&Recipe { start_ms: 2000, ..Recipe::good("release-2") })?;
    let push = stage.push(&source, policy()).await?;
    let holder = stage.watch(&push).until_phase(HostPhase::Probing).await?;
    let lost = stage.number(&holder)?;
    stage.fleet.lose(lost)?;
    let witness = stage.other_than(&[lost])?;
    let others = all_except(&stage, Some(lost));
    let terminated = others.clone() + &line(&stage, lost, "terminated");

    for (text, cause) in [
        (others, format!("does not find {holder} in the inventory")),
        (String::new(), "lists no running hosts; correct the program".into()),
        (format!("{terminated}echo nonsense"), "printed an invalid line 4".into()),
        (format!("{terminated}echo token expired >&2; exit 1"), "exited with code 1: token expired".into()),
        (format!("{terminated}sleep 600"), "or raise inventory.timeout".into()),
    ] {
        install(&program(&stage), &text).await?;
        until_status_says(&stage, witness, &cause).await?;
        let is_logged =
            |agent: &demo::fleet::Agent| fs::read_to_string(&agent.log).is_ok_and(|log| log.contains(&cause));
        assert!(stage.fleet.agents.iter().any(is_logged), "{cause}");
        let status = stage.wait_at(witness, "it answers", |status| web(status).is_some()).await?;
        let web = web(&status).context("the service")?;
        assert_eq!(web.slots.as_ref().context("slots")?.holders, std::slice::from_ref(&holder), "{cause}");
        let serving = web.hosts.iter().filter(|host| host.availability() == v1::Availability::In);
        assert_eq!((web.hosts.len(), serving.count()), (3, 2), "{cause}");
    }

    install(&program(&stage), &terminated).await?;
    stage
        .fleet
        .wait_for("the host has departed", PATIENCE, |it| web(it).is_some() && host(it, &holder).is_none())
        .await?;
    let ended = stage.watch_without(&push, &[lost]).ended().await?;
    assert_eq!(ended.outcome(), v1::Outcome::Completed, "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saved_fleet_follows_its_hosts_and_the_first_secret_warns_of_future_ones() -> Result<()> {
    let mut stage = stage(3).await?;
    install(&program(&stage), &all_except(&stage, None)).await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;

    let secrets = stage.dir().join("secrets.env");
    fs::write(&secrets, "TOKEN=made-up-value\n")?;
    let import = format!("secrets import {} --stage --service web", secrets.display());
    assert!(done(&stage, &[0], &import).await?.contains("secrets grant --future-hosts --service web"));
    assert!(!done(&stage, &[0], &import).await?.contains("--future-hosts"), "it is no longer the first");

    done(&stage, &[], &format!("fleets add prod --agent {}", stage.fleet.agents[0].address)).await?;
    done(&stage, &[], "--fleet prod status").await?;
    stage.fleet.lose(0)?;
    within("the other hosts answer", async || done(&stage, &[], "--fleet prod status").await.ok())
        .await
        .map(drop)
}
