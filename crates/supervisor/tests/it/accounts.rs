//! A service's user, group and environment.

use std::{ffi::OsString, fs, os::unix::fs::PermissionsExt, path::Path};

use ports::{
    FaultKind, Supervisor,
    fault::Chain,
    supervisor::{Account, EnvironmentFile, Exit, Launch, Process, SupervisorError},
};
use supervisor::KeeperClient;

use crate::world::{GRACE, World, fence, options, pid, report_skip};

/// A uid that is unassigned on any system.
const OTHER_UID: u32 = 3_999_999;

fn other_account() -> Account {
    Account { user: "stranger".to_owned(), uid: OTHER_UID, gid: OTHER_UID + 1 }
}

fn is_root() -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        report_skip("only root can run a service as another user");
    }
    root
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn permanent_fault_message(error: &SupervisorError) -> String {
    assert!(
        matches!(error, SupervisorError::Fault(fault) if fault.kind == FaultKind::Permanent),
        "{error:?}"
    );
    Chain(error).to_string()
}

#[tokio::test]
#[ignore = "needs root"]
async fn other_user_has_one_group_and_can_reopen_stderr() {
    if !is_root() {
        return;
    }
    let world = World::new();
    set_mode(world.root(), 0o777);
    let serve = world.script("serve", "id -u; id -g; id -G; echo again >> /dev/stderr; exit 3");
    let mut launch = world.launch(5, "a", &serve);
    launch.options.account = Some(other_account());
    world.client.start(&launch).await.unwrap();
    let exited = world
        .wait_for_process("the exit", |process| matches!(process, Process::Exited { .. }))
        .await;
    assert!(matches!(exited.process, Process::Exited { exit: Exit::Code(3), .. }), "{exited:?}");
    let message = world.client.tail(fence(5), false, 1000).await.unwrap();
    assert_eq!(message, format!("{OTHER_UID}\n{0}\n{0}\nagain\n", OTHER_UID + 1));
}

#[tokio::test]
#[ignore = "needs root"]
async fn other_users_service_is_adopted_and_stopped() {
    if !is_root() {
        return;
    }
    let world = World::new();
    set_mode(world.root(), 0o777);
    let mut launch = world.launch(5, "a", &world.script("serve", "exec sleep 1000"));
    launch.options.account = Some(other_account());
    let first = world.client.start(&launch).await.unwrap();
    world.kill_keeper(rustix::process::Signal::KILL).await;
    assert_eq!(pid(&world.client.observe().await.unwrap()), pid(&first));
    assert_eq!(world.client.stop(fence(5), GRACE).await.unwrap().process, Process::Stopped);
}

#[tokio::test]
#[ignore = "needs root"]
async fn inaccessible_directory_is_a_host_fault() {
    if !is_root() {
        return;
    }
    let world = World::new();
    set_mode(world.root(), 0o700);
    let serve = world.script("serve", "exit 0");
    let mut launch = world.launch(5, "a", &serve);
    launch.options.account = Some(other_account());
    let message = permanent_fault_message(&world.client.start(&launch).await.unwrap_err());
    let expected = format!(
        "user stranger ({OTHER_UID}:{}) may not enter {}",
        OTHER_UID + 1,
        world.root().display()
    );
    assert!(message.contains(&expected) && message.contains("mode 700"), "{message}");
    // With socket activation the keeper spawns a wrapper shell, which succeeds even if the program
    // is inaccessible. The same fault must still be reported.
    launch.working_directory = "/".into();
    launch.options.socket = Some(([127, 0, 0, 1], 0).into());
    assert_eq!(permanent_fault_message(&world.client.start(&launch).await.unwrap_err()), message);
    assert_eq!(world.client.observe().await.unwrap().process, Process::Stopped);
}

#[tokio::test]
#[ignore = "needs root"]
async fn switching_user_requires_root() {
    let world = World::new();
    let mut options = options(&world.dir());
    if rustix::process::geteuid().is_root() {
        // Run the keeper as a non-root user that can still access this binary and the test's files.
        let user = format!("--reuid={}", OTHER_UID - 1);
        let args = [
            "setpriv",
            &user,
            "--inh-caps=+dac_override,+fowner",
            "--ambient-caps=+dac_override,+fowner",
        ];
        options.keeper_command.splice(0..0, args.map(OsString::from));
    }
    let mut launch = world.launch(5, "a", &world.script("serve", "exit 0"));
    launch.options.account = Some(other_account());
    let message =
        permanent_fault_message(&KeeperClient::new(options).start(&launch).await.unwrap_err());
    assert!(message.contains("only an agent that runs as root"), "{message}");
}

fn set_environment_files(world: &World, launch: &mut Launch, files: &[(&str, bool)]) {
    let file = |&(name, optional): &(&str, bool)| EnvironmentFile {
        path: world.root().join(name),
        optional,
    };
    launch.options.environment_files = files.iter().map(file).collect();
}

#[tokio::test]
async fn environment_files_are_validated_at_each_start() {
    let world = World::new();
    let serve = world.script("serve", "echo \"$ONE $TWO $SAID\"; exit 1");
    let mut launch = world.launch(5, "a", &serve);
    launch.environment.insert("SAID".to_owned(), "by the configuration".to_owned());
    set_environment_files(&world, &mut launch, &[("one.env", false), ("two.env", true)]);
    let message = permanent_fault_message(&world.client.start(&launch).await.unwrap_err());
    assert!(message.contains("one.env: No such file"), "{message}");
    fs::write(world.root().join("one.env"), "ONE=1\nTWO\n").unwrap();
    let message = permanent_fault_message(&world.client.start(&launch).await.unwrap_err());
    assert!(message.contains("one.env, line 2: "), "{message}");
    fs::write(world.root().join("one.env"), "ONE=1\nSAID='by a file'\n").unwrap();
    world.client.start(&launch).await.unwrap();
    world.wait_for_process("the exit", |process| matches!(process, Process::Exited { .. })).await;
    fs::write(world.root().join("two.env"), "ONE=2\nTWO=2\n").unwrap();
    world.client.keep_running(fence(5), true).await.unwrap();
    world
        .wait_for_process("a restart", |process| {
            matches!(process, Process::Exited { restarts: 1.., .. })
        })
        .await;
    world.client.stop(fence(5), GRACE).await.unwrap();
    let message = world.client.tail(fence(5), false, 1000).await.unwrap();
    assert!(message.starts_with("1  by a file\n2 2 by a file\n"), "{message}");
    let record = fs::read_to_string(world.dir().join("record")).unwrap();
    assert!(!record.contains("by a file"), "values from files must not be recorded");
}

#[tokio::test]
async fn missing_working_directory_is_a_host_fault() {
    let world = World::new();
    let mut launch = world.launch(5, "a", &world.script("serve", "exit 0"));
    launch.working_directory = world.root().join("nowhere");
    let message = permanent_fault_message(&world.client.start(&launch).await.unwrap_err());
    assert!(
        message.contains("working directory") && message.ends_with("nowhere is not there"),
        "{message}"
    );
}
