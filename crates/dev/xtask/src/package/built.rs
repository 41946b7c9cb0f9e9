//! The programs that are packaged: for all systems with the clients of AWS, or what there is from `cargo verify`.

use std::{
    env::{self, consts::ARCH},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use super::{FEATURES, MANIFEST, contents::PROGRAMS, glibc};
use crate::{
    build, python,
    shell::{Shell, describe},
};

/// The packages whose programs print manual pages.
const SPEAKING: [&str; 2] = ["agent", "cli"];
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

    /// The processor that it is for.
    pub(super) fn processor(&self) -> &str {
        self.triple.as_deref().and_then(|triple| triple.split('-').next()).unwrap_or(ARCH)
    }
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
    python::prepare(shell, "package")?;
    let python = python::environment(shell, ZIG, &target_directory.join("packaging/zig"))?;
    let for_this = triple.starts_with(ARCH);
    if !for_this {
        println!("package: has rustup install Rust's libraries for {triple}");
        succeeds(Command::new("rustup").args(["target", "add", triple]))?;
    }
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
    let mut built = Built {
        target_directory: target_directory.to_owned(),
        triple: Some(triple.to_owned()),
        speaking: PathBuf::new(),
    };
    for program in PROGRAMS {
        glibc::check(&built.programs().join(program))?;
    }
    built.speaking = built.programs();
    if !for_this {
        let Some(cli) = build::executable(shell, &SPEAKING, "dev", "deployinator")? else { return Ok(None) };
        built.speaking = cli.parent().context("find the folder of the programs for this machine")?.to_owned();
    }
    Ok(Some(built))
}

fn succeeds(command: &mut Command) -> Result<()> {
    let status = command.stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("start {}", describe(command)))?;
    ensure!(status.success(), "{} ended with {status}", describe(command));
    Ok(())
}
