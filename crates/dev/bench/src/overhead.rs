//! Measures how much longer a rollout takes than the service's own steps.
//!
//! The times of those steps come from the service and the balancer. Any gap between two steps
//! counts as overhead.

pub(crate) mod breakdown;

use std::{path::Path, time::Duration};

use anyhow::Result;
use demo::{
    fleet::FleetOptions,
    load::{Load, LoadOptions},
};

use self::breakdown::{Breakdown, Gap};
use crate::{
    Run,
    fixture::{Fixture, Service, policy},
    report::{Figure, Section, Table},
    stats::{Samples, median, ms},
};

/// How long an updated host must be in service before the next host gets its slot.
const SOAK: Duration = Duration::from_millis(190);
/// The service's startup and shutdown delays.
const SERVICE: Service =
    Service { start: Duration::from_millis(150), stop: Duration::from_millis(50) };
/// The duration of each long request, and so roughly of each drain.
const REQUEST_MS: u64 = 150;

/// A rollout over `hosts` hosts, `slots` at once, repeated `times` times.
struct Case {
    hosts: usize,
    slots: u32,
    times: usize,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let serial = Case { hosts: run.size(3, 10), slots: 1, times: run.size(1, 3) };
    let parallel = Case {
        hosts: run.size(4, 30),
        slots: u32::try_from(run.size(2, 5))?,
        times: run.size(1, 3),
    };
    let mut section = run.section();
    for case in [serial, parallel] {
        measure_case(&run.dir, &case, &mut section).await?;
    }
    section.notes.push(
        "Gaps are measured as follows: between two hosts, from the end of the soak of the host whose slot passes on to the deregistration of \
         the next one; the others, from the end of one of the service's own steps to the start of the next."
            .into(),
    );
    Ok(section)
}

async fn measure_case(dir: &Path, case: &Case, section: &mut Section) -> Result<()> {
    let Case { hosts, slots, times } = *case;
    let fixture = Fixture::start(dir, FleetOptions { hosts, ..FleetOptions::default() }).await?;
    let policy = policy(slots, SOAK);
    fixture.roll_out(0, &fixture.release("r0", SERVICE)?, &policy).await?;
    let load = Load::start(LoadOptions {
        short_workers: 0,
        long_workers: hosts * 2 - 2,
        upload_workers: 2,
        long_ms: REQUEST_MS..=REQUEST_MS,
        ..LoadOptions::new(fixture.balancer.data_address())
    });
    let mut breakdowns = Vec::new();
    for number in 1..=times {
        let release = fixture.release(&format!("r{number}"), SERVICE)?;
        let rollout = fixture.roll_out(0, &release, &policy).await?;
        let breakdown = Breakdown::of(
            &rollout,
            &fixture.timeline()?,
            &fixture.target_changes(),
            slots as usize,
            SOAK,
        )?;
        eprintln!(
            "  {hosts} hosts, {slots} at once: {} of {} ideal",
            ms(breakdown.wall),
            ms(breakdown.ideal)
        );
        breakdowns.push(breakdown);
    }
    let totals = load.stop().await;
    anyhow::ensure!(totals.failed == 0, "{} requests failed: {:?}", totals.failed, totals.reasons);
    let pace = if slots == 1 { "one at a time".to_owned() } else { format!("{slots} at once") };
    let ratio = median(breakdowns.iter().map(Breakdown::ratio));
    let service_time: Samples =
        breakdowns.iter().flat_map(|breakdown| breakdown.service_time.iter().copied()).collect();
    section.figures.push(
        Figure::new(
            format!("rollout over {hosts} hosts, {pace}: wall time / ideal time"),
            format!("{ratio:.3}"),
            times,
        )
        .number(ratio, "ratio"),
    );
    let wall = median(breakdowns.iter().map(|breakdown| breakdown.wall.as_secs_f64()));
    let ideal = median(breakdowns.iter().map(|breakdown| breakdown.ideal.as_secs_f64()));
    section.figures.push(
        Figure::new(
            format!("{hosts} hosts, {pace}: wall time; ideal"),
            format!("{wall:.2} s; {ideal:.2} s"),
            times,
        )
        .number(wall, "s"),
    );
    let mean = service_time.sum() / u32::try_from(service_time.len().max(1))?;
    section.figures.push(
        Figure::new(
            format!("{hosts} hosts, {pace}: the service's own time per host"),
            ms(mean),
            service_time.len(),
        )
        .number(mean.as_secs_f64() * 1000.0, "ms"),
    );
    section.tables.push(gaps(&format!("Overhead, {hosts} hosts, {pace}"), &breakdowns));
    Ok(())
}

fn gaps(title: &str, breakdowns: &[Breakdown]) -> Table {
    let mut table = Table::new(title, ["measurement", "p50", "p99", "times", "total per rollout"]);
    for gap in Gap::ALL {
        let samples: Samples =
            breakdowns.iter().flat_map(|breakdown| breakdown.gaps_of(gap)).collect();
        let rollouts = u32::try_from(breakdowns.len().max(1)).unwrap_or(1);
        let p50 = ms(samples.p50());
        let p99 = ms(samples.p99());
        let sum = ms(samples.sum() / rollouts);
        table.row([gap.label().to_owned(), p50, p99, samples.len().to_string(), sum]);
    }
    table
}
