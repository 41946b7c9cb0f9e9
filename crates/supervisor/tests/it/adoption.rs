//! Services survive the death of the agent or the keeper.

use std::{
    fs,
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, Stdio},
};

use ports::{
    Supervisor,
    supervisor::{Exit, Process, SupervisorError},
};
use rustix::process::{Pid, Signal};

use crate::world::{self, AGENT_DIR, GRACE, World, fence, is_alive, kill, pid, wait_until_gone};

const SLEEP_SCRIPT: &str = "exec sleep 1000";

/// Acts as an agent: starts the service in `root`, writes its pid to a file, and blocks until
/// killed.
pub(crate) fn run_agent(root: &Path) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let launch = world::launch(root, 5, "a", &root.join("serve"));
        let observation = world::client(root).start(&launch).await.unwrap();
        fs::write(root.join("agent-started"), format!("{}\n", pid(&observation))).unwrap();
        std::future::pending::<()>().await;
    });
}

#[tokio::test]
async fn service_survives_kill_of_agent_process_group() {
    let world = World::new();
    world.script("serve", SLEEP_SCRIPT);
    let mut agent = Command::new(std::env::current_exe().unwrap())
        .args(["agent_process", "--exact", "--ignored", "--nocapture"])
        .env(AGENT_DIR, world.root())
        .process_group(0)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let service_pid: u32 = world.wait_for_file("agent-started").await.trim().parse().unwrap();
    let keeper = world.keeper_pid();
    let group = Pid::from_raw(agent.id().cast_signed()).unwrap();
    rustix::process::kill_process_group(group, Signal::KILL).unwrap();
    agent.wait().unwrap();
    let observation = world.client.observe().await.unwrap();
    assert_eq!(pid(&observation), service_pid);
    assert_eq!(world.keeper_pid(), keeper, "keeper should survive");
    assert!(is_alive(service_pid));
    // Repeating the start under the same grant is a no-op.
    let again =
        world.client.start(&world.launch(5, "a", &world.root().join("serve"))).await.unwrap();
    assert_eq!(again, observation);
}

#[tokio::test]
async fn next_keeper_adopts_service_after_sigkill() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.kill_keeper(Signal::KILL).await;
    assert!(is_alive(pid(&first)));
    let adopted = world.client.observe().await.unwrap();
    assert_eq!(adopted.process, first.process);
    assert!(adopted.change_count > first.change_count, "a new keeper counts as a change");
    // The fence outlived the keeper.
    let error = world.client.start(&world.launch(4, "a", &serve)).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Stale { .. }), "{error:?}");
    // The exit of an adopted process is detected, but its status is unknown.
    kill(pid(&first), Signal::KILL);
    let exited = world
        .wait_for_process("the exit", |process| matches!(process, Process::Exited { .. }))
        .await;
    assert!(matches!(exited.process, Process::Exited { exit: Exit::Unknown, .. }), "{exited:?}");
}

#[tokio::test]
async fn exit_without_keeper_is_unknown_and_restartable() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    for (revision, auto_restart) in [(5, false), (6, true)] {
        let first = world.client.start(&world.launch(revision, "a", &serve)).await.unwrap();
        world.client.keep_running(fence(revision), auto_restart).await.unwrap();
        world.kill_keeper(Signal::KILL).await;
        kill(pid(&first), Signal::KILL);
        wait_until_gone(pid(&first)).await;
        if auto_restart {
            let next = world
                .wait_for_process("the restart", |p| {
                    matches!(p, Process::Running { restarts: 1, .. })
                })
                .await;
            assert_ne!(pid(&next), pid(&first));
        } else {
            let observation = world.client.observe().await.unwrap();
            assert!(
                matches!(observation.process, Process::Exited { exit: Exit::Unknown, .. }),
                "{observation:?}"
            );
        }
    }
}

#[tokio::test]
async fn wait_for_change_survives_keeper_death() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let client = world.client.clone();
    let waiting = tokio::spawn(async move { client.changed(first.change_count).await });
    world.kill_keeper(Signal::KILL).await;
    let next = waiting.await.unwrap().unwrap();
    assert_eq!(next.process, first.process);
}

#[tokio::test]
async fn sigterm_ends_the_keeper_and_not_the_service() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.kill_keeper(Signal::TERM).await;
    assert!(is_alive(pid(&first)));
    assert!(!world.dir().join("keeper.sock").exists());
    assert_eq!(world.client.observe().await.unwrap().process, first.process);
}

#[tokio::test]
async fn stopping_adopted_service_kills_descendants() {
    let world = World::new();
    let serve = world.script(
        "serve",
        "trap '' TERM\nsetsid sleep 1000 &\nsleep 1000 &\nwhile :; do sleep 1000; done",
    );
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.wait_for_sleepers(3).await;
    world.kill_keeper(Signal::KILL).await;
    world.client.stop(fence(5), std::time::Duration::from_millis(100)).await.unwrap();
    assert!(!is_alive(pid(&first)));
    assert_eq!(world.program_pids(), [] as [u32; 0]);
}

#[tokio::test]
async fn shutting_down_leaves_nothing_behind() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.client.keep_running(fence(5), true).await.unwrap();
    world.client.migrate(&world.launch(5, "a", &serve)).await.unwrap();
    let keeper = world.keeper_pid();
    world.client.shut_down(GRACE).await.unwrap();
    wait_until_gone(keeper).await;
    assert!(!is_alive(pid(&first)));
    assert_eq!(world.program_pids(), [] as [u32; 0]);
    assert_eq!(world.client.observe().await.unwrap().process, Process::Stopped);
}

#[tokio::test]
async fn only_idle_keeper_can_be_retired() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let error = world.client.retire().await.unwrap_err();
    assert!(matches!(error, SupervisorError::Occupied { .. }), "{error:?}");
    world.client.stop(fence(5), GRACE).await.unwrap();
    let old = world.keeper_pid();
    world.client.retire().await.unwrap();
    wait_until_gone(old).await;
    // A start replaces an idle keeper only if the client expects a different executable.
    let mut options = world::options(&world.dir());
    options.program = Some("/bin/sh".into());
    world.client.observe().await.unwrap();
    let old = world.keeper_pid();
    let client = supervisor::KeeperClient::new(options.clone());
    client.start(&world.launch(6, "a", &serve)).await.unwrap();
    let new = world.keeper_pid();
    assert_ne!(new, old);
    client.start(&world.launch(6, "a", &serve)).await.unwrap();
    assert_eq!(world.keeper_pid(), new, "busy keeper should not be replaced");
    client.stop(fence(6), GRACE).await.unwrap();
    options.program = Some(std::env::current_exe().unwrap());
    supervisor::KeeperClient::new(options).start(&world.launch(7, "a", &serve)).await.unwrap();
    assert_eq!(world.keeper_pid(), new, "up-to-date keeper should not be replaced");
}
