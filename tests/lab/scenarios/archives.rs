//! Rolls out archives without Nix, from a bucket and from a web server, with interrupted downloads.

use std::{
    fs::{self, File},
    io::Read as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use demo::{
    programs::Programs,
    releases::{self, Recipe},
};
use fakeaws::{Fault, FaultKind};
use tests::FileServer;

use super::{POLICY, push_expecting, run_unbooted};
use crate::{
    fleet::Lab,
    layout::{Layout, Store},
    net::LAB_ADDRESS,
    traffic::Traffic,
};

const BUCKET: &str = "releases";
/// Incompressible padding. It exceeds the socket buffers, so an interrupted download has received
/// some of it.
const NOISE_BYTES: u64 = 8 << 20;
/// The number of interrupted downloads.
const INTERRUPTIONS: usize = 2;

/// Builds and packs releases, as a CI job would.
struct CiJob {
    dir: tempfile::TempDir,
    programs: Programs,
}

impl CiJob {
    fn new() -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("deployinator-lab-job-").tempdir();
        Ok(Self { dir: dir.context("create a directory")?, programs: Programs::find()? })
    }

    /// Makes a release. Returns its directory.
    fn release(&self, name: &str) -> Result<PathBuf> {
        let recipe = Recipe::good(name);
        let log = self.migration_log();
        let root = releases::write(self.dir.path(), &recipe, &self.programs.service, &log);
        let root = root.context("write a release")?;
        let mut noise = Vec::new();
        File::open("/dev/urandom")?
            .take(NOISE_BYTES)
            .read_to_end(&mut noise)
            .context("read noise")?;
        fs::write(root.join("noise"), noise).context("write a release")?;
        Ok(root)
    }

    /// Packs a release, and moves its directory so that hosts must use the archive. Returns both
    /// paths.
    async fn pack(&self, lab: &Lab, root: &Path) -> Result<(PathBuf, PathBuf)> {
        let [from, to] = [root, self.dir.path()].map(|path| path.display().to_string());
        let output = lab.run_cli(&["pack", &from, "-o", &to]).await?;
        ensure!(output.status.success(), "pack: {output:?}");
        let moved = root.with_extension("away");
        fs::rename(root, &moved).context("move a release away")?;
        Ok((PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()), moved))
    }

    fn migration_log(&self) -> PathBuf {
        self.dir.path().join("migrations")
    }

    /// How often migrations were run.
    fn migration_count(&self) -> usize {
        releases::migration_runs(&self.migration_log())
    }
}

/// Rolls an archive out under load, and then pushes its source directory. Both are the same
/// release, so the migration must run only once.
async fn roll_out_archive(
    lab: &Lab,
    job: &CiJob,
    name: &str,
    address: &str,
    directory: &Path,
) -> Result<()> {
    let traffic = Traffic::start(lab).await?;
    let migrations = job.migration_count();
    let began = Instant::now();
    push_expecting(lab, address, POLICY, 0).await?;
    let took = began.elapsed();
    push_expecting(lab, &directory.display().to_string(), POLICY, 0).await?;
    let runs = job.migration_count() - migrations;
    ensure!(runs == 1, "{name}: bin/migrate was run {runs} times");
    traffic.assert_no_outage(lab, name, lab.hosts.len() - 1, took).await
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_downloads_resume_and_fail_no_request() -> Result<()> {
    let layout = Layout { hosts: 3, store: Store::Directory, ..Layout::default() };
    run_unbooted(layout, async |lab: &mut Lab| {
        lab.form_cluster().await?;
        let job = CiJob::new()?;
        push_expecting(lab, &job.release("release-1")?.display().to_string(), POLICY, 0).await?;

        let (archive, directory) = job.pack(lab, &job.release("release-2")?).await?;
        let name =
            archive.file_name().and_then(|name| name.to_str()).context("missing file name")?;
        let bytes = fs::read(&archive).context("read an archive")?;
        lab.cloud.put_object(BUCKET, name, bytes).await.context("upload an archive")?;
        let cut = Fault::new("s3:GetObject", FaultKind::CutAnswer).calls(INTERRUPTIONS as u32);
        lab.cloud.add_fault(&cut).await.context("inject a fault")?;
        roll_out_archive(
            lab,
            &job,
            "archive in a bucket",
            &format!("s3://{BUCKET}/{name}"),
            &directory,
        )
        .await?;
        ensure!(lab.cloud.faults().await?.is_empty(), "no download was interrupted");

        let (archive, directory) = job.pack(lab, &job.release("release-3")?).await?;
        let files = FileServer::start_at(SocketAddr::from((LAB_ADDRESS, 0))).await?;
        let address = files.put(&archive)?;
        files.truncate_responses(INTERRUPTIONS);
        roll_out_archive(lab, &job, "archive on a web server", &address, &directory).await?;
        let requests = files.request_count();
        let resumed = files.range_responses();
        ensure!(
            (requests, resumed) == (1 + INTERRUPTIONS, INTERRUPTIONS),
            "{requests} requests, of which {resumed} resumed a download"
        );
        Ok(())
    })
    .await
}
