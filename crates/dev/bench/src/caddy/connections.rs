//! The cost of a hold, under which Caddy opens a connection to the service for each request.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use demo::{
    fleet::{FleetOptions, SERVICE_PORT},
    load::{Load, LoadOptions},
};
use tokio::time::sleep;

use super::{APPLICATION, caddy};
use crate::{
    Run,
    fixture::Fixture,
    report::{Figure, Section, Table},
};

/// Short, so that the local ports do not run out.
const LENGTH: Duration = Duration::from_secs(2);
const TIME_WAIT: &str = "06";

pub(super) async fn measure(run: &Run, section: &mut Section) -> Result<()> {
    let options = FleetOptions { hosts: 1, unprobed: true, ..FleetOptions::default() };
    let fixture = Fixture::start_with_tls(&run.dir, options).await?;
    fixture.roll_out(0, &fixture.release("first", APPLICATION)?, &Default::default()).await?;

    let columns =
        ["connections", "requests per second", "closed by Caddy", "closed by the service"];
    let mut table =
        Table::new("One host under full load, and the sockets left in TIME_WAIT", columns);
    let mut rates = Vec::new();
    for (label, keepalive) in [("reused", "1s"), ("one for each request", "off")] {
        let (mut caddy, site) = caddy(&fixture, "lb_policy first", keepalive).await?;
        let before = waiting_sockets()?;
        let load = Load::start(LoadOptions {
            long_workers: 0,
            upload_workers: 0,
            think_time: Duration::ZERO,
            ..LoadOptions::new(site)
        });
        sleep(LENGTH).await;
        let totals = load.stop().await;
        let after = waiting_sockets()?;
        caddy.kill().await?;
        ensure!(totals.failed == 0, "{} requests failed: {:?}", totals.failed, totals.reasons);

        let requests = totals.requests as f64;
        let share = |end: usize| {
            format!(
                "{:.0}% of requests",
                after[end].saturating_sub(before[end]) as f64 * 100.0 / requests
            )
        };
        let rate = requests / LENGTH.as_secs_f64();
        table.row([label.into(), format!("{rate:.0}"), share(0), share(1)]);
        rates.push(rate);
    }

    let ratio = rates[1] / rates[0];
    let label = "requests per second, with / without a hold";
    section.figures.push(Figure::new(label, format!("{ratio:.2}"), 1).number(ratio, "ratio"));
    section.tables.push(table);
    Ok(())
}

/// The service's connections in TIME_WAIT: at the client's end, and at its own.
fn waiting_sockets() -> Result<[usize; 2]> {
    let port = format!(":{SERVICE_PORT:04X}");
    let mut counts = [0; 2];
    for line in fs::read_to_string("/proc/net/tcp")?.lines() {
        if let [_, local, remote, TIME_WAIT, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
            counts[0] += usize::from(remote.ends_with(&port));
            counts[1] += usize::from(local.ends_with(&port));
        }
    }
    Ok(counts)
}
