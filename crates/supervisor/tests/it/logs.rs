//! The log size limit.

use std::{fs, os::unix::fs::MetadataExt};

use ports::{
    Supervisor,
    supervisor::{Exit, Process},
};
use rustix::process::Signal;

use crate::world::{LOG_LIMIT_BYTES, World, fence, poll_until};

/// The disk usage of the logs, excluding `.times` files, which have their own limit.
pub(crate) fn logged_bytes(world: &World) -> u64 {
    fs::read_dir(world.dir().join("logs"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| !path.extension().unwrap().to_string_lossy().starts_with("times"))
        .map(|path| path.metadata().unwrap().blocks() * 512)
        .sum()
}

#[tokio::test]
async fn large_output_is_trimmed_to_log_limit() {
    let world = World::new();
    let body = "dd if=/dev/zero bs=1000000 count=100 2>/dev/null | tr '\\0' 'x'\necho\necho the end\nexit 7";
    let serve = world.script("serve", body);
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let exited = world
        .wait_for_process("the exit", |process| matches!(process, Process::Exited { .. }))
        .await;
    assert!(matches!(exited.process, Process::Exited { exit: Exit::Code(7), .. }), "{exited:?}");
    let bytes = logged_bytes(&world);
    assert!(bytes <= LOG_LIMIT_BYTES, "{bytes} bytes are left");
    assert_eq!(world.client.tail(fence(5), false, 100).await.unwrap(), "the end\n");
}

#[tokio::test]
async fn trimming_continues_after_keeper_restart() {
    let world = World::new();
    let serve =
        world.script("serve", "i=0\nwhile :; do i=$((i + 1)); printf '%8d %01000d\\n' $i 0; done");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let wait_for_trim = async || {
        let mut peak = 0;
        poll_until("the log to shrink", || {
            let bytes = logged_bytes(&world);
            peak = peak.max(bytes);
            (bytes < peak).then_some(())
        })
        .await;
    };
    wait_for_trim().await;
    world.kill_keeper(Signal::KILL).await;
    world.client.observe().await.unwrap();
    wait_for_trim().await;
    let tail = world.client.tail(fence(5), false, 5000).await.unwrap();
    let numbers: Vec<u64> = tail
        .lines()
        .filter(|line| line.len() == 1009)
        .map(|line| line[..8].trim().parse().unwrap())
        .collect();
    assert!(numbers.len() >= 3, "{tail}");
    assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "{numbers:?}");
}

#[tokio::test]
async fn renamed_or_deleted_log_is_still_trimmed() {
    for change in ["mv \"$log\" \"$log.1\"", "rm \"$log\""] {
        let world = World::new();
        let done = world.dir().join("done");
        let body = format!(
            "log=$(readlink /proc/$$/fd/1)\n{change}\nhead -c 20000000 /dev/zero\necho $$ > {0}.new\nmv {0}.new {0}\nexec sleep 600",
            done.display()
        );
        world.client.start(&world.launch(5, "a", &world.script("serve", &body))).await.unwrap();
        let pid = poll_until("the output is written", || fs::read_to_string(&done).ok()).await;
        let bytes = || fs::metadata(format!("/proc/{}/fd/1", pid.trim())).unwrap().blocks() * 512;
        poll_until("the log is cut", || (bytes() <= LOG_LIMIT_BYTES).then_some(())).await;
    }
}
