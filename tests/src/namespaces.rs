//! Parts of a test in namespaces of their own: what it mounts is gone with its last process, however that ends, and clocks differ.

use std::{
    future::Future,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

/// Set for a test that runs in its own namespace already.
const INSIDE: &str = "DEPLOYINATOR_OWN_MOUNTS";
/// Runs `body` where it may mount: the test of this name, with its modules, is started once more, in a namespace of its own.
pub async fn with_own_mounts<F: Future<Output = Result<()>>>(
    name: &str,
    body: impl FnOnce() -> F,
) -> Result<()> {
    if std::env::var_os(INSIDE).is_some() {
        return body().await;
    }
    // Of another name no test would be run, and that counts as a success.
    let called = std::thread::current().name().map(str::to_owned).filter(|called| called != "main");
    ensure!(called.as_deref().is_none_or(|called| called == name), "this test is {called:?}, and not {name}");
    let Some(mut command) = namespace(&["--mount", "--propagation", "private"]) else {
        skipped("this machine allows no mounts");
        return Ok(());
    };
    // Build here, so that Cargo does not run in the namespace.
    demo::programs::Programs::find()?;
    command.env_remove("CARGO");
    command.arg(std::env::current_exe().context("find this program")?);
    command.args(["--exact", name, "--include-ignored", "--nocapture"]).env(INSIDE, "1");
    let mut child = tokio::process::Command::from(command);
    let status =
        child.kill_on_drop(true).status().await.context("start this test in a namespace of its own")?;
    ensure!(status.success(), "in its own namespace the test ended with {status}");
    Ok(())
}

/// Says that a test cannot run on this machine. With `CI=true`, `cargo verify` counts that as a failure.
pub fn skipped(why: &str) {
    eprintln!("skipped: {why}");
}

/// What a program is run under so that its boot-time and monotonic clocks are this far ahead of ours; nothing where nobody may do that.
#[must_use]
pub fn ahead_by_secs(seconds: u64) -> Option<Vec<String>> {
    let ahead = seconds.to_string();
    let Some(command) = namespace(&["--time", "--boottime", &ahead, "--monotonic", &ahead]) else {
        skipped("this machine allows no time namespaces");
        return None;
    };
    Some(words(&command))
}

/// A command prefix that runs a program as PID 1 of a new PID namespace, if this machine allows that.
#[must_use]
pub fn as_pid_1() -> Option<Vec<String>> {
    let Some(command) = namespace(&["--pid", "--fork", "--kill-child", "--mount-proc"]) else {
        skipped("this machine allows no PID namespaces");
        return None;
    };
    Some(words(&command))
}

fn words(command: &Command) -> Vec<String> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy().into_owned()).collect()
}

/// `unshare` with these arguments, as far as this user may.
pub(crate) fn namespace(arguments: &[&str]) -> Option<Command> {
    let as_root: &[&str] = &["--user", "--map-root-user"];
    [&[], as_root].into_iter().find_map(|first| {
        let command = || {
            let mut command = Command::new("unshare");
            command.args(first).args(arguments).arg("--");
            command
        };
        let mut tried = command();
        let tried =
            tried.arg("true").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        tried.is_ok_and(|status| status.success()).then(command)
    })
}
