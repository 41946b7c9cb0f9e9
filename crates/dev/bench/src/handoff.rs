//! Measures the time from the release of an upgrade lock on one host to its grant on the next. This
//! takes one Raft commit.
//!
//! Both timestamps come from the agents' logs, at the level `agent=debug`.

mod slots;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use demo::fleet::FleetOptions;

use crate::{
    Run, agentlog,
    fixture::{Fixture, Service, policy},
    report::{Figure, Section},
    stats::ms,
};

/// Three voters and one non-voter.
const HOSTS: usize = 4;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let pushes = run.size(2, 48);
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
    let mut rollout_ids = Vec::new();
    for push in 0..pushes {
        // Alternate between the two releases, which are staged on all hosts.
        rollout_ids.push(fixture.roll_out(push % HOSTS, &releases[push % 2], &policy).await?.id);
    }
    let logs = fixture.fleet.agents.iter().map(|agent| agentlog::read(&agent.log));
    let handoffs = slots::handoffs(logs.collect::<Result<Vec<_>>>()?.concat(), &rollout_ids);
    let expected = rollout_ids.len() * (HOSTS - 1);
    ensure!(
        handoffs.len() == expected,
        "{} handoffs are in the logs, not {expected}",
        handoffs.len()
    );

    let mut section = run.section();
    for (name, time) in [("p50", handoffs.p50()), ("p99", handoffs.p99())] {
        let what = format!("upgrade lock released → next host has it, {name}");
        let figure = Figure::new(what, ms(time), handoffs.len());
        section.figures.push(figure.number(time.as_secs_f64() * 1000.0, "ms"));
    }
    Ok(section)
}
