//! A Prometheus server for one test, and `promtool`.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use demo::fleet::SERVICE_PORT;
use serde_json::{Value, json};
use tests::{TestFleet, http, poll_until};

use super::{GUIDE, RULES};

const INSTALL_HINT: &str = "`cargo verify --only monitoring` installs Prometheus";
/// A shorter replacement for the `[2m]` range that the alert rules use to keep firing through a
/// leader election.
pub(super) const ELECTION_WINDOW: &str = "[20s]";

pub(super) struct Prometheus {
    address: SocketAddr,
    process: Child,
}

impl Prometheus {
    /// Starts a server with the guide's configuration and the packaged rules, both with shorter
    /// durations.
    pub(super) async fn start(fixture: &TestFleet, targets: &[SocketAddr]) -> Result<Self> {
        let dir = fixture.dir().join("prometheus");
        fs::create_dir(&dir)?;
        let shorten = |line: &str| match line.split_once(" for: ") {
            Some((indent, _)) => format!("{indent} for: 2s\n"),
            None => line.replace("[2m]", ELECTION_WINDOW) + "\n",
        };
        fs::write(dir.join("rules.yaml"), RULES.lines().map(shorten).collect::<String>())?;
        Self::run(fixture, &dir, &configuration(targets)?, targets.len()).await
    }

    /// Starts a server that scrapes the service instead of the agents.
    pub(super) async fn start_for_service(fixture: &TestFleet) -> Result<Self> {
        let dir = fixture.dir().join("prometheus");
        fs::create_dir(&dir)?;
        let targets: Vec<_> = fixture
            .fleet
            .agents
            .iter()
            .map(|it| SocketAddr::new(it.address.ip(), SERVICE_PORT))
            .collect();
        let job = json!({ "job_name": "web", "scrape_interval": "500ms", "static_configs": [{ "targets": targets }] });
        Self::run(fixture, &dir, &json!({ "scrape_configs": [job] }).to_string(), targets.len())
            .await
    }

    /// The server's listen address. The port can be fixed, because each fixture has its own
    /// loopback addresses.
    pub(super) fn address(fixture: &TestFleet) -> SocketAddr {
        SocketAddr::new(fixture.fleet.agents[0].address.ip(), 7190)
    }

    async fn run(
        fixture: &TestFleet,
        dir: &Path,
        configuration: &str,
        targets: usize,
    ) -> Result<Self> {
        fs::write(dir.join("prometheus.yml"), configuration)?;
        let address = Self::address(fixture);
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={address}"));
        command.current_dir(dir).stdin(Stdio::null()).stderr(File::create(dir.join("log"))?);
        let server = Self { address, process: command.spawn().context(INSTALL_HINT)? };
        let scraped = server.wait_for(&format!("sum(up) == {targets}")).await;
        scraped.with_context(|| fs::read_to_string(dir.join("log")).unwrap_or_default())?;
        Ok(server)
    }

    /// The series that a query returns.
    pub(super) async fn query(&self, query: &str) -> Result<Vec<Value>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let (status, body) =
            http(self.address, &format!("GET /api/v1/query?query={encoded}")).await?;
        ensure!(status == 200, "{query}: {body}");
        let mut response: Value = serde_json::from_str(&body)?;
        Ok(serde_json::from_value(response["data"]["result"].take())?)
    }

    /// Waits until a query returns a series, and returns the first.
    pub(super) async fn wait_for(&self, query: &str) -> Result<Value> {
        let mut last = Ok(Vec::new());
        let found = poll_until(query, async || {
            last = self.query(query).await;
            last.as_ref().ok()?.first().cloned()
        });
        found.await.with_context(|| format!("the last result was {last:?}"))
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn configuration(targets: &[SocketAddr]) -> Result<String> {
    let (_, example) = GUIDE.split_once("```yaml\n").context("the guide has no configuration")?;
    let (example, _) = example.split_once("- targets:").context("the guide has no targets")?;
    // The scrape interval is also the scrape's timeout. It must exceed the 2 s that a leader
    // without a majority takes.
    let example = example.replace("/usr/share/deployinator/monitoring/", "").replace("15s", "3s");
    Ok(format!(
        "global:\n  evaluation_interval: 500ms\n{example}- targets: {}\n",
        serde_json::to_string(targets)?
    ))
}

/// Runs `promtool` in the folder `tests`.
pub(super) fn promtool(arguments: &[&str], input: impl Into<Stdio>) -> Result<()> {
    let mut command = Command::new("promtool");
    command.args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).stdin(input);
    let output = command.output().context(INSTALL_HINT)?;
    let text = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "promtool {arguments:?}: {}", String::from_utf8_lossy(&text));
    Ok(())
}
