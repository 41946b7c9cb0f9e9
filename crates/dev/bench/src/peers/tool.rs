//! The tools that are compared, each with a fleet of its own.

use std::{
    fmt::Write as _,
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Stdio,
    time::Duration,
};

use anyhow::{Result, ensure};
use demo::fleet::{FleetOptions, SERVICE, SERVICE_PORT};
use localbalancer::TargetState;
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

use crate::{
    Run,
    fixture::{Fixture, policy},
};

const FILES: [(&str, &str); 3] = [
    ("ctl", include_str!("ctl")),
    ("rollout.sh", include_str!("rollout.sh")),
    ("rollout.yml", include_str!("rollout.yml")),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tool {
    Deployinator,
    Script,
    Ansible,
}

/// One of the compared tools, and the fleet that it deploys to.
pub(super) struct Peer {
    pub(super) tool: Tool,
    pub(super) fixture: Fixture,
    /// How long to wait for the fleet to recover by itself.
    pub(super) recovery_timeout: Duration,
}

/// Ansible's version, if it is installed.
pub(super) fn ansible_version() -> Option<String> {
    let output = std::process::Command::new("ansible-playbook")
        .arg("--version")
        .env("LC_ALL", "C.UTF-8")
        .output()
        .ok()?;
    String::from_utf8_lossy(&output.stdout).lines().next().map(str::to_owned)
}

impl Peer {
    /// A fleet with a first release in service.
    pub(super) async fn start(run: &Run, tool: Tool, hosts: usize) -> Result<Self> {
        let fixture =
            Fixture::unstarted(&run.dir, FleetOptions { hosts, ..FleetOptions::default() }).await?;
        let mut peer = Self {
            tool,
            fixture,
            recovery_timeout: Duration::from_secs(if run.quick { 1 } else { 10 }),
        };
        let first = peer.fixture.release("first", super::SERVICE)?;
        if tool == Tool::Deployinator {
            peer.fixture.start_cluster().await?;
            peer.fixture.roll_out(0, &first, &policy(1, super::SOAK)).await?;
        } else {
            peer.install(&first)?;
            let output = peer.command_of(Tool::Script, &first).output().await?;
            ensure!(
                output.status.success(),
                "the script, which needs bash and curl, failed: {output:?}"
            );
        }
        Ok(peer)
    }

    /// Writes the scripts, their lists of hosts, and a folder for each host.
    fn install(&self, release: &str) -> Result<()> {
        let dir = self.fixture.dir();
        for (name, text) in FILES {
            fs::write(dir.join(name), text)?;
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755))?;
        }
        let mut hosts = String::new();
        let mut inventory = "[web]\n".to_owned();
        for agent in &self.fixture.fleet.agents {
            let host = &agent.host;
            let ip = agent.address.ip();
            let unit = dir.join(&agent.host);
            fs::create_dir(&unit)?;
            fs::write(
                unit.join("env"),
                format!("PORT={SERVICE_PORT}\nDEMO_BIND={ip}\nDEPLOYINATOR_HOST={host}\n"),
            )?;
            symlink(release, unit.join("current"))?;
            writeln!(hosts, "{host} {ip}:{SERVICE_PORT} {}", unit.display())?;
            writeln!(inventory, "{host} ip={ip} port={SERVICE_PORT} dir='{}'", unit.display())?;
        }
        fs::write(dir.join("hosts"), hosts)?;
        Ok(fs::write(dir.join("inventory"), inventory)?)
    }

    /// The command that rolls out a release, in its own process group.
    pub(super) fn command(&self, release: &str) -> Command {
        self.command_of(self.tool, release)
    }

    fn command_of(&self, tool: Tool, release: &str) -> Command {
        let dir = self.fixture.dir();
        let (mut command, arguments) = match tool {
            Tool::Deployinator => (
                self.fixture.fleet.cli().into(),
                vec!["push", release, "--service", SERVICE, "--wait"],
            ),
            Tool::Script => (Command::new("bash"), vec!["rollout.sh", release, "hosts"]),
            Tool::Ansible => {
                (Command::new("ansible-playbook"), vec!["-i", "inventory", "rollout.yml"])
            }
        };
        command
            .args(arguments)
            .current_dir(dir)
            .env("HOME", dir)
            .env("LC_ALL", "C.UTF-8")
            .env("no_proxy", "*");
        command.env("BALANCER", format!("{}/groups/{SERVICE}", self.fixture.balancer.admin_url()));
        command.env("RELEASE", release).env("CTL", dir.join("ctl"));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        command
    }

    /// The number of hosts out of service.
    pub(super) fn hosts_out(&self) -> usize {
        let targets = self.fixture.balancer.targets(SERVICE);
        self.fixture.fleet.agents.len()
            - targets.iter().filter(|target| target.state == TargetState::InService).count()
    }

    /// Waits for all hosts to return to service. Returns how many are still out at the timeout.
    pub(super) async fn hosts_out_after(&self, recovery_timeout: Duration) -> usize {
        let began = Instant::now();
        while self.hosts_out() > 0 && began.elapsed() < recovery_timeout {
            sleep(Duration::from_millis(20)).await;
        }
        self.hosts_out()
    }
}
