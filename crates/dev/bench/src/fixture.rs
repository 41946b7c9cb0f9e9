//! The benchmark fixture: real agents, an in-process load balancer, and releases to push.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, ensure};
use api::v1::{self, deployinator_client::DeployinatorClient, watch_response::Item};
use demo::{
    fleet::{Fleet, FleetOptions, SERVICE},
    programs::Programs,
    reaper,
    releases::{self, Recipe},
    timeline::Mark,
    trust,
};
use localbalancer::{Change, GroupOptions, Options, Server};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(1200);

/// A fleet to measure. Dropping it kills its processes and removes its files.
pub(crate) struct Fixture {
    pub(crate) fleet: Fleet,
    pub(crate) balancer: Server,
    programs: Programs,
    dir: tempfile::TempDir,
}

/// The service's startup and shutdown delays.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Service {
    pub(crate) start: Duration,
    pub(crate) stop: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct CompletedRollout {
    /// When the push was sent.
    pub(crate) pushed: SystemTime,
    /// When the client saw the rollout end.
    pub(crate) ended: SystemTime,
    pub(crate) id: u64,
}

impl CompletedRollout {
    /// From the push to the end.
    pub(crate) fn took(&self) -> Duration {
        since(self.pushed, self.ended)
    }
}

/// The time between two instants, or zero if `to` is earlier.
pub(crate) fn since(from: SystemTime, to: SystemTime) -> Duration {
    to.duration_since(from).unwrap_or_default()
}

impl Fixture {
    /// Starts a plaintext fleet without a release, and waits until it has formed.
    pub(crate) async fn start(parent: &Path, options: FleetOptions) -> Result<Self> {
        let mut fixture =
            Self::create(parent, FleetOptions { plaintext: true, ..options }, Fleet::new).await?;
        fixture.start_cluster().await?;
        Ok(fixture)
    }

    /// Like [`Self::start`], with TLS. Comparisons with other tools and traffic counts use
    /// plaintext.
    pub(crate) async fn start_with_tls(parent: &Path, options: FleetOptions) -> Result<Self> {
        let mut fixture = Self::create(parent, options, Fleet::new).await?;
        fixture.start_cluster().await?;
        Ok(fixture)
    }

    /// An unstarted fleet whose agents reach each other only through proxies.
    pub(crate) async fn proxied(parent: &Path, options: FleetOptions) -> Result<Self> {
        Self::create(parent, FleetOptions { plaintext: true, ..options }, Fleet::proxied).await
    }

    /// A fleet that is not started.
    pub(crate) async fn unstarted(parent: &Path, options: FleetOptions) -> Result<Self> {
        Self::create(parent, FleetOptions { plaintext: true, ..options }, Fleet::new).await
    }

    /// A fleet with TLS that is not started.
    pub(crate) async fn unstarted_with_tls(parent: &Path, options: FleetOptions) -> Result<Self> {
        Self::create(parent, options, Fleet::new).await
    }

    /// Starts a fleet, and waits until it has formed.
    pub(crate) async fn start_cluster(&mut self) -> Result<()> {
        self.fleet.start_all()?;
        self.fleet.wait_until_formed().await
    }

    async fn create(
        parent: &Path,
        options: FleetOptions,
        fleet: fn(&Path, &FleetOptions, Programs) -> Result<Fleet>,
    ) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("deployinator-bench-").tempdir_in(parent);
        let dir = dir.with_context(|| format!("create a directory in {}", parent.display()))?;
        let programs = Programs::find()?;
        let groups =
            GroupOptions { health_interval: Duration::from_millis(50), ..GroupOptions::default() };
        let balancer = Server::start(Options { groups, ..Options::default() }).await;
        let balancer = balancer.context("start the balancer")?;
        let options =
            FleetOptions { balancer: (!options.unprobed).then(|| balancer.admin_url()), ..options };
        let fleet = fleet(dir.path(), &options, programs.clone())?;
        Ok(Self { fleet, balancer, programs, dir })
    }

    pub(crate) fn programs(&self) -> &Programs {
        &self.programs
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn timeline_file(&self) -> PathBuf {
        self.dir.path().join("timeline")
    }

    /// The lifecycle events that the service has recorded.
    pub(crate) fn timeline(&self) -> Result<Vec<Mark>> {
        Mark::read(&self.timeline_file()).context("read the service's timeline")
    }

    /// The target state changes that the balancer has recorded.
    pub(crate) fn target_changes(&self) -> Vec<Change> {
        self.balancer.changes(SERVICE)
    }

    /// Writes a good release that records its timeline.
    pub(crate) fn release(&self, name: &str, service: Service) -> Result<String> {
        let start_ms = u64::try_from(service.start.as_millis())?;
        let prelude = format!(
            "export DEMO_TIMELINE='{}' DEMO_STOP_MS={}",
            self.timeline_file().display(),
            service.stop.as_millis()
        );
        self.write(&Recipe { start_ms, prelude, ..Recipe::good(name) })
    }

    /// Writes a release from a recipe.
    pub(crate) fn write(&self, recipe: &Recipe) -> Result<String> {
        let dir = self.dir.path().join("pushed");
        let migration_log = self.dir.path().join("migrations");
        let path = releases::write(&dir, recipe, &self.programs.service, &migration_log)
            .context("write a release")?;
        Ok(path.display().to_string())
    }

    /// Opens a reusable connection to one agent.
    pub(crate) async fn client(&self, number: usize) -> Result<DeployinatorClient<api::Signing>> {
        let address = self.fleet.agents[number].address;
        let client = DeployinatorClient::new(trust::connect(address).await?);
        Ok(client.max_decoding_message_size(api::RESPONSE_LIMIT_BYTES))
    }

    /// Pushes a release through one agent.
    pub(crate) async fn push(
        &self,
        client: &mut DeployinatorClient<api::Signing>,
        source: &str,
        policy: &v1::Policy,
    ) -> Result<v1::PushResponse> {
        let by = Some(v1::Operator { name: "bench".into(), reason: String::new(), caller: None });
        let policy = Some(policy.clone());
        let request = v1::PushRequest {
            service: SERVICE.into(),
            source: source.into(),
            policy,
            by,
            provenance: None,
            basis: None,
            also: Vec::new(),
            downtime: Default::default(),
            rename_from: None,
        };
        Ok(client.push(request).await.with_context(|| format!("push {source}"))?.into_inner())
    }

    /// Pushes a release through one agent and waits there until its rollout has completed.
    pub(crate) async fn roll_out(
        &self,
        number: usize,
        source: &str,
        policy: &v1::Policy,
    ) -> Result<CompletedRollout> {
        let mut client = self.client(number).await?;
        let pushed = SystemTime::now();
        let push = self.push(&mut client, source, policy).await?;
        let code = self.wait_for_rollout(&mut client, &push).await?;
        let ended = SystemTime::now();
        ensure!(code == 0, "rollout {} of {source} ended with exit code {code}", push.rollout);
        Ok(CompletedRollout { pushed, ended, id: push.rollout })
    }

    /// Waits until a rollout has ended, and returns its exit code.
    pub(crate) async fn wait_for_rollout(
        &self,
        client: &mut DeployinatorClient<api::Signing>,
        push: &v1::PushResponse,
    ) -> Result<u32> {
        let watch = async {
            let mut after = push.after;
            loop {
                let request = v1::WatchRequest {
                    service: SERVICE.into(),
                    rollout: Some(push.rollout),
                    after: after.take(),
                    brief: true,
                };
                match exit_code(client, request).await {
                    // Retry, as the CLI does.
                    Err(status) if status.code() == Code::Unavailable => {
                        eprintln!("  {}", status.message());
                    }
                    code => return Ok(code?),
                }
                sleep(Duration::from_secs(1)).await;
            }
        };
        let ended = timeout(ROLLOUT_TIMEOUT, watch).await;
        ended.with_context(|| {
            format!("waited {ROLLOUT_TIMEOUT:?} until rollout {} ended", push.rollout)
        })?
    }
}

async fn exit_code(
    client: &mut DeployinatorClient<api::Signing>,
    request: v1::WatchRequest,
) -> Result<u32, Status> {
    let mut stream = client.watch(request).await?.into_inner();
    while let Some(response) = stream.message().await? {
        if let Some(Item::Ended(ended)) = response.item {
            return Ok(ended.exit_code);
        }
    }
    Err(Status::aborted("the watch stream ended before the rollout"))
}

/// A policy that changes `slots` hosts at once, including in the canary wave.
pub(crate) fn policy(slots: u32, soak: Duration) -> v1::Policy {
    v1::Policy {
        max_unavailable: Some(slots),
        canary: Some(slots),
        soak_ms: u64::try_from(soak.as_millis()).ok(),
        ..Default::default()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // Kill the agents first, because they would restart their keepers. Signal all at once, or
        // the survivors saturate the machine while looking for a leader.
        for number in 0..self.fleet.agents.len() {
            let _ = self.fleet.signal(number, Signal::KILL);
        }
        for number in 0..self.fleet.agents.len() {
            if self.fleet.agents[number].is_running() {
                // The agent may have exited already.
                let _ = self.fleet.kill(number);
            }
        }
        reaper::kill_using_dir(self.dir.path());
        let panics: Vec<_> = self
            .fleet
            .agents
            .iter()
            .flat_map(|it| demo::failure::panics(&it.log, &it.state))
            .collect();
        assert!(panics.is_empty() || std::thread::panicking(), "{}", panics.join("\n"));
    }
}
