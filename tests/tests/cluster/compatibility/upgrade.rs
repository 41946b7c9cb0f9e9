//! Rolling upgrades and downgrades of the agents in a working fleet.
//!
//! Old agents are built from a release's commit. A future agent is simulated by a switch in debug
//! builds that adds a fleet level. At that level, an enrolment also emits an event in each service.

use std::fs;

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::{Agent, SERVICE},
    programs::Released,
    releases::Recipe,
};
use model::fleet::SUPPORTED_LEVEL;
use rustix::process::Pid;
use tests::{
    TestFleet, client, for_each_release, host, keeper_of, phase_of, policy, poll_until, run_ok,
    service_pid, test_operator,
};

/// The agent version that a host runs.
#[derive(Clone, Copy)]
enum Version {
    /// An earlier release.
    Released(Released),
    /// The current sources.
    Current,
    /// The current sources, with support for one more fleet level.
    Next,
}

impl Version {
    fn level(self) -> u32 {
        match self {
            Self::Released(release) => release.level,
            Self::Current => SUPPORTED_LEVEL,
            Self::Next => SUPPORTED_LEVEL + 1,
        }
    }

    fn install(self, agent: &mut Agent) -> Result<()> {
        agent.program = match self {
            Self::Released(release) => Some(release.agent()?),
            Self::Current | Self::Next => None,
        };
        let next = matches!(self, Self::Next)
            .then(|| ("DEPLOYINATOR_NEXT_LEVEL".to_owned(), "1".to_owned()));
        agent.environment = next.into_iter().collect();
        Ok(())
    }
}

async fn show(fixture: &TestFleet, number: usize) -> Result<v1::ClusterShowResponse> {
    let mut client = client(fixture.fleet.agents[number].address).await?;
    Ok(client.cluster_show(v1::ClusterShowRequest {}).await?.into_inner())
}

/// Starts agents of the earlier Deployinator `release`, with TLS if it supports that, and deploys
/// `release-1`.
async fn old_fleet(release: Released, hosts: usize) -> Result<(TestFleet, v1::PushResponse)> {
    let mut fixture = if release.level < 2 {
        TestFleet::plaintext(hosts).await?
    } else {
        TestFleet::new(hosts).await?
    };
    fixture
        .fleet
        .agents
        .iter_mut()
        .try_for_each(|agent| Version::Released(release).install(agent))?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let first = fixture.serve(&Recipe::good("release-1")).await?;
    wait_for_level(&fixture, release.level).await?;
    Ok((fixture, first))
}

async fn wait_for_level(fixture: &TestFleet, level: u32) -> Result<()> {
    let raised = |cluster: &v1::ClusterShowResponse| cluster.fleet_level == level;
    poll_until("the level is raised", async || show(fixture, 0).await.ok().filter(raised))
        .await
        .map(drop)
}

/// Restarts an agent as another version, and waits until the fleet sees it.
async fn replace_agent(fixture: &mut TestFleet, number: usize, version: Version) -> Result<()> {
    fixture.fleet.stop(number).await?;
    version.install(&mut fixture.fleet.agents[number])?;
    fixture.fleet.start(number)?;
    wait_for_agent(fixture, number, version.level()).await
}

async fn wait_for_agent(fixture: &TestFleet, number: usize, level: u32) -> Result<()> {
    let name = &fixture.fleet.agents[number].host;
    let description = format!("the fleet sees the new agent of {name}");
    let wait = poll_until(&description, async || {
        let cluster = show(fixture, number).await.ok().filter(|cluster| !cluster.stale)?;
        let has_level = |host: &v1::FleetHost| host.host == *name && host.level == level;
        cluster.hosts.iter().any(has_level).then_some(())
    });
    wait.await
}

/// Counts per-service enrolment events, which exist only at the next fleet level.
async fn service_enrolments(fixture: &TestFleet, number: usize) -> Result<usize> {
    let events = fixture.events_at(number).await?;
    Ok(events.iter().filter(|event| event.kind == "enrolled" && event.service.is_some()).count())
}

/// The pids of each host's keeper and service.
fn processes(fixture: &TestFleet) -> Result<Vec<(Pid, u32)>> {
    let pids_of = |agent: &Agent| Ok((keeper_of(agent)?, service_pid(agent)?));
    fixture.fleet.agents.iter().map(pids_of).collect()
}

async fn finish_rollout(fixture: &mut TestFleet, push: &v1::PushResponse) -> Result<()> {
    let ended = fixture.watch(push).wait_for_end().await?;
    ensure!(ended.exit_code == 0, "unexpected result: {ended:#?}");
    fixture
        .wait_until_all_serve(&push.release.as_ref().context("missing release")?.id)
        .await
        .map(drop)
}

/// Drains a host, upgrades its agent, and admits it again.
async fn drain_and_upgrade(fixture: &mut TestFleet, number: usize) -> Result<()> {
    let name = fixture.fleet.agents[number].host.clone();
    let other = fixture.other_than(&[number])?;
    let request = || v1::HostRequest {
        service: SERVICE.into(),
        host: name.clone(),
        by: test_operator("its agent is replaced"),
    };
    client(fixture.fleet.agents[other].address).await?.drain_host(request()).await?;
    let parked = |status: &v1::StatusResponse| phase_of(status, &name) == v1::HostPhase::Parked;
    fixture.wait_at(other, &format!("{name} is out of service"), parked).await?;
    replace_agent(fixture, number, Version::Next).await?;
    client(fixture.fleet.agents[number].address).await?.admit_host(request()).await?;
    let serves = |status: &v1::StatusResponse| {
        host(status, &name).is_some_and(|host| {
            host.change.is_none() && host.availability() == v1::Availability::In
        })
    };
    fixture.wait_at(other, &format!("{name} is in service again"), serves).await.map(drop)
}

/// Starts the old agent on a host, and waits for it to fail. Returns its log output.
async fn run_outdated_agent(
    fixture: &mut TestFleet,
    number: usize,
    release: Released,
) -> Result<String> {
    let log = fixture.fleet.agents[number].log.clone();
    let before = std::fs::read_to_string(&log).unwrap_or_default().len();
    Version::Released(release).install(&mut fixture.fleet.agents[number])?;
    fixture.fleet.start(number)?;
    let status =
        poll_until("the older agent exits", async || fixture.fleet.take_exit_status(number))
            .await?;
    ensure!(!status.success(), "unexpected result: {status}");
    Ok(std::fs::read_to_string(&log)?.split_off(before))
}

async fn fleet_level_rises_after_the_last_upgrade(release: Released) -> Result<()> {
    let (mut fixture, _) = old_fleet(release, 5).await?;
    let load = fixture.load()?;
    let before = processes(&fixture)?;
    replace_agent(&mut fixture, 0, Version::Next).await?;
    assert_eq!(processes(&fixture)?, before, "replacing an agent must not restart other processes");

    // Upgrade the agent of the host that the rollout is changing. The new agent resumes the step
    // with the old keeper.
    let slow = Recipe { start_ms: 1200, ..Recipe::good("release-2") };
    let push = fixture.push(&fixture.release(&slow)?, policy()).await?;
    let mut watch = fixture.watch(&push);
    let changing_host = watch.wait_for_phase(v1::HostPhase::Probing).await?;
    let second = fixture.number(&changing_host)?;
    replace_agent(&mut fixture, if second == 0 { 1 } else { second }, Version::Next).await?;
    finish_rollout(&mut fixture, &push).await?;

    let rest: Vec<usize> =
        (0..5).filter(|number| fixture.fleet.agents[*number].program.is_some()).collect();
    let [one, other, last] = rest[..] else { panic!("expected three old agents: {rest:?}") };
    let before = processes(&fixture)?;
    replace_agent(&mut fixture, one, Version::Next).await?;
    assert_eq!(processes(&fixture)?, before);
    drain_and_upgrade(&mut fixture, other).await?;
    let before = processes(&fixture)?;
    for number in 0..5 {
        assert_eq!(
            show(&fixture, number).await?.fleet_level,
            release.level,
            "agent {last} is still old"
        );
        assert_eq!(
            service_enrolments(&fixture, number).await?,
            0,
            "the newer behaviour should be off"
        );
    }
    replace_agent(&mut fixture, last, Version::Next).await?;
    wait_for_level(&fixture, Version::Next.level()).await?;
    fixture.fleet.stop(last).await?;
    fixture.fleet.start(last)?;
    poll_until("the newer behaviour is on", async || {
        (service_enrolments(&fixture, 0).await.ok()? == 1).then_some(())
    })
    .await?;
    assert_eq!(processes(&fixture)?, before);

    // New agents can control the keepers that old agents started.
    let push = fixture.push(&fixture.release(&Recipe::good("release-3"))?, policy()).await?;
    finish_rollout(&mut fixture, &push).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(totals.requests > 0, "there was no load");
    Ok(())
}

/// Pushes a new release through each of these agents, and waits for its rollout.
async fn push_through(fixture: &mut TestFleet, agents: &[usize]) -> Result<()> {
    for agent in agents {
        let name = format!("release-{}", fixture.history_at(*agent).await?.len() + 1);
        let source = fixture.release(&Recipe::good(&name))?;
        let push = fixture.push_at(*agent, &source, Some(policy())).await??;
        finish_rollout(fixture, &push).await?;
        assert_eq!(fixture.migration_count(&name), 1);
    }
    Ok(())
}

async fn mixed_fleet_accepts_pushes_and_downgrades(release: Released) -> Result<()> {
    let (mut fixture, _) = old_fleet(release, 3).await?;
    let load = fixture.load()?;
    for version in [Version::Current, Version::Released(release)] {
        // One agent stays old, which keeps the fleet level low enough for a downgrade.
        for number in 0..2 {
            let before = processes(&fixture)?;
            replace_agent(&mut fixture, number, version).await?;
            assert_eq!(
                processes(&fixture)?,
                before,
                "replacing an agent must not restart other processes"
            );
            if number == 0 {
                push_through(&mut fixture, &[0, 1]).await?;
            }
        }
        push_through(&mut fixture, &[2]).await?;
        assert_eq!(
            show(&fixture, 0).await?.fleet_level,
            release.level,
            "a downgrade must remain possible"
        );
    }
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(totals.requests > 0, "there was no load");
    assert_eq!(fixture.history_at(0).await?.len(), 7);
    Ok(())
}

async fn outdated_agent_exits_with_advice_and_keeps_service(release: Released) -> Result<()> {
    let (mut fixture, first) = old_fleet(release, 3).await?;
    let before = processes(&fixture)?;
    for number in 0..3 {
        replace_agent(&mut fixture, number, Version::Next).await?;
    }
    wait_for_level(&fixture, Version::Next.level()).await?;

    let supported = release.level;
    let fleet_level = Version::Next.level();
    let expected = if release.level < 3 {
        format!(
            "this agent knows fleet level {supported}, the cluster is at {fleet_level}: install the release of"
        )
    } else {
        format!(
            "this agent supports fleet level {supported}, but the cluster is at {fleet_level}: install the version of"
        )
    };
    fixture.fleet.stop(0).await?;
    for _ in 0..2 {
        let log = run_outdated_agent(&mut fixture, 0, release).await?;
        ensure!(log.contains(&expected), "{log}");
    }
    assert_eq!(processes(&fixture)?, before, "the service should keep running");
    let joiner = fixture.fleet.add()?;
    let log = run_outdated_agent(&mut fixture, joiner, release).await?;
    ensure!(log.contains(&expected), "new host: {log}");

    for number in [0, joiner] {
        Version::Next.install(&mut fixture.fleet.agents[number])?;
        fixture.fleet.start(number)?;
        wait_for_agent(&fixture, number, Version::Next.level()).await?;
    }
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    assert_eq!(processes(&fixture)?[..3], before[..]);
    let caught_up = poll_until("the agent has caught up", async || {
        let events = fixture.events_at(0).await.ok()?;
        let peer_events = fixture.events_at(1).await.ok()?;
        (events == peer_events).then_some(())
    });
    caught_up.await?;
    Ok(())
}

async fn current_cli_rolls_back_repeatedly_on_old_agents(release: Released) -> Result<()> {
    let (mut fixture, first) = old_fleet(release, 1).await?;
    let mut ids = vec![first.release.context("missing release")?.id];
    for name in ["release-2", "release-3"] {
        ids.push(fixture.serve(&Recipe::good(name)).await?.release.context("missing release")?.id);
    }
    let rollback_to_last = format!("rollback --to {} --wait", ids[2]);
    for (command, id) in
        [("rollback --wait", &ids[1]), ("rollback --wait", &ids[0]), (&rollback_to_last, &ids[2])]
    {
        run_ok(&fixture, &[0], command).await?;
        fixture.wait_until_all_serve(id).await?;
    }
    Ok(())
}

async fn old_keeper_is_replaced_for_command_arguments(release: Released) -> Result<()> {
    let (mut fixture, _) = old_fleet(release, 1).await?;
    tests::AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\ncommand = ['bin/serve', 'argument']")?;
    replace_agent(&mut fixture, 0, Version::Current).await?;
    let prelude = "[ \"$1\" = argument ] || exit 1".into();
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-2") }).await.map(drop)
}

for_each_release!(
    old_keeper_is_replaced_for_command_arguments,
    fleet_level_rises_after_the_last_upgrade,
    mixed_fleet_accepts_pushes_and_downgrades,
    outdated_agent_exits_with_advice_and_keeps_service,
    current_cli_rolls_back_repeatedly_on_old_agents
);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn agent_starts_keeper_after_its_binary_is_deleted() -> Result<()> {
    // Copy the agent to an empty folder, so that it finds no separate keeper binary.
    let mut fixture = TestFleet::new(1).await?;
    let program = fixture.dir().join("alone/deployinatord");
    fs::create_dir_all(fixture.dir().join("alone"))?;
    fs::copy(fixture.agent_program(), &program)?;
    fixture.fleet.agents[0].program = Some(program.clone());
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let keeper = async |fixture: &TestFleet, except: Option<Pid>| {
        let found = async || {
            keeper_of(&fixture.fleet.agents[0]).ok().filter(|found| Some(*found) != except)
        };
        poll_until("the host has a keeper", found).await
    };
    let first = keeper(&fixture, None).await?;

    fs::remove_file(&program)?;
    rustix::process::kill_process(first, rustix::process::Signal::KILL)?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let second = keeper(&fixture, Some(first)).await?;
    let executable = fs::read_link(format!("/proc/{}/exe", second.as_raw_nonzero()))?;
    assert_eq!(executable.to_str(), Some(&*format!("{} (deleted)", program.display())));
    Ok(())
}
