//! Measures the time from a push until the first host drains, for a release that is already staged.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use demo::fleet::FleetOptions;
use localbalancer::TargetState;

use crate::{
    Run,
    fixture::{Fixture, Service, policy, since},
    report::{Figure, Section},
    stats::{Samples, ms},
};

const HOSTS: usize = 3;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let fixture =
        Fixture::start(&run.dir, FleetOptions { hosts: HOSTS, ..FleetOptions::default() }).await?;
    let policy = policy(1, Duration::ZERO);
    let releases =
        [fixture.release("a", Service::default())?, fixture.release("b", Service::default())?];
    for release in &releases {
        fixture.roll_out(0, release, &policy).await.context("stage both releases")?;
    }
    let mut samples = Samples::default();
    let mut clients = Vec::new();
    for number in 0..HOSTS {
        clients.push(fixture.client(number).await?);
    }
    for push in 0..run.size(2, 45) {
        // Rotate through the agents, so that some pushes are forwarded to the leader.
        let client = &mut clients[push % HOSTS];
        let pushed = SystemTime::now();
        let response = fixture.push(client, &releases[push % 2], &policy).await?;
        let code = fixture.wait_for_rollout(client, &response).await?;
        ensure!(code == 0, "rollout {} ended with exit code {code}", response.rollout);
        let out = [TargetState::Draining, TargetState::Absent];
        let target_changes = fixture.target_changes();
        let left =
            target_changes.iter().find(|change| change.at >= pushed && out.contains(&change.state));
        samples.push(since(pushed, left.context("no host left the balancer")?.at));
    }
    let mut section = run.section();
    for (name, time) in [("p50", samples.p50()), ("p99", samples.p99())] {
        let figure = Figure::new(
            format!("push → first host leaves the balancer, {name}"),
            ms(time),
            samples.len(),
        );
        section.figures.push(figure.number(time.as_secs_f64() * 1000.0, "ms"));
    }
    Ok(section)
}
