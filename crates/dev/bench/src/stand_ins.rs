//! Measures five real voters in fleets of growing size, whose other hosts are stand-ins.

mod case;
mod host;
mod link;

use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::case::{Measurement, Size};
use crate::{
    Run,
    report::{Figure, Section, Table},
};

/// Up to this size, the cost of a host should stay flat.
const FLAT_UP_TO: usize = 1000;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("raise the limit of open files")?;

    let mut section = run.section();
    let mut results = Vec::new();
    for size in sizes(run)? {
        eprintln!("  {size}");
        match case::measure(run, size).await {
            Ok(measurement) => {
                eprintln!("  {measurement:.2?}");
                results.push((size, measurement));
            }
            Err(error) if size.hosts > FLAT_UP_TO => {
                section.notes.push(format!("With {size}, the run failed: {error:#}."));
            }
            Err(error) => return Err(error.context(size)),
        }
    }

    let series = results.chunk_by(|(one, _), (next, _)| one.services == next.services);
    section.figures = series.filter_map(growth).collect();
    section.tables = vec![costs(&results), faults(&results)];
    Ok(section)
}

fn sizes(run: &Run) -> Result<Vec<Size>> {
    if run.quick {
        return Ok([3, 6].map(|hosts| Size { hosts, services: 2 }).into());
    }
    run.fleets.iter().map(|text| text.parse()).collect()
}

/// Compares the cost of a host in the smallest fleet and in the largest one that should be flat.
fn growth(series: &[(Size, Measurement)]) -> Option<Figure> {
    let (small, base) = series.first()?;
    let (large, grown) = series[1..].iter().rfind(|(size, _)| size.hosts <= FLAT_UP_TO)?;
    let ratio = per_host_ms(grown.update_cpu, *large) / per_host_ms(base.update_cpu, *small);
    let label = format!("voters' time for each updated host: {large} / {} hosts", small.hosts);
    Some(Figure::new(label, format!("{ratio:.2}"), 1).number(ratio, "ratio"))
}

fn per_host_ms(time: Duration, size: Size) -> f64 {
    time.as_secs_f64() * 1e3 / size.hosts as f64
}

fn costs(results: &[(Size, Measurement)]) -> Table {
    let mut table = Table::new(
        "Processor time is that of all five voters, for each host",
        [
            "hosts × services",
            "processor, idle second",
            "processor, update",
            "update",
            "slowest report",
            "state",
            "largest voter",
            "`status`",
            "`rollback`",
        ],
    );
    for (size, it) in results {
        table.row([
            format!("{} × {}", size.hosts, size.services),
            format!("{:.2} ms", per_host_ms(it.idle_cpu, *size)),
            format!("{:.1} ms", per_host_ms(it.update_cpu, *size)),
            seconds(it.update),
            seconds(it.slowest_report),
            format!("{:.0} MB", it.state_mb),
            format!("{:.0} MB", it.voter_mb),
            seconds(it.status),
            seconds(it.rollback),
        ]);
    }
    table
}

fn faults(results: &[(Size, Measurement)]) -> Table {
    let mut table = Table::new(
        "Faults",
        [
            "hosts × services",
            "leader killed → reports resume",
            "a third silenced → all recorded",
            "other elections",
            "hosts wrongly unreachable",
        ],
    );
    for (size, it) in results {
        table.row([
            format!("{} × {}", size.hosts, size.services),
            seconds(it.failover),
            seconds(it.silence),
            it.other_elections.to_string(),
            it.wrongly_silent.to_string(),
        ]);
    }
    table
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
