//! The programs that are packaged: for all systems with the clients of AWS, or what there is from `cargo verify`.

use std::{
    env::{self, consts::ARCH},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use super::{FEATURES, IS_ON_LINUX, MANIFEST, contents::PROGRAMS, glibc};
use crate::{
    build, python,
    shell::{Shell, describe},
};

/// The packages whose programs print manual pages.
const SPEAKING: &[&str] = if IS_ON_LINUX { &["agent", "cli"] } else { &["cli"] };
/// Zig's linker, which knows every glibc that there was, and what has cargo use it.
const ZIG: &str = "packaging/zig/requirements.txt";

/// What was built.
pub(super) struct Built {
    /// All that cargo builds is below it.
    pub(super) target_directory: PathBuf,
    /// What it was built for; none where it was not said, and it is for this machine.
    pub(super) triple: Option<String>,
    /// Where the same programs are for this machine, which are asked for their manual pages.
    pub(super) speaking: PathBuf,
}

impl Built {
    /// Where the programs are.
    pub(super) fn programs(&self) -> PathBuf {
        match &self.triple {
            Some(triple) => self.target_directory.join(triple).join(build::DIST),
            None => self.target_directory.join("debug"),
        }
    }

    /// Where the files of a package are gathered: where cargo-deb looks for what `packaging/Cargo.toml` says is in target/release.
    pub(super) fn packaged(&self) -> PathBuf {
        let directory = self.target_directory.join(self.triple.as_deref().unwrap_or_default());
        directory.join("release/packaged")
    }

    pub(super) fn is_for_macos(&self) -> bool {
        self.triple.as_deref().is_some_and(is_macos)
    }

    /// The processor that it is for.
    pub(super) fn processor(&self) -> &str {
        self.triple.as_deref().and_then(|triple| triple.split('-').next()).unwrap_or(ARCH)
    }
}

pub(super) fn is_macos(triple: &str) -> bool {
    triple.ends_with("-apple-darwin")
}

/// Whether this machine runs programs for `triple`. The processor alone does not say so: a Mac runs no Arm build for Linux.
fn is_native(triple: &str) -> bool {
    triple.starts_with(ARCH) && is_macos(triple) != IS_ON_LINUX
}

/// Debian's name for a processor.
pub(super) fn of_debian(processor: &str) -> &str {
    match processor {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        same => same,
    }
}

/// Takes what `cargo verify` builds; nothing where cargo has already said why it was not built.
pub(super) fn quickly(shell: &Shell, target_directory: &Path) -> Result<Option<Built>> {
    let Some(agent) = build::executable_of_workspace(shell, "deployinatord")? else { return Ok(None) };
    let speaking = target_directory.join("debug");
    ensure!(
        agent.starts_with(&speaking),
        "{} is not in {}: take `build.target` out of cargo's configuration, or leave --quick away",
        agent.display(),
        speaking.display()
    );
    Ok(Some(Built { target_directory: target_directory.to_owned(), triple: None, speaking }))
}

/// Builds with the clients of AWS, for all systems with a glibc that is not too old; nothing where cargo has already said why it did not.
pub(super) fn for_all(shell: &Shell, target_directory: &Path, triple: &str) -> Result<Option<Built>> {
    // A Mac has no apt-get. Its `objdump` comes with the linker that Rust needs, and Python is checked below.
    if IS_ON_LINUX {
        python::prepare(shell, "package")?;
    }
    let python = python::environment(shell, ZIG, &target_directory.join("packaging/zig"))?;
    add_target(triple)?;
    eprintln!(
        "package: building with the clients of AWS; the first time takes many minutes, and 9 GB of memory"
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
    let beside = python.parent().map(Path::to_owned);
    let path = env::join_paths(beside.into_iter().chain(env::split_paths(&path))).context("extend PATH")?;
    if !shell.compiling(|| command.env("PATH", path).status()).context("start cargo zigbuild")?.success() {
        return Ok(None);
    }
    for program in PROGRAMS {
        glibc::check(&target_directory.join(triple).join(build::DIST).join(program))?;
    }
    with_speaking(shell, target_directory, triple)
}

/// Builds the command line for macOS, with the clients of AWS; nothing where cargo has already said why it did not.
pub(super) fn for_macos(shell: &Shell, target_directory: &Path, triple: &str) -> Result<Option<Built>> {
    add_target(triple)?;
    // The package with all programs depends on the agent, which compiles only for Linux.
    let mut command = shell.cargo(["build", "--locked", "--package", "cli", "--features", "aws"]);
    command.args(["--profile", build::DIST, "--target", triple]);
    if build::built(shell, command, "deployinator")?.is_none() {
        return Ok(None);
    }
    with_speaking(shell, target_directory, triple)
}

/// Describes a finished build. If this machine cannot run it, builds the programs that print the manual pages.
fn with_speaking(shell: &Shell, target_directory: &Path, triple: &str) -> Result<Option<Built>> {
    let speaking = if is_native(triple) {
        target_directory.join(triple).join(build::DIST)
    } else {
        let Some(cli) = build::executable(shell, SPEAKING, "dev", "deployinator")? else { return Ok(None) };
        cli.parent().context("find the folder of the programs for this machine")?.to_owned()
    };
    Ok(Some(Built {
        target_directory: target_directory.to_owned(),
        triple: Some(triple.to_owned()),
        speaking,
    }))
}

fn add_target(triple: &str) -> Result<()> {
    if is_native(triple) {
        return Ok(());
    }
    println!("package: has rustup install Rust's libraries for {triple}");
    let mut command = Command::new("rustup");
    let status = command.args(["target", "add", triple]).stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("start {}", describe(&command)))?;
    ensure!(status.success(), "{} ended with {status}", describe(&command));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_build_for_this_system_and_processor_is_native() {
        assert_eq!(is_native(&format!("{ARCH}-unknown-linux-gnu")), IS_ON_LINUX);
        assert_eq!(is_native(&format!("{ARCH}-apple-darwin")), !IS_ON_LINUX);
        assert!(!is_native("riscv64gc-unknown-linux-gnu"));
    }
}
