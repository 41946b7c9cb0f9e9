//! The tools that are compared, each with a fleet of its own.

use std::{
    fmt::Write as _,
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Stdio,
    time::Duration,
};

use anyhow::{Result, ensure};
use demo::fleet::{SERVICE, SERVICE_PORT, Shape};
use localbalancer::TargetState;
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

use crate::{
    Run,
    stage::{Stage, policy},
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

pub(super) struct Peer {
    pub(super) tool: Tool,
    pub(super) stage: Stage,
    /// How long a fleet has to mend itself.
    pub(super) patience: Duration,
}

/// What Ansible calls itself, where it is installed.
pub(super) fn ansible() -> Option<String> {
    let ran = std::process::Command::new("ansible-playbook")
        .arg("--version")
        .env("LC_ALL", "C.UTF-8")
        .output()
        .ok()?;
    String::from_utf8_lossy(&ran.stdout).lines().next().map(str::to_owned)
}

impl Peer {
    /// A fleet with a first release in service.
    pub(super) async fn serving(run: &Run, tool: Tool, hosts: usize) -> Result<Self> {
        let stage = Stage::unstarted(&run.dir, Shape { hosts, ..Shape::default() }).await?;
        let mut peer = Self { tool, stage, patience: Duration::from_secs(if run.quick { 1 } else { 10 }) };
        let first = peer.stage.release("first", super::SERVICE)?;
        if tool == Tool::Deployinator {
            peer.stage.form().await?;
            peer.stage.roll(0, &first, &policy(1, super::SOAK)).await?;
        } else {
            peer.install(&first)?;
            let ran = peer.command_of(Tool::Script, &first).output().await?;
            ensure!(ran.status.success(), "the script, which needs bash and curl, failed: {ran:?}");
        }
        Ok(peer)
    }

    /// Writes the scripts, their lists of hosts, and a folder for each host.
    fn install(&self, release: &str) -> Result<()> {
        let dir = self.stage.dir();
        for (name, text) in FILES {
            fs::write(dir.join(name), text)?;
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755))?;
        }
        let mut hosts = String::new();
        let mut inventory = "[web]\n".to_owned();
        for agent in &self.stage.fleet.agents {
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

    /// What rolls a release out, in a process group of its own.
    pub(super) fn command(&self, release: &str) -> Command {
        self.command_of(self.tool, release)
    }

    fn command_of(&self, tool: Tool, release: &str) -> Command {
        let dir = self.stage.dir();
        let (mut command, words) = match tool {
            Tool::Deployinator => {
                (self.stage.fleet.cli().into(), vec!["push", release, "--service", SERVICE, "--wait"])
            }
            Tool::Script => (Command::new("bash"), vec!["rollout.sh", release, "hosts"]),
            Tool::Ansible => (Command::new("ansible-playbook"), vec!["-i", "inventory", "rollout.yml"]),
        };
        command.args(words).current_dir(dir).env("HOME", dir).env("LC_ALL", "C.UTF-8").env("no_proxy", "*");
        command.env("BALANCER", format!("{}/groups/{SERVICE}", self.stage.balancer.admin_url()));
        command.env("RELEASE", release).env("CTL", dir.join("ctl"));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        command
    }

    /// Hosts that are not in service.
    pub(super) fn out(&self) -> usize {
        let targets = self.stage.balancer.targets(SERVICE);
        self.stage.fleet.agents.len()
            - targets.iter().filter(|target| target.state == TargetState::InService).count()
    }

    /// The same after a while; none as soon as all are back.
    pub(super) async fn out_after(&self, patience: Duration) -> usize {
        let began = Instant::now();
        while self.out() > 0 && began.elapsed() < patience {
            sleep(Duration::from_millis(20)).await;
        }
        self.out()
    }
}
