//! Protocol compatibility, and errors at the keeper's startup.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::{
        fs::PermissionsExt,
        net::{UnixListener, UnixStream},
    },
    process::Command,
};

use ports::{FaultKind, Supervisor, fault::Chain, supervisor::SupervisorError};
use supervisor::KeeperClient;

use crate::world::{self, KEEPER_DIR, World, fence, pid};

#[tokio::test]
async fn unknown_client_version_is_rejected() {
    let world = World::new();
    world.client.observe().await.unwrap();
    // In a refusal, `offered` is the client's protocol version, and `spoken` is the keeper's.
    for (hello, answer) in [
        (r#"{"version":2,"anything":[]}"#, "{\"refused\":{\"offered\":2,\"spoken\":1}}\n"),
        (r#"{"version":0}"#, "{\"refused\":{\"offered\":0,\"spoken\":1}}\n"),
        ("what?", ""),
    ] {
        let mut stream = UnixStream::connect(world.dir().join("keeper.sock")).unwrap();
        writeln!(stream, "{hello}").unwrap();
        let mut message = String::new();
        BufReader::new(stream).read_line(&mut message).unwrap();
        assert_eq!(message, answer);
    }
}

#[tokio::test]
async fn unknown_keeper_version_is_a_permanent_fault() {
    let world = World::new();
    fs::create_dir(world.dir()).unwrap();
    let listener = UnixListener::bind(world.dir().join("keeper.sock")).unwrap();
    let keeper = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut hello = String::new();
        BufReader::new(stream.try_clone().unwrap()).read_line(&mut hello).unwrap();
        writeln!(stream, r#"{{"refused":{{"offered":1,"spoken":9}}}}"#).unwrap();
        hello
    });
    let error = world.client.observe().await.unwrap_err();
    let message = Chain(&error).to_string();
    assert!(
        matches!(&error, SupervisorError::Fault(fault) if fault.kind == FaultKind::Permanent),
        "{message}"
    );
    assert!(
        message.contains("the supervisor speaks version 9, this program speaks 1"),
        "{message}"
    );
    assert!(keeper.join().unwrap().starts_with(r#"{"version":1,"#));
}

/// A fake keeper that does not support exec options. Its thread returns the requests that it
/// received.
fn old_keeper(world: &World, busy: bool) -> std::thread::JoinHandle<Vec<String>> {
    let socket = world.dir().join("keeper.sock");
    fs::create_dir_all(world.dir()).unwrap();
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        let mut requests = Vec::new();
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
            if !lines.next().is_some_and(|hello| hello.unwrap().starts_with(r#"{"version":1,"#)) {
                break;
            }
            writeln!(
                stream,
                r#"{{"ready":{{"version":1,"pid":1,"program":"/old/deployinatord"}}}}"#
            )
            .unwrap();
            let request = lines.next().unwrap().unwrap();
            let known = ["start", "migrate", "observe", "retire"];
            let kind = request.trim_start_matches(['{', '"']).split('"').next().unwrap().to_owned();
            let answer = match kind.as_str() {
                "retire" if busy => {
                    r#"{"occupied":{"release":"a","fence":{"incarnation":1,"revision":1}}}"#
                }
                "retire" => r#""leaving""#,
                kind if known.contains(&kind) => {
                    r#"{"observed":{"change":1,"process":"stopped","migration":null,"fence":null}}"#
                }
                // The reply to a variant that serde does not recognize.
                _ => {
                    r#"{"fault":{"permanent":true,"attempted":"understand the request","problem":"unknown variant"}}"#
                }
            };
            writeln!(stream, "{answer}").unwrap();
            requests.push(kind.clone());
            if kind == "retire" && !busy {
                fs::remove_file(&socket).unwrap();
                break;
            }
        }
        requests
    })
}

/// Stops a fake keeper, and returns the requests that it received.
fn stop_old_keeper(world: &World, keeper: std::thread::JoinHandle<Vec<String>>) -> Vec<String> {
    let mut stream = UnixStream::connect(world.dir().join("keeper.sock")).unwrap();
    // Any line other than a handshake ends the fake keeper's loop.
    writeln!(stream, "that is all").unwrap();
    keeper.join().unwrap()
}

#[tokio::test]
async fn old_keeper_rejects_exec_options_until_replaced() {
    let world = World::new();
    let serve = world.script("serve", "ulimit -n > files; exec sleep 1000");
    let plain = world.launch(5, "a", &serve);
    let mut limited = plain.clone();
    limited.options.limits.open_files = Some(100);
    // Keepers are compared by executable. The fake keeper's executable is this test binary.
    let client_for = |program: &str| {
        KeeperClient::new(supervisor::Options {
            program: Some(program.into()),
            ..world::options(&world.dir())
        })
    };
    let client = client_for("/bin/sh");

    // A busy keeper is not replaced. It serves the requests that it supports, and rejects the
    // others.
    let old = old_keeper(&world, true);
    client.migrate(&plain).await.unwrap();
    let error = client.migrate(&limited).await.unwrap_err();
    let message = Chain(&error).to_string();
    assert!(
        matches!(&error, SupervisorError::Fault(fault) if fault.kind == FaultKind::Permanent),
        "{message}"
    );
    assert!(message.contains("the supervisor is from an earlier build"), "{message}");
    assert!(message.ends_with("deployinator restart web"), "{message}");
    let requests = stop_old_keeper(&world, old);
    // `migrate_in_manner` and `start_in_manner` are the wire names of the requests that carry exec
    // options.
    assert_eq!(requests, ["migrate", "observe", "retire", "migrate_in_manner", "retire"]);
    fs::remove_file(world.dir().join("keeper.sock")).unwrap();

    // An idle keeper is replaced, and the new one applies the options.
    let old = old_keeper(&world, false);
    let started = client.start(&limited).await.unwrap();
    assert_eq!(old.join().unwrap(), ["observe", "retire"]);
    assert_eq!(world.wait_for_file("files").await, "100\n");
    world.client.stop(fence(5), world::GRACE).await.unwrap();
    assert!(pid(&started) != 0);
    world.client.retire().await.unwrap();
    let socket = world.dir().join("keeper.sock");
    world::poll_until("the supervisor to be gone", || (!socket.exists()).then_some(())).await;

    // An unsupported request triggers the replacement even if the executables match.
    let old = old_keeper(&world, false);
    client_for("/proc/self/exe").start(&limited).await.unwrap();
    assert_eq!(old.join().unwrap(), ["observe", "start_in_manner", "retire"]);
}

#[tokio::test]
async fn damaged_record_error_names_the_file() {
    let world = World::new();
    world.client.observe().await.unwrap();
    world.client.shut_down(world::GRACE).await.unwrap();
    let record = world.dir().join("record");
    let original = fs::read(&record).unwrap();
    fs::write(&record, &original[..original.len() - 9]).unwrap();
    let error = world.client.observe().await.unwrap_err();
    let message = Chain(&error).to_string();
    assert!(message.contains(&format!("{}: is truncated", record.display())), "{message}");
    fs::write(&record, original).unwrap();
    world.client.observe().await.unwrap();
}

#[tokio::test]
async fn only_one_keeper_runs_per_directory() {
    let world = World::new();
    let clients = (0..4).map(|_| world::client(world.root()));
    let requests: Vec<_> =
        clients.map(|client| tokio::spawn(async move { client.observe().await })).collect();
    for observed in requests {
        observed.await.unwrap().unwrap();
    }
    world::poll_until("all keepers but one to give up", || {
        (world.keeper_pids().len() == 1).then_some(())
    })
    .await;
    let keeper = world.keeper_pid();
    let options = world::options(&world.dir());
    let second = Command::new(&options.keeper_command[2])
        .args(&options.keeper_command[3..])
        .env(KEEPER_DIR, world.dir())
        .output()
        .unwrap();
    let message = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(
        !second.status.success() && message.contains("another supervisor has locked"),
        "{message}"
    );
    assert_eq!(world.keeper_pid(), keeper);
}

#[tokio::test]
async fn directory_is_private_and_may_have_long_path() {
    let world = World::new();
    let dir = world.root().join("a-long-name-".repeat(15)).join("another-long-name-".repeat(10));
    let mut options = world::options(&dir);
    options.service = "long".parse().unwrap();
    let client = KeeperClient::new(options);
    let serve = world.script("serve", "exec sleep 1000");
    let started = client.start(&world.launch(5, "a", &serve)).await.unwrap();
    assert_eq!(pid(&client.observe().await.unwrap()), pid(&started));
    for (name, expected) in
        [("", 0o700), ("keeper.sock", 0o600), ("record", 0o600), ("lock", 0o600), ("logs", 0o700)]
    {
        let mode = fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, expected, "{name}: {mode:o}");
    }
    client.stop(fence(5), world::GRACE).await.unwrap();
}

#[tokio::test]
async fn keeper_spawn_failure_is_reported_immediately() {
    let world = World::new();
    for (command, expected) in [
        ("/nowhere/keeper", "run /nowhere/keeper"),
        ("false", "the supervisor exited (exit status: 1)"),
    ] {
        let mut options = world::options(&world.dir());
        options.keeper_command = vec![command.into()];
        let message = Chain(&KeeperClient::new(options).observe().await.unwrap_err()).to_string();
        assert!(
            message.starts_with("observe through the supervisor of web: ")
                && message.contains(expected),
            "{message}"
        );
    }
}
