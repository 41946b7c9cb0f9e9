//! Times an update and a rollback behind Caddy, with the settings that `setup --domain` writes. The
//! baseline is a script that deploys to all hosts at once, as Kamal does.

mod connections;

use std::{
    fs,
    net::SocketAddr,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::{BESIDE_PORT, FleetOptions, SERVICE_PORT},
    load::{Load, LoadOptions},
};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::{
    Run,
    fixture::{Fixture, Service},
    report::{Figure, Section, Table},
    stats::median,
};

const CHECK_PORT: u16 = 8079;
const SITE_PORT: u16 = 8000;
const APPLICATION: Service = Service { start: Duration::from_millis(200), stop: Duration::ZERO };
/// The pause before each deployment. It lets the previous release's processes exit, so that a
/// rollback has to start them again.
const PAUSE: Duration = Duration::from_secs(3);
const SCRIPTS: [(&str, &str); 2] =
    [("all-at-once.sh", include_str!("caddy/all-at-once.sh")), ("ctl", include_str!("peers/ctl"))];

/// The measured durations, in seconds.
#[derive(Default)]
struct Times {
    updates: Vec<f64>,
    rollbacks: Vec<f64>,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    if std::env::var_os("BENCH_HAS_CADDY").is_none() {
        section
            .notes
            .push("Not measured: run it with `cargo xtask bench`, which provides Caddy.".into());
        return Ok(section);
    }
    let rounds = run.size(1, 5);
    let ideal = (APPLICATION.start + model::policy::DEFAULTS.soak).as_secs_f64();
    let mut table =
        Table::new("Medians", ["hosts", "tool", "update", "update / ideal", "rollback"]);
    for hosts in [3, 10].into_iter().take(run.size(1, 2)) {
        let ours = with_agents(run, hosts, rounds).await?;
        let script = with_script(run, hosts, rounds).await?;
        let ratio = median(ours.updates.iter().copied()) / ideal;
        let label = format!("update of {hosts} hosts: wall time / ideal time");
        section
            .figures
            .push(Figure::new(label, format!("{ratio:.2}"), rounds).number(ratio, "ratio"));
        for (tool, times) in [("Deployinator", ours), ("script: no canary, no soak", script)] {
            let update = median(times.updates);
            let rollback = median(times.rollbacks);
            table.row([
                hosts.to_string(),
                tool.into(),
                format!("{update:.1} s"),
                format!("{:.2}", update / ideal),
                format!("{rollback:.1} s"),
            ]);
        }
    }
    section.tables.push(table);
    connections::measure(run, &mut section).await?;
    section.notes.push("With Deployinator, no request failed.".into());
    Ok(section)
}

async fn with_agents(run: &Run, hosts: usize, rounds: usize) -> Result<Times> {
    // `unprobed` leaves out the demo's probe and balancer.
    let service = format!(
        "probe = {{ kind = 'http', path = '/healthz' }}
        beside = {BESIDE_PORT}
        beside_fallback = true
        balancer = {{ kind = 'check', port = {CHECK_PORT}, interval = '200ms', fall = 1, rise = 1 }}\n"
    );
    let fixture = Fixture::start_with_tls(
        &run.dir,
        FleetOptions { hosts, unprobed: true, service, ..FleetOptions::default() },
    )
    .await?;
    let checks = format!(
        "health_uri /
        health_port {CHECK_PORT}
        health_interval 200ms
        health_headers {{
            Target {{http.reverse_proxy.active.target_upstream}}
        }}"
    );
    let (_caddy, site) = caddy(&fixture, &checks, "off").await?;
    let policy =
        v1::Policy { after_canary: v1::AfterCanary::Together.into(), ..Default::default() };
    // Only a service's first blue-green update waits for the old release to drain, so run it before
    // measuring.
    for name in ["first", "second"] {
        sleep(PAUSE).await;
        fixture.roll_out(0, &fixture.release(name, APPLICATION)?, &policy).await?;
    }
    let load = start_load(site);
    let mut times = Times::default();
    let cli = || Command::from(fixture.fleet.cli());
    for round in 0..rounds {
        let release = fixture.release(&format!("r{round}"), APPLICATION)?;
        times.updates.push(timed(cli().args(["push", &release, "--wait"])).await?);
        times.rollbacks.push(timed(cli().args(["rollback", "--wait"])).await?);
    }
    let totals = load.stop().await;
    ensure!(totals.failed == 0, "{} requests failed: {:?}", totals.failed, totals.reasons);
    ensure!(totals.requests > 0, "no request was sent");
    Ok(times)
}

async fn with_script(run: &Run, hosts: usize, rounds: usize) -> Result<Times> {
    let fixture =
        Fixture::unstarted(&run.dir, FleetOptions { hosts, ..FleetOptions::default() }).await?;
    for (name, text) in SCRIPTS {
        fs::write(fixture.dir().join(name), text)?;
    }
    let (_caddy, site) = caddy(&fixture, "", "off").await?;
    let deploy = async |release: &str, port: u16| {
        let mut script = Command::new("bash");
        script.args(["all-at-once.sh", release, &port.to_string()]).current_dir(fixture.dir());
        timed(script.args(fixture.fleet.agents.iter().map(|agent| agent.address.ip().to_string())))
            .await
    };
    let first = fixture.release("first", APPLICATION)?;
    deploy(&first, SERVICE_PORT).await?;
    // Failures are not counted: a reload of Caddy can drop a connection, which Kamal's own proxy
    // would not.
    let _load = start_load(site);
    let mut times = Times::default();
    for round in 0..rounds {
        times
            .updates
            .push(deploy(&fixture.release(&format!("r{round}"), APPLICATION)?, BESIDE_PORT).await?);
        times.rollbacks.push(deploy(&first, SERVICE_PORT).await?);
    }
    Ok(times)
}

fn start_load(site: SocketAddr) -> Load {
    let think_time = Duration::from_millis(50);
    Load::start(LoadOptions {
        short_workers: 2,
        long_workers: 0,
        upload_workers: 0,
        think_time,
        ..LoadOptions::new(site)
    })
}

async fn timed(command: &mut Command) -> Result<f64> {
    sleep(PAUSE).await;
    let began = Instant::now();
    let output = command.stdin(Stdio::null()).output().await?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(began.elapsed().as_secs_f64())
}

/// Starts Caddy in front of both ports of all hosts. It does not retry, so that a request to a
/// stopped process fails.
async fn caddy(fixture: &Fixture, checks: &str, keepalive: &str) -> Result<(Child, SocketAddr)> {
    let ips = || fixture.fleet.agents.iter().map(|agent| agent.address.ip());
    let ip = ips().next().context("no host found")?;
    let upstreams: Vec<_> =
        ips().map(|ip| format!("{ip}:{SERVICE_PORT} {ip}:{BESIDE_PORT}")).collect();
    let upstreams = upstreams.join(" ");
    let config = format!(
        "{{
            admin unix/admin.sock
            auto_https off
        }}
        :{SITE_PORT} {{
            bind {ip}
            reverse_proxy {upstreams} {{
                {checks}
                transport http {{
                    keepalive {keepalive}
                }}
            }}
        }}\n"
    );
    fs::write(fixture.dir().join("Caddyfile"), config)?;
    let mut command = Command::new("caddy");
    command
        .arg("run")
        .current_dir(fixture.dir())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .env("no_proxy", "*");
    command.envs(["XDG_CONFIG_HOME", "XDG_DATA_HOME"].map(|name| (name, fixture.dir())));
    let child = command.spawn().context("start caddy")?;
    let site = SocketAddr::new(ip, SITE_PORT);
    let listens = async {
        while TcpStream::connect(site).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), listens).await.context("wait for Caddy to listen")?;
    Ok((child, site))
}
