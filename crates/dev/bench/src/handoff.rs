//! Measures the time from a slot's release on one host to its grant on the next. This takes one
//! commit, and is compared with a bare Raft commit and with etcd's lock.
//!
//! Both timestamps come from the agents' logs, at the level `agent=debug`.

mod slots;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use demo::fleet::FleetOptions;

use crate::{
    Run, agentlog,
    bare_raft::BareCluster,
    etcd::{self, Etcd},
    fixture::{Fixture, Service, policy},
    report::{Figure, Section, Table},
    stats::{Samples, ms},
};

/// Three voters and one non-voter.
const HOSTS: usize = 4;
/// The commits per handoff: a single Raft entry both frees a slot and grants it to the next host.
const COMMITS: usize = 1;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let rounds = run.size(1, 4);
    let pushes = run.size(2, 12);
    let times = run.size(5, 40);
    let agent = "log = \"info,agent=debug\"\nlog_format = \"json\"\n".to_owned();
    let fixture =
        Fixture::start(&run.dir, FleetOptions { hosts: HOSTS, agent, ..FleetOptions::default() })
            .await?;
    let policy = policy(1, Duration::ZERO);
    let releases =
        [fixture.release("a", Service::default())?, fixture.release("b", Service::default())?];
    for release in &releases {
        fixture.roll_out(0, release, &policy).await.context("stage both releases")?;
    }
    let mut bare_cluster = BareCluster::start(fixture.dir()).await?;
    let program = etcd::program();
    let mut etcd = match &program {
        Some(program) => Some(Etcd::start(program, fixture.dir()).await?),
        None => None,
    };
    let mut bare = Samples::default();
    let mut etcd_times = Samples::default();
    let mut rollout_ids = Vec::new();
    for round in 1..=rounds {
        eprintln!("  round {round} of {rounds}");
        bare.add(bare_cluster.commits(times, COMMITS).await?);
        for push in 0..pushes {
            // Alternate between the two releases, which are staged on all hosts.
            rollout_ids
                .push(fixture.roll_out(push % HOSTS, &releases[push % 2], &policy).await?.id);
        }
        if let Some(etcd) = &mut etcd {
            etcd_times.add(etcd.handoffs(times).await?);
        }
    }
    let logs = fixture.fleet.agents.iter().map(|agent| agentlog::read(&agent.log));
    let handoffs = slots::handoffs(logs.collect::<Result<Vec<_>>>()?.concat(), &rollout_ids);
    let expected = rollout_ids.len() * (HOSTS - 1);
    ensure!(
        handoffs.len() == expected,
        "{} handoffs are in the logs, not {expected}",
        handoffs.len()
    );
    let etcd_times = program.map(|program| (etcd::version(&program), etcd_times));
    Ok(summarize(run, &handoffs, &bare, etcd_times.as_ref()))
}

fn summarize(
    run: &Run,
    handoffs: &Samples,
    bare: &Samples,
    etcd: Option<&(String, Samples)>,
) -> Section {
    let mut section = run.section();
    let micros = |duration: Duration| duration.as_secs_f64() * 1e6;
    let ratio = micros(handoffs.p50()) / micros(bare.p50()).max(1.0);
    let figure =
        Figure::new("handoff time / bare commit time, p50", format!("{ratio:.2}"), handoffs.len());
    section.figures.push(figure.number(ratio, "ratio"));
    if let Some((version, etcd_times)) = etcd {
        for (name, handoff_time, etcd_time) in
            [("p50", handoffs.p50(), etcd_times.p50()), ("p99", handoffs.p99(), etcd_times.p99())]
        {
            let ratio = micros(handoff_time) / micros(etcd_time).max(1.0);
            let figure = Figure::new(
                format!("handoff time / that of {version}, {name}"),
                format!("{ratio:.2}"),
                bare.len(),
            );
            section.figures.push(figure.number(ratio, "ratio").target("≤ 1", ratio <= 1.0));
        }
    } else {
        section
            .notes
            .push("etcd is not installed here: the only baseline is a bare commit.".into());
    }
    let mut table = Table::new("Times", ["measurement", "p50", "p99", "samples"]);
    let mut row = |label: String, samples: &Samples| {
        table.row([label, ms(samples.p50()), ms(samples.p99()), samples.len().to_string()]);
    };
    row("slot released → next host has its grant".into(), handoffs);
    row("a bare commit".into(), bare);
    if let Some((version, etcd_times)) = etcd {
        row(format!("{version}: unlock → the next client has the lock"), etcd_times);
    }
    section.tables.push(table);
    section
}
