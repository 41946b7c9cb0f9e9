//! `cargo xtask package`: builds a `.deb` and a tarball, with checksums and a bill of materials.
//!
//! Guarantees: both contain the same files, support AWS, and run with glibc [`glibc::OLDEST`] or
//! later. Missing build tools are installed and reported.
//!
//! On a Mac, only tarballs can be built: the full tarballs for Linux, and a tarball of the CLI for
//! macOS.
//!
//! Out of scope: signatures and a package repository, which are up to the publisher.

mod built;
mod contents;
mod glibc;
mod output;
mod trial;

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::built::BuildOutput;
use crate::{
    metadata::Metadata,
    shell::{Shell, describe},
    tools::{CARGO_CYCLONEDX, CARGO_DEB},
    verify::StepResult,
};

/// The default target.
const TARGET: &str = "x86_64-unknown-linux-gnu";
/// The package with all programs: a workspace of its own.
const MANIFEST: &str = "packaging/Cargo.toml";
/// Hosts get AWS support, but not the demo.
const FEATURES: [&str; 3] = ["--no-default-features", "--features", "aws"];
/// Whether this machine can run the agent, and has Debian's tools.
const IS_ON_LINUX: bool = cfg!(target_os = "linux");

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Target triple. A target for macOS has only the command line, and needs a Mac. Arm and macOS
    /// are untried.
    #[arg(long, value_name = "TRIPLE", default_value = TARGET)]
    target: String,
    /// Package the debug build, which lacks AWS support and may not run on older systems.
    #[arg(long, conflicts_with = "target")]
    quick: bool,
    /// Then install the package in a Debian container, upgrade it under load, and remove it. Needs
    /// root.
    #[arg(long = "try")]
    trial: bool,
}

/// Makes the packages, in `target/package`.
pub(crate) fn package(shell: &Shell, options: &Options) -> Result<ExitCode> {
    let is_for_macos = built::is_macos(&options.target);
    ensure!(
        !(is_for_macos && IS_ON_LINUX),
        "a package for macOS needs Apple's SDK: run this on a Mac"
    );
    ensure!(
        IS_ON_LINUX || !(options.quick || options.trial),
        "--quick and --try run the agent, which needs Linux"
    );
    if options.trial {
        trial::prepare()?;
    }
    let metadata = Metadata::of_workspace(shell)?;
    let built = match options.quick {
        true => built::debug(shell, &metadata.target_directory)?,
        false if is_for_macos => {
            built::for_macos(shell, &metadata.target_directory, &options.target)?
        }
        false => built::for_linux(shell, &metadata.target_directory, &options.target)?,
    };
    let Some(built) = built else { return Ok(ExitCode::FAILURE) };
    let agent =
        metadata.members().find(|package| package.name == "agent").context("find the agent")?;
    let packages = Packager { shell, version: agent.version.clone(), date: date(shell)?, built };
    packages.make(&metadata.target_directory.join("package"))?;
    match options.trial {
        true => trial::run(&packages),
        false => Ok(ExitCode::SUCCESS),
    }
}

/// Installs the prerequisites of [`check`].
pub(crate) fn prepare() -> Result<()> {
    trial::prepare()
}

/// Tests the package as a step of `cargo verify`, reusing the debug build.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    println!();
    let options = Options { target: TARGET.to_owned(), quick: true, trial: true };
    Ok(match package(shell, &options)? == ExitCode::SUCCESS {
        true => StepResult::Passed { notes: Vec::new() },
        false => StepResult::Failed { report: "see the output above".to_owned() },
    })
}

/// The commit's Unix time. All files get this timestamp, so that packages are reproducible.
fn date(shell: &Shell) -> Result<String> {
    let mut git = Command::new("git");
    git.args(["log", "-1", "--format=%ct"]).current_dir(shell.root());
    let output = git.output().with_context(|| format!("start {}", describe(&git)))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", describe(&git), stderr.trim_end());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Makes packages of one build.
struct Packager<'s> {
    shell: &'s Shell,
    version: String,
    date: String,
    built: BuildOutput,
}

impl Packager<'_> {
    /// Writes all packages to `folder`, and removes its other files except this version's packages
    /// for other platforms.
    fn make(&self, folder: &Path) -> Result<()> {
        contents::gather(self.shell.root(), &self.built)?;
        let version = &self.version;
        let processor = self.built.architecture();
        output::prepare(folder, version)?;
        // A macOS tarball needs a suffix: on Linux, `install.sh` accepts any name that ends with
        // the host's architecture.
        let system = if self.built.is_for_macos() { "-darwin" } else { "" };
        let top = format!("deployinator-{version}");
        let tarball = folder.join(format!("{top}-{processor}{system}.tar.gz"));
        let date = self.date.parse().context("read the date of the commit")?;
        output::tarball(&self.built.staging_dir(), &top, date, &tarball)?;
        if IS_ON_LINUX {
            self.deb(
                &folder.join(format!(
                    "deployinator_{version}_{}.deb",
                    built::debian_architecture(processor)
                )),
                None,
            )?;
            self.write_sbom(folder)?;
        }
        print!("in {}:\n{}", folder.display(), output::write_sums(folder, version)?);
        Ok(())
    }

    /// Makes the Debian package. `revision` defaults to the commit's Unix time.
    fn deb(&self, file: &Path, revision: Option<&str>) -> Result<()> {
        let mut command = Command::new(CARGO_DEB.install(self.shell)?);
        command.args(["--no-build", "--locked", "--manifest-path", MANIFEST, "--output"]).arg(file);
        match &self.built.triple {
            Some(triple) => command.args(["--target", triple]),
            None => command.args(["--strip", "--fast"]),
        };
        // Within one version, a later commit must produce a newer package.
        command.args(["--deb-revision", revision.unwrap_or(&self.date)]);
        self.run(command)
    }

    /// Lists all crates that are in the programs, in CycloneDX's format.
    fn write_sbom(&self, folder: &Path) -> Result<()> {
        let name = format!("deployinator-{}-{}.cdx", self.version, self.built.architecture());
        let list = folder.join(format!("{name}.json"));
        // The list of an earlier build would describe other programs.
        if list.exists() {
            fs::remove_file(&list).with_context(|| format!("remove {}", list.display()))?;
        }
        let Some(triple) = &self.built.triple else { return Ok(()) };
        let mut command = Command::new(CARGO_CYCLONEDX.install(self.shell)?);
        command.args([
            "cyclonedx",
            "--all",
            "--no-build-deps",
            "--format",
            "json",
            "--spec-version",
            "1.5",
        ]);
        command.args(FEATURES).args(["--target", triple]);
        command.args(["--manifest-path", MANIFEST, "--override-filename", &name]);
        self.run(command)?;
        // cargo-cyclonedx always writes next to the manifest.
        let written = self.shell.root().join(format!("packaging/{name}.json"));
        fs::copy(&written, list).with_context(|| format!("copy {}", written.display()))?;
        fs::remove_file(&written).with_context(|| format!("remove {}", written.display()))
    }

    fn run(&self, mut command: Command) -> Result<()> {
        command.current_dir(self.shell.root()).env("SOURCE_DATE_EPOCH", &self.date);
        // `packaging` is a separate workspace, but shares this one's target directory.
        command.env("CARGO_TARGET_DIR", &self.built.target_directory);
        let command_line = describe(&command);
        let result = self.shell.run(command)?;
        ensure!(result.succeeded, "{command_line}\n{}", result.unprinted_output);
        Ok(())
    }
}
