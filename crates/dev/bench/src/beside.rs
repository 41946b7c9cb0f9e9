//! What a second port gains: the requests of a single host, and the time of long drains. Both orders roll at the same time.

use std::time::Duration;

use anyhow::Result;
use demo::{
    fleet::{BESIDE_PORT, SERVICE, Shape},
    load::{Load, LoadOptions},
};
use localbalancer::GroupOptions;

use crate::{
    Run,
    report::{Figure, Section},
    stage::{Service, Stage, policy},
};

/// Longest time of the rollout with long drains.
const TARGET: Duration = Duration::from_secs(300);

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    let alone = tokio::try_join!(one_host(run, false), one_host(run, true))?;
    eprintln!("  long drains; without a second port they take about 12 minutes");
    let drains = tokio::try_join!(long_drains(run, false), long_drains(run, true))?;
    section.figures = vec![alone.0, alone.1, drains.0, drains.1];
    Ok(section)
}

async fn serving(run: &Run, hosts: usize, beside: bool) -> Result<(Stage, &'static str)> {
    let service = if beside { format!("beside = {BESIDE_PORT}\n") } else { String::new() };
    let stage = Stage::formed(&run.dir, Shape { hosts, service, ..Shape::default() }).await?;
    stage.roll(0, &stage.release("a", Service::default())?, &policy(1, Duration::ZERO)).await?;
    if beside {
        // The first overlap waits for its drain; the figures are of the later ones.
        stage.roll(0, &stage.release("a2", Service::default())?, &policy(1, Duration::ZERO)).await?;
    }
    Ok((stage, if beside { "with `beside`" } else { "without `beside`" }))
}

async fn one_host(run: &Run, beside: bool) -> Result<Figure> {
    let (stage, order) = serving(run, 1, beside).await?;
    let load = Load::start(LoadOptions::new(stage.balancer.data_address()));
    let service = Service { start: Duration::from_millis(500), ..Service::default() };
    stage.roll(0, &stage.release("b", service)?, &policy(1, Duration::from_secs(1))).await?;
    let totals = load.stop().await;
    let value = format!("{} of {}", totals.failed, totals.requests);
    let figure = Figure::new(format!("one host, {order}: failed requests"), value, 1);
    let figure = figure.number(u32::try_from(totals.failed)?.into(), "requests");
    Ok(if beside { figure.target("0", totals.failed == 0) } else { figure })
}

async fn long_drains(run: &Run, beside: bool) -> Result<Figure> {
    let hosts = run.size(1, 10);
    let second = Duration::from_millis(if run.quick { 10 } else { 1000 });
    let (stage, order) = serving(run, hosts, beside).await?;
    let health_interval = 5 * second;
    let deregistration_delay = 60 * second;
    let slow = GroupOptions {
        health_interval,
        deregistration_delay,
        drains_in_full: true,
        ..GroupOptions::default()
    };
    stage.balancer.configure(SERVICE, slow);
    let took = stage.roll(0, &stage.release("b", Service::default())?, &policy(1, 5 * second)).await?.took();
    let what = format!("{hosts} hosts, one at a time, drains of {deregistration_delay:?}, {order}");
    let figure = Figure::new(what, format!("{} s", took.as_secs()), 1).number(took.as_secs_f64(), "s");
    Ok(if beside { figure.target(format!("< {} s", TARGET.as_secs()), took < TARGET) } else { figure })
}
