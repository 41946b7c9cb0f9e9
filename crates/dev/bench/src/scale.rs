//! Runs a large fleet on this machine, and measures the rollout time and the idle leader's resource
//! usage.

use std::{process::Command, time::Duration};

use anyhow::{Context, Result};
use demo::{fleet::FleetOptions, releases::Recipe};

use crate::{
    Run,
    fixture::{Fixture, policy},
    idle,
    report::{Figure, Section},
};

/// The hosts that form the cluster. The other hosts list only these in their inventory.
const VOTERS: usize = 5;
/// Hosts that are started at a time.
const BATCH: usize = 50;
/// A wrapper command that gives a program real-time priority.
const REALTIME: [&str; 3] = ["chrt", "--rr", "1"];
/// The memory target for the leader.
const LEADER_MB: f64 = 64.0;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let hosts = run.size(VOTERS + 1, run.agents);
    let agent = "log = \"warn\"\n".to_owned();
    let extra = format!(
        "[timers]\nsighting = \"{}s\"\nsilent_after = \"{}s\"\n",
        run.sighting_s,
        5 * run.sighting_s
    );
    let options =
        FleetOptions { hosts: VOTERS, unprobed: true, agent, extra, ..FleetOptions::default() };
    let mut fixture = Fixture::unstarted(&run.dir, options).await?;
    // In production, each voter has its own machine. Here they compete for the CPU with up to a
    // thousand agents, and would lose their quorum without real-time priority.
    if !run.quick && can_use_realtime() {
        fixture
            .fleet
            .agents
            .iter_mut()
            .for_each(|voter| voter.wrapper = REALTIME.map(String::from).into());
    }
    fixture.start_cluster().await?;
    for count in VOTERS + 1..=hosts {
        let number = fixture.fleet.add_with_inventory(&Vec::from_iter(0..VOTERS))?;
        if !run.quick {
            fixture.fleet.agents[number].wrapper = ["chrt", "--idle", "0"].map(String::from).into();
        }
        fixture.fleet.start(number)?;
        if count % BATCH == 0 || count == hosts {
            fixture.fleet.wait_until_formed().await?;
            eprintln!("  {count} of {hosts} agents have enrolled");
        }
    }
    let slots = u32::try_from(run.size(hosts, hosts / 10))?;
    let mut took = Duration::ZERO;
    // Only the second rollout is measured. The first ignores the slot limit, because no host is
    // serving yet.
    for name in ["a", "b"] {
        let recipe =
            Recipe { prelude: "exec sleep 100000".into(), migrates: false, ..Recipe::good(name) };
        took = fixture
            .roll_out(0, &fixture.write(&recipe)?, &policy(slots, Duration::from_secs(1)))
            .await?
            .took();
        eprintln!("  release {name} took {} s", took.as_secs());
    }
    let leader =
        fixture.fleet.status().await?.leader.and_then(|leader| fixture.fleet.index_of(&leader));
    let pid =
        leader.and_then(|leader| fixture.fleet.agents[leader].pid()).context("find the leader")?;
    let idle_time = Duration::from_millis(if run.quick { 100 } else { 10_000 });
    tokio::time::sleep(idle_time).await;
    let voter_pids = fixture.fleet.agents[..VOTERS].iter().filter_map(|agent| agent.pid());
    let usage = idle::measure_usage(&Vec::from_iter(voter_pids.chain([pid])), idle_time).await?;
    let idle::Usage { rss_mb, cpu, .. } = usage[&pid];
    let max_mb = usage.values().map(|usage| usage.rss_mb).fold(0.0, f64::max);
    let figure = |label: String, value: f64, unit| {
        Figure::new(label, format!("{value:.0} {unit}"), 1).number(value, unit)
    };
    let memory = figure(format!("idle leader of {hosts}, resident memory"), rss_mb, "MB");
    let mut section = run.section();
    section.figures = vec![
        figure(format!("rollout over {hosts} hosts, {slots} at once"), took.as_secs_f64(), "s"),
        figure(format!("idle leader of {hosts}, CPU use"), cpu, "%"),
        if hosts >= 1000 {
            memory.target(format!("< {LEADER_MB} MB"), rss_mb < LEADER_MB)
        } else {
            memory
        },
        figure(format!("idle voter of {hosts}, maximum resident memory"), max_mb, "MB"),
    ];
    section.notes.push(format!("Hosts report every {} s (`--sighting`).", run.sighting_s));
    Ok(section)
}

/// Real-time priority usually requires root.
fn can_use_realtime() -> bool {
    let [program, arguments @ ..] = REALTIME;
    Command::new(program)
        .args(arguments)
        .arg("true")
        .output()
        .is_ok_and(|output| output.status.success())
}
