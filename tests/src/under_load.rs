//! A rollout under load, and the guarantees that it must keep despite faults.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase};
use demo::{
    fleet::{Agent, SERVICE},
    load::Load,
    releases::{Defect, Recipe},
};

use crate::{
    fixture::TestFleet,
    processes::service_pid,
    rpc::{client, test_operator},
    views,
    watcher::RolloutWatcher,
};

/// A rollout of release 2 over release 1, under continuous load.
pub struct RolloutUnderLoad {
    /// The response to the push.
    pub push: v1::PushResponse,
    /// Follows the rollout from its start.
    pub watch: RolloutWatcher,
    /// Whether the migration's result may be unknown, because its keeper was killed or could not
    /// record it.
    pub migration_may_be_unknown: bool,
    recipe: Recipe,
    load: Load,
    /// The release that every host served before.
    previous_release: String,
    pids: BTreeMap<String, u32>,
}

impl RolloutUnderLoad {
    /// Pushes a release to a fleet that serves another one.
    pub async fn push(fixture: &mut TestFleet, recipe: Recipe, policy: v1::Policy) -> Result<Self> {
        let previous_release = fixture.served_releases().await?.pop().context("missing host")?;
        let pids = fixture.pids().await?;
        let load = fixture.load()?;
        let source = fixture.release(&recipe)?;
        let push = fixture.push(&source, policy).await?;
        let watch = fixture.watch(&push);
        Ok(Self {
            push,
            watch,
            migration_may_be_unknown: false,
            recipe,
            load,
            previous_release,
            pids,
        })
    }

    /// The release that was pushed.
    pub fn release(&self) -> Result<String> {
        Ok(self.push.release.as_ref().context("missing release")?.id.clone())
    }

    /// Waits for the rollout to end. Checks that all hosts run the new release, or the old one with
    /// the new one quarantined; that the migration ran once; and that there was no repeated
    /// step, failed request or stray restart.
    pub async fn assert_outcome(mut self, fixture: &mut TestFleet) -> Result<Vec<v1::Event>> {
        let mut ended = self.watch.wait_for_end().await?;
        if self.migration_may_be_unknown && ended.exit_code == 3 {
            self.resolve_migration(fixture).await?;
            self.watch = fixture.watch(&self.push);
            ended = self.watch.wait_for_end().await?;
        }
        let event_log = self.watch.event_log();
        let expected = match self.recipe.bad {
            None => (v1::Outcome::Completed, 0),
            Some(Defect::Migrate) => (v1::Outcome::FailedInMigration, 1),
            Some(Defect::Health | Defect::Exit) => (v1::Outcome::RolledBack, 1),
        };
        ensure!(
            (ended.outcome(), ended.exit_code) == expected,
            "expected {expected:?}, got {ended:#?}{event_log}"
        );
        let pushed = self.release()?;
        let final_release =
            if self.recipe.bad.is_some() { self.previous_release.clone() } else { pushed.clone() };
        let status = fixture.wait_until_all_serve(&final_release).await?;
        let served: BTreeSet<String> = fixture.served_releases().await?.into_iter().collect();
        ensure!(
            served == BTreeSet::from([final_release.clone()]),
            "all hosts should serve {final_release}: {served:?}"
        );
        let web = views::web(&status).context("missing service")?;
        let quarantined = web.quarantine.iter().any(|entry| entry.release == pushed);
        ensure!(
            quarantined == self.recipe.bad.is_some(),
            "quarantined: {quarantined}; {status:#?}"
        );
        let runs = fixture.migration_count(&self.recipe.name);
        ensure!(runs == 1, "the migration was run {runs} times{event_log}");
        self.assert_no_stray_restarts(fixture)?;
        self.assert_no_repeated_steps()?;
        let totals = self.load.stop().await;
        ensure!(totals.failed == 0, "requests failed: {totals:#?}{event_log}");
        ensure!(totals.requests > 0, "there was no load");
        Ok(self.watch.events)
    }

    /// Resolves a migration with an unknown result, as an operator would.
    async fn resolve_migration(&self, fixture: &mut TestFleet) -> Result<()> {
        let status = fixture.fleet.status().await?;
        let release = self.release()?;
        let web = views::web(&status).context("missing service")?;
        let unknown = |migration: &&v1::Migration| {
            migration.release == release
                && migration
                    .state
                    .as_ref()
                    .is_some_and(|state| state.word() == v1::MigrationWord::Unknown)
        };
        ensure!(
            web.migrations.iter().any(|migration| unknown(&migration)),
            "halted for an unexpected reason: {status:#?}"
        );
        let failed = self.recipe.bad == Some(Defect::Migrate);
        let verdict = if failed { v1::Verdict::Failed } else { v1::Verdict::Succeeded };
        let request = v1::ResolveMigrationRequest {
            service: SERVICE.into(),
            release,
            verdict: verdict.into(),
            by: test_operator("looked at the database"),
        };
        let number = fixture
            .fleet
            .agents
            .iter()
            .position(Agent::is_running)
            .context("no agent is running")?;
        client(fixture.fleet.agents[number].address).await?.resolve_migration(request).await?;
        Ok(())
    }

    /// Checks that the service restarted only on hosts that were granted a change.
    fn assert_no_stray_restarts(&self, fixture: &TestFleet) -> Result<()> {
        for agent in &fixture.fleet.agents {
            let pid = service_pid(agent)?;
            let granted = |event: &&v1::Event| {
                event.kind == "granted" && event.host.as_ref() == Some(&agent.host)
            };
            let changed = self.watch.events.iter().any(|event| granted(&event));
            let before = self.pids.get(&agent.host).copied();
            ensure!(
                changed || before == Some(pid),
                "the service on {} was {before:?} and is {pid}, but no change was granted{}",
                agent.host,
                self.watch.event_log()
            );
        }
        Ok(())
    }

    /// With a good release each host goes through each step once.
    fn assert_no_repeated_steps(&self) -> Result<()> {
        let hosts: BTreeSet<&String> = self.pids.keys().collect();
        for (host, step) in hosts.into_iter().flat_map(|host| STEPS.map(|step| (host, step))) {
            let times = phase_count(&self.watch.events, host, step);
            let valid = if self.recipe.bad.is_none() { times == 1 } else { times <= 1 };
            ensure!(
                valid,
                "{host} was {} {times} times{}",
                step.as_str_name(),
                self.watch.event_log()
            );
        }
        Ok(())
    }
}

/// The phases of a change that affect traffic.
const STEPS: [HostPhase; 4] =
    [HostPhase::Draining, HostPhase::Stopping, HostPhase::Starting, HostPhase::Soaking];

/// How often a host's change got to this phase.
#[must_use]
pub fn phase_count(events: &[v1::Event], host: &str, phase: HostPhase) -> usize {
    let moved = |event: &&v1::Event| matches!(&event.detail, Some(v1::event::Detail::HostMoved(moved)) if moved.to() == phase);
    events.iter().filter(|event| event.host.as_deref() == Some(host)).filter(moved).count()
}
