//! Runs agents with TLS, one in each host's network namespace. The benchmark process cannot reach
//! that network, so it runs the CLI there and reads the agents' log files.

use std::{
    ffi::OsStr,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    process::Stdio,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, bail, ensure};
use demo::{
    fleet::{Agent, Fleet, FleetOptions, SERVICE},
    programs::Programs,
    reaper,
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::sleep,
};

use super::{
    network::{CLIENT_ADDRESS, Network},
    process::{output, wait_until},
    scratch_dir,
};
use crate::{Run, agentlog};

/// Messages to look for in the agents' logs.
pub(super) const RECEIVED: &str = "received a release from other hosts";
pub(super) const ELECTED: &str = "this agent leads";
pub(super) const INTERRUPTED: &str = "a transfer from another host was interrupted";
/// The start of the report that an agent logs when it has staged a release.
pub(super) const STAGED: &str = "Staged {";

/// The delay before measuring, because a new cluster is still adding voters after all hosts have
/// enrolled.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A running fleet on a [`Network`]. Dropping it kills its processes and removes its files.
pub(super) struct Cluster<'a> {
    pub(super) fleet: Fleet,
    network: &'a Network,
    dir: TempDir,
}

impl<'a> Cluster<'a> {
    pub(super) async fn start(run: &Run, network: &'a Network) -> Result<Self> {
        // Allow only uploads and HTTP. The hosts share the client's file system, and would
        // otherwise read the release in place.
        Self::start_with(
            run,
            network,
            format!("sources = [\"upload\", \"http://{CLIENT_ADDRESS}/\"]\n"),
        )
        .await
    }

    /// Starts the agents, with the TOML lines in `service` added to the service's configuration.
    pub(super) async fn start_with(
        run: &Run,
        network: &'a Network,
        service: String,
    ) -> Result<Self> {
        let options = FleetOptions {
            hosts: network.hosts.len(),
            base_address: Some(CLIENT_ADDRESS),
            unprobed: true,
            agent: "log = \"info,host::driver=debug\"\nlog_format = \"json\"\n".into(),
            service,
            ..FleetOptions::default()
        };
        let dir = scratch_dir(run)?;
        // The service may run as another user, who needs access to this directory.
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
        let mut cluster =
            Self { fleet: Fleet::new(dir.path(), &options, Programs::find()?)?, network, dir };
        for (agent, host) in cluster.fleet.agents.iter_mut().zip(&network.hosts) {
            agent.wrapper = host.prefix().into();
            // A proxy of this machine is not reachable from the namespace.
            agent
                .environment
                .extend(["NO_PROXY", "no_proxy"].map(|name| (name.into(), "*".into())));
        }
        cluster.fleet.start_all()?;
        wait_until("every host has enrolled", async || cluster.has_formed().await).await?;
        if !run.quick {
            sleep(SETTLE_TIME).await;
        }
        Ok(cluster)
    }

    async fn has_formed(&mut self) -> Result<bool> {
        if let Some((host, status)) = self.fleet.first_exited() {
            bail!("the agent of {host} exited: {status}\n{}", self.fleet.log_tail(&host));
        }
        let Ok(status) = output(self.cli("status").args(["--output", "json"])).await else {
            return Ok(false);
        };
        let status: Value = serde_json::from_str(&status).context("parse the status")?;
        Ok(status["services"][0]["hosts"].as_array().map(Vec::len) == Some(self.fleet.agents.len()))
    }

    /// The command line, in the client's namespace.
    pub(super) fn cli(&self, subcommand: &str) -> Command {
        let cli = self.fleet.cli();
        let mut command = self.network.client.command(cli.get_program());
        command.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
            .env("TMPDIR", self.dir.path())
            .args(subcommand.split(' '))
            .args(["--service", SERVICE]);
        command
    }

    /// Pushes a release. Returns the time at which the upload finished, or `None` if nothing was
    /// uploaded.
    pub(super) async fn push(&self, source: impl AsRef<OsStr>) -> Result<Option<SystemTime>> {
        let mut command = self.cli("push");
        command.arg(source).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("start the push")?;
        let mut lines =
            BufReader::new(child.stdout.take().context("read the push's output")?).lines();
        let uploaded = async {
            let mut at = None;
            while let Some(line) = lines.next_line().await? {
                at = at.or(line.starts_with("uploaded ").then(SystemTime::now));
            }
            Ok(at)
        };
        let (uploaded, ended) = tokio::try_join!(uploaded, child.wait_with_output())?;
        ensure!(ended.status.success(), "push: {}", String::from_utf8_lossy(&ended.stderr));
        Ok(uploaded)
    }

    /// Waits until every agent has logged one of these texts. Unlike an API call, reading logs adds
    /// no traffic.
    pub(super) async fn wait_for_logs(&self, texts: &[&str]) -> Result<()> {
        for agent in &self.fleet.agents {
            let logged = async || {
                let log = fs::read_to_string(&agent.log)?;
                Ok(texts.iter().any(|text| log.contains(&format!("\"{text}"))))
            };
            let description = format!("{} has the release", agent.host);
            wait_until(&description, logged)
                .await
                .with_context(|| self.fleet.log_tail(&agent.host))?;
        }
        Ok(())
    }

    /// The times at which any agent logged this message or report.
    pub(super) fn logged(&self, text: &str) -> Result<Vec<SystemTime>> {
        let times = self.fleet.agents.iter().map(|agent| logged_by(agent, text));
        Ok(times.collect::<Result<Vec<_>>>()?.concat())
    }
}

/// The times at which one agent logged this message or report.
pub(super) fn logged_by(agent: &Agent, text: &str) -> Result<Vec<SystemTime>> {
    let mut lines = agentlog::read(&agent.log)?;
    lines.retain(|line| {
        line.fields.report.as_ref().unwrap_or(&line.fields.message).starts_with(text)
    });
    Ok(lines.iter().map(|line| line.at).collect())
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        reaper::kill_using_dir(self.dir.path());
    }
}
