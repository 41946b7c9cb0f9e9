//! Compares rollouts with and without `beside` (blue-green updates), on two fleets that run
//! concurrently. Measures the failed requests in a fleet of one host, and the rollout time when
//! drains are long.

use std::time::Duration;

use anyhow::Result;
use demo::{
    fleet::{BESIDE_PORT, FleetOptions, SERVICE},
    load::{Load, LoadOptions},
};
use localbalancer::GroupOptions;

use crate::{
    Run,
    fixture::{Fixture, Service, policy},
    report::{Figure, Section},
};

/// The target duration of the rollout with long drains.
const TARGET: Duration = Duration::from_secs(300);

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    let single_host = tokio::try_join!(one_host(run, false), one_host(run, true))?;
    eprintln!("  long drains; without a second port they take about 12 minutes");
    let drains = tokio::try_join!(long_drains(run, false), long_drains(run, true))?;
    section.figures = vec![single_host.0, single_host.1, drains.0, drains.1];
    Ok(section)
}

async fn start_fleet(run: &Run, hosts: usize, beside: bool) -> Result<(Fixture, &'static str)> {
    let service = if beside { format!("beside = {BESIDE_PORT}\n") } else { String::new() };
    let fixture =
        Fixture::start(&run.dir, FleetOptions { hosts, service, ..FleetOptions::default() })
            .await?;
    fixture
        .roll_out(0, &fixture.release("a", Service::default())?, &policy(1, Duration::ZERO))
        .await?;
    if beside {
        // Only a service's first blue-green update waits for the old release to drain, so run it
        // before measuring.
        fixture
            .roll_out(0, &fixture.release("a2", Service::default())?, &policy(1, Duration::ZERO))
            .await?;
    }
    Ok((fixture, if beside { "with `beside`" } else { "without `beside`" }))
}

async fn one_host(run: &Run, beside: bool) -> Result<Figure> {
    let (fixture, label) = start_fleet(run, 1, beside).await?;
    let load = Load::start(LoadOptions::new(fixture.balancer.data_address()));
    let service = Service { start: Duration::from_millis(500), ..Service::default() };
    fixture
        .roll_out(0, &fixture.release("b", service)?, &policy(1, Duration::from_secs(1)))
        .await?;
    let totals = load.stop().await;
    let value = format!("{} of {}", totals.failed, totals.requests);
    let figure = Figure::new(format!("one host, {label}: failed requests"), value, 1);
    let figure = figure.number(u32::try_from(totals.failed)?.into(), "requests");
    Ok(if beside { figure.target("0", totals.failed == 0) } else { figure })
}

async fn long_drains(run: &Run, beside: bool) -> Result<Figure> {
    let hosts = run.size(1, 10);
    let second = Duration::from_millis(if run.quick { 10 } else { 1000 });
    let (fixture, label) = start_fleet(run, hosts, beside).await?;
    let health_interval = 5 * second;
    let deregistration_delay = 60 * second;
    let slow = GroupOptions {
        health_interval,
        deregistration_delay,
        drains_in_full: true,
        ..GroupOptions::default()
    };
    fixture.balancer.configure(SERVICE, slow);
    let took = fixture
        .roll_out(0, &fixture.release("b", Service::default())?, &policy(1, 5 * second))
        .await?
        .took();
    let description =
        format!("{hosts} hosts, one at a time, drains of {deregistration_delay:?}, {label}");
    let figure = Figure::new(description, format!("{} s", took.as_secs()), 1)
        .number(took.as_secs_f64(), "s");
    Ok(if beside {
        figure.target(format!("< {} s", TARGET.as_secs()), took < TARGET)
    } else {
        figure
    })
}
