//! Measures the traffic between agents, with a proxy that counts bytes and messages.
//!
//! Hosts advertise the proxy's address. Only the proxy and the client use their listen address.

mod meter;

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Result;
use demo::fleet::FleetOptions;
use tokio::time::sleep;

use self::meter::{Count, Meter};
use crate::{
    Run,
    fixture::{Fixture, Service, policy},
    report::{Figure, Section, Table},
};

/// Delay before sampling, so that work after a rollout has finished.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The highest acceptable factor by which per-host traffic grows when the fleet triples. A higher
/// factor means that the total traffic grows faster than the number of hosts.
const TARGET: f64 = 1.25;

/// The traffic at one fleet size.
struct Measurement {
    hosts: usize,
    /// Per host and second, while idle.
    idle_bytes: f64,
    idle_messages: f64,
    /// Per host and rollout, excluding idle traffic.
    rollout_bytes: f64,
    rollout_messages: f64,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let sizes: &[usize] = if run.quick { &[3] } else { &[3, 10, 30] };
    let mut all = Vec::new();
    for hosts in sizes {
        let measurement = measure_fleet(run, &run.dir, *hosts).await?;
        eprintln!("  {hosts} hosts: {:.0} bytes per host and rollout", measurement.rollout_bytes);
        all.push(measurement);
    }
    let mut section = run.section();
    let mut table = Table::new(
        "Traffic per fleet size",
        ["hosts", "per host and rollout", "messages", "per host and second when idle", "messages"],
    );
    for measurement in &all {
        let Measurement { hosts, idle_bytes, idle_messages, rollout_bytes, rollout_messages } =
            measurement;
        table.row([
            hosts.to_string(),
            format!("{:.1} kB", rollout_bytes / 1e3),
            format!("{rollout_messages:.0}"),
            format!("{:.2} kB", idle_bytes / 1e3),
            format!("{idle_messages:.1}"),
        ]);
    }
    section.tables.push(table);
    for pair in all.windows(2) {
        let [small, large] = pair else { continue };
        let ratios = [
            ("bytes per host and rollout", large.rollout_bytes / small.rollout_bytes),
            ("messages per host and rollout", large.rollout_messages / small.rollout_messages),
        ];
        for (label, ratio) in ratios {
            let label = format!("{label}, {} hosts / {} hosts", large.hosts, small.hosts);
            let figure = Figure::new(label, format!("{ratio:.2}"), ROLLOUTS).number(ratio, "ratio");
            // Going from 3 to 5 voters doubles log replication, so only fleets with 5 voters are
            // comparable.
            let comparable = small.hosts >= 5;
            section.figures.push(if comparable {
                figure.target(format!("≤ {TARGET}"), ratio <= TARGET)
            } else {
                figure
            });
        }
    }
    if let Some(last) = all.last() {
        let label = format!("bytes per host and rollout, {} hosts", last.hosts);
        let figure = Figure::new(label, format!("{:.1} kB", last.rollout_bytes / 1e3), ROLLOUTS);
        section.figures.push(figure.number(last.rollout_bytes, "bytes"));
    }
    Ok(section)
}

/// The number of rollouts to average over.
const ROLLOUTS: usize = 4;

async fn measure_fleet(run: &Run, dir: &Path, hosts: usize) -> Result<Measurement> {
    let mut fixture =
        Fixture::proxied(dir, FleetOptions { hosts, ..FleetOptions::default() }).await?;
    let meter = Meter::default();
    for agent in &fixture.fleet.agents {
        meter.start_proxy(agent.advertised, agent.address).await?;
    }
    fixture.start_cluster().await?;
    let policy = policy(1, Duration::ZERO);
    let releases =
        [fixture.release("a", Service::default())?, fixture.release("b", Service::default())?];
    for release in &releases {
        fixture.roll_out(0, release, &policy).await?;
    }
    let (settle_factor, interval) = if run.quick { (0, 500) } else { (1, 10_000) };
    sleep(SETTLE_TIME * settle_factor).await;
    let before = meter.count();
    let began = Instant::now();
    sleep(Duration::from_millis(interval)).await;
    let idle = meter.count().since(before).divided_by(began.elapsed().as_secs_f64());
    let before = meter.count();
    let began = Instant::now();
    for number in 0..ROLLOUTS {
        fixture.roll_out(0, &releases[number % 2], &policy).await?;
    }
    let total = meter.count().since(before);
    let seconds = began.elapsed().as_secs_f64();
    let hosts_f = f64::from(u32::try_from(hosts)?);
    let rollouts = f64::from(u32::try_from(ROLLOUTS)?);
    let per_rollout = |all: f64, idle_rate: f64| (all - idle_rate * seconds) / rollouts / hosts_f;
    let Count { bytes, messages } = total;
    Ok(Measurement {
        hosts,
        idle_bytes: idle.bytes / hosts_f,
        idle_messages: idle.messages / hosts_f,
        rollout_bytes: per_rollout(bytes, idle.bytes),
        rollout_messages: per_rollout(messages, idle.messages),
    })
}
