//! Builds the binaries to package: a portable release build with AWS support, or the debug build.

use std::{
    env::{self, consts::ARCH},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{FEATURES, IS_ON_LINUX, MANIFEST, contents::PROGRAMS, glibc};
use crate::{
    build, python,
    shell::{Shell, describe},
};

/// The packages whose programs print manual pages.
const MAN_PAGE_PACKAGES: &[&str] = if IS_ON_LINUX { &["agent", "cli"] } else { &["cli"] };
/// Pins cargo-zigbuild and Zig, whose linker can target any glibc version.
const ZIG: &str = "packaging/zig/requirements.txt";
/// The highest limit of open files that every version of macOS accepts.
const OPEN_FILES: u64 = 10_240;

/// A finished build.
pub(super) struct BuildOutput {
    pub(super) target_directory: PathBuf,
    /// The target triple, or `None` for a native debug build.
    pub(super) triple: Option<String>,
    /// The directory with native binaries, which generate the manual pages.
    pub(super) native_programs: PathBuf,
}

impl BuildOutput {
    /// The directory with the binaries to package.
    pub(super) fn programs(&self) -> PathBuf {
        match &self.triple {
            Some(triple) => self.target_directory.join(triple).join(build::DIST),
            None => self.target_directory.join("debug"),
        }
    }

    /// The staging directory. cargo-deb maps `target/release` in `packaging/Cargo.toml` to its
    /// parent.
    pub(super) fn staging_dir(&self) -> PathBuf {
        let directory = self.target_directory.join(self.triple.as_deref().unwrap_or_default());
        directory.join("release/packaged")
    }

    pub(super) fn is_for_macos(&self) -> bool {
        self.triple.as_deref().is_some_and(is_macos)
    }

    /// The target architecture.
    pub(super) fn architecture(&self) -> &str {
        self.triple.as_deref().and_then(|triple| triple.split('-').next()).unwrap_or(ARCH)
    }
}

pub(super) fn is_macos(triple: &str) -> bool {
    triple.ends_with("-apple-darwin")
}

/// Whether this machine can run binaries for `triple`. Both the architecture and the OS must match.
fn is_native(triple: &str) -> bool {
    triple.starts_with(ARCH) && is_macos(triple) != IS_ON_LINUX
}

/// Debian's name for a processor.
pub(super) fn debian_architecture(architecture: &str) -> &str {
    match architecture {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        same => same,
    }
}

/// Reuses the debug build. Returns `None` if the build fails.
pub(super) fn debug(shell: &Shell, target_directory: &Path) -> Result<Option<BuildOutput>> {
    let Some(agent) = build::executable_of_workspace(shell, "deployinatord")? else {
        return Ok(None);
    };
    let native_programs = target_directory.join("debug");
    ensure!(
        agent.starts_with(&native_programs),
        "{} is not in {}: remove `build.target` from Cargo's configuration, or omit --quick",
        agent.display(),
        native_programs.display()
    );
    Ok(Some(BuildOutput {
        target_directory: target_directory.to_owned(),
        triple: None,
        native_programs,
    }))
}

/// Builds for the oldest supported glibc, with AWS support. Returns `None` if the build fails.
pub(super) fn for_linux(
    shell: &Shell,
    target_directory: &Path,
    triple: &str,
) -> Result<Option<BuildOutput>> {
    // A Mac has no apt-get. Its `objdump` comes with the linker that Rust needs, and Python is
    // checked below.
    if IS_ON_LINUX {
        python::prepare(shell, "package")?;
    }
    let python = python::environment(shell, ZIG, &target_directory.join("packaging/zig"))?;
    add_target(triple)?;
    raise_open_files_limit()?;
    eprintln!(
        "package: building with AWS support; the first time takes many minutes, and 9 GB of memory"
    );
    let mut command = shell.cargo([
        "zigbuild",
        "--locked",
        "--profile",
        build::DIST,
        "--bins",
        "--manifest-path",
        MANIFEST,
    ]);
    command.args(FEATURES).args(["--target", &format!("{triple}.{}", glibc::OLDEST)]);
    command.env("CARGO_TARGET_DIR", target_directory);
    let path = env::var_os("PATH").unwrap_or_default();
    let venv_bin = python.parent().map(Path::to_owned);
    let path = env::join_paths(venv_bin.into_iter().chain(env::split_paths(&path)))
        .context("extend PATH")?;
    if !shell
        .time_compile(|| command.env("PATH", path).status())
        .context("start cargo zigbuild")?
        .success()
    {
        return Ok(None);
    }
    for program in PROGRAMS {
        glibc::check(&target_directory.join(triple).join(build::DIST).join(program))?;
    }
    with_native_programs(shell, target_directory, triple)
}

/// Builds the CLI for macOS, with AWS support. Returns `None` if the build fails.
pub(super) fn for_macos(
    shell: &Shell,
    target_directory: &Path,
    triple: &str,
) -> Result<Option<BuildOutput>> {
    add_target(triple)?;
    // The package with all programs depends on the agent, which compiles only for Linux.
    let mut command = shell.cargo(["build", "--locked", "--package", "cli", "--features", "aws"]);
    command.args(["--profile", build::DIST, "--target", triple]);
    if build::build_binary(shell, command, "deployinator")?.is_none() {
        return Ok(None);
    }
    with_native_programs(shell, target_directory, triple)
}

/// Describes a finished build. If this machine cannot run it, builds the programs that print the
/// manual pages.
fn with_native_programs(
    shell: &Shell,
    target_directory: &Path,
    triple: &str,
) -> Result<Option<BuildOutput>> {
    let native_programs = if is_native(triple) {
        target_directory.join(triple).join(build::DIST)
    } else {
        let Some(cli) = build::executable(shell, MAN_PAGE_PACKAGES, "dev", "deployinator")? else {
            return Ok(None);
        };
        cli.parent().context("find the folder of the programs for this machine")?.to_owned()
    };
    Ok(Some(BuildOutput {
        target_directory: target_directory.to_owned(),
        triple: Some(triple.to_owned()),
        native_programs,
    }))
}

/// Zig's linker opens all its inputs at once, and macOS allows only 256 open files by default.
fn raise_open_files_limit() -> Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(OPEN_FILES).min(OPEN_FILES);
    if current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
            .context("raise the limit of open files")?;
    }
    Ok(())
}

fn add_target(triple: &str) -> Result<()> {
    if is_native(triple) {
        return Ok(());
    }
    println!("package: installing the Rust target {triple}");
    let mut command = Command::new("rustup");
    let status = command.args(["target", "add", triple]).stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("start {}", describe(&command)))?;
    ensure!(status.success(), "{} failed with {status}", describe(&command));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_processes_get_more_open_files() {
        let low = Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) };
        setrlimit(Resource::Nofile, low).unwrap();

        raise_open_files_limit().unwrap();

        let output = Command::new("sh").args(["-c", "ulimit -n"]).output().unwrap();
        let limit: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
        assert!(limit > 256, "{limit}");
    }

    #[test]
    fn native_requires_same_os_and_architecture() {
        assert_eq!(is_native(&format!("{ARCH}-unknown-linux-gnu")), IS_ON_LINUX);
        assert_eq!(is_native(&format!("{ARCH}-apple-darwin")), !IS_ON_LINUX);
        assert!(!is_native("riscv64gc-unknown-linux-gnu"));
    }
}
