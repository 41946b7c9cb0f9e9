//! Runs tests and programs in their own mount, network, time or PID namespaces.

use std::{
    future::Future,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

/// The environment variable that tells a re-executed test that it already runs in its own
/// namespace.
const IN_NAMESPACE_VAR: &str = "DEPLOYINATOR_OWN_NAMESPACE";

/// Runs `body` in a private mount namespace, by re-executing the current test there. Its mounts
/// vanish with its last process. Call this on the test's own thread, which the harness names after
/// the test.
pub async fn with_own_mounts<F: Future<Output = Result<()>>>(
    body: impl FnOnce() -> F,
) -> Result<()> {
    in_namespace(&["--mount", "--propagation", "private"], "mounts", body).await
}

/// Like [`with_own_mounts`], in a network that has only loopback, with one more address.
pub async fn with_own_network<F: Future<Output = Result<()>>>(
    address: &str,
    body: impl FnOnce() -> F,
) -> Result<()> {
    if Command::new("ip").arg("-V").output().is_err() {
        report_skip("this machine lacks the program ip");
        return Ok(());
    }
    in_namespace(&["--net"], "network namespaces", async || {
        for arguments in
            [&["link", "set", "lo", "up"][..], &["address", "add", address, "dev", "lo"]]
        {
            let output = Command::new("ip").args(arguments).output().context("start ip")?;
            ensure!(output.status.success(), "ip {arguments:?}: {output:?}");
        }
        body().await
    })
    .await
}

/// `feature` names what a machine lacks if it refuses these arguments of `unshare`.
async fn in_namespace<F: Future<Output = Result<()>>>(
    arguments: &[&str],
    feature: &str,
    body: impl FnOnce() -> F,
) -> Result<()> {
    if std::env::var_os(IN_NAMESPACE_VAR).is_some() {
        return body().await;
    }
    let name = std::thread::current().name().context("the test's thread has no name")?.to_owned();
    let program = std::env::current_exe().context("find this program")?;
    let filter = ["--exact", name.as_str(), "--include-ignored"];
    // The harness reports success if the filter matches nothing.
    let listing =
        Command::new(&program).args(filter).arg("--list").output().context("list the tests")?;
    let exists = String::from_utf8_lossy(&listing.stdout).contains(&format!("{name}: test"));
    ensure!(exists, "no test is named {name}");
    let Some(mut command) = unshare_command(arguments) else {
        report_skip(&format!("this machine allows no {feature}"));
        return Ok(());
    };
    // Build here, so that Cargo does not run in the namespace.
    demo::programs::Programs::find()?;
    command.env_remove("CARGO");
    command.arg(program).args(filter).arg("--nocapture").env(IN_NAMESPACE_VAR, "1");
    let mut child = tokio::process::Command::from(command);
    let status = child
        .kill_on_drop(true)
        .status()
        .await
        .context("start this test in a namespace of its own")?;
    ensure!(status.success(), "in its own namespace the test exited with {status}");
    Ok(())
}

/// Reports that a test cannot run on this machine. With `CI=true`, `cargo verify` counts that as a
/// failure.
pub fn report_skip(why: &str) {
    eprintln!("skipped: {why}");
}

/// A command prefix that advances a program's boot-time and monotonic clocks, if this machine
/// allows that.
#[must_use]
pub fn clock_offset_wrapper(seconds: u64) -> Option<Vec<String>> {
    let ahead = seconds.to_string();
    let Some(command) = unshare_command(&["--time", "--boottime", &ahead, "--monotonic", &ahead])
    else {
        report_skip("this machine allows no time namespaces");
        return None;
    };
    Some(argv(&command))
}

/// A command prefix that runs a program as PID 1 of a new PID namespace, if this machine allows
/// that.
#[must_use]
pub fn as_pid_1() -> Option<Vec<String>> {
    let Some(command) = unshare_command(&["--pid", "--fork", "--kill-child", "--mount-proc"])
    else {
        report_skip("this machine allows no PID namespaces");
        return None;
    };
    Some(argv(&command))
}

fn argv(command: &Command) -> Vec<String> {
    let argv = std::iter::once(command.get_program()).chain(command.get_args());
    argv.map(|arg| arg.to_string_lossy().into_owned()).collect()
}

/// An `unshare` command with these arguments, in a user namespace if necessary. `None` if it is not
/// permitted.
pub(crate) fn unshare_command(arguments: &[&str]) -> Option<Command> {
    let as_root: &[&str] = &["--user", "--map-root-user"];
    [&[], as_root].into_iter().find_map(|user_args| {
        let command = || {
            let mut command = Command::new("unshare");
            command.args(user_args).args(arguments).arg("--");
            command
        };
        let mut probe = command();
        let probe = probe
            .arg("true")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        probe.is_ok_and(|status| status.success()).then(command)
    })
}
