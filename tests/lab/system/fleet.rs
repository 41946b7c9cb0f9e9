//! Installs and starts a fleet, and checks its state.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use demo::{failure::panics, releases::Recipe};
use model::system::trial::Stage;
use serde_json::Value;
use tokio::{
    process::Child,
    time::{Instant, sleep},
};

use super::{
    Definition, Host,
    balancer::{self, Traffic},
    user::User,
};
use crate::{
    builder::NIX_CONFIG,
    fleet::{AGENT_PORT, WAIT_TIMEOUT},
    net::{self, Net},
};

const CONSOLE_LINES_SHOWN: usize = 80;
/// Makes the service log the system that it starts on, and fail if that system has
/// `/etc/breaks-web`.
const SERVICE_PRELUDE: &str =
    "readlink /run/current-system >>/var/log/lab-starts\n[ ! -e /etc/breaks-web ] || exit 1";

pub(crate) struct Fleet {
    pub(crate) hosts: Vec<Host>,
    pub(crate) user: User,
    /// The system that hosts are installed with. Change it before [`Self::start`].
    pub(crate) base: Definition,
    size: u8,
    net: Net,
    _haproxy: Child,
    disk_dir: tempfile::TempDir,
}

/// Runs a scenario with a fleet that is not started yet. Shows the hosts' consoles if it fails.
pub(crate) async fn run_scenario(
    size: u8,
    scenario: impl AsyncFnOnce(&mut Fleet) -> Result<()>,
) -> Result<()> {
    // This comes first, because `Net::new` refuses to run outside the scenario's namespaces.
    let net = Net::new()?;
    let user = User::new(size).await?;
    let cache = &user.cache.url;
    let key = &user.builder.public_key;
    let nix_conf = format!("{NIX_CONFIG}substituters = {cache}\ntrusted-public-keys = {key}\n");
    let base = Definition::debian(size, &user.ssh_key()?)?.nixos(&nix_conf)?;
    let disk_dir = tempfile::Builder::new().prefix("deployinator-lab-").tempdir()?;
    let mut fleet =
        Fleet { hosts: Vec::new(), user, base, size, net, _haproxy: balancer::start()?, disk_dir };
    let outcome = scenario(&mut fleet).await;
    for host in &fleet.hosts {
        if outcome.is_err() {
            let console = String::from_utf8_lossy(&fs::read(host.console())?).into_owned();
            let lines: Vec<&str> = console.lines().collect();
            let tail = lines[lines.len().saturating_sub(CONSOLE_LINES_SHOWN)..].join("\n");
            eprintln!("--- {}\n{tail}\n{:?}", host.name, host.trial());
        }
        let panics = panics(&host.console(), &host.root.join("var/lib/deployinator"));
        ensure!(panics.is_empty(), "{}", panics.join("\n"));
    }
    outcome
}

impl Fleet {
    /// Starts the missing hosts with [`Self::base`], and releases the service. Returns that
    /// system's path.
    pub(crate) async fn start(&mut self) -> Result<String> {
        let image = self.user.build("image", &self.base)?;
        while self.hosts.len() < self.size.into() {
            self.launch(&image).await?;
        }
        self.first_release().await?;
        Ok(image)
    }

    pub(crate) async fn start_debian(&mut self) -> Result<()> {
        self.base = Definition::debian(self.size, &self.user.ssh_key()?)?;
        for _ in 0..self.size {
            let mut host = self.create_host().await?;
            self.base.write(&host.root)?;
            for program in ["deployinatord", "deployinatord-keeper"] {
                fs::copy(
                    self.user.programs.join(program),
                    host.root.join("usr/local/bin").join(program),
                )?;
            }
            host.power_on()?;
            self.hosts.push(host);
        }
        self.first_release().await
    }

    /// Installs this system on one more host, and switches it on.
    pub(crate) async fn launch(&mut self, system: &str) -> Result<()> {
        let mut host = self.create_host().await?;
        host.install(system)?;
        host.power_on()?;
        self.hosts.push(host);
        Ok(())
    }

    /// Creates a host with its name, address and certificate. These are not part of any system
    /// release.
    async fn create_host(&self) -> Result<Host> {
        let number = u8::try_from(self.hosts.len() + 1)?;
        let host = Host::new(&self.net, number, self.disk_dir.path(), &self.user.programs)?;
        let name = &host.name;
        let etc = host.root.join("etc/deployinator");
        self.user
            .output(&format!("deployinator ca host {name}; mv {name} {}/tls", etc.display()))
            .await?;
        let identity = format!(
            "[agent]\nhost = \"{name}\"\nlisten = \"{}:{AGENT_PORT}\"\n",
            net::address(number)
        );
        fs::write(etc.join("20-host.toml"), identity)?;
        Ok(host)
    }

    async fn first_release(&self) -> Result<()> {
        self.wait_for_output("cluster show", &format!("{} voter", self.size)).await?;
        for host in &self.hosts {
            self.wait_for_output("system status --output json", &format!("\"{}\"", host.name))
                .await?;
        }
        self.set_policy("web", "soak = \"0s\"\ncanary = 9\nmax_unavailable = 9").await?;
        self.release_service("web-1").await?;
        self.set_policy("web", "soak = \"0s\"\ncanary = 1\nmax_unavailable = 1").await?;
        self.set_policy("@system", "soak = \"1s\"").await
    }

    pub(crate) async fn set_policy(&self, service: &str, policy: &str) -> Result<()> {
        self.user.write("policy.toml", policy)?;
        self.user
            .output(&format!("deployinator policy set policy.toml --service {service}"))
            .await
            .map(drop)
    }

    pub(crate) async fn release_service(&self, name: &str) -> Result<()> {
        let recipe =
            Recipe { migrates: false, prelude: SERVICE_PRELUDE.to_owned(), ..Recipe::good(name) };
        let path = self.user.builder.build(&recipe)?;
        let release = if self.base.settings["store"]["kind"] == "nix" {
            format!("{path} --nix-key nix.secret")
        } else {
            self.user.output(&format!("cp -r {path} {name}")).await?;
            format!("./{name}")
        };
        // Without --service: the system must not count as a second service.
        self.user.cli(&format!("push {release} --wait"), 0).await.map(drop)
    }

    /// A copy of [`Self::base`].
    pub(crate) fn system(&self) -> Definition {
        self.base.clone()
    }

    pub(crate) fn start_traffic(&self) -> Traffic {
        Traffic::start()
    }

    /// Pushes a system, waits for this exit code, and returns the output.
    pub(crate) async fn push(&self, path: &str, code: i32) -> Result<String> {
        self.user.cli(&format!("system push {path} --wait"), code).await
    }

    /// Aborts the halted rollout, and waits for its end.
    pub(crate) async fn abort(&self) -> Result<()> {
        self.user.cli("system abort --reason test", 0).await?;
        self.user.cli("system watch", 1).await.map(drop)
    }

    /// Checks that all hosts run and boot this system, and serve.
    pub(crate) async fn assert_running(&self, system: &str) -> Result<()> {
        self.hosts.iter().try_for_each(|host| host.assert_current_and_default(system))?;
        self.wait_until_serving().await
    }

    /// Waits until the fleet reports all hosts in service.
    pub(crate) async fn wait_until_serving(&self) -> Result<()> {
        wait("all hosts are in service", async || {
            let status = self.user.output("deployinator status web --output json").await?;
            let status: Value = serde_json::from_str(&status)?;
            let hosts = status["services"][0]["hosts"].as_array().context("missing hosts")?;
            let serving =
                hosts.iter().filter(|it| it["availability"] == "in" && it["change"].is_null());
            ensure!(serving.count() == self.hosts.len(), "{status}");
            self.service_pids().map(drop)
        })
        .await
    }

    /// Repeats a command until its output contains `part`.
    pub(crate) async fn wait_for_output(&self, arguments: &str, part: &str) -> Result<()> {
        let command = format!("deployinator {arguments}");
        wait(&command, async || assert_contains(&self.user.output(&command).await?, &[part])).await
    }

    /// Waits for a host whose trial of this system is at this stage, and returns its index.
    pub(crate) async fn wait_for_stage(&self, system: &str, stage: Stage) -> Result<usize> {
        let is_at_stage =
            |host: &Host| host.trial().is_some_and(|it| it.plan.new == system && it.stage == stage);
        wait(&format!("a trial is at {stage:?}"), async || {
            self.hosts.iter().position(is_at_stage).context("no host is at that stage")
        })
        .await
    }

    /// The only host that has tried this system.
    pub(crate) fn canary(&self, system: &str) -> Result<&Host> {
        let hosts: Vec<&Host> = self.hosts.iter().filter(|host| host.has_tried(system)).collect();
        ensure!(hosts.len() == 1, "{} hosts have tried {system}", hosts.len());
        Ok(hosts[0])
    }

    pub(crate) fn service_pids(&self) -> Result<Vec<String>> {
        self.hosts.iter().map(Host::service_pid).collect()
    }

    pub(crate) fn boot_counts(&self) -> Vec<usize> {
        self.hosts.iter().map(Host::boot_count).collect()
    }

    pub(crate) async fn events(&self, service: &str) -> Result<Vec<Value>> {
        let lines =
            self.user.output(&format!("deployinator events {service} --output json")).await?;
        lines.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }
}

/// Repeats `attempt` until it succeeds.
pub(crate) async fn wait<T>(description: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(300)).await,
            result => {
                return result
                    .with_context(|| format!("waited {WAIT_TIMEOUT:?} for: {description}"));
            }
        }
    }
}

pub(crate) fn assert_contains(text: &str, parts: &[&str]) -> Result<()> {
    ensure!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in: {text}");
    Ok(())
}
