//! Measures the overhead of TLS, by alternating rollouts on a fleet with it and one without.

use std::time::Duration;

use anyhow::Result;
use demo::fleet::FleetOptions;

use crate::{
    Run,
    fixture::{Fixture, Service, policy},
    report::{Figure, Section},
    stats::median,
};

/// The service's startup and shutdown delays.
const SERVICE: Service =
    Service { start: Duration::from_millis(150), stop: Duration::from_millis(50) };
/// The highest acceptable ratio of the rollout time with TLS to that without.
const TARGET: f64 = 1.02;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let hosts = run.size(2, 10);
    let times = run.size(1, 9);
    let options = || FleetOptions { hosts, ..FleetOptions::default() };
    let plain_fleet = Fixture::start(&run.dir, options()).await?;
    let tls_fleet = Fixture::start_with_tls(&run.dir, options()).await?;
    let mut ratios = Vec::new();
    for number in 0..=times {
        let plain = time_rollout(&plain_fleet, number).await?;
        let tls = time_rollout(&tls_fleet, number).await?;
        // Skip the initial deployment.
        if number > 0 {
            ratios.push(tls / plain);
        }
    }
    let ratio = median(ratios);
    let mut section = run.section();
    let label = format!("rollout over {hosts} hosts, one at a time: time with / without TLS");
    let figure = Figure::new(label, format!("{ratio:.3}"), times).number(ratio, "ratio");
    section.figures.push(figure.target(format!("≤ {TARGET}"), ratio <= TARGET));
    Ok(section)
}

async fn time_rollout(fixture: &Fixture, number: usize) -> Result<f64> {
    let release = fixture.release(&format!("r{number}"), SERVICE)?;
    let rollout = fixture.roll_out(0, &release, &policy(1, Duration::ZERO)).await?;
    Ok(rollout.took().as_secs_f64())
}
