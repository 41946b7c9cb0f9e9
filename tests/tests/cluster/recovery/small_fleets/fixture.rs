//! A fleet whose service has a secret, a migration and a persistent file. The fixture also acts as
//! an operator who follows hints: the commands that `status` and the agents' error messages
//! suggest.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};
use demo::releases::Recipe;
use tests::{
    TestFleet, cluster_show, poll_until, run_cli, run_ok, service_pid, wait_for_output, web,
};

pub(crate) struct Site {
    pub(crate) fixture: TestFleet,
    /// The number of releases so far.
    releases: usize,
    pub(crate) password: String,
    powered_on: BTreeSet<usize>,
    /// The processes that no recovery may stop, by host.
    pids: BTreeMap<usize, u32>,
}

impl Site {
    pub(crate) async fn start(hosts: usize) -> Result<Self> {
        Self::from_fleet(TestFleet::formed(hosts).await?).await
    }

    pub(crate) async fn from_fleet(fixture: TestFleet) -> Result<Self> {
        wait_for_output(&fixture, "secrets list", "web has no secrets").await?;
        fixture.set_policy("max_unavailable = 2").await?;
        let powered_on = (0..fixture.fleet.agents.len()).collect();
        let mut site = Self {
            fixture,
            releases: 0,
            password: "first-value".into(),
            powered_on,
            pids: BTreeMap::new(),
        };
        site.import("PASSWORD=first-value", "--wait").await?;
        site.deploy().await?;
        for pid in site.pids.values() {
            fs::write(format!("/proc/{pid}/cwd/storage/upload"), "")?;
        }
        site.follow_hints().await?;
        Ok(site)
    }

    fn agents(&self) -> Vec<usize> {
        self.powered_on.iter().copied().collect()
    }

    pub(crate) async fn run(&self, command: &str) -> Result<String> {
        eprintln!("$ {command}");
        run_ok(&self.fixture, &self.agents(), command).await
    }

    pub(super) async fn import(&self, variables: &str, option: &str) -> Result<()> {
        let file = self.fixture.dir().join("input.env");
        fs::write(&file, variables)?;
        self.run(&format!("secrets import {} {option}", file.display())).await.map(drop)
    }

    pub(crate) async fn rotate_secret(&mut self) -> Result<()> {
        self.password = format!("value-{}", self.pids.values().sum::<u32>());
        self.import(&format!("PASSWORD={}", self.password), "--wait").await?;
        self.record_processes().await
    }

    pub(crate) async fn deploy(&mut self) -> Result<()> {
        self.releases += 1;
        let prelude = "echo listening; test -n \"$PASSWORD\" || exit 3".into();
        let source = self
            .fixture
            .release(&Recipe { prelude, ..Recipe::good(&format!("v{}", self.releases)) })?;
        let manifest = "version = 1\n[service.web]\npersistent = [\"storage\"]\n";
        fs::write(Path::new(&source).join("deployinator.toml"), manifest)?;
        self.run(&format!("push {source} --wait")).await?;
        self.record_processes().await
    }

    /// Records the service's pid on each running host, and waits until each has saved the last
    /// rollout to disk.
    pub(crate) async fn record_processes(&mut self) -> Result<()> {
        for host in self.agents() {
            let agent = &self.fixture.fleet.agents[host];
            self.pids.insert(host, service_pid(agent)?);
        }
        self.wait_for_checkpoints(|summary| summary["targets"] == serde_json::json!([])).await
    }

    pub(super) async fn wait_for_checkpoints(
        &self,
        is_saved: impl Fn(&serde_json::Value) -> bool,
    ) -> Result<()> {
        for host in self.agents() {
            let read = async || {
                let file = fs::read(self.state_dir(host).join("checkpoints.json")).ok()?;
                let saved: serde_json::Value = serde_json::from_slice(&file).ok()?;
                is_saved(&saved["services"]["web"]["summary"]).then_some(())
            };
            poll_until("the host saves its checkpoint", read).await?;
        }
        Ok(())
    }

    pub(crate) fn state_dir(&self, host: usize) -> PathBuf {
        self.fixture.fleet.agents[host].state.clone()
    }

    pub(crate) fn power_off(&mut self, host: usize) -> Result<()> {
        eprintln!("power off h{}", host + 1);
        self.powered_on.remove(&host);
        self.pids.remove(&host);
        self.fixture.power_off(host)
    }

    pub(crate) async fn reboot(&mut self, host: usize) -> Result<()> {
        self.pids.remove(&host);
        crate::services::reboots::shutdown::shut_down(&mut self.fixture, host).await?;
        self.power_on(host)
    }

    pub(crate) fn power_on(&mut self, host: usize) -> Result<()> {
        eprintln!("power on h{}", host + 1);
        self.powered_on.insert(host);
        self.fixture.fleet.start(host)
    }

    pub(crate) fn damage_logs(&mut self, hosts: &[usize]) -> Result<()> {
        for &host in hosts {
            eprintln!("damage the log of h{}", host + 1);
            self.fixture.fleet.kill(host)?;
            for entry in fs::read_dir(self.state_dir(host).join("raft"))? {
                let path = entry?.path();
                fs::write(if path.is_dir() { path.join("raft.redb") } else { path }, "damaged")?;
            }
        }
        hosts.iter().try_for_each(|host| self.fixture.fleet.start(*host))
    }

    /// Runs the suggested commands until the fleet is healthy, and checks that nothing was stopped
    /// or lost.
    pub(crate) async fn follow_hints(&mut self) -> Result<()> {
        let mut problem = String::new();
        let is_healthy = async || {
            self.follow_next_hint().await.map_err(|error| problem = format!("{error:#}")).ok()
        };
        let waited = poll_until("the hints lead to a healthy fleet", is_healthy).await;
        waited.context(problem)?;
        for host in self.agents() {
            let pid = service_pid(&self.fixture.fleet.agents[host])?;
            ensure!(
                *self.pids.entry(host).or_insert(pid) == pid,
                "the service of host {host} was restarted"
            );
            ensure!(
                self.variable(host, "PASSWORD")?.as_ref() == Some(&self.password),
                "host {host} has the wrong secret"
            );
            ensure!(
                self.stored_values(host)?.contains(&self.password),
                "host {host} has deleted the secret"
            );
            ensure!(
                fs::exists(format!("/proc/{pid}/cwd/storage/upload"))?,
                "host {host} has lost its file"
            );
        }
        for release in 1..=self.releases {
            ensure!(
                self.fixture.migration_count(&format!("v{release}")) == 1,
                "v{release} did not migrate once"
            );
        }
        Ok(())
    }

    pub(super) fn variable(&self, host: usize, name: &str) -> Result<Option<String>> {
        let variables = fs::read_to_string(format!(
            "/proc/{}/environ",
            service_pid(&self.fixture.fleet.agents[host])?
        ))?;
        Ok(variables
            .split('\0')
            .find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.to_owned())))
    }

    pub(crate) fn stored_values(&self, host: usize) -> Result<String> {
        Ok(fs::read_to_string(self.state_dir(host).join("services/web/secrets/values.json"))?)
    }

    /// Runs the next suggested command, if any. Returns `Ok` only if the fleet is healthy and
    /// `status` suggests no fix.
    async fn follow_next_hint(&mut self) -> Result<()> {
        for host in self.agents() {
            if self.fixture.fleet.take_exit_status(host).is_some() {
                self.follow_agent_hint(host)?;
            }
        }
        // Require an answer from every agent first, because the first hint is always to start the
        // agents.
        for host in self.agents() {
            cluster_show(&self.fixture, host).await?;
        }
        let (code, status_output) =
            run_cli(&self.fixture, &self.agents(), "status --check").await?;
        for line in status_output.lines() {
            // Skip hints that need a backup, which this operator lacks, and read-only commands.
            let is_action = |it: &&str| {
                !it.contains("--from") && !it.starts_with("logs") && !it.contains(" show")
            };
            let Some(command) = hint(line, "deployinator").filter(is_action) else { continue };
            let hosts = line.split(": ").nth(1).unwrap_or_default().replace(',', "");
            self.follow_hint(command.replace("HOST", &hosts)).await?;
            bail!("{status_output}");
        }
        ensure!(code == 0, "{status_output}");
        self.check_settled().await.context(status_output)
    }

    async fn follow_hint(&self, mut command: String) -> Result<()> {
        if command.ends_with("--dry-run") {
            let (_, preview) = run_cli(&self.fixture, &self.agents(), &command).await?;
            command = command.replace(
                " --dry-run",
                if preview.contains("add --adopt") { " --adopt" } else { "" },
            );
        }
        self.run(&command.replace("--reason WHY", "--reason lost --yes")).await.map(drop)
    }

    fn follow_agent_hint(&mut self, host: usize) -> Result<()> {
        let log = fs::read_to_string(&self.fixture.fleet.agents[host].log)?;
        let last = log.lines().last().unwrap_or_default();
        let command = hint(last, "deployinatord")
            .unwrap_or_else(|| panic!("the agent has exited without a hint: {log}"));
        eprintln!("h{}$ {command}", host + 1);
        let output =
            Command::new(self.fixture.agent_program()).args(command.split(' ')).output()?;
        assert!(output.status.success(), "{output:?}");
        self.fixture.fleet.start(host)
    }

    /// Fails unless the service's hosts are exactly the running hosts, each serves the completed
    /// release, and all have joined the current cluster.
    async fn check_settled(&self) -> Result<()> {
        let first = self.agents()[0];
        let cluster = cluster_show(&self.fixture, first).await?;
        ensure!(!cluster.stale, "there is no leader");
        let status = self.fixture.fleet.status_of(first).await?;
        let service = web(&status).context("web is not declared")?;
        ensure!(
            service.hosts.len() == self.powered_on.len() && service.active.is_none(),
            "the hosts differ"
        );
        for host in &service.hosts {
            let number = self.fixture.number(&host.host)?;
            ensure!(
                host.current == service.completed && host.change.is_none(),
                "{} is changing",
                host.host
            );
            ensure!(
                host.pid == Some(service_pid(&self.fixture.fleet.agents[number])?),
                "{} has not reported",
                host.host
            );
            ensure!(
                host.availability() == api::v1::Availability::In,
                "{} is out of service",
                host.host
            );
            let saved = fs::read_to_string(self.state_dir(number).join("checkpoints.json"))?;
            ensure!(saved.contains(&cluster.cluster), "{} is in another cluster", host.host);
        }
        let members = cluster.voters.iter().chain(&cluster.learners);
        ensure!(
            members.clone().count() == self.powered_on.len().min(3),
            "the members are changing"
        );
        for member in members {
            let identity = fs::read_to_string(
                self.state_dir(self.fixture.number(&member.host)?).join("identity.json"),
            )?;
            let (_, state_id) = member.node.rsplit_once('.').context("missing node id")?;
            ensure!(
                identity.replace('-', "").contains(state_id),
                "{} has not enrolled again",
                member.host
            );
        }
        Ok(())
    }
}

/// Finds the first `program` command in backticks in `line`, and returns its arguments.
fn hint<'a>(line: &'a str, program: &str) -> Option<&'a str> {
    line.split('`')
        .skip(1)
        .step_by(2)
        .find_map(|quoted| quoted.strip_prefix(program)?.strip_prefix(' '))
}
