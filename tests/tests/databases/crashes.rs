//! Kills an agent, a keeper or the leader during each step of a column rename under load.

use std::fs;

use anyhow::{Context, Result};
use demo::load::Load;
use rustix::process::Signal;
use tests::{WAIT_TIMEOUT, hold, keeper_of, poll_until, signal};

use crate::{
    notes::ALL_STEPS,
    site::{Site, assert_no_failures},
};

/// A column rename whose steps each block before they exit, until the test deletes their gate file.
struct ColumnRename {
    load: Load,
    site: Site,
    release: String,
}

impl ColumnRename {
    async fn start() -> Result<Self> {
        let site = Site::before_rename().await?;
        let load = site.start_load()?;
        ALL_STEPS.iter().try_for_each(|step| site.write(&format!("/gates/{step}"), ""))?;
        site.write("policy.toml", "soak = '300ms'\ncontract_after = '0s'\n")?;
        site.run("deployinator push ./renamed --policy policy.toml", 0).await?;
        let release =
            site.fixture.history_at(0).await?.remove(0).target.context("missing release")?.id;
        Ok(Self { load, site, release })
    }

    /// Waits until a step blocks on its gate file, and returns the index of the host that runs it.
    async fn wait_for_step(&self, step: &str) -> Result<usize> {
        let file = self.site.path(&format!("/gates/{step}.waiting"));
        let host =
            async || self.site.fixture.fleet.index_of(fs::read_to_string(&file).ok()?.trim());
        poll_until(&format!("{step} is at its gate"), host).await
    }

    async fn open_gate(&self, step: &str) -> Result<()> {
        let gate = self.site.path(&format!("/gates/{step}"));
        fs::remove_file(&gate)?;
        let has_passed = async || (!gate.with_extension("waiting").exists()).then_some(());
        poll_until(&format!("{step} has passed its gate"), has_passed).await
    }

    async fn start_agent(&mut self, host: usize) -> Result<()> {
        self.site.fixture.fleet.start(host)?;
        self.site.fixture.wait_at(host, "the agent is back", |status| !status.stale).await.map(drop)
    }

    async fn assert_completes_after(mut self, steps: &[&str]) -> Result<()> {
        self.site.fixture.wait_until_all_serve(&self.release).await?;
        // Check that the contract step is recorded as succeeded: only then can a higher schema
        // generation be deployed.
        self.site.write_server("third/bin/serve", "body")?;
        self.site.write("third/deployinator.toml", "[schema]\ngeneration = 3\ntolerates = 2\n")?;
        self.site.run("deployinator push ./third --wait --until canary", 0).await?;
        self.site.backup_in(&self.site.run("deployinator push ./first", 5).await?)?;
        assert_eq!(self.site.new_steps().await?, steps);
        assert_eq!(self.site.postgres.columns("notes").await?, ["body", "id"]);
        assert_no_failures(self.load).await.map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_step_outlives_its_agent() -> Result<()> {
    let mut rename = ColumnRename::start().await?;
    for step in ALL_STEPS {
        let host = rename.wait_for_step(step).await?;
        // Restart the agent twice: first while the step is still running, then after the step has
        // finished.
        rename.site.fixture.fleet.kill(host)?;
        rename.start_agent(host).await?;
        rename.site.fixture.fleet.kill(host)?;
        rename.open_gate(step).await?;
        rename.start_agent(host).await?;
    }
    rename.assert_completes_after(&ALL_STEPS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_does_not_repeat_steps() -> Result<()> {
    let mut rename = ColumnRename::start().await?;
    for step in ALL_STEPS {
        rename.wait_for_step(step).await?;
        let leader = rename.site.fixture.leader().await?;
        rename.site.fixture.fleet.kill(leader)?;
        rename.open_gate(step).await?;
        rename.site.fixture.wait_for_new_leader(leader).await?;
        rename.start_agent(leader).await?;
    }
    rename.assert_completes_after(&ALL_STEPS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_loses_its_keeper_waits_for_an_operator() -> Result<()> {
    let mut rename = ColumnRename::start().await?;
    let resolve =
        |verdict| format!("migration resolve {} {verdict} --reason checked --yes", rename.release);
    let remedies = [
        ("halted", "resume".to_owned()),
        ("migration_unknown", resolve("succeeded")),
        ("contract_failed", resolve("retry")),
        ("contract_failed", resolve("succeeded")),
    ];
    for (step, (reason, remedy)) in ALL_STEPS.into_iter().zip(remedies) {
        let host = rename.wait_for_step(step).await?;
        signal(keeper_of(&rename.site.fixture.fleet.agents[host])?, Signal::KILL)?;
        rename.open_gate(step).await?;
        let description = format!("{step} has the hold {reason}");
        rename
            .site
            .fixture
            .fleet
            .wait_for(&description, WAIT_TIMEOUT, |status| hold(status, reason).is_some())
            .await?;
        rename.site.run(&format!("deployinator status; deployinator {remedy}"), 0).await?;
    }
    let steps = [
        "backup-migrate",
        "backup-migrate",
        "migrate",
        "backup-contract",
        "backup-contract",
        "contract",
    ];
    rename.assert_completes_after(&steps).await
}
