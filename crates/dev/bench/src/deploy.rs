//! Compares updates, rollbacks and crashing releases with Nomad's.
//!
//! Guarantees: each tool runs in a network namespace that has only loopback, and in a process
//! namespace that ends with its rounds. Both run as `nobody`, because Nomad with root would
//! rearrange the machine's cgroups.

mod agents;
mod haproxy;
mod nomad;
pub(crate) mod rounds;

use std::{env, fs, os::unix::fs::chown, path::Path, process::Stdio};

use anyhow::{Context, Result, ensure};
use demo::programs::Programs;
use tokio::process::Command;

use self::rounds::{Case, Results, Sample};
use crate::{
    Run,
    report::{Figure, Section, Table},
    stats::median,
};

const HOSTS: usize = 3;
const NOBODY: u32 = 65534;

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    let Some(nomad) = env::var_os("BENCH_NOMAD") else {
        section.notes.push(
            "Not measured: run it as root with `cargo xtask bench`, which provides Nomad.".into(),
        );
        return Ok(section);
    };

    // A short name, because Nomad's Unix sockets lie deep below it.
    let dir = tempfile::Builder::new().prefix("bench-").tempdir_in(&run.dir)?;
    copy_programs(run, nomad.as_ref(), dir.path())?;
    chown(dir.path(), Some(NOBODY), Some(NOBODY))?;

    let rounds = run.size(1, 3);
    let theirs = run_isolated(dir.path(), "nomad", rounds).await?;
    let ours = run_isolated(dir.path(), "deployinator", rounds).await?;
    let no_fallback = run_isolated(dir.path(), "no-fallback", rounds).await?;

    let head = ["case", "Deployinator", "failed requests", &theirs.tool, "failed requests"];
    let mut table = Table::new("Median times on three hosts, and the requests of all rounds", head);
    for (label, case, ours) in [
        ("update with a canary and a 5 s soak", Case::Update, &ours),
        ("fastest rollback", Case::Rollback, &ours),
        ("a crash after 2 s is taken back", Case::LateCrash, &ours),
        ("a crash at the start is taken back", Case::StartCrash, &ours),
        ("the same without `beside_fallback`", Case::StartCrash, &no_fallback),
    ] {
        let (our_time, our_failures) = summarize(&ours.samples[&case]);
        let (their_time, their_failures) = summarize(&theirs.samples[&case]);
        let ratio = our_time / their_time;
        let figure = Figure::new(format!("{label}: time / Nomad's"), format!("{ratio:.2}"), rounds);
        section.figures.push(figure.number(ratio, "ratio"));
        table.row([
            label.into(),
            format!("{our_time:.1} s"),
            our_failures,
            format!("{their_time:.1} s"),
            their_failures,
        ]);
    }
    section.tables.push(table);
    if let Some(programs) = &run.programs {
        section.notes.push(format!("With `--programs {}`.", programs.display()));
    }
    Ok(section)
}

/// The median time, and the table cell for the failed requests.
fn summarize(samples: &[Sample]) -> (f64, String) {
    let failed: u64 = samples.iter().map(|sample| sample.failed).sum();
    let requests: u64 = samples.iter().map(|sample| sample.requests).sum();
    (median(samples.iter().map(|sample| sample.seconds)), format!("{failed} of {requests}"))
}

/// Copies all programs to `dir`, because `nobody` may be unable to read the target directory.
fn copy_programs(run: &Run, nomad: &Path, dir: &Path) -> Result<()> {
    let bench = env::current_exe()?;
    let folder = run.programs.as_deref().or(bench.parent()).context("find the programs")?;
    let shipped =
        ["deployinator", "deployinatord", "deployinatord-keeper"].map(|name| folder.join(name));
    for source in shipped.into_iter().chain([bench, nomad.into(), Programs::find()?.service]) {
        let copy = dir.join(source.file_name().context("missing file name")?);
        fs::copy(&source, &copy).with_context(|| format!("copy {}", source.display()))?;
        // A later write-back would slow down the first tool's commits.
        fs::File::open(copy)?.sync_all()?;
    }
    Ok(())
}

async fn run_isolated(dir: &Path, tool: &str, rounds: usize) -> Result<Results> {
    // The shell stays as process 1, because a change of user would cancel `--kill-child`.
    let script = format!(
        "ip link set lo up && setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups \
         deployinator-bench rounds {tool} {rounds}; exit $?"
    );
    let child = Command::new("unshare")
        .args(["--net", "--pid", "--mount-proc", "--fork", "--kill-child", "sh", "-c", &script])
        .current_dir(dir)
        .env_clear()
        .env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", dir.display()))
        .envs([("HOME", dir), ("TMPDIR", dir)])
        .envs([("CHECKPOINT_DISABLE", "1"), ("AWS_EC2_METADATA_DISABLED", "true")])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("run unshare")?;
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "the rounds of {tool} failed: {}", output.status);
    Ok(serde_json::from_slice(&output.stdout)?)
}
