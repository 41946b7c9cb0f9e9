//! The memory and processor time of a check responder, compared with those of a keeper on the same
//! host.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, Result};
use demo::fleet::FleetOptions;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
};

use crate::{
    Run,
    fixture::{Fixture, Service, policy},
    idle::{self, Usage},
    report::{Figure, Section, Table},
};

const CHECK_PORT: u16 = 8079;
const INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    // `unprobed` leaves out the demo's probe and balancer.
    let service = format!(
        "probe = {{ kind = 'http', path = '/healthz' }}
        balancer = {{ kind = 'check', port = {CHECK_PORT}, interval = '{INTERVAL:?}', fall = 5, rise = 2 }}\n"
    );
    let fixture = Fixture::start(
        &run.dir,
        FleetOptions { hosts: 1, unprobed: true, service, ..FleetOptions::default() },
    )
    .await?;
    let _checks = JoinSet::from_iter([check(SocketAddr::new(
        fixture.fleet.agents[0].address.ip(),
        CHECK_PORT,
    ))]);
    for name in ["a", "b"] {
        fixture
            .roll_out(0, &fixture.release(name, Service::default())?, &policy(1, Duration::ZERO))
            .await?;
    }
    let pid = |mode| {
        idle::helper_pids(&fixture, mode).pop_first().with_context(|| format!("no {mode} runs"))
    };
    let responder = pid("responder")?;
    let keeper = pid("keeper")?;
    let seconds = run.size(1, 20) as u64;
    let usage = idle::measure_usage(&[responder, keeper], Duration::from_secs(seconds)).await?;
    let responder = usage[&responder];
    let keeper = usage[&keeper];

    let mut section = run.section();
    let ratio = responder.rss_mb / keeper.rss_mb;
    section.figures.push(
        Figure::new("resident memory, responder / supervisor", format!("{ratio:.2}"), 1)
            .number(ratio, "ratio"),
    );
    let mut table =
        Table::new("Both processes", ["process", "resident", "anonymous memory", "CPU (one core)"]);
    for (name, Usage { rss_mb, anonymous_mb, cpu }) in
        [("check responder", responder), ("supervisor", keeper)]
    {
        table.row([
            name.into(),
            format!("{rss_mb:.1} MB"),
            format!("{anonymous_mb:.1} MB"),
            format!("{cpu:.2} %"),
        ]);
    }
    section.tables.push(table);
    section.notes.push(format!("One host, checked every {INTERVAL:?} for {seconds} s."));
    Ok(section)
}

async fn check(address: SocketAddr) {
    let mut ticks = tokio::time::interval(INTERVAL);
    loop {
        ticks.tick().await;
        // Errors are ignored here: if the checks keep failing, the rollout does not complete, and
        // that is reported.
        if let Ok(mut stream) = TcpStream::connect(address).await {
            let _ = stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    }
}
