//! Stopping a service, and cleaning up its remaining processes.

use std::time::{Duration, Instant};

use ports::{
    Supervisor,
    supervisor::{Exit, KillMode, MigrationRun, Process, StopSignal},
};

use crate::world::{GRACE, World, fence, is_alive, pid, poll_until};

/// Creates the file `up`, and waits for signals. It blocks on a FIFO instead of running `sleep`,
/// because dash loses a signal that arrives just after a fork.
const WAIT_SCRIPT: &str =
    "mkfifo nobody\nexec 3<>nobody\necho up > up\nwhile :; do read line <&3; done";

#[tokio::test]
async fn stop_sends_sigterm_first() {
    let world = World::new();
    let serve = world.script("serve", &format!("trap 'echo heard; exit 0' TERM\n{WAIT_SCRIPT}"));
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.wait_for_file("up").await;
    let before = Instant::now();
    world.client.stop(fence(5), GRACE).await.unwrap();
    assert!(before.elapsed() < GRACE / 2, "stop waited for the grace period");
    // The shell may complain first that its child was terminated.
    let tail = world.client.tail(fence(5), false, 100).await.unwrap();
    assert!(tail.ends_with("heard\n"), "{tail}");
}

#[tokio::test]
async fn stop_sends_sigkill_after_grace_period() {
    let world = World::new();
    let serve = world.script("serve", "trap '' TERM\necho up > up\nwhile :; do sleep 0.01; done");
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.wait_for_file("up").await;
    let grace = Duration::from_millis(300);
    let before = Instant::now();
    let stopped = world.client.stop(fence(5), grace).await.unwrap();
    assert!(before.elapsed() >= grace, "killed before the grace period ended");
    assert_eq!(stopped.process, Process::Stopped);
    assert!(!is_alive(pid(&first)));
    assert_eq!(world.program_pids(), [] as [u32; 0]);
}

#[tokio::test]
async fn second_stop_can_shorten_grace_period() {
    let world = World::new();
    let serve = world.script("serve", "trap '' TERM\necho up > up\nwhile :; do sleep 0.01; done");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.wait_for_file("up").await;
    let client = world.client.clone();
    let slow_stop =
        tokio::spawn(async move { client.stop(fence(5), Duration::from_secs(3600)).await });
    world.client.stop(fence(5), Duration::from_millis(10)).await.unwrap();
    assert_eq!(slow_stop.await.unwrap().unwrap().process, Process::Stopped);
}

#[tokio::test]
async fn stop_kills_detached_descendants() {
    let world = World::new();
    // Three cases: a child in a new session, an orphan in the process group, and an orphan in a new
    // session.
    let body =
        "setsid sleep 1000 &\n(sleep 1001 &)\n(setsid sh -c 'sleep 1002 & sleep 1003' &)\nwait";
    let serve = world.script("serve", body);
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.wait_for_sleepers(4).await;
    world.client.stop(fence(5), Duration::from_millis(500)).await.unwrap();
    assert_eq!(world.program_pids(), [] as [u32; 0]);
}

#[tokio::test]
async fn leftovers_are_killed_before_exit_is_reported() {
    let world = World::new();
    let serve = world.script("serve", "setsid sleep 1000 &\nsleep 1001 &\nexit 3");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let exited = world
        .wait_for_process("the exit", |process| matches!(process, Process::Exited { .. }))
        .await;
    assert!(matches!(exited.process, Process::Exited { exit: Exit::Code(3), .. }), "{exited:?}");
    assert_eq!(world.program_pids(), [] as [u32; 0]);
}

#[tokio::test]
async fn stopping_migration_keeps_service_and_its_orphans() {
    let world = World::new();
    let body = "(setsid sleep 1000 &)\nexec sleep 1000";
    let serve = world.script("serve", body);
    let migrate = world.script("migrate", body);
    let service = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let mut launch = world.launch(5, "b", &migrate);
    launch.environment.insert("DEPLOYINATOR_FENCE".to_owned(), "1.5".to_owned());
    world.client.migrate(&launch).await.unwrap();
    world.wait_for_sleepers(4).await;
    let stopped = world.client.stop_migration(fence(5), GRACE).await.unwrap();
    assert_eq!(stopped.process, service.process);
    assert!(matches!(
        stopped.migration,
        Some((_, MigrationRun::Ended { exit: Exit::Signal(15), .. }))
    ));
    let survivors = world.wait_for_sleepers(2).await;
    assert!(survivors.contains(&pid(&service)));
    world.client.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(world.program_pids(), [] as [u32; 0]);
}

#[tokio::test]
async fn stop_uses_configured_signal() {
    let signals = [
        StopSignal::Hup,
        StopSignal::Int,
        StopSignal::Quit,
        StopSignal::Usr1,
        StopSignal::Usr2,
        StopSignal::Winch,
    ];
    for signal in signals {
        let name = StopSignal::ALL.iter().find(|(_, each)| *each == signal).unwrap().0;
        let world = World::new();
        let short_name = name.strip_prefix("SIG").unwrap();
        let body = format!("trap '' TERM\ntrap 'echo heard; exit 0' {short_name}\n{WAIT_SCRIPT}");
        let mut launch = world.launch(5, "a", &world.script("serve", &body));
        launch.options.stop_signal = signal;
        world.client.start(&launch).await.unwrap();
        world.wait_for_file("up").await;
        // The stop signal survives a keeper restart.
        world.kill_keeper(rustix::process::Signal::KILL).await;
        let before = Instant::now();
        world.client.stop(fence(5), GRACE).await.unwrap();
        assert!(before.elapsed() < GRACE / 2, "{name}: stop waited for the grace period");
        let tail = world.client.tail(fence(5), false, 100).await.unwrap();
        assert!(tail.ends_with("heard\n"), "{name}: {tail}");
    }
}

#[tokio::test]
async fn mixed_mode_signals_only_main_process_first() {
    let world = World::new();
    // Each process that receives SIGTERM appends its name to the file `told`.
    world.script(
        "worker",
        "trap 'echo worker >> told; exit 1' TERM
echo up > up
until [ -e finish ]; do sleep 0.01; done
echo done > job",
    );
    let master = "trap 'echo master >> told; : > finish' TERM
./worker & worker=$!
while kill -0 $worker 2>/dev/null; do wait $worker; done";
    let mut launch = world.launch(5, "a", &world.script("serve", master));
    launch.options.kill_mode = KillMode::Mixed;
    world.client.start(&launch).await.unwrap();
    world.wait_for_file("up").await;
    // The record stays at version 1, so that an older keeper can load it.
    let record = std::fs::read_to_string(world.dir().join("record")).unwrap();
    assert!(record.starts_with("deployinator-keeper 1 "), "{record}");
    // The kill mode survives a keeper restart.
    world.kill_keeper(rustix::process::Signal::KILL).await;
    world.client.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(world.wait_for_file("told").await, "master\n");
    assert_eq!(world.wait_for_file("job").await, "done\n");
}

#[tokio::test]
async fn mixed_mode_signals_workers_after_main_exits() {
    let world = World::new();
    world.script("worker", &format!("trap 'echo heard > heard; exit 0' TERM\n{WAIT_SCRIPT}"));
    let mut launch = world.launch(5, "a", &world.script("serve", "./worker & wait"));
    launch.options.kill_mode = KillMode::Mixed;
    world.client.start(&launch).await.unwrap();
    world.wait_for_file("up").await;
    let before = Instant::now();
    world.client.stop(fence(5), GRACE).await.unwrap();
    assert!(before.elapsed() < GRACE / 2, "stop waited for the grace period");
    assert_eq!(world.wait_for_file("heard").await, "heard\n");
}

#[tokio::test]
async fn process_with_exited_main_thread_is_stopped() {
    let world = World::new();
    let source = world.root().join("serve.c");
    let text = "#include <pthread.h>\n#include <unistd.h>\n\
                static void *work(void *none) { for (;;) pause(); return none; }\n\
                int main(void) { pthread_t t; pthread_create(&t, 0, work, 0); pthread_exit(0); }\n";
    std::fs::write(&source, text).unwrap();
    let serve = world.root().join("serve");
    // `cc` is available wherever Rust is built.
    let compiled = std::process::Command::new("cc")
        .arg("-pthread")
        .arg("-o")
        .arg(&serve)
        .arg(&source)
        .status();
    assert!(compiled.unwrap().success());
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let stat = format!("/proc/{}/stat", pid(&first));
    poll_until("its first thread to end", || {
        std::fs::read_to_string(&stat).unwrap().contains(") Z ").then_some(())
    })
    .await;
    world.kill_keeper(rustix::process::Signal::KILL).await;
    assert_eq!(
        pid(&world.client.observe().await.unwrap()),
        pid(&first),
        "the next keeper takes it over"
    );
    let stopped = world.client.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(stopped.process, Process::Stopped);
    // At most a zombie remains, which init will reap.
    let threads =
        std::fs::read_dir(format!("/proc/{}/task", pid(&first))).map_or(0, Iterator::count);
    assert!(threads <= 1, "{threads} threads still run");
}
