//! Services do not inherit the agent's signal settings, OOM score or nice value.

use std::{ffi::OsString, fs};

use ports::Supervisor;
use rustix::process::Signal;
use supervisor::KeeperClient;

use crate::world::{self, World, pid, poll_until};

/// A command prefix that ignores and blocks signals, and raises the OOM score and the nice value.
const DIRTY_PARENT: [&str; 6] = [
    "env",
    "--ignore-signal=HUP,INT,QUIT,USR1,USR2,PIPE,TERM,CHLD,TSTP,WINCH,XFSZ,RTMAX",
    "--block-signal=HUP,TERM,USR1",
    "sh",
    "-c",
    "echo 500 > /proc/self/oom_score_adj; exec nice -n 5 \"$0\" \"$@\"",
];

/// Reads a field of `/proc/PID/status`.
fn status(pid: u32, key: &str) -> String {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status
        .lines()
        .find_map(|line| line.strip_prefix(key))
        .unwrap()
        .trim_start_matches(':')
        .trim()
        .to_owned()
}

/// Reads the nice value, field 19 of `/proc/PID/stat`.
fn nice(pid: u32) -> String {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit_once(')').unwrap().1.split_whitespace().nth(16).unwrap().to_owned()
}

/// Signals 32 and 33 are reserved by libc, which ignores them in every process that it spawns.
const LIBC_SIGNALS: u64 = 0b11 << 31;

fn assert_default_settings(pid: u32) {
    let ignored = u64::from_str_radix(&status(pid, "SigIgn"), 16).unwrap();
    assert_eq!(ignored & !LIBC_SIGNALS, 0, "{ignored:x}");
    assert_eq!(status(pid, "SigBlk"), "0000000000000000");
    assert_eq!(fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap(), "0\n");
    if rustix::process::geteuid().is_root() {
        assert_eq!(nice(pid), "0");
    } else {
        world::report_skip("only root can lower a nice value");
    }
}

#[tokio::test]
async fn service_does_not_inherit_process_settings() {
    let world = World::new();
    let serve = world.script("serve", "exec sleep 1000");
    let mut options = world::options(&world.dir());
    options.keeper_command.splice(0..0, DIRTY_PARENT.map(OsString::from));
    let client = KeeperClient::new(options);
    let first = client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.wait_for_sleepers(1).await;
    assert_default_settings(pid(&first));
    // The same holds after an automatic restart.
    client.keep_running(world::fence(5), true).await.unwrap();
    world::kill(pid(&first), Signal::KILL);
    let restarted = poll_until("the service to be started again", || {
        world.program_pids().into_iter().find(|found| *found != pid(&first))
    })
    .await;
    world.wait_for_sleepers(1).await;
    assert_default_settings(restarted);
}
