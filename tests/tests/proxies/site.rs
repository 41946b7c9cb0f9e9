//! A test fleet that serves its first release behind a proxy.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::{BESIDE_PORT, Programs, SERVICE_PORT},
    releases::{Defect, Recipe},
};
use tests::{RolloutWatcher, TestFleet, policy, poll_until, query_release_at};

use crate::{
    proxy::{Kind, Proxy},
    traffic::Traffic,
    upstreams,
};

pub(crate) const CHECK_PORT: u16 = 8079;
pub(crate) const PROXY_PORT: u16 = 8000;
pub(crate) const INTERVAL_MS: u64 = 400;
pub(crate) const NGINX_TARGET: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/nginx/nginx-target");

#[derive(Debug, Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) proxy: Kind,
    pub(crate) hosts: usize,
    pub(crate) beside: bool,
}

impl Setup {
    pub(crate) fn haproxy_fleet() -> Self {
        Self { proxy: Kind::Haproxy, hosts: 3, beside: false }
    }

    pub(crate) fn caddy_fleet() -> Self {
        Self { proxy: Kind::Caddy, ..Self::haproxy_fleet() }
    }

    pub(crate) fn haproxy_beside() -> Self {
        Self { proxy: Kind::Haproxy, hosts: 1, beside: true }
    }

    pub(crate) fn caddy_beside() -> Self {
        Self { proxy: Kind::Caddy, ..Self::haproxy_beside() }
    }

    pub(crate) fn nginx_beside() -> Self {
        Self { proxy: Kind::Nginx, ..Self::haproxy_beside() }
    }

    pub(crate) fn nginx_fleet() -> Self {
        Self { proxy: Kind::Nginx, ..Self::haproxy_fleet() }
    }
}

pub(crate) struct Site {
    // Declared first, because the proxy prints its log on drop, and dropping the fixture deletes
    // that log.
    pub(crate) proxy: Proxy,
    pub(crate) fixture: TestFleet,
}

impl Site {
    /// Starts a fleet and its proxy. `balancer.kind` is `"program"` for nginx, and `"check"` for
    /// the other proxies.
    pub(crate) async fn start(setup: Setup) -> Result<Self> {
        Self::start_on(TestFleet::headless(setup.hosts, "")?, setup).await
    }

    /// Like [`Self::start`], with a fixture that is not started yet.
    pub(crate) async fn start_on(fixture: TestFleet, setup: Setup) -> Result<Self> {
        if setup.beside {
            add_to_service(&fixture, &format!("beside = {BESIDE_PORT}"))?;
        }
        let upstreams = match setup.proxy {
            Kind::Nginx => use_nginx_target(&fixture)?,
            kind => {
                use_check(&fixture)?;
                upstreams::from_snippets(kind, &fixture).await?
            }
        };
        Self::launch(fixture, setup.proxy, &upstreams).await
    }

    /// Starts a fleet without a `balancer` setting, so the proxy has to notice a service's restart
    /// by itself.
    pub(crate) async fn without_balancer(setup: Setup) -> Result<Self> {
        let fixture = TestFleet::headless(setup.hosts, "")?;
        let upstreams = upstreams::with_service_port_checks(setup.proxy, &fixture);
        Self::launch(fixture, setup.proxy, &upstreams).await
    }

    async fn launch(fixture: TestFleet, kind: Kind, upstreams: &str) -> Result<Self> {
        let proxy =
            Proxy::start(kind, &proxy_dir(&fixture), proxy_address(&fixture, 1)?, upstreams)
                .await?;
        let mut site = Self { proxy, fixture };
        site.fixture.fleet.start_all()?;
        site.fixture.fleet.wait_until_formed().await?;
        site.roll_out("first").await?;
        let address = site.proxy.address;
        let is_served = async || {
            query_release_at(address.ip(), address.port())
                .await
                .ok()
                .filter(|it| it.contains("dir-"))
        };
        poll_until("the proxy reaches the service", is_served).await?;
        Ok(site)
    }

    pub(crate) fn traffic(&self) -> Traffic {
        Traffic::start(self.proxy.address)
    }

    pub(crate) async fn push(&self, name: &str, bad: Option<Defect>) -> Result<RolloutWatcher> {
        // A release that stays unhealthy takes this long to fail.
        let healthy_deadline_ms = Some(if bad.is_some() { 6_000 } else { 30_000 });
        let policy = v1::Policy { healthy_deadline_ms, ..policy() };
        let push = self
            .fixture
            .push(&self.fixture.release(&abrupt_exit_recipe(name, bad))?, policy)
            .await?;
        Ok(self.fixture.watch(&push))
    }

    pub(crate) async fn roll_out(&self, name: &str) -> Result<()> {
        assert_exit_code(self.push(name, None).await?, 0).await
    }

    /// Pushes a release that accepts requests but never passes its probe.
    pub(crate) async fn push_unhealthy(&self, name: &str) -> Result<()> {
        assert_exit_code(self.push(name, Some(Defect::Health)).await?, 1).await
    }
}

pub(crate) async fn assert_exit_code(mut rollout: RolloutWatcher, code: u32) -> Result<()> {
    let ended = rollout.wait_for_end().await?;
    ensure!(
        ended.exit_code == code,
        "expected exit code {code}: {ended:#?}\n{}",
        rollout.event_log()
    );
    Ok(())
}

/// A release that dies at once on SIGTERM.
pub(crate) fn abrupt_exit_recipe(name: &str, bad: Option<Defect>) -> Recipe {
    Recipe {
        bad,
        migrates: false,
        prelude: "export DEMO_DIE_ON_TERM=1".to_owned(),
        ..Recipe::good(name)
    }
}

/// An address for a proxy in the fixture's loopback network. `number` is the last octet; hosts use
/// 11 and above.
pub(crate) fn proxy_address(fixture: &TestFleet, number: u8) -> Result<SocketAddr> {
    let IpAddr::V4(host) = fixture.fleet.agents[0].address.ip() else {
        anyhow::bail!("a test fleet uses IPv4")
    };
    let [first, second, third, _] = host.octets();
    Ok((Ipv4Addr::new(first, second, third, number), PROXY_PORT).into())
}

/// Copies our programs into `folder` as new files, as a package manager does.
pub(crate) fn install_programs(folder: &Path) -> Result<()> {
    let Programs { agent, cli, .. } = Programs::find()?;
    install(&[&agent, &agent.with_file_name("deployinatord-keeper"), &cli], folder)
}

pub(crate) fn install(programs: &[&Path], folder: &Path) -> Result<()> {
    let status = Command::new("install")
        .arg("-Dt")
        .arg(folder)
        .args(programs)
        .status()
        .context("run install")?;
    ensure!(status.success(), "install exited with {status}");
    Ok(())
}

fn proxy_dir(fixture: &TestFleet) -> PathBuf {
    fixture.dir().join("proxy")
}

fn use_check(fixture: &TestFleet) -> Result<()> {
    let settings = format!(
        "port = {CHECK_PORT}, interval = \"{INTERVAL_MS}ms\", fall = 2, rise = 2, drain = \"3s\""
    );
    add_to_service(fixture, &format!("balancer = {{ kind = \"check\", {settings} }}"))
}

/// Makes `nginx-target` the balancer program of the fixture's only host. Returns the body of
/// nginx's `upstream` block.
fn use_nginx_target(fixture: &TestFleet) -> Result<String> {
    let dir = proxy_dir(fixture);
    let servers = dir.join("web.servers");
    let pid = dir.join("nginx.pid");
    let configuration = Proxy::configuration_in(&dir);
    fs::create_dir_all(&dir)?;
    let ip = fixture.fleet.agents[0].address.ip();
    fs::write(&servers, format!("server {ip}:{SERVICE_PORT} max_fails=0 down;\n"))?;
    let command = serde_json::json!([NGINX_TARGET, servers, pid, "nginx", "-c", configuration]);
    add_to_service(
        fixture,
        &format!("balancer = {{ kind = \"program\", command = {command}, timeout = \"20s\" }}"),
    )?;
    Ok(format!("include {};", servers.display()))
}

fn add_to_service(fixture: &TestFleet, line: &str) -> Result<()> {
    const HEADER: &str = "[service.web]\n";
    for agent in &fixture.fleet.agents {
        let text = fs::read_to_string(&agent.config)?;
        fs::write(&agent.config, text.replace(HEADER, &format!("{HEADER}{line}\n")))?;
    }
    Ok(())
}
