//! Runs docs/examples/rails.md.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    process::Stdio,
};

use anyhow::{Context, Result};
use tests::{AgentCommand, TestFleet, poll_until, query_release_at};
use tokio::process::{Child, Command};

use crate::{
    page::Page,
    site::{Site, assert_no_failures, load},
};

const PAGE: Page = Page(include_str!("../../../docs/examples/rails.md"));
/// Stands in for the page's `setup`, which needs the lab. HAProxy takes Caddy's place.
const SERVICES: &str = r#"
[service.web]
user = "app"
balancer = { kind = "check", port = 8079, interval = "1s", fall = 2, rise = 2 }

[service.worker]
user = "app"
"#;
const PROXY_PORT: u16 = 8000;

/// Starts HAProxy with the lines that `deployinatord check` prints on each host.
async fn start_haproxy(site: &Site) -> Result<Child> {
    let ip = site.ip();
    let mut backend = Vec::new();
    for agent in &site.fixture.fleet.agents {
        let output =
            AgentCommand::new(site.fixture.agent_program(), &agent.config).check().await?.output;
        let snippet = output.split_once("# HAProxy").context("missing snippet")?.1.lines().skip(1);
        let lines = snippet.take_while(|line| !line.is_empty()).map(str::to_owned);
        let new: Vec<_> = lines.filter(|line| !backend.contains(line)).collect();
        backend.extend(new);
    }
    let frontend = format!(
        "global\n maxconn 200\ndefaults\n mode http\n source {ip}\n timeout connect 5s\n timeout client 30s\n timeout server 30s\n\
         frontend public\n bind {ip}:{PROXY_PORT}\n default_backend web\n"
    );
    fs::write(site.path("/haproxy.cfg"), format!("{frontend}{}\n", backend.join("\n")))?;
    let mut haproxy = Command::new("/usr/sbin/haproxy");
    haproxy.args(["-db", "-f"]).arg(site.path("/haproxy.cfg"));
    Ok(haproxy.stdin(Stdio::null()).kill_on_drop(true).spawn()?)
}

/// Waits until the proxy shows a note that `program` of the current release has written.
async fn wait_for_note(site: &Site, program: &str) -> Result<()> {
    let expected = format!("{program} of {}", site.release().await?);
    let find_note = async || {
        query_release_at(site.ip(), PROXY_PORT).await.ok().filter(|note| note.contains(&expected))
    };
    poll_until(&format!("a note from {expected}"), find_note).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn rails_example_fails_no_request() -> Result<()> {
    let mut site = Site::new(TestFleet::headless(2, "")?).await?;
    site.use_services(
        SERVICES,
        if rustix::process::geteuid().is_root() { "user = 'nobody'" } else { "" },
    )?;
    let mut haproxy = start_haproxy(&site).await?;
    site.start().await?;
    let login = site.postgres.require_password("correct horse").await?;
    site.write("/prod.env", &format!("{login}SECRET_KEY_BASE=only-for-tests\n"))?;
    site.copy_example("rails").await?;
    site.run_section(PAGE, "Create the manifest", 0).await?;
    site.run("sed -i s/15s/5s/ deployinator.toml", 0).await?;
    site.run_section(PAGE, "Set the secrets", 0).await?;
    // These hosts share a machine, so each listens only on its own address.
    let address = |agent: &demo::fleet::Agent| -> (String, IpAddr) {
        (agent.host.clone(), agent.address.ip())
    };
    let hosts: Vec<_> = site
        .fixture
        .fleet
        .agents
        .iter()
        .map(address)
        .map(|(host, ip)| format!("'{host}' => '{ip}'"))
        .collect();
    let bind = format!(
        "ip = {{ {} }}[ENV['DEPLOYINATOR_HOST']]\nport ENV['PORT'], ip\n",
        hosts.join(", ")
    );
    site.write("config/puma.rb", &bind)?;
    site.run(r#"sed -i '/root /a post "/upload", to: "notes#latest"' config/routes.rb"#, 0).await?;
    site.run("sed -i '/^class /a skip_forgery_protection' app/controllers/notes_controller.rb", 0)
        .await?;
    site.run_section(PAGE, "Deploy", 0).await?;
    wait_for_note(&site, "jobs").await?;
    let log = site.fixture.fleet.agents[0].state.join("current/web/log/production.log");
    assert!(fs::read_to_string(log)?.contains("/up"));
    let output = site.run_section(PAGE, "Add a nightly job", 0).await?;
    assert!(output.contains(" old notes"), "{output}");

    let load = load(SocketAddr::new(site.ip(), PROXY_PORT));
    let rename_worker_and_probe = r#"
        mv bin/jobs bin/worker
        sed -i 's|bin/jobs|bin/worker|; s|"/up"|"/healthz"|' deployinator.toml config/routes.rb
        deployinator push . --dry-run
        deployinator push . --wait"#;
    let output = site.run(rename_worker_and_probe, 0).await?;
    assert!(output.contains(r#"command = ["bin/worker"] (was ["bin/jobs"])"#), "{output}");
    wait_for_note(&site, "worker").await?;
    site.run("deployinator rollback --wait", 0).await?;
    wait_for_note(&site, "jobs").await?;
    site.run(
        "printf 'soak = \"300ms\"\\ndeadlines.healthy = \"20s\"' | deployinator policy set - web",
        0,
    )
    .await?;
    let pids = site.fixture.pids().await?;
    site.run("echo not-the-password | deployinator secrets set PGPASSWORD --wait", 1).await?;
    assert_eq!(
        site.fixture.pids().await?.iter().filter(|(host, pid)| pids[*host] != **pid).count(),
        1
    );
    assert_no_failures(load).await?;
    Ok(haproxy.kill().await?)
}
