//! A socket that the keeper holds for its service.

use std::{
    fs,
    net::{SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
};

use ports::{
    Supervisor,
    fault::Chain,
    supervisor::{Launch, SupervisorError},
};
use rustix::process::Signal;

use crate::world::{self, GRACE, World, fence, pid, poll_until, wait_until_gone};

/// A loopback address that only this process uses, with a port for each test.
fn address(port: u16) -> SocketAddr {
    let [_, a, b, c] = std::process::id().to_be_bytes();
    ([127, a + 1, b, c], port).into()
}

fn launch(world: &World, revision: u64, socket: Option<SocketAddr>) -> Launch {
    let serve = world.script(
        "my serve",
        "echo $LISTEN_FDS $LISTEN_PID $(readlink /proc/$$/fd/0) > got; exec sleep 1000",
    );
    let mut launch = world.launch(revision, "a", &serve);
    launch.options.socket = socket;
    launch
}

/// The target of the running service's file descriptor 3.
async fn socket(world: &World) -> PathBuf {
    fs::read_link(format!("/proc/{}/fd/3", world.wait_for_sleepers(1).await[0])).unwrap()
}

#[tokio::test]
async fn socket_survives_restarts_and_closes_when_unused() {
    let world = World::new();
    let address = address(7301);
    let first = pid(&world.client.start(&launch(&world, 5, Some(address))).await.unwrap());
    assert_eq!(world.wait_for_file("got").await, format!("1 {first} /dev/null\n"));
    let original_socket = socket(&world).await;
    world.client.keep_running(fence(5), true).await.unwrap();
    world::kill(first, Signal::KILL);
    wait_until_gone(first).await;
    assert_eq!(socket(&world).await, original_socket);

    world.client.stop(fence(6), GRACE).await.unwrap();
    TcpStream::connect(address).expect("connection should be queued");
    world.client.start(&launch(&world, 6, Some(address))).await.unwrap();
    assert_eq!(socket(&world).await, original_socket);

    world.client.stop(fence(7), GRACE).await.unwrap();
    poll_until("the port to be free", || TcpListener::bind(address).ok()).await;
}

#[tokio::test]
async fn port_conflict_is_a_fault_and_new_keeper_rebinds() {
    let world = World::new();
    let address = address(7302);
    let other_listener = TcpListener::bind(address).unwrap();
    let error = world.client.start(&launch(&world, 5, Some(address))).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Fault(_)), "{error:?}");
    assert!(Chain(&error).to_string().contains(&format!("listen on {address}")), "{error:?}");
    drop(other_listener);
    poll_until("the other listener to close", || TcpStream::connect(address).err()).await;

    world.client.start(&launch(&world, 5, Some(address))).await.unwrap();
    world.wait_for_sleepers(1).await;
    world.kill_keeper(Signal::KILL).await;
    TcpStream::connect(address).expect("service should keep the socket open");
    for (revision, socket) in [(6, Some(address)), (7, None)] {
        world.client.stop(fence(revision), GRACE).await.unwrap();
        world.client.start(&launch(&world, revision, socket)).await.unwrap();
        assert_eq!(TcpStream::connect(address).is_ok(), socket.is_some());
    }
}
