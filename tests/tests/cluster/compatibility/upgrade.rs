//! The fleet's own agents are replaced by those of a newer release, one after the other, while they work, and by the older ones again.
//!
//! The older ones are the programs of a release, built from its own commit. A newer one that brings a fleet level of its own is today's
//! with a switch that only debug builds have: at that level an enrolment is told in each service too.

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
    Stage, by, client, done, for_each_release, host, keeper_of, phase_of, policy, service_pid, within,
};

/// Which agent a host runs.
#[derive(Clone, Copy)]
enum Kind {
    /// An earlier release's.
    Released(Released),
    /// Today's.
    Today,
    /// One that supports a fleet level more.
    Next,
}

impl Kind {
    fn level(self) -> u32 {
        match self {
            Self::Released(release) => release.level,
            Self::Today => SUPPORTED_LEVEL,
            Self::Next => SUPPORTED_LEVEL + 1,
        }
    }

    fn install(self, agent: &mut Agent) -> Result<()> {
        agent.program = match self {
            Self::Released(release) => Some(release.agent()?),
            Self::Today | Self::Next => None,
        };
        let next = matches!(self, Self::Next).then(|| ("DEPLOYINATOR_NEXT_LEVEL".to_owned(), "1".to_owned()));
        agent.environment = next.into_iter().collect();
        Ok(())
    }
}

async fn show(stage: &Stage, number: usize) -> Result<v1::ClusterShowResponse> {
    let mut client = client(stage.fleet.agents[number].address).await?;
    Ok(client.cluster_show(v1::ClusterShowRequest {}).await?.into_inner())
}

/// A fleet of an earlier release's agents that runs release 1 everywhere, with TLS if they have it.
async fn released(release: Released, hosts: usize) -> Result<(Stage, v1::PushResponse)> {
    let mut stage =
        if release.level < 2 { Stage::plaintext(hosts).await? } else { Stage::set(hosts).await? };
    stage.fleet.agents.iter_mut().try_for_each(|agent| Kind::Released(release).install(agent))?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let first = stage.serve(&Recipe::good("release-1")).await?;
    reaches_level(&stage, release.level).await?;
    Ok((stage, first))
}

async fn reaches_level(stage: &Stage, level: u32) -> Result<()> {
    let raised = |shown: &v1::ClusterShowResponse| shown.fleet_level == level;
    within("the level is raised", async || show(stage, 0).await.ok().filter(raised)).await.map(drop)
}

/// Stops an agent, and starts another one in its place, as the system would. Waits until the fleet knows.
async fn replace(stage: &mut Stage, number: usize, with: Kind) -> Result<()> {
    stage.fleet.stop(number).await?;
    with.install(&mut stage.fleet.agents[number])?;
    stage.fleet.start(number)?;
    is_back(stage, number, with.level()).await
}

async fn is_back(stage: &Stage, number: usize, level: u32) -> Result<()> {
    let name = &stage.fleet.agents[number].host;
    let what = format!("the fleet has heard of the new agent of {name}");
    let known = within(&what, async || {
        let shown = show(stage, number).await.ok().filter(|shown| !shown.stale)?;
        let heard = |host: &v1::FleetHost| host.host == *name && host.level == level;
        shown.hosts.iter().any(heard).then_some(())
    });
    known.await
}

/// How often an enrolment was told in the service: never, as long as the newer behaviour is off.
async fn told_in_service(stage: &Stage, number: usize) -> Result<usize> {
    let events = stage.events_at(number).await?;
    Ok(events.iter().filter(|event| event.kind == "enrolled" && event.service.is_some()).count())
}

/// What runs on every host besides its agent.
fn processes(stage: &Stage) -> Result<Vec<(Pid, u32)>> {
    let of = |agent: &Agent| Ok((keeper_of(agent)?, service_pid(agent)?));
    stage.fleet.agents.iter().map(of).collect()
}

async fn rolls(stage: &mut Stage, push: &v1::PushResponse) -> Result<()> {
    let ended = stage.watch(push).ended().await?;
    ensure!(ended.exit_code == 0, "it ended with {ended:#?}");
    stage.all_on(&push.release.as_ref().context("a release")?.id).await.map(drop)
}

/// Takes a host out of service in order, does something to its agent, and takes it in again.
async fn drained_and_upgraded(stage: &mut Stage, number: usize) -> Result<()> {
    let name = stage.fleet.agents[number].host.clone();
    let other = stage.other_than(&[number])?;
    let ask =
        || v1::HostRequest { service: SERVICE.into(), host: name.clone(), by: by("its agent is replaced") };
    client(stage.fleet.agents[other].address).await?.drain_host(ask()).await?;
    let parked = |status: &v1::StatusResponse| phase_of(status, &name) == v1::HostPhase::Parked;
    stage.wait_at(other, &format!("{name} is out of service"), parked).await?;
    replace(stage, number, Kind::Next).await?;
    client(stage.fleet.agents[number].address).await?.admit_host(ask()).await?;
    let serves = |status: &v1::StatusResponse| {
        host(status, &name)
            .is_some_and(|host| host.change.is_none() && host.availability() == v1::Availability::In)
    };
    stage.wait_at(other, &format!("{name} is in service again"), serves).await.map(drop)
}

/// Starts the older agent on a host, and waits until it has ended by itself. Returns what it wrote.
async fn old_one_ends(stage: &mut Stage, number: usize, release: Released) -> Result<String> {
    let log = stage.fleet.agents[number].log.clone();
    let before = std::fs::read_to_string(&log).unwrap_or_default().len();
    Kind::Released(release).install(&mut stage.fleet.agents[number])?;
    stage.fleet.start(number)?;
    let status = within("the older agent ends", async || stage.fleet.take_ended(number)).await?;
    ensure!(!status.success(), "it ended with {status}");
    Ok(std::fs::read_to_string(&log)?.split_off(before))
}

async fn agents_of_two_releases_work_together_and_the_newer_behaviour_begins_once_all_know_it(
    release: Released,
) -> Result<()> {
    let (mut stage, _) = released(release, 5).await?;
    let load = stage.load()?;
    let before = processes(&stage)?;
    replace(&mut stage, 0, Kind::Next).await?;
    assert_eq!(processes(&stage)?, before, "an agent that is replaced disturbs nothing");

    // In the middle of a rollout, the host that is just changing: the newer agent goes on with its step, and with the older one's keeper.
    let slow = Recipe { start_ms: 1200, ..Recipe::good("release-2") };
    let push = stage.push(&stage.release(&slow)?, policy()).await?;
    let mut watch = stage.watch(&push);
    let holder = watch.until_phase(v1::HostPhase::Probing).await?;
    let second = stage.number(&holder)?;
    replace(&mut stage, if second == 0 { 1 } else { second }, Kind::Next).await?;
    rolls(&mut stage, &push).await?;

    let rest: Vec<usize> = (0..5).filter(|number| stage.fleet.agents[*number].program.is_some()).collect();
    let [one, other, last] = rest[..] else { panic!("three are left: {rest:?}") };
    let before = processes(&stage)?;
    replace(&mut stage, one, Kind::Next).await?;
    assert_eq!(processes(&stage)?, before);
    drained_and_upgraded(&mut stage, other).await?;
    let before = processes(&stage)?;
    for number in 0..5 {
        assert_eq!(show(&stage, number).await?.fleet_level, release.level, "{last} does not know more yet");
        assert_eq!(told_in_service(&stage, number).await?, 0, "the newer behaviour is off");
    }
    replace(&mut stage, last, Kind::Next).await?;
    reaches_level(&stage, Kind::Next.level()).await?;
    stage.fleet.stop(last).await?;
    stage.fleet.start(last)?;
    within("the newer behaviour is on", async || (told_in_service(&stage, 0).await.ok()? == 1).then_some(()))
        .await?;
    assert_eq!(processes(&stage)?, before);

    // Keepers that the older agents started do as the newer ones say.
    let push = stage.push(&stage.release(&Recipe::good("release-3"))?, policy()).await?;
    rolls(&mut stage, &push).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(totals.requests > 0, "there was no load");
    Ok(())
}

/// Rolls a new release that is pushed through each of these agents.
async fn pushed_through(stage: &mut Stage, agents: &[usize]) -> Result<()> {
    for agent in agents {
        let name = format!("release-{}", stage.history_at(*agent).await?.len() + 1);
        let source = stage.release(&Recipe::good(&name))?;
        let push = stage.push_at(*agent, &source, Some(policy())).await??;
        rolls(stage, &push).await?;
        assert_eq!(stage.migrations_of(&name), 1);
    }
    Ok(())
}

async fn a_fleet_of_both_releases_takes_pushes_through_each_and_goes_back_to_the_older(
    release: Released,
) -> Result<()> {
    let (mut stage, _) = released(release, 3).await?;
    let load = stage.load()?;
    for with in [Kind::Today, Kind::Released(release)] {
        // One that stays keeps the way back open.
        for number in 0..2 {
            let before = processes(&stage)?;
            replace(&mut stage, number, with).await?;
            assert_eq!(processes(&stage)?, before, "an agent that is replaced disturbs nothing");
            if number == 0 {
                pushed_through(&mut stage, &[0, 1]).await?;
            }
        }
        pushed_through(&mut stage, &[2]).await?;
        assert_eq!(show(&stage, 0).await?.fleet_level, release.level, "there is a way back");
    }
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(totals.requests > 0, "there was no load");
    assert_eq!(stage.history_at(0).await?.len(), 7);
    Ok(())
}

async fn an_older_agent_ends_with_what_to_do_and_disturbs_nothing_once_the_fleet_has_moved_on(
    release: Released,
) -> Result<()> {
    let (mut stage, first) = released(release, 3).await?;
    let before = processes(&stage)?;
    for number in 0..3 {
        replace(&mut stage, number, Kind::Next).await?;
    }
    reaches_level(&stage, Kind::Next.level()).await?;

    let knows = release.level;
    let at = Kind::Next.level();
    let words = if release.level < 3 {
        format!("this agent knows fleet level {knows}, the cluster is at {at}: install the release of")
    } else {
        format!("this agent supports fleet level {knows}, but the cluster is at {at}: install the version of")
    };
    stage.fleet.stop(0).await?;
    for _ in 0..2 {
        let log = old_one_ends(&mut stage, 0, release).await?;
        ensure!(log.contains(&words), "{log}");
    }
    assert_eq!(processes(&stage)?, before, "the service runs on");
    let joiner = stage.fleet.add()?;
    let log = old_one_ends(&mut stage, joiner, release).await?;
    ensure!(log.contains(&words), "a newcomer: {log}");

    for number in [0, joiner] {
        Kind::Next.install(&mut stage.fleet.agents[number])?;
        stage.fleet.start(number)?;
        is_back(&stage, number, Kind::Next.level()).await?;
    }
    stage.all_on(&first.release.context("a release")?.id).await?;
    assert_eq!(processes(&stage)?[..3], before[..]);
    let same = within("it knows what the others know", async || {
        let mine = stage.events_at(0).await.ok()?;
        let theirs = stage.events_at(1).await.ok()?;
        (mine == theirs).then_some(())
    });
    same.await?;
    Ok(())
}

async fn older_agents_go_back_as_often_as_todays_command_line_asks(release: Released) -> Result<()> {
    let (mut stage, first) = released(release, 1).await?;
    let mut ids = vec![first.release.context("a release")?.id];
    for name in ["release-2", "release-3"] {
        ids.push(stage.serve(&Recipe::good(name)).await?.release.context("a release")?.id);
    }
    let to_the_last = format!("rollback --to {} --wait", ids[2]);
    for (command, id) in [("rollback --wait", &ids[1]), ("rollback --wait", &ids[0]), (&to_the_last, &ids[2])]
    {
        done(&stage, &[0], command).await?;
        stage.all_on(id).await?;
    }
    Ok(())
}

async fn an_older_keeper_is_replaced_for_a_command_with_arguments(release: Released) -> Result<()> {
    let (mut stage, _) = released(release, 1).await?;
    tests::OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config)
        .replace("[service.web]", "[service.web]\ncommand = ['bin/serve', 'argument']")?;
    replace(&mut stage, 0, Kind::Today).await?;
    let first = "[ \"$1\" = argument ] || exit 1".into();
    stage.serve(&Recipe { first, ..Recipe::good("release-2") }).await.map(drop)
}

for_each_release!(
    an_older_keeper_is_replaced_for_a_command_with_arguments,
    agents_of_two_releases_work_together_and_the_newer_behaviour_begins_once_all_know_it,
    a_fleet_of_both_releases_takes_pushes_through_each_and_goes_back_to_the_older,
    an_older_agent_ends_with_what_to_do_and_disturbs_nothing_once_the_fleet_has_moved_on,
    older_agents_go_back_as_often_as_todays_command_line_asks
);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_agent_whose_file_is_gone_starts_a_keeper_of_itself() -> Result<()> {
    // By itself in a folder: there is no smaller keeper beside it.
    let mut stage = Stage::set(1).await?;
    let program = stage.dir().join("alone/deployinatord");
    fs::create_dir_all(stage.dir().join("alone"))?;
    fs::copy(stage.agent_program(), &program)?;
    stage.fleet.agents[0].program = Some(program.clone());
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let keeper = async |stage: &Stage, but: Option<Pid>| {
        let found = async || keeper_of(&stage.fleet.agents[0]).ok().filter(|found| Some(*found) != but);
        within("the host has a keeper", found).await
    };
    let first = keeper(&stage, None).await?;

    fs::remove_file(&program)?;
    rustix::process::kill_process(first, rustix::process::Signal::KILL)?;
    stage.serve(&Recipe::good("release-1")).await?;
    let second = keeper(&stage, Some(first)).await?;
    let runs = fs::read_link(format!("/proc/{}/exe", second.as_raw_nonzero()))?;
    assert_eq!(runs.to_str(), Some(&*format!("{} (deleted)", program.display())));
    Ok(())
}
