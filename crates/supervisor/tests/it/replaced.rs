//! Upgrading the executable of a running keeper.

use std::{
    ffi::OsString,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use ports::{Supervisor, supervisor::SupervisorError};
use supervisor::{KeeperClient, Options};

use crate::world::{self, GRACE, KEEPER_DIR, World, fence, is_alive, pid};

const SLEEP_SCRIPT: &str = "exec sleep 1000";

/// Installs the keeper binary with an atomic rename, as an upgrade does.
fn install(world: &World) -> PathBuf {
    let path = world.root().join("bin/deployinatord-keeper");
    let new = path.with_extension("new");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::copy(env!("CARGO_BIN_EXE_deployinatord-keeper"), &new).unwrap();
    fs::rename(&new, &path).unwrap();
    path
}

/// Options for a client that expects the keeper binary at `program`.
fn options(world: &World, program: &Path) -> Options {
    let mut variable = OsString::from(format!("{KEEPER_DIR}="));
    variable.push(world.dir());
    let args = ["keeper", "--dir"].map(OsString::from);
    let command = [OsString::from("env"), variable, program.into()].into_iter().chain(args);
    Options {
        keeper_command: command.chain([world.dir().into_os_string()]).collect(),
        program: Some(program.to_owned()),
        ..world::options(&world.dir())
    }
}

fn runs_file(keeper: u32, path: &Path) -> bool {
    let running = fs::metadata(format!("/proc/{keeper}/exe")).unwrap();
    running.ino() == fs::metadata(path).unwrap().ino()
}

#[tokio::test]
async fn upgraded_keeper_takes_over_at_next_start() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    let program = install(&world);
    let client = KeeperClient::new(options(&world, &program));
    let service_pid = pid(&client.start(&world.launch(5, "a", &serve)).await.unwrap());
    let old = world.keeper_pid();
    assert!(runs_file(old, &program));

    // Upgrade the binary, and connect as the new agent would. The running service is unaffected.
    install(&world);
    let client = KeeperClient::new(options(&world, &program));
    assert!(!runs_file(old, &program));
    assert_eq!(pid(&client.start(&world.launch(5, "a", &serve)).await.unwrap()), service_pid);
    let error = client.start(&world.launch(6, "b", &serve)).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Occupied { .. }), "{error:?}");
    assert_eq!(world.keeper_pid(), old, "busy keeper should not be replaced");

    client.stop(fence(6), GRACE).await.unwrap();
    client.start(&world.launch(6, "b", &serve)).await.unwrap();
    let new = world.keeper_pid();
    assert_ne!(new, old);
    assert!(runs_file(new, &program));

    // An up-to-date keeper is not replaced again.
    client.stop(fence(6), GRACE).await.unwrap();
    client.start(&world.launch(7, "a", &serve)).await.unwrap();
    assert_eq!(world.keeper_pid(), new);
}

#[tokio::test]
async fn keeper_stays_if_its_executable_is_missing() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    let program = install(&world);
    let client = KeeperClient::new(options(&world, &program));
    client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let old = world.keeper_pid();
    client.stop(fence(5), GRACE).await.unwrap();
    fs::remove_file(&program).unwrap();
    client.start(&world.launch(6, "b", &serve)).await.unwrap();
    assert_eq!(world.keeper_pid(), old);
}

#[tokio::test]
async fn missing_executable_uses_fallback() {
    let world = World::new();
    let serve = world.script("serve", SLEEP_SCRIPT);
    let program = install(&world);
    let base = options(&world, &program);
    // The fallback executable gets the same arguments.
    let args: Vec<_> = base.keeper_command[..3].iter().map(|arg| arg.to_str().unwrap()).collect();
    let fallback = world.script("otherwise", &format!("exec {} \"$@\"", args.join(" ")));
    let missing = world.root().join("gone");
    let keeper_command =
        [missing.clone().into_os_string()].into_iter().chain(base.keeper_command[3..].to_vec());
    let options = Options {
        keeper_command: keeper_command.collect(),
        fallback: Some(fallback),
        program: Some(missing),
        ..base
    };
    let client = KeeperClient::new(options.clone());
    let service_pid = pid(&client.start(&world.launch(5, "a", &serve)).await.unwrap());
    assert!(runs_file(world.keeper_pid(), &program) && is_alive(service_pid));
    client.shut_down(GRACE).await.unwrap();

    let without_fallback = KeeperClient::new(Options { fallback: None, ..options });
    let error = without_fallback.start(&world.launch(5, "a", &serve)).await.unwrap_err();
    let message = ports::fault::Chain(&error).to_string();
    assert!(message.contains(&format!("run {}", world.root().join("gone").display())), "{message}");
}
