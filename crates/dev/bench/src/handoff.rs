//! Measures the time from a slot's release on one host to its grant on the next. This takes one commit, and is
//! compared with a bare Raft commit and with etcd's lock.
//!
//! Both timestamps come from the agents' logs, at the level `agent=debug`.

mod slots;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use demo::fleet::FleetOptions;

use crate::{
    Run, agentlog,
    etcd::{self, Etcd},
    fixture::{Fixture, Service, policy},
    floor::BareCluster,
    report::{Figure, Section, Table},
    stats::{Samples, ms},
};

/// Three voters and one non-voter.
const HOSTS: usize = 4;
/// One entry frees a slot and grants it.
const COMMITS: usize = 1;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let rounds = run.size(1, 4);
    let pushes = run.size(2, 12);
    let times = run.size(5, 40);
    let agent = "log = \"info,agent=debug\"\nlog_format = \"json\"\n".to_owned();
    let fixture =
        Fixture::start(&run.dir, FleetOptions { hosts: HOSTS, agent, ..FleetOptions::default() }).await?;
    let policy = policy(1, Duration::ZERO);
    let releases = [fixture.release("a", Service::default())?, fixture.release("b", Service::default())?];
    for release in &releases {
        fixture.roll(0, release, &policy).await.context("stage both releases")?;
    }
    let mut floor = BareCluster::start(fixture.dir()).await?;
    let program = etcd::program();
    let mut etcd = match &program {
        Some(program) => Some(Etcd::start(program, fixture.dir()).await?),
        None => None,
    };
    let mut bare = Samples::default();
    let mut theirs = Samples::default();
    let mut rolled = Vec::new();
    for round in 1..=rounds {
        eprintln!("  round {round} of {rounds}");
        bare.add(floor.commits(times, COMMITS).await?);
        for push in 0..pushes {
            // Alternate between the two releases, which are staged on all hosts.
            rolled.push(fixture.roll(push % HOSTS, &releases[push % 2], &policy).await?.id);
        }
        if let Some(etcd) = &mut etcd {
            theirs.add(etcd.handoffs(times).await?);
        }
    }
    let logs = fixture.fleet.agents.iter().map(|agent| agentlog::read(&agent.log));
    let ours = slots::handoffs(logs.collect::<Result<Vec<_>>>()?.concat(), &rolled);
    let expected = rolled.len() * (HOSTS - 1);
    ensure!(ours.len() == expected, "{} handoffs are in the logs, not {expected}", ours.len());
    let theirs = program.map(|program| (etcd::version(&program), theirs));
    Ok(summarize(run, &ours, &bare, theirs.as_ref()))
}

fn summarize(run: &Run, ours: &Samples, bare: &Samples, etcd: Option<&(String, Samples)>) -> Section {
    let mut section = run.section();
    let micros = |duration: Duration| duration.as_secs_f64() * 1e6;
    let ratio = micros(ours.p50()) / micros(bare.p50()).max(1.0);
    let figure = Figure::new("handoff time / bare commit time, p50", format!("{ratio:.2}"), ours.len());
    section.figures.push(figure.number(ratio, "ratio"));
    if let Some((version, theirs)) = etcd {
        for (name, ours, theirs) in [("p50", ours.p50(), theirs.p50()), ("p99", ours.p99(), theirs.p99())] {
            let ratio = micros(ours) / micros(theirs).max(1.0);
            let figure = Figure::new(
                format!("handoff time / that of {version}, {name}"),
                format!("{ratio:.2}"),
                bare.len(),
            );
            section.figures.push(figure.number(ratio, "ratio").target("≤ 1", ratio <= 1.0));
        }
    } else {
        section.notes.push("etcd is not installed here: the only baseline is a bare commit.".into());
    }
    let mut table = Table::new("Times", ["measurement", "p50", "p99", "samples"]);
    let mut row = |what: String, samples: &Samples| {
        table.row([what, ms(samples.p50()), ms(samples.p99()), samples.len().to_string()]);
    };
    row("slot released → next host has its grant".into(), ours);
    row("a bare commit".into(), bare);
    if let Some((version, theirs)) = etcd {
        row(format!("{version}: unlock → the next client has the lock"), theirs);
    }
    section.tables.push(table);
    section
}
