//! Recovery after the keeper's socket or directory is deleted.

use std::fs;

use ports::Supervisor;
use rustix::process::Signal;

use crate::world::{World, kill, pid, poll_until, wait_until_gone};

#[tokio::test]
async fn old_keeper_does_not_remove_new_keepers_socket() {
    let world = World::new();
    let serve = world.script("serve", "exec sleep 1000");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let old = world.keeper_pid();
    fs::remove_dir_all(world.dir()).unwrap();
    // This starts a new keeper with an empty record.
    let observation = world.client.observe().await.unwrap();
    assert_eq!(observation.fence, None);
    kill(old, Signal::TERM);
    wait_until_gone(old).await;
    let new = world.keeper_pid();
    assert_ne!(new, old);
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    assert_eq!(world.keeper_pid(), new, "new keeper should remain reachable");
}

#[tokio::test]
async fn deleted_socket_is_recreated() {
    let world = World::new();
    let serve = world.script("serve", "exec sleep 1000");
    let first = world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let keeper = world.keeper_pid();
    let socket = world.dir().join("keeper.sock");
    // Repeat, to check that the recreated socket is watched too.
    for _ in 0..2 {
        fs::remove_file(&socket).unwrap();
        poll_until("a new socket", || socket.exists().then_some(())).await;
        let observation = world.client.observe().await.unwrap();
        assert_eq!((world.keeper_pid(), pid(&observation)), (keeper, pid(&first)));
    }
}
