//! Type-checks the CLI, xtask and their tests for macOS. Nothing is linked or run, so no Mac or
//! Apple SDK is needed.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{conda::Conda, metadata::Metadata, shell::Shell, verify::StepResult};

const TARGET: &str = "aarch64-apple-darwin";
/// A standard library works only with the compiler that built it, so both come from conda-forge.
const RUST_VERSION: &str = "1.96.0";

pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let rust = prepare(shell)?;
    let lock = fs::read_to_string(shell.root().join("Cargo.lock")).context("read Cargo.lock")?;
    let mut command = shell.cargo(["check", "--locked", "--keep-going", "--all-targets"]);
    // A Mac user builds the agents with `cargo xtask package`.
    command.args(["--package", "cli", "--package", "xtask"]);
    command.args(["--target", TARGET]).env("RUSTC", rust.join("bin/rustc"));
    for setting in build_script_overrides(&lock)? {
        command.arg("--config").arg(format!("target.{TARGET}.{setting}"));
    }
    // With `--target`, these flags do not apply to build scripts. Cargo caps the lints of
    // third-party crates.
    command.env("RUSTFLAGS", "--deny warnings");
    use_own_folder(&mut command, &Metadata::of_workspace(shell)?.target_directory.join("macos"));
    Ok(shell.compile(command)?.into())
}

/// Installs the compiler if it is missing, and returns its folder.
pub(crate) fn prepare(shell: &Shell) -> Result<PathBuf> {
    let folder =
        Metadata::of_workspace(shell)?.target_directory.join(format!("tools/rust-{RUST_VERSION}"));
    if !folder.join("bin/rustc").is_file() || !folder.join("lib/rustlib").join(TARGET).is_dir() {
        let conda = Conda::find().context("the step `macos` needs micromamba, mamba or conda")?;
        let packages =
            [format!("rust={RUST_VERSION}"), format!("rust-std-{TARGET}={RUST_VERSION}")];
        conda.install(shell, &folder, &packages.each_ref().map(String::as_str), "2 GB")?;
    }
    Ok(folder)
}

/// Gives the command its own target directory. Two compilers in one directory would replace each
/// other's results, and wait for each other's lock.
fn use_own_folder(command: &mut Command, folder: &Path) {
    command
        .env("CARGO_TARGET_DIR", folder)
        .env("CARGO_BUILD_BUILD_DIR", folder)
        .env("CARGO_INCREMENTAL", "0");
}

/// Settings that replace the build scripts of the two C libraries, by their `links` names. Both
/// crates ship their Rust bindings, which are all that a type check reads.
fn build_script_overrides(lock: &str) -> Result<[String; 3]> {
    let lock: toml::Table = toml::from_str(lock).context("parse Cargo.lock")?;
    let mut packages = lock.get("package").and_then(toml::Value::as_array).into_iter().flatten();
    let package =
        packages.find(|it| it.get("name").and_then(toml::Value::as_str) == Some("aws-lc-sys"));
    let version = package
        .and_then(|it| it.get("version")?.as_str())
        .context("find aws-lc-sys in Cargo.lock")?;
    let aws_lc = format!("aws_lc_{}", version.replace('.', "_"));
    Ok([
        format!("{aws_lc}.rustc-cfg=['universal']"),
        // The build script of aws-lc-rs requires this key, but reads no header.
        format!("{aws_lc}.include=''"),
        "zstd.rustc-cfg=[]".to_owned(),
    ])
}
