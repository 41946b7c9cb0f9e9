//! The main fixture: a fleet, its balancer and a directory for releases.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use api::v1;
use demo::{
    cloud::Cloud,
    failure::missed_deadline,
    fleet::{Fleet, FleetOptions, Programs, SERVICE},
    load::{Load, LoadOptions},
    releases::{self, Recipe},
    scratch::ScratchDir,
};
use localbalancer::{Options, Server};
use tokio::time::{Instant, sleep};
use tonic::Status;

mod faults;
mod gates;
mod leaders;
mod orphans;
mod teardown;

use crate::{
    rpc::{client, test_operator},
    views,
    visitors::LastCommand,
    watcher::RolloutWatcher,
};

/// The timeout of every wait, long enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after each short request of a load. Its eight workers together then send about one
/// request every 3 ms, which leaves CPU for the agents.
pub const THINK_TIME: Duration = Duration::from_millis(25);

/// The extension of the file in which a migration counts its runs.
const MIGRATION_LOG_EXTENSION: &str = "migrations";

/// Fast enough for tests, slow enough for a busy machine.
const TIMERS: &str = "\n[timers]\nheartbeat = \"200ms\"\nelection_min = \"800ms\"\nelection_max = \"1500ms\"\n\
                      sighting = \"250ms\"\nsilent_after = \"2s\"\n";

/// A policy with short waits. Tests override the fields that they exercise.
#[must_use]
pub fn policy() -> v1::Policy {
    v1::Policy {
        max_unavailable: Some(1),
        canary: Some(1),
        soak_ms: Some(200),
        healthy_deadline_ms: Some(10_000),
        ..Default::default()
    }
}

/// A fleet, its balancer and a directory for releases. Dropping it kills its processes and removes
/// its files, and fails the test if an agent or a keeper has panicked.
pub struct TestFleet {
    /// The agents.
    pub fleet: Fleet,
    /// The load balancer in front of the fleet. `None` if the service is headless.
    pub balancer: Option<Server>,
    pub(crate) last_command: LastCommand,
    programs: Programs,
    dir: ScratchDir,
}

impl TestFleet {
    /// A fleet behind a balancer, configured and not started.
    ///
    /// # Errors
    /// A program is missing, or the balancer cannot be started.
    pub async fn new(hosts: usize) -> Result<Self> {
        let balancer = Server::start(Options::default()).await.context("start the balancer")?;
        Self::build(hosts, Some(balancer), "", "", Fleet::new)
    }

    /// Like [`Self::new`], with extra lines in the service's configuration.
    ///
    /// # Errors
    /// A program is missing, or the balancer cannot be started.
    pub async fn with_service_config(hosts: usize, service: &str) -> Result<Self> {
        let balancer = Server::start(Options::default()).await.context("start the balancer")?;
        Self::build(hosts, Some(balancer), "", service, Fleet::new)
    }

    /// A fleet without a balancer, with more configuration; not started.
    pub fn headless(hosts: usize, extra: &str) -> Result<Self> {
        Self::build(hosts, None, extra, "", Fleet::new)
    }

    /// Launches instances behind the load balancer of a fake account. Starts no agent.
    ///
    /// # Errors
    /// A program is missing, or an instance cannot be launched.
    pub async fn in_cloud(hosts: usize, cloud: &Cloud, service: &str) -> Result<Self> {
        let account = Some(cloud.account());
        let options =
            FleetOptions { hosts, account, service: service.to_owned(), ..FleetOptions::default() };
        let fixture = Self::from_options(options, None, "", Fleet::new)?;
        for agent in &fixture.fleet.agents {
            cloud.launch(agent).await?;
        }
        Ok(fixture)
    }

    fn build(
        hosts: usize,
        balancer: Option<Server>,
        extra: &str,
        service: &str,
        new_fleet: fn(&Path, &FleetOptions, Programs) -> Result<Fleet>,
    ) -> Result<Self> {
        let url = balancer.as_ref().map(Server::admin_url);
        let options = FleetOptions {
            hosts,
            balancer: url,
            service: service.to_owned(),
            ..FleetOptions::default()
        };
        Self::from_options(options, balancer, extra, new_fleet)
    }

    fn from_options(
        options: FleetOptions,
        balancer: Option<Server>,
        extra: &str,
        new_fleet: fn(&Path, &FleetOptions, Programs) -> Result<Fleet>,
    ) -> Result<Self> {
        orphans::adopt_and_clean_up_when_interrupted();
        let dir = tempfile::Builder::new()
            .prefix("deployinator-test-")
            .tempdir()
            .context("create a directory")?;
        let programs = Programs::find()?;
        let options = FleetOptions { extra: format!("{TIMERS}{extra}"), ..options };
        let fleet = new_fleet(dir.path(), &options, programs.clone())?;
        Ok(Self {
            fleet,
            balancer,
            last_command: LastCommand::default(),
            programs,
            dir: dir.into(),
        })
    }

    /// Starts a fleet behind a balancer, and waits until its cluster has formed. It runs no release
    /// yet.
    pub async fn formed(hosts: usize) -> Result<Self> {
        let mut fixture = Self::new(hosts).await?;
        fixture.fleet.start_all()?;
        fixture.fleet.wait_until_formed().await?;
        Ok(fixture)
    }

    /// A fleet behind a balancer that runs release 1 everywhere. Also returns the push response.
    pub async fn serving(hosts: usize) -> Result<(Self, v1::PushResponse)> {
        Self::serving_recipe(hosts, &Recipe::good("release-1")).await
    }

    /// Like [`Self::serving`], with a custom first release.
    pub async fn serving_recipe(hosts: usize, recipe: &Recipe) -> Result<(Self, v1::PushResponse)> {
        let fixture = Self::formed(hosts).await?;
        let first = fixture.serve(recipe).await?;
        Ok((fixture, first))
    }

    /// Rolls a release out everywhere.
    pub async fn serve(&self, recipe: &Recipe) -> Result<v1::PushResponse> {
        let source = self.release(recipe)?;
        let push = self.push(&source, policy()).await?;
        let ended = self.watch(&push).wait_for_end().await?;
        ensure!(ended.exit_code == 0, "{} ended with {ended:#?}", recipe.name);
        Ok(push)
    }

    /// The test's temporary directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The agent's program.
    #[must_use]
    pub fn agent_program(&self) -> &Path {
        &self.programs.agent
    }

    /// Writes a release, and returns the path to push.
    pub fn release(&self, recipe: &Recipe) -> Result<String> {
        let dir = self.dir.path().join("pushed");
        let path = releases::write(
            &dir,
            recipe,
            &self.programs.service,
            &self.migration_log(&recipe.name),
        )
        .context("write a release")?;
        Ok(path.display().to_string())
    }

    fn migration_log(&self, release: &str) -> PathBuf {
        self.dir.path().join(format!("{release}.{MIGRATION_LOG_EXTENSION}"))
    }

    /// How often the migration of this release has run, according to the log that the migration
    /// writes.
    #[must_use]
    pub fn migration_count(&self, release: &str) -> usize {
        releases::migration_runs(&self.migration_log(release))
    }

    /// Pushes through the first agent that runs.
    pub async fn push(&self, source: &str, policy: v1::Policy) -> Result<v1::PushResponse> {
        let number = self
            .fleet
            .agents
            .iter()
            .position(demo::fleet::Agent::is_running)
            .context("no agent is running")?;
        Ok(self.push_at(number, source, Some(policy)).await??)
    }

    /// Pushes through one agent; the inner error is its refusal.
    pub async fn push_at(
        &self,
        number: usize,
        source: &str,
        policy: Option<v1::Policy>,
    ) -> Result<Result<v1::PushResponse, Status>> {
        let request = v1::PushRequest {
            service: SERVICE.into(),
            source: source.into(),
            policy,
            by: test_operator("a test"),
            provenance: None,
            basis: None,
            also: Vec::new(),
            downtime: Default::default(),
            rename_from: None,
        };
        let mut client = client(self.fleet.agents[number].address).await?;
        Ok(client.push(request).await.map(tonic::Response::into_inner))
    }

    /// Follows a rollout from its start, at whichever agent answers.
    #[must_use]
    pub fn watch(&self, push: &v1::PushResponse) -> RolloutWatcher {
        self.watch_without(push, &[])
    }

    /// Follows a rollout from its start, at any agent but these.
    #[must_use]
    pub fn watch_without(&self, push: &v1::PushResponse, excluded: &[usize]) -> RolloutWatcher {
        let numbers = (0..self.fleet.agents.len()).filter(|number| !excluded.contains(number));
        let addresses = numbers.map(|number| self.fleet.agents[number].address).collect();
        RolloutWatcher::new(addresses, push.rollout, push.after)
    }

    /// All events of the service, from one agent.
    pub async fn events_at(&self, number: usize) -> Result<Vec<v1::Event>> {
        let request = v1::EventsRequest {
            service: Some(SERVICE.into()),
            after: None,
            follow: false,
            with_system: true,
        };
        let mut stream =
            client(self.fleet.agents[number].address).await?.events(request).await?.into_inner();
        let mut events = Vec::new();
        while let Some(answer) = stream.message().await? {
            match answer.item {
                Some(v1::events_response::Item::Event(event)) => events.push(event),
                other => bail!("{other:?} in a list of events"),
            }
        }
        Ok(events)
    }

    /// The rollouts, newest first, as one agent knows them.
    pub async fn history_at(&self, number: usize) -> Result<Vec<v1::Rollout>> {
        let request = v1::HistoryRequest { service: SERVICE.into(), limit: 0, brief: false };
        let mut client = client(self.fleet.agents[number].address).await?;
        Ok(client.history(request).await?.into_inner().rollouts)
    }

    /// The service's pid on each host, once all have reported it to the leader.
    pub async fn pids(&mut self) -> Result<BTreeMap<String, u32>> {
        let all_reported = |status: &v1::StatusResponse| {
            views::web(status).is_some_and(|web| web.hosts.iter().all(|host| host.pid.is_some()))
        };
        let status = self
            .fleet
            .wait_for("every host has reported its pid", WAIT_TIMEOUT, all_reported)
            .await?;
        let web = views::web(&status).context("missing service")?;
        Ok(web.hosts.iter().filter_map(|host| Some((host.host.clone(), host.pid?))).collect())
    }

    /// Waits until every host serves `release`, in service and with nothing under way.
    pub async fn wait_until_all_serve(&mut self, release: &str) -> Result<v1::StatusResponse> {
        let settled = |status: &v1::StatusResponse| {
            views::web(status).is_some_and(|web| {
                web.active.is_none()
                    && web.hosts.iter().all(|host| {
                        host.change.is_none()
                            && host.availability == i32::from(v1::Availability::In)
                            && host.current.as_ref().is_some_and(|current| current.id == release)
                    })
            })
        };
        self.fleet.wait_for(&format!("every host serves {release}"), WAIT_TIMEOUT, settled).await
    }

    /// The release that the service reports on each host, bypassing the balancer.
    pub async fn served_releases(&self) -> Result<Vec<String>> {
        let mut releases = Vec::new();
        for agent in &self.fleet.agents {
            releases.push(views::query_release(agent.address.ip()).await?);
        }
        Ok(releases)
    }

    /// Starts sending requests through the balancer.
    pub fn load(&self) -> Result<Load> {
        let balancer = self.balancer.as_ref().context("missing balancer")?;
        let options = LoadOptions::new(balancer.data_address());
        let options = LoadOptions { long_ms: 100..=600, think_time: THINK_TIME, ..options };
        Ok(Load::start_for_test(options))
    }

    /// Waits until one agent's status, which may be stale, satisfies `predicate`.
    pub async fn wait_at(
        &self,
        number: usize,
        description: &str,
        predicate: impl Fn(&v1::StatusResponse) -> bool,
    ) -> Result<v1::StatusResponse> {
        let polled = poll_until(description, async || {
            self.fleet.status_of(number).await.ok().filter(&predicate)
        });
        match polled.await {
            Ok(status) => Ok(status),
            Err(error) => {
                Err(error
                    .context(format!("the status is {:#?}", self.fleet.status_of(number).await)))
            }
        }
    }

    /// The index of the host with this name.
    pub fn number(&self, host: &str) -> Result<usize> {
        self.fleet.index_of(host).with_context(|| format!("no host {host}"))
    }

    /// The index of any host that is not in `numbers`.
    pub fn other_than(&self, numbers: &[usize]) -> Result<usize> {
        (0..self.fleet.agents.len())
            .find(|number| !numbers.contains(number))
            .context("no other host")
    }
}

/// Polls until `poll` returns a value. `description` names the condition in the timeout error.
pub async fn poll_until<T>(description: &str, poll: impl AsyncFnMut() -> Option<T>) -> Result<T> {
    poll_with_timeout(description, WAIT_TIMEOUT, poll).await
}

/// Like [`poll_until`], for a condition that takes longer than [`WAIT_TIMEOUT`].
pub async fn poll_with_timeout<T>(
    description: &str,
    timeout: Duration,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(found) = poll().await {
            return Ok(found);
        }
        ensure!(
            Instant::now() < deadline,
            missed_deadline(format!("waited {timeout:?} until {description}"))
        );
        sleep(POLL_INTERVAL).await;
    }
}
