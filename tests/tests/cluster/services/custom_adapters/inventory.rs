//! `inventory.kind = "program"`.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::Recipe;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, client, host, policy, poll_until, run_cli, run_ok, web,
};

use super::install;

fn program(fixture: &TestFleet) -> PathBuf {
    fixture.dir().join("list-hosts")
}

/// A fleet whose inventory program is not installed yet. No agent is started.
async fn set_up(hosts: usize) -> Result<TestFleet> {
    let fixture = TestFleet::new(hosts).await?;
    for agent in &fixture.fleet.agents {
        let text = fs::read_to_string(&agent.config)?;
        let (before, rest) =
            text.split_once("kind = \"static\"").context("missing static inventory")?;
        let (_, after) = rest.split_once("\n]\n").context("missing end of the host list")?;
        let keys = format!(
            "kind = 'program'\ncommand = [{:?}]\npoll = '5s'\ntimeout = '2s'\n",
            program(&fixture)
        );
        fs::write(&agent.config, [before, &keys, after].concat())?;
    }
    Ok(fixture)
}

/// A command that lists one host, without a port.
fn list_host_command(fixture: &TestFleet, number: usize, state: &str) -> String {
    let host = &fixture.fleet.agents[number].host;
    let ip = fixture.fleet.agents[number].address.ip();
    format!(
        "echo '{{\"host\": \"{host}\", \"address\": \"{ip}\", \"zone\": \"zone-{host}\", \"state\": \"{state}\"}}'\n"
    )
}

fn list_all_except(fixture: &TestFleet, except: Option<usize>) -> String {
    let numbers = (0..fixture.fleet.agents.len()).filter(|number| Some(*number) != except);
    numbers.map(|number| list_host_command(fixture, number, "present")).collect()
}

async fn wait_for_status_text(fixture: &TestFleet, agent: usize, expected: &str) -> Result<()> {
    let has_text = async || {
        run_cli(fixture, &[agent], "status")
            .await
            .ok()
            .filter(|(_, output)| output.contains(expected))
    };
    poll_until(&format!("status says {expected:?}"), has_text).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_forms_once_its_missing_program_is_installed() -> Result<()> {
    let mut fixture = set_up(3).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    let missing =
        "there is no such program; install it and its interpreter, or correct inventory.command";
    let checked = daemon.check().await?;
    assert!(checked.code == 0 && checked.output.contains(missing), "{checked:#?}");
    fixture.fleet.start_all()?;
    let address = fixture.fleet.agents[0].address;
    let names_cause = async || {
        let response = client(address).await.ok()?.cluster_show(v1::ClusterShowRequest {}).await;
        response.err()?.message().contains(missing).then_some(())
    };
    poll_until("the agent says why no cluster forms", names_cause).await?;

    install(&program(&fixture), &list_all_except(&fixture, None)).await?;
    fixture.fleet.wait_until_formed().await?;
    // A host can join before its own run of the inventory program has succeeded, and then reports
    // its zone later.
    let has_zones = async || {
        let response = run_ok(&fixture, &[0], "cluster show --output json").await.ok()?;
        ["zone-h1", "zone-h2", "zone-h3"].iter().all(|zone| response.contains(zone)).then_some(())
    };
    poll_until("all hosts have their zones", has_zones).await?;
    assert!(!daemon.check().await?.output.contains("inventory"));
    daemon.replace("bootstrap_expect = 3", "bootstrap_expect = 1")?;
    let checked = daemon.check().await?;
    assert!(
        checked.output.contains("two clusters can form from the 3 hosts that inventory.command"),
        "{checked:#?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_explicit_termination_frees_a_slot() -> Result<()> {
    let mut fixture = set_up(3).await?;
    install(&program(&fixture), &list_all_except(&fixture, None)).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let source = fixture.release(&Recipe { start_ms: 2000, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let holder = fixture.watch(&push).wait_for_phase(HostPhase::Probing).await?;
    let lost = fixture.number(&holder)?;
    fixture.fleet.destroy_host(lost)?;
    let survivor = fixture.other_than(&[lost])?;
    let others = list_all_except(&fixture, Some(lost));
    let terminated = others.clone() + &list_host_command(&fixture, lost, "terminated");

    for (text, cause) in [
        (others, format!("does not find {holder} in the inventory")),
        (String::new(), "lists no running hosts; correct the program".into()),
        (format!("{terminated}echo nonsense"), "printed an invalid line 4".into()),
        (
            format!("{terminated}echo token expired >&2; exit 1"),
            "exited with code 1: token expired".into(),
        ),
        (format!("{terminated}sleep 600"), "or raise inventory.timeout".into()),
    ] {
        install(&program(&fixture), &text).await?;
        wait_for_status_text(&fixture, survivor, &cause).await?;
        let is_logged = |agent: &demo::fleet::Agent| {
            fs::read_to_string(&agent.log).is_ok_and(|log| log.contains(&cause))
        };
        assert!(fixture.fleet.agents.iter().any(is_logged), "{cause}");
        let status =
            fixture.wait_at(survivor, "the agent answers", |status| web(status).is_some()).await?;
        let web = web(&status).context("missing service")?;
        assert_eq!(
            web.slots.as_ref().context("missing slots")?.holders,
            std::slice::from_ref(&holder),
            "{cause}"
        );
        let serving = web.hosts.iter().filter(|host| host.availability() == v1::Availability::In);
        assert_eq!((web.hosts.len(), serving.count()), (3, 2), "{cause}");
    }

    install(&program(&fixture), &terminated).await?;
    let has_departed =
        |status: &v1::StatusResponse| web(status).is_some() && host(status, &holder).is_none();
    fixture.fleet.wait_for("the host has departed", WAIT_TIMEOUT, has_departed).await?;
    let ended = fixture.watch_without(&push, &[lost]).wait_for_end().await?;
    assert_eq!(ended.outcome(), v1::Outcome::Completed, "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_fleet_tracks_hosts_and_first_secret_warns() -> Result<()> {
    let mut fixture = set_up(3).await?;
    install(&program(&fixture), &list_all_except(&fixture, None)).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;

    let secrets = fixture.dir().join("secrets.env");
    fs::write(&secrets, "TOKEN=made-up-value\n")?;
    let import = format!("secrets import {} --stage --service web", secrets.display());
    assert!(
        run_ok(&fixture, &[0], &import)
            .await?
            .contains("secrets grant --future-hosts --service web")
    );
    assert!(
        !run_ok(&fixture, &[0], &import).await?.contains("--future-hosts"),
        "only the first import should warn"
    );

    run_ok(&fixture, &[], &format!("fleets add prod --agent {}", fixture.fleet.agents[0].address))
        .await?;
    run_ok(&fixture, &[], "--fleet prod status").await?;
    fixture.fleet.destroy_host(0)?;
    poll_until("the other hosts answer", async || {
        run_ok(&fixture, &[], "--fleet prod status").await.ok()
    })
    .await
    .map(drop)
}
