//! Measures how an agent's processor time grows with the services of a joint push.

use std::fs;

use anyhow::{Context, Result, ensure};
use demo::fleet::FleetOptions;
use tokio::process::Command;

use crate::{
    Run,
    fixture::Fixture,
    idle::cpu_time,
    report::{Figure, Section},
};

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let services = run.size(3, 20);
    let pushes = run.size(1, 5);
    let ratio = cpu_seconds(run, services, pushes).await? / cpu_seconds(run, 2, pushes).await?;

    let label = format!("the agent's processor time for a push: {services} services / 2 services");
    let mut section = run.section();
    section.figures.push(Figure::new(label, format!("{ratio:.1}"), pushes).number(ratio, "ratio"));
    Ok(section)
}

async fn cpu_seconds(run: &Run, services: usize, pushes: usize) -> Result<f64> {
    let tables = (0..services).map(|number| format!("[service.s{number}]\n"));
    let options =
        FleetOptions { hosts: 1, extra: tables.clone().collect(), ..FleetOptions::default() };
    let fixture = Fixture::start(&run.dir, options).await?;
    let agent = fixture.fleet.agents[0].pid().context("the agent is not running")?;

    let defined: String = tables.map(|table| table + "command = ['sleep', '3600']\n").collect();
    let release = fixture.dir().join("release");
    fs::create_dir(&release)?;
    let policy = fixture.dir().join("policy.toml");
    fs::write(&policy, "soak = '300ms'")?;

    let mut readings = Vec::new();
    for number in 0..=pushes {
        fs::write(release.join("deployinator.toml"), format!("version = 1 # {number}\n{defined}"))?;
        let mut push = Command::from(fixture.fleet.cli());
        push.arg("push").arg(&release).args(["--wait", "--timeout", "5m", "--policy"]).arg(&policy);
        let output = push.output().await?;
        ensure!(output.status.success(), "push: {}", String::from_utf8_lossy(&output.stderr));
        readings.push(cpu_time(agent)?.as_secs_f64());
    }
    // The initial deployment does not count.
    Ok(readings[pushes] - readings[0])
}
