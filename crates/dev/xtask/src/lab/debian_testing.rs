//! The step `debian-testing`: runs the Nix store's tests and the tutorial with the newest systemd
//! and Nix, to find their changes before users do.
//!
//! Each run installs Debian testing anew, because a kept copy would soon be as old as a release.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use super::{CLOUD_IMAGE, TUTORIAL, build_scenarios, debian, run_scenarios, runner};
use crate::{
    conda::Conda,
    metadata::Metadata,
    nix,
    shell::Shell,
    testing::{Runner, programs},
    verify::{Run, StepResult},
};

/// Nix and curl are for the store's tests. The minimal base of Debian 13 still had the others.
const PACKAGES: [&str; 5] = ["nix-bin", "curl", "passwd", "mount", "openssh-client"];
const STORE_TESTS: &str = "nixstore/real";

/// Runs a test in `$TEST_ROOT`, with only a loopback network. The test's programs and sources keep
/// their paths. The shell stays as process 1, to reap orphans.
const ENTER_ROOT: &str = r#"
mount --bind "$TEST_ROOT" "$TEST_ROOT"
mount -t proc proc "$TEST_ROOT/proc"
mount --rbind /dev "$TEST_ROOT/dev"
mount -t tmpfs tmpfs "$TEST_ROOT/tmp"
for folder in "$TEST_SOURCES" "$TEST_TARGET"; do
    mkdir -p "$TEST_ROOT$folder"
    mount --bind "$folder" "$TEST_ROOT$folder"
done
ip link set lo up
chroot "$TEST_ROOT" /usr/bin/env -C "$PWD" -u TMPDIR HOME=/root PATH="/usr/bin:/usr/sbin:$TEST_TOOLS" "$@"
exit
"#;
const WRAPPER: [&str; 11] = [
    "unshare",
    "--net",
    "--mount",
    "--pid",
    "--fork",
    "--kill-child",
    "--",
    "sh",
    "-ec",
    ENTER_ROOT,
    "enter-root",
];

pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let target = Metadata::of_workspace(shell)?.target_directory;
    let root = target.join("lab-debian-testing");
    let tools = install_seaweedfs(shell, &target)?;
    eprintln!("\nlab: making a Debian testing in {}, for about two minutes", root.display());
    debian::create_root(shell, &root, "testing", &PACKAGES)?;
    println!("{}", versions(&root, &tools)?);

    let environment = vec![
        ("TEST_ROOT", root.clone().into()),
        ("TEST_SOURCES", shell.root().into()),
        ("TEST_TARGET", target.into()),
        ("TEST_TOOLS", tools.into()),
    ];
    let in_root = Runner { wrapper: &WRAPPER, environment, ..Runner::new(run) };
    let mut notes = match check_store(shell, &in_root)? {
        StepResult::Passed { notes } => notes,
        failure => return Ok(failure),
    };
    match check_tutorial(shell, run, root)? {
        StepResult::Passed { notes: more } => notes.extend(more),
        failure => return Ok(failure),
    }
    Ok(StepResult::Passed { notes })
}

fn check_store(shell: &Shell, runner: &Runner) -> Result<StepResult> {
    let programs = nix::build(shell)?;
    let (mut tests, mut others): (Vec<_>, Vec<_>) =
        programs::list(&programs).into_iter().partition(nix::needs_s3);
    others.retain(|test| test.program.name == STORE_TESTS);
    ensure!(!tests.is_empty(), "no test with S3 was built");
    ensure!(!others.is_empty(), "{STORE_TESTS} was not built");
    tests.extend(others);
    runner.run(shell, tests)
}

fn check_tutorial(shell: &Shell, run: &Run, root: PathBuf) -> Result<StepResult> {
    let programs = build_scenarios(shell, "dev")?;
    let mut scenarios = programs::list(&programs);
    scenarios.retain(|scenario| scenario.name.contains(TUTORIAL));
    let mut runner = runner(run);
    runner.environment.push((CLOUD_IMAGE, root.into()));
    run_scenarios(shell, runner, &scenarios)
}

/// Returns the folder with the program `weed`.
fn install_seaweedfs(shell: &Shell, target: &Path) -> Result<PathBuf> {
    let prefix = target.join("seaweedfs");
    if !prefix.join("bin/weed").exists() {
        let conda =
            Conda::find().context("SeaweedFS comes from conda-forge: install micromamba")?;
        conda.install(shell, &prefix, &["seaweedfs"], "200 MB")?;
    }
    Ok(prefix.join("bin"))
}

/// Names the versions that a result is valid for.
fn versions(root: &Path, tools: &Path) -> Result<String> {
    let mut packages = Command::new("chroot");
    packages.arg(root).args(["dpkg-query", "--show", "--showformat=${Package} ${Version}, "]);
    let packages = stdout(packages.args(["systemd", "nix-bin"]))?;
    let seaweedfs = stdout(Command::new(tools.join("weed")).arg("version"))?;
    Ok(format!("{packages}SeaweedFS {}", seaweedfs.lines().next().unwrap_or_default()))
}

fn stdout(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("start {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
