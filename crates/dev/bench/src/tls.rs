//! What TLS adds to a rollout: the same rollouts on two fleets, one with it and one without, in turns.

use std::time::Duration;

use anyhow::Result;
use demo::fleet::Shape;

use crate::{
    Run,
    report::{Figure, Section},
    stage::{Service, Stage, policy},
    stats::median,
};

/// What the service takes by itself on each host.
const SERVICE: Service = Service { start: Duration::from_millis(150), stop: Duration::from_millis(50) };
/// Most that TLS may add.
const TARGET: f64 = 1.02;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let hosts = run.size(2, 10);
    let times = run.size(1, 9);
    let shape = || Shape { hosts, ..Shape::default() };
    let without = Stage::formed(&run.dir, shape()).await?;
    let with = Stage::over_tls(&run.dir, shape()).await?;
    let mut ratios = Vec::new();
    for number in 0..=times {
        let plain = roll(&without, number).await?;
        let tls = roll(&with, number).await?;
        // The first one only fills the hosts.
        if number > 0 {
            ratios.push(tls / plain);
        }
    }
    let ratio = median(ratios);
    let mut section = run.section();
    let what = format!("rollout over {hosts} hosts, one at a time: with TLS by without");
    let figure = Figure::new(what, format!("{ratio:.3}"), times).number(ratio, "ratio");
    section.figures.push(figure.target(format!("≤ {TARGET}"), ratio <= TARGET));
    Ok(section)
}

async fn roll(stage: &Stage, number: usize) -> Result<f64> {
    let release = stage.release(&format!("r{number}"), SERVICE)?;
    let rolled = stage.roll(0, &release, &policy(1, Duration::ZERO)).await?;
    Ok(rolled.took().as_secs_f64())
}
