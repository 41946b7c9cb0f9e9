//! A fleet without Nix is rolled by archives, from a bucket and from a web server that breaks off.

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
use tests::Files;

use super::{POLICY, expect, play_from_nothing};
use crate::{
    fleet::Lab,
    layout::{Layout, Store},
    net::US,
    traffic::Traffic,
};

const BUCKET: &str = "releases";
/// More than a connection holds, so that some of it has come when it breaks off, and nothing that could be made smaller.
const NOISE_BYTES: u64 = 8 << 20;
/// So many downloads break off.
const CUTS: usize = 2;

/// Where releases are made and packed, as a CI job would.
struct Job {
    dir: tempfile::TempDir,
    programs: Programs,
}

impl Job {
    fn new() -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("deployinator-lab-job-").tempdir();
        Ok(Self { dir: dir.context("make a directory")?, programs: Programs::find()? })
    }

    /// Makes a release. Returns its directory.
    fn release(&self, name: &str) -> Result<PathBuf> {
        let recipe = Recipe::good(name);
        let runs = self.runs();
        let root = releases::write(self.dir.path(), &recipe, &self.programs.service, &runs);
        let root = root.context("write a release")?;
        let mut noise = Vec::new();
        File::open("/dev/urandom")?.take(NOISE_BYTES).read_to_end(&mut noise).context("read noise")?;
        fs::write(root.join("noise"), noise).context("write a release")?;
        Ok(root)
    }

    /// Packs it, and puts it where no host finds it but as an archive. Returns the archive, and where the release is now.
    async fn pack(&self, lab: &Lab, root: &Path) -> Result<(PathBuf, PathBuf)> {
        let [from, to] = [root, self.dir.path()].map(|path| path.display().to_string());
        let said = lab.ask(&["pack", &from, "-o", &to]).await?;
        ensure!(said.status.success(), "pack: {said:?}");
        let away = root.with_extension("away");
        fs::rename(root, &away).context("move a release away")?;
        Ok((PathBuf::from(String::from_utf8_lossy(&said.stdout).trim()), away))
    }

    fn runs(&self) -> PathBuf {
        self.dir.path().join("migrations")
    }

    /// How often migrations were run.
    fn migrations(&self) -> usize {
        releases::runs(&self.runs())
    }
}

/// Rolls an archive out under load, and then the directory that it was made of, which is the same release.
async fn roll(lab: &Lab, job: &Job, name: &str, address: &str, directory: &Path) -> Result<()> {
    let traffic = Traffic::start(lab).await?;
    let migrations = job.migrations();
    let began = Instant::now();
    expect(lab, address, POLICY, 0).await?;
    let took = began.elapsed();
    expect(lab, &directory.display().to_string(), POLICY, 0).await?;
    let runs = job.migrations() - migrations;
    ensure!(runs == 1, "{name}: bin/migrate was run {runs} times");
    traffic.end(lab, name, lab.hosts.len() - 1, took).await
}

#[tokio::test(flavor = "multi_thread")]
async fn s13_archives_roll_a_fleet_without_nix_though_downloads_break_off_and_no_request_fails() -> Result<()>
{
    let layout = Layout { hosts: 3, store: Store::Directory, ..Layout::default() };
    play_from_nothing(layout, async |lab: &mut Lab| {
        lab.form().await?;
        let job = Job::new()?;
        expect(lab, &job.release("release-1")?.display().to_string(), POLICY, 0).await?;

        let (archive, directory) = job.pack(lab, &job.release("release-2")?).await?;
        let name = archive.file_name().and_then(|name| name.to_str()).context("its name")?;
        let bytes = fs::read(&archive).context("read an archive")?;
        lab.cloud.put_object(BUCKET, name, bytes).await.context("upload an archive")?;
        let cut = Fault::of("s3:GetObject", FaultKind::CutAnswer).calls(CUTS as u32);
        lab.cloud.add_fault(&cut).await.context("have downloads break off")?;
        roll(lab, &job, "archive in a bucket", &format!("s3://{BUCKET}/{name}"), &directory).await?;
        ensure!(lab.cloud.faults().await?.is_empty(), "no download broke off");

        let (archive, directory) = job.pack(lab, &job.release("release-3")?).await?;
        let files = Files::start_at(SocketAddr::from((US, 0))).await?;
        let address = files.put(&archive)?;
        files.break_off(CUTS);
        roll(lab, &job, "archive on a web server", &address, &directory).await?;
        let answered = files.answered();
        let rests = files.rests();
        ensure!(
            (answered, rests) == (1 + CUTS, CUTS),
            "{answered} answers, of which {rests} went on where another had broken off"
        );
        Ok(())
    })
    .await
}
