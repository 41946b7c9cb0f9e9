//! A service's resource limits.

use std::fs;

use ports::{Supervisor, supervisor::Limits};

use crate::world::{GRACE, World, fence, pid};

/// Reads a soft and a hard limit from `/proc/PID/limits`.
fn limit(pid: u32, name: &str) -> (String, String) {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let line = limits.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let mut fields = line.split_whitespace().map(str::to_owned);
    (fields.next().unwrap(), fields.next().unwrap())
}

const NAMES: [&str; 3] = ["Max open files", "Max core file size", "Max processes"];

#[tokio::test]
async fn limits_apply_to_service_but_not_keeper() {
    let world = World::new();
    world.client.observe().await.unwrap();
    let before = NAMES.map(|name| limit(world.keeper_pid(), name));
    // The file `born` records the limit with which the service starts.
    let serve = world.script("serve", "ulimit -n > born; exec sleep 1000");
    let mut launch = world.launch(5, "a", &serve);
    launch.options.limits = Limits {
        open_files: Some(300),
        core_bytes: Some(0),
        processes: Some(5000),
        ..Limits::default()
    };
    let observation = world.client.start(&launch).await.unwrap();
    assert_eq!(world.wait_for_file("born").await, "300\n", "must apply from the start");
    let expected = ["300", "0", "5000"].map(|value| (value.to_owned(), value.to_owned()));
    assert_eq!(NAMES.map(|name| limit(pid(&observation), name)), expected);
    assert_eq!(NAMES.map(|name| limit(world.keeper_pid(), name)), before);
    world.client.stop(fence(5), GRACE).await.unwrap();
    let next = world.client.start(&world.launch(6, "a", &serve)).await.unwrap();
    assert_eq!(NAMES.map(|name| limit(pid(&next), name)), before, "the next start has no limits");
}

#[tokio::test]
async fn failed_start_leaves_keeper_limits_unchanged() {
    let world = World::new();
    world.client.observe().await.unwrap();
    let before = NAMES.map(|name| limit(world.keeper_pid(), name));
    let mut launch = world.launch(5, "a", &world.root().join("missing"));
    launch.options.limits = Limits {
        open_files: Some(300),
        core_bytes: Some(0),
        processes: Some(5000),
        ..Limits::default()
    };
    world.client.start(&launch).await.unwrap_err();
    assert_eq!(NAMES.map(|name| limit(world.keeper_pid(), name)), before);
}
