//! The time that the first host takes to fetch an archive from its web server, compared with `curl
//! | tar`.

use std::{
    fs::{self, File},
    io::{BufReader, BufWriter, Read as _, Write as _},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::{FleetOptions, SERVICE},
    programs::Programs,
    releases::{self, Recipe},
};
use tokio::task::spawn_blocking;

use crate::{
    Run,
    fixture::Fixture,
    origin,
    report::{Figure, Section, Table},
    stats::{Samples, median, ms},
};

const FILES: usize = 200;
const FILE_BYTES: usize = 1_000_000;
/// Half of each block is random, so that the release compresses to about half its size.
const BLOCK_BYTES: usize = 1_000;
/// The highest acceptable ratio of an agent's time to that of `curl | tar`.
const TARGET: f64 = 1.2;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let is_installed = |program: &&str| Command::new(program).arg("--version").output().is_ok();
    if !["curl", "zstd", "tar"].iter().all(is_installed) {
        let mut section = run.section();
        section.notes.push(
            "curl, zstd or tar is not installed here: there is nothing to compare with.".into(),
        );
        return Ok(section);
    }
    let files = run.size(2, FILES);
    let rounds = run.size(1, 9);
    let dir = tempfile::Builder::new().prefix("deployinator-bench-").tempdir_in(&run.dir);
    let dir = dir.with_context(|| format!("create a directory in {}", run.dir.display()))?;
    let archive = pack(&write_release(dir.path(), files)?, dir.path())?;
    let archive_mb = fs::metadata(&archive).context("read the archive's size")?.len() / 1_000_000;
    let address = serve(&archive, 2 * rounds)?;
    let mut curl_times = Samples::default();
    let mut synced_times = Samples::default();
    let mut agent_times = Samples::default();
    let mut ratios = Vec::new();
    for round in 0..rounds {
        // Each round uses a new fleet, so that the release is not staged yet. It has one host, so
        // that no transfer to other hosts is measured.
        let fixture =
            Fixture::start(&run.dir, FleetOptions { hosts: 1, ..FleetOptions::default() }).await?;
        let url = address.clone();
        let to = dir.path().join(round.to_string());
        let (unsynced, on_disk) =
            spawn_blocking(move || time_curl(&url, &to)).await.context("unpack")??;
        let took = time_agent(&fixture, &address).await?;
        curl_times.push(unsynced);
        synced_times.push(on_disk);
        agent_times.push(took);
        ratios.push(took.as_secs_f64() / unsynced.as_secs_f64());
    }
    let ratio = median(ratios);
    let label = format!(
        "{files} MB in an archive of {archive_mb} MB: time / that of `curl`, `zstd` and `tar`"
    );
    let figure = Figure::new(label, format!("{ratio:.2}"), rounds).number(ratio, "ratio");
    let mut table = Table::new("Times", ["measurement", "p50", "samples"]);
    for (label, times) in [
        ("`curl`, `zstd` and `tar` in a pipe", curl_times),
        ("the same, then `sync`", synced_times),
        ("a host: fetched, checked, unpacked and on the disk", agent_times),
    ] {
        table.row([label.to_owned(), ms(times.p50()), times.len().to_string()]);
    }
    let mut section = run.section();
    section.figures.push(figure.target(format!("≤ {TARGET}"), ratio <= TARGET));
    section.tables.push(table);
    Ok(section)
}

fn write_release(dir: &Path, files: usize) -> Result<PathBuf> {
    let programs = Programs::find()?;
    let recipe = Recipe::good("archived");
    let migration_log = dir.join("migrations");
    let root = releases::write(dir, &recipe, &programs.service, &migration_log)
        .context("write a release")?;
    let mut random = BufReader::new(File::open("/dev/urandom").context("open /dev/urandom")?);
    let mut block = [b'a'; BLOCK_BYTES];
    for number in 0..files {
        let file = File::create(root.join(format!("file-{number}"))).context("create a file")?;
        let mut file = BufWriter::new(file);
        for _ in 0..FILE_BYTES / BLOCK_BYTES {
            random.read_exact(&mut block[..BLOCK_BYTES / 2]).context("read random bytes")?;
            file.write_all(&block).context("fill a file")?;
        }
        file.flush().context("fill a file")?;
    }
    Ok(root)
}

/// Packs the release at `root` into an archive in `dir`.
pub(crate) fn pack(root: &Path, dir: &Path) -> Result<PathBuf> {
    let mut pack = Command::new(Programs::find()?.cli);
    let output =
        pack.arg("pack").arg(root).arg("-o").arg(dir).output().context("start deployinator")?;
    ensure!(output.status.success(), "pack: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout).context("invalid archive name")?.trim().into())
}

/// Serves an archive from memory for `times` requests. Returns its URL.
fn serve(archive: &Path, times: usize) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").context("listen as a web server")?;
    let name =
        archive.file_name().and_then(|name| name.to_str()).context("invalid archive name")?;
    let address =
        format!("http://{}/{name}", listener.local_addr().context("read the local address")?);
    let bytes = fs::read(archive).context("read the archive")?;
    thread::spawn(move || origin::serve(&listener, &bytes, times));
    Ok(address)
}

/// The time of `curl | tar`, without and with a following `sync`.
fn time_curl(url: &str, to: &Path) -> Result<(Duration, Duration)> {
    fs::create_dir(to).context("create a folder")?;
    let run = |script: &str| {
        let mut shell = Command::new("sh");
        let status = shell.args(["-c", script, "sh", url]).arg(to).stdin(Stdio::null()).status();
        let status = status.context("start a shell")?;
        ensure!(status.success(), "{script}: {status}");
        Ok(())
    };
    let began = Instant::now();
    run("curl --silent --show-error --fail \"$1\" | tar --extract --zstd --directory \"$2\"")?;
    let unsynced = began.elapsed();
    run("sync --file-system \"$2\"")?;
    Ok((unsynced, began.elapsed()))
}

/// The time until an agent has fetched the archive.
async fn time_agent(fixture: &Fixture, address: &str) -> Result<Duration> {
    let mut client = fixture.client(0).await?;
    let request = v1::FetchRequest { service: SERVICE.into(), source: address.into() };
    let began = Instant::now();
    while client.fetch(request.clone()).await.context("fetch")?.into_inner().fetched.is_some() {}
    Ok(began.elapsed())
}
