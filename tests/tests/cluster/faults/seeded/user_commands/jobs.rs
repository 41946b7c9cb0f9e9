//! A job that keeps running during other commands, and then saves its work.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use tests::{poll_until, wait_for_output};

use super::{Release, User};

/// A due time would not depend on the seed, so the test starts the job by hand.
pub(super) const MANIFEST: &str =
    "[job.report]\ncommand = ['sh', 'job.sh']\nschedule = '0 0 29 2 *'\n";
/// The job ends once the test's directory has this file.
const FINISH: &str = "finish";

pub(super) struct Job {
    run: String,
    pub host: usize,
    pub release: Release,
}

pub(super) fn write(source: &Path, release: &Release, test_dir: &Path) -> Result<()> {
    let script = format!(
        r#"set -e
        echo "started with $FORMAT and $KEY"
        until [ -e '{finish}' ]; do sleep 0.2; done
        for folder in {folders}; do
            echo "saved $folder $(realpath "$(mktemp $folder/reportXXXXXX)")"
        done
        echo "finished in $(cat NAME)."
        "#,
        finish = test_dir.join(FINISH).display(),
        folders = release.persistent.join(" "),
    );
    Ok(fs::write(source.join("job.sh"), script)?)
}

impl User {
    pub(super) async fn start_job(&mut self) -> Result<()> {
        self.finish_job().await?;
        let output = self.run_web("run --job report --detach", 0).await?;
        let run = output.lines().next().context("missing run id")?.to_owned();
        let host = self.fixture.number(run.split_once('.').context("invalid run id")?.0)?;
        let usual = self.job_host.replace(host);
        ensure!(usual.is_none_or(|usual| usual == host), "{run} has left the job's files behind");

        wait_for_output(&self.fixture, &format!("runs logs {run} web"), "started").await?;
        self.job = Some(Job { run, host, release: self.release.clone() });
        Ok(())
    }

    /// Prepares for a host to go out of service.
    pub(super) async fn free_from_job(&mut self, host: usize) -> Result<()> {
        if self.job_host == Some(host) {
            self.job_host = None;
            self.finish_job().await?;
        }
        Ok(())
    }

    pub(super) async fn finish_job(&mut self) -> Result<()> {
        let Some(Job { run, host, release }) = self.job.take() else { return Ok(()) };
        let finish = self.fixture.dir().join(FINISH);
        fs::write(&finish, "")?;
        let output = self.run_web(&format!("runs logs {run} --follow --mask"), 0).await?;
        fs::remove_file(finish)?;

        ensure!(
            output.contains(&format!("finished in {}.", release.name)),
            "the job has lost its files: {output}"
        );
        for name in release.persistent {
            let path = output.lines().find_map(|line| line.strip_prefix(&format!("saved {name} ")));
            self.uploads.record(self.folder(host, name), path.context("missing report")?.into());
        }

        poll_until("the fleet has the job's result", async || {
            let status = self.fixture.fleet.status_of(0).await.ok()?;
            let job = tests::web(&status)?.jobs.first()?;
            (job.lock.is_none() && job.last.as_ref()?.run == run).then_some(())
        })
        .await
    }
}
