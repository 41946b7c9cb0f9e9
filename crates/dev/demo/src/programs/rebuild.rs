//! Keeps tests from starting stale programs: `cargo test -p tests` does not build the binaries of
//! other packages.

use std::{
    env,
    ffi::OsStr,
    path::Path,
    process::{Command, Stdio},
    sync::OnceLock,
};

use anyhow::{Context, Result, anyhow, ensure};

/// The environment variable with the Cargo features to build the programs with. `cargo test-aws`
/// sets it.
const FEATURES_VARIABLE: &str = "DEPLOYINATOR_TEST_FEATURES";
/// Prefixes of the variables that Cargo sets for a test. They are removed for the nested build,
/// because some build scripts watch them and would run again.
const TEST_VARIABLES: [&str; 3] = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_"];

pub(super) fn once_under_cargo_test() -> Result<()> {
    static RESULT: OnceLock<Result<()>> = OnceLock::new();
    RESULT.get_or_init(rebuild).as_ref().copied().map_err(|error| anyhow!("{error:#}"))
}

fn rebuild() -> Result<()> {
    let executable = env::current_exe().context("find this program")?;
    let Some(mut command) =
        env::var_os("CARGO").and_then(|cargo| build_command(&cargo, &executable))
    else {
        return Ok(());
    };
    for (name, _) in env::vars_os() {
        if TEST_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    if let Some(features) = env::var_os(FEATURES_VARIABLE) {
        command.arg("--features").arg(features);
    }
    let status = command.stdin(Stdio::null()).status().context("run cargo")?;
    ensure!(status.success(), "the programs under test do not build: see Cargo's output above");
    Ok(())
}

/// The `cargo build` command with the profile and target directory of `executable`. Returns `None`
/// unless it is a test, which Cargo puts in `TARGET/PROFILE/deps`.
fn build_command(cargo: &OsStr, executable: &Path) -> Option<Command> {
    let output = executable.parent().filter(|folder| folder.ends_with("deps"))?.parent()?;
    let profile = if output.ends_with("debug") { "test".as_ref() } else { output.file_name()? };
    let mut command = Command::new(cargo);
    command.args(["build", "--workspace", "--bins"]);
    command.args(["--exclude=bench", "--exclude=sim", "--exclude=xtask"]);
    command.arg("--profile").arg(profile).arg("--target-dir").arg(output.parent()?);
    Some(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(executable: &str) -> Option<String> {
        let command = build_command("cargo".as_ref(), executable.as_ref())?;
        let arguments: Vec<_> = command.get_args().skip(6).map(OsStr::to_string_lossy).collect();
        Some(arguments.join(" "))
    }

    #[test]
    fn rebuild_runs_only_for_tests_in_their_profile() {
        assert_eq!(options("/t/debug/deps/cluster-1").unwrap(), "--profile test --target-dir /t");
        assert_eq!(
            options("/t/release/deps/cluster-1").unwrap(),
            "--profile release --target-dir /t"
        );
        assert_eq!(options("/t/debug/deployinator-bench"), None);
    }
}
