//! Misbehaving services, and the diagnostics reported for them.

use std::fs;

use ports::{
    Supervisor,
    supervisor::{Exit, Process},
};

use crate::{
    logs::logged_bytes,
    world::{GRACE, LOG_LIMIT_BYTES, World, fence, poll_until},
};

/// Waits for the service to exit, and returns its exit status and note.
async fn wait_for_exit(world: &World) -> (Exit, Option<String>) {
    let exited = world
        .wait_for_process("the exit", |process| matches!(process, Process::Exited { .. }))
        .await;
    let Process::Exited { exit, note, .. } = exited.process else {
        unreachable!("the process has exited")
    };
    (exit, note)
}

#[tokio::test]
async fn daemonizing_service_gets_foreground_hint() {
    let world = World::new();
    let serve = world.script("serve", "sleep 1000 &\nsetsid sleep 1000 &\nexit 0");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let message = "it left 2 processes behind: bin/serve must stay in the foreground";
    assert_eq!(wait_for_exit(&world).await, (Exit::Code(0), Some(message.to_owned())));
    assert_eq!(world.program_pids(), [] as [u32; 0], "no processes should remain");
}

#[tokio::test]
async fn failing_service_gets_no_foreground_hint() {
    let world = World::new();
    let serve = world.script("serve", "sleep 1000 &\nexit 3");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let message = "it left 1 process behind, which was killed";
    assert_eq!(wait_for_exit(&world).await, (Exit::Code(3), Some(message.to_owned())));
    let plain = world.script("plain", "exit 3");
    world.client.stop(fence(5), GRACE).await.unwrap();
    world.client.start(&world.launch(6, "a", &plain)).await.unwrap();
    assert_eq!(wait_for_exit(&world).await, (Exit::Code(3), None));
}

#[tokio::test]
async fn restart_failure_is_reported() {
    let world = World::new();
    let serve = world.script("serve", "exit 3");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    // The shell must have read the script before it is removed.
    wait_for_exit(&world).await;
    fs::remove_file(&serve).unwrap();
    world.client.keep_running(fence(5), true).await.unwrap();
    let failed_restart = world
        .wait_for_process("a start that fails", |process| {
            matches!(process, Process::Exited { restarts: 1.., note: Some(_), .. })
        })
        .await;
    let Process::Exited { note: Some(note), exit, .. } = failed_restart.process else {
        unreachable!("the process has exited")
    };
    let message = format!("it could not be started again: {}: No such file", serve.display());
    assert!(note.starts_with(&message) && exit == Exit::Code(3), "{exit:?}; {note}");
}

#[tokio::test]
async fn output_burst_uses_bounded_disk_and_memory() {
    const GIGABYTE: u64 = 1 << 30;
    let world = World::new();
    // The service is idle at first, so the keeper stops polling its log.
    let serve = world.script(
        "serve",
        &format!("read go < go; head -c {GIGABYTE} /dev/zero; echo over > over; exec sleep 1000"),
    );
    rustix::fs::mknodat(
        rustix::fs::CWD,
        world.root().join("go"),
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RWXU,
        0,
    )
    .unwrap();
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let resident_bytes = || {
        let status = fs::read_to_string(format!("/proc/{}/status", world.keeper_pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap().to_owned();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    };
    let before = resident_bytes();
    fs::write(world.root().join("go"), "go\n").unwrap();
    let mut peak_bytes = 0;
    let mut peak_memory = 0;
    poll_until("the output to finish", || {
        peak_bytes = peak_bytes.max(logged_bytes(&world));
        peak_memory = peak_memory.max(resident_bytes());
        world.root().join("over").exists().then_some(())
    })
    .await;
    eprintln!(
        "at most {} MiB on disk, {} MiB more memory",
        peak_bytes >> 20,
        (peak_memory - before) >> 20
    );
    assert!(peak_bytes < GIGABYTE / 4, "{peak_bytes} bytes of a gigabyte were kept at once");
    assert!(
        peak_memory < before + (16 << 20),
        "the keeper grew from {before} to {peak_memory} bytes"
    );
    // Until the service ends, its log also has preallocated space, which does not count toward the
    // limit.
    let with_reserve = LOG_LIMIT_BYTES + LOG_LIMIT_BYTES / 16;
    poll_until("the open log to be trimmed", || {
        (logged_bytes(&world) <= with_reserve).then_some(())
    })
    .await;
    world.client.stop(fence(5), GRACE).await.unwrap();
    poll_until("the log to be trimmed", || (logged_bytes(&world) <= LOG_LIMIT_BYTES).then_some(()))
        .await;
}
