//! `cargo xtask package`: makes what hosts install: a `.deb`, and a tarball for other distributions, with checksums and a list of what they are built from.
//!
//! Promise: both hold the same files, and the programs run with AWS, on every system whose glibc is not older than [`glibc::OLDEST`]. What this needs
//! besides Rust it installs, and names.
//!
//! Absent on purpose: signatures and a repository of packages. Both belong to whoever publishes them.

mod built;
mod contents;
mod glibc;
mod trial;

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::built::Built;
use crate::{
    metadata::Metadata,
    shell::{Shell, describe},
    tools::{CARGO_CYCLONEDX, CARGO_DEB},
    verify::StepResult,
};

/// What it is built for unless something else is asked for.
const TARGET: &str = "x86_64-unknown-linux-gnu";
/// The package with all programs: a workspace of its own.
const MANIFEST: &str = "packaging/Cargo.toml";
/// What of it hosts get: AWS, and no demo.
const FEATURES: [&str; 3] = ["--no-default-features", "--features", "aws"];

/// What is packaged.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// What it is built for. Arm is untried.
    #[arg(long, value_name = "TRIPLE", default_value = TARGET)]
    target: String,
    /// Package what `cargo verify` builds: without AWS, not optimised, and only for systems that are not older than this one.
    #[arg(long, conflicts_with = "target")]
    quick: bool,
    /// Then install the package in a Debian of its own, upgrade it under load, and remove it. Needs root.
    #[arg(long = "try")]
    trial: bool,
}

/// Makes the packages, in `target/package`.
pub(crate) fn package(shell: &Shell, options: &Options) -> Result<ExitCode> {
    if options.trial {
        trial::prepare()?;
    }
    let metadata = Metadata::of_workspace(shell)?;
    let built = match options.quick {
        true => built::quickly(shell, &metadata.target_directory)?,
        false => built::for_all(shell, &metadata.target_directory, &options.target)?,
    };
    let Some(built) = built else { return Ok(ExitCode::FAILURE) };
    let agent = metadata.members().find(|package| package.name == "agent").context("find the agent")?;
    let packages = Packages { shell, version: agent.version.clone(), date: date(shell)?, built };
    packages.make(&metadata.target_directory.join("package"))?;
    match options.trial {
        true => trial::run(&packages),
        false => Ok(ExitCode::SUCCESS),
    }
}

/// Sees to what [`check`] needs.
pub(crate) fn prepare() -> Result<()> {
    trial::prepare()
}

/// Tries the package as a check of `cargo verify`: with the programs that the other checks build.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    println!();
    let options = Options { target: TARGET.to_owned(), quick: true, trial: true };
    Ok(match package(shell, &options)? == ExitCode::SUCCESS {
        true => StepResult::Passed { notes: Vec::new() },
        false => StepResult::Failed { report: "what was expected is above".to_owned() },
    })
}

/// When the commit was made, in seconds. All files get this date, so that the same commit makes the same packages.
fn date(shell: &Shell) -> Result<String> {
    let mut git = Command::new("git");
    git.args(["log", "-1", "--format=%ct"]).current_dir(shell.root());
    let output = git.output().with_context(|| format!("start {}", describe(&git)))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", describe(&git), said.trim_end());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Makes packages of one build.
struct Packages<'s> {
    shell: &'s Shell,
    version: String,
    date: String,
    built: Built,
}

impl Packages<'_> {
    /// Makes all of them in a folder, which loses what was in it.
    fn make(&self, folder: &Path) -> Result<()> {
        contents::gather(self.shell.root(), &self.built)?;
        if folder.exists() {
            fs::remove_dir_all(folder).with_context(|| format!("remove {}", folder.display()))?;
        }
        fs::create_dir_all(folder).with_context(|| format!("make {}", folder.display()))?;
        let (version, processor) = (&self.version, self.built.processor());
        let deb = format!("deployinator_{version}_{}.deb", built::of_debian(processor));
        let tarball = format!("deployinator-{version}-{processor}.tar.gz");
        self.deb(&folder.join(&deb), None)?;
        self.tarball(&folder.join(&tarball))?;
        let mut names = vec![deb, tarball];
        if let Some(triple) = &self.built.triple {
            names.push(self.components(triple, folder)?);
        }
        sums(folder, &names)
    }

    /// Makes the Debian package, whose revision is the date of its commit unless another one is given.
    fn deb(&self, file: &Path, revision: Option<&str>) -> Result<()> {
        let mut command = Command::new(CARGO_DEB.install(self.shell)?);
        command.args(["--no-build", "--locked", "--manifest-path", MANIFEST, "--output"]).arg(file);
        match &self.built.triple {
            Some(triple) => command.args(["--target", triple]),
            None => command.args(["--strip", "--fast"]),
        };
        // Of two commits with one version the later one is the newer package.
        command.args(["--deb-revision", revision.unwrap_or(&self.date)]);
        self.run(command)
    }

    fn tarball(&self, file: &Path) -> Result<()> {
        let mut tar = Command::new("tar");
        tar.args(["--create", "--gzip", "--owner=0", "--group=0", "--numeric-owner"]);
        tar.arg(format!("--mtime=@{}", self.date)).arg("--file").arg(file);
        tar.arg(format!("--transform=s,^,deployinator-{}/,", self.version));
        // Only files: unpacked over folders that are there, it leaves them as they are.
        tar.arg("--directory").arg(self.built.packaged()).args(contents::files(&self.built.packaged())?);
        self.run(tar)
    }

    /// Lists all crates that are in the programs, in CycloneDX's format, and says in which file.
    fn components(&self, triple: &str, folder: &Path) -> Result<String> {
        let name = format!("deployinator-{}-{}.cdx", self.version, self.built.processor());
        let mut command = Command::new(CARGO_CYCLONEDX.install(self.shell)?);
        command.args(["cyclonedx", "--all", "--no-build-deps", "--format", "json", "--spec-version", "1.5"]);
        command.args(FEATURES).args(["--target", triple]);
        command.args(["--manifest-path", MANIFEST, "--override-filename", &name]);
        self.run(command)?;
        // It writes beside the manifest, and nowhere else.
        let name = format!("{name}.json");
        let written = self.shell.root().join("packaging").join(&name);
        fs::copy(&written, folder.join(&name)).with_context(|| format!("copy {}", written.display()))?;
        fs::remove_file(&written).with_context(|| format!("remove {}", written.display()))?;
        Ok(name)
    }

    fn run(&self, mut command: Command) -> Result<()> {
        command.current_dir(self.shell.root()).env("SOURCE_DATE_EPOCH", &self.date);
        // The package is another workspace, but what was built is in the folder of this one.
        command.env("CARGO_TARGET_DIR", &self.built.target_directory);
        let what = describe(&command);
        let ran = self.shell.run(command)?;
        ensure!(ran.succeeded, "{what}\n{}", ran.unseen);
        Ok(())
    }
}

fn sums(folder: &Path, names: &[String]) -> Result<()> {
    let mut command = Command::new("sha256sum");
    command.args(names).current_dir(folder);
    let output = command.output().with_context(|| format!("start {}", describe(&command)))?;
    ensure!(output.status.success(), "{} ended with {}", describe(&command), output.status);
    let file = folder.join("SHA256SUMS");
    fs::write(&file, &output.stdout).with_context(|| format!("write {}", file.display()))?;
    println!("in {}:\n{}", folder.display(), String::from_utf8_lossy(&output.stdout).trim_end());
    Ok(())
}
