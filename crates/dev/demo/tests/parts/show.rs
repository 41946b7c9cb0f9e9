//! The demo as a whole.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

use demo::{programs::Programs, reaper};
use nix::pty::{Winsize, openpty};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// The demo, with its files in `dir`.
fn demo(dir: &TempDir) -> Command {
    Programs::find().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_deployinator-demo"));
    command.env("TMPDIR", dir.path()).stdin(Stdio::null());
    command
}

/// Runs the demo with pipes. Returns its standard output, after checking its exit code.
fn run(arguments: &[&str], expected_code: i32) -> String {
    let dir = TempDir::new().unwrap();
    let output = demo(&dir).args(arguments).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(expected_code), "{text}{errors}");
    assert_is_empty(&dir);
    text
}

/// Starts the story on a terminal of 80 columns, without colours. Returns the lines that it writes.
fn start_on_terminal(dir: &TempDir) -> (Child, impl Iterator<Item = String> + use<>) {
    let size = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
    let pty = openpty(&size, None).unwrap();
    // Unlike the descriptors of `openpty`, these copies are not inherited by other tests' children.
    let master = File::from(pty.master.try_clone().unwrap());
    let slave = || pty.slave.try_clone().unwrap();
    let child = demo(dir).env("NO_COLOR", "1").stdout(slave()).stderr(slave()).spawn().unwrap();
    (child, BufReader::new(master).lines().map_while(Result::ok))
}

fn assert_is_empty(dir: &TempDir) {
    let left: Vec<_> = fs::read_dir(dir.path()).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
}

fn assert_in_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing:\n{text}")).1;
    }
}

/// The name of the host that follows `words`.
fn host_after<'a>(text: &'a str, words: &str) -> &'a str {
    &text.split_once(words).unwrap_or_else(|| panic!("{words:?} is missing:\n{text}")).1[..2]
}

#[test]
#[ignore = "slow"]
fn story_shows_a_push_a_rollback_and_an_election() {
    let text = run(&[], 0);

    assert_in_order(
        &text,
        &[
            "$ deployinator push ./v1 --wait",
            "$ deployinator push ./v2 --wait",
            "completed: web is live on h1, h2, h3",
            "ran bin/migrate once, under the migration lock",
            "The upgrade lock went to ",
            "$ deployinator push ./v3 --wait",
            "the variable PROT is not set",
            "rolled back",
            "$ deployinator push ./v4\n",
            "$ deployinator cluster show",
            "3 voters",
            "$ deployinator watch",
            "completed: web is live on h1, h2, h3",
            "▶ 0 of ",
            " requests failed",
            "cargo demo -- --ui",
        ],
    );
    assert_ne!(host_after(&text, "kills the leader, "), host_after(&text, "have elected "));
    assert!(!text.contains('\x1b') && !text.contains("deployinator-demo-"), "{text}");
}

#[test]
#[ignore = "slow"]
fn story_on_a_terminal_shows_the_live_view_and_the_holders_of_the_locks() {
    let dir = TempDir::new().unwrap();
    let (mut child, lines) = start_on_terminal(&dir);

    let text = lines.collect::<Vec<_>>().join("\n");

    assert!(child.wait().unwrap().success(), "{text}");
    assert_in_order(&text, &["waiting for its turn", "upgrade lock: h", "leader: none"]);
    assert!(text.contains("migration lock: h"), "{text}");
    assert!(!text.contains("\x1b[0m"), "NO_COLOR is set:\n{text}");
}

#[test]
#[ignore = "slow"]
fn interrupted_story_exits_with_130_and_leaves_nothing() {
    for signal in [Signal::INT, Signal::HUP] {
        let dir = TempDir::new().unwrap();
        let (mut child, mut lines) = start_on_terminal(&dir);
        lines.find(|line| line.contains("accepted as rollout")).unwrap();

        kill_process(Pid::from_child(&child), signal).unwrap();

        let text = lines.collect::<Vec<_>>().join("\n");
        assert_eq!(child.wait().unwrap().code(), Some(130), "{text}");
        assert_is_empty(&dir);
        let names = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.file_name());
        let mut pids = names.filter_map(|name| Pid::from_raw(name.to_str()?.parse().ok()?));
        assert_eq!(pids.find(|pid| reaper::uses_dir(*pid, dir.path())), None);
    }
}

#[test]
#[ignore = "slow"]
fn single_rollout_tells_who_takes_and_frees_each_lock() {
    let text = run(&["--hosts", "3"], 0);

    let lines: Vec<&str> = text.lines().map(str::trim).filter(|it| it.contains(" lock")).collect();
    assert_eq!(lines.len(), 8, "{text}");
    for (pair, lock) in lines.chunks(2).zip(["migration", "upgrade", "upgrade", "upgrade"]) {
        let (host, action) = pair[0].split_once(' ').unwrap();
        assert!(action.starts_with(&format!("takes the {lock} lock")), "{text}");
        assert!(pair[1].starts_with(&format!("{host} frees the {lock} lock")), "{text}");
    }
}

#[test]
#[ignore = "slow"]
fn single_rollout_exits_with_the_code_of_its_push() {
    let text = run(&["--bad", "exit"], 1);

    assert_in_order(&text, &["rolled back", "failed: 0", "exit code: 1"]);
}
