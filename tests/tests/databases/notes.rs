//! Releases of the sample service, notes.py. Each run of a step (a backup, a migration or a
//! contract) is recorded in the database table `steps`.

use std::fs;

use anyhow::{Context, Result};
use demo::load::Load;
use tests::TestFleet;

use crate::{
    page::{GUIDE, Page},
    site::{BACKUP_SCRIPT, Site, load, venv},
};

const MIGRATIONS: Page = Page(include_str!("../../../docs/examples/rename-a-column.md"));
pub(crate) const CREATE_TABLE: &str = "CREATE TABLE notes (id serial, text text)";
pub(crate) const ALL_STEPS: [&str; 4] =
    ["backup-migrate", "migrate", "backup-contract", "contract"];

impl Site {
    /// Starts three hosts behind a balancer, serving schema generation 1. Also writes a release
    /// with generation 2 to the project's folder `renamed`.
    pub(crate) async fn before_rename() -> Result<Self> {
        let service =
            format!("environment_files = ['/etc/app.env']\nbefore_migrate = ['{BACKUP_SCRIPT}']\n");
        let mut site = Self::new(TestFleet::with_service_config(3, &service).await?).await?;
        site.record_steps().await?;
        site.start().await?;
        site.postgres.query("app", CREATE_TABLE).await?;
        site.write_server("first/bin/serve", "text")?;
        site.write("first/deployinator.toml", "[schema]\ngeneration = 1\ntolerates = 0\n")?;
        site.run("deployinator push ./first --wait", 0).await?;

        site.write_server("renamed/bin/serve", "body")?;
        site.write("renamed/deployinator.toml", MIGRATIONS.file("deployinator.toml")?)?;
        for step in ["migrate", "contract"] {
            site.write_step(
                &format!("renamed/bin/{step}"),
                step,
                MIGRATIONS.file(&format!("bin/{step}"))?,
            )?;
        }
        Ok(site)
    }

    pub(crate) fn start_load(&self) -> Result<Load> {
        Ok(load(self.fixture.balancer.as_ref().context("missing balancer")?.data_address()))
    }

    /// Creates the table of steps, and makes the backup record itself there.
    pub(crate) async fn record_steps(&self) -> Result<()> {
        self.postgres
            .query("postgres", "CREATE TABLE steps (id serial, name text, clients int)")
            .await?;
        fs::create_dir(self.path("/gates"))?;
        self.write("/step", include_str!("step.sh"))?;
        self.write_step(BACKUP_SCRIPT, "backup-$DEPLOYINATOR_BEFORE", GUIDE.file(BACKUP_SCRIPT)?)
    }

    /// Writes a program that runs `script` under step.sh, which records the run as `name` and can
    /// block before exiting.
    pub(crate) fn write_step(&self, path: &str, name: &str, script: &str) -> Result<()> {
        let gates = self.path("/gates");
        let step = self.path("/step");
        self.write(&format!("{path}.real"), script)?;
        self.write(path, &format!("#!/bin/sh\nGATES={gates:?} exec {step:?} {name} \"$0.real\"\n"))
    }

    pub(crate) fn write_server(&self, path: &str, column: &str) -> Result<()> {
        let python = venv()?.join("bin/python");
        self.write(&format!("{path}.py"), include_str!("notes.py"))?;
        self.write(path, &format!("#!/bin/sh\nexec {python:?} \"$0.py\" {column}\n"))
    }

    /// The steps that have started since the last call, in order.
    pub(crate) async fn new_steps(&self) -> Result<Vec<String>> {
        let sql = "WITH new AS (DELETE FROM steps RETURNING *) SELECT name FROM new ORDER BY id";
        self.postgres.query("postgres", sql).await
    }
}
