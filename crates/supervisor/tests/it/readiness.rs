//! Readiness and status through `sd_notify`, and which senders are trusted.

use std::{
    fs,
    os::{
        linux::net::SocketAddrExt,
        unix::{
            fs::PermissionsExt,
            net::{SocketAddr, UnixDatagram},
        },
    },
    path::Path,
    time::Duration,
};

use ports::{
    Supervisor,
    supervisor::{Launch, Observation, Process, Readiness},
};
use rustix::process::Signal;
use sd_notify::NotifyState;

use crate::world::{self, GRACE, World, fence, kill, pid, poll_until};

/// The variable that names the directory from which the test service reads its messages.
pub(crate) const NOTIFIER_DIR: &str = "SUPERVISOR_TEST_SPEAKER_DIR";

/// If this variable is set, the test service exits after its first message.
const NOTIFY_ONCE: &str = "SUPERVISOR_TEST_SPEAKS_ONCE";

/// Runs the test service. For N = 0, 1, ..., it waits for the file `say-N`, sends its content as a
/// notification, and creates `said-N` to confirm that. Returns when `dir` is deleted.
pub(crate) fn run_notifier(dir: &Path) {
    let socket = UnixDatagram::unbound().unwrap();
    let address = std::env::var("NOTIFY_SOCKET").unwrap();
    fs::write(dir.join("address"), format!("{address}\n")).unwrap();
    for n in 0.. {
        let path = dir.join(format!("say-{n}"));
        let text = loop {
            match fs::read_to_string(&path) {
                Ok(text) if text.ends_with('\n') => break text,
                _ if !dir.exists() => return,
                _ => std::thread::sleep(Duration::from_millis(5)),
            }
        };
        // Sending fails while no keeper is running.
        let _ = if address.starts_with('@') {
            socket.send_to_addr(text.trim_end().as_bytes(), &socket_addr(&address)).map(drop)
        } else {
            // A widely used client that supports only path sockets.
            sd_notify::notify(&[NotifyState::Custom(text.trim_end())])
        };
        fs::write(dir.join(format!("said-{n}")), "\n").unwrap_or_default();
        if std::env::var_os(NOTIFY_ONCE).is_some() {
            return;
        }
    }
}

fn socket_addr(address: &str) -> SocketAddr {
    match address.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name).unwrap(),
        None => SocketAddr::from_pathname(address).unwrap(),
    }
}

/// A launch of the test service. The shell `prefix` decides whether it is the main process or a
/// child.
fn notifier(world: &World, revision: u64, prefix: &str) -> Launch {
    let test_binary = std::env::current_exe().unwrap();
    let args = "notifier_process --exact --ignored --nocapture";
    let serve = world.script("serve", &format!("{prefix} {} {args}", test_binary.display()));
    let mut launch = world.launch(revision, "a", &serve);
    launch.options.readiness = Readiness::Notify;
    launch.environment.insert(NOTIFIER_DIR.to_owned(), world.root().display().to_string());
    launch
}

fn send_notification(world: &World, n: u32, text: &str) {
    fs::write(world.root().join(format!("say-{n}")), format!("{text}\n")).unwrap();
}

async fn wait_for_address(world: &World) -> String {
    world.wait_for_file("address").await.trim().to_owned()
}

/// Whether the process is ready, and its status.
fn notify_state(observation: &Observation) -> (bool, Option<&str>) {
    match &observation.process {
        Process::Running { ready, status, .. } => (*ready, status.as_deref()),
        other => panic!("not running: {other:?}"),
    }
}

async fn wait_for_notify_state(world: &World, expected: (bool, Option<&str>)) -> Observation {
    world
        .wait_for_observation(&format!("{expected:?}"), |observation| {
            notify_state(observation) == expected
        })
        .await
}

#[tokio::test]
async fn readiness_follows_ready_and_stopping() {
    let world = World::new();
    let observation = world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
    assert_eq!(notify_state(&observation), (false, None));
    send_notification(&world, 0, "STATUS=reading 3 files\nFDSTORE=1");
    wait_for_notify_state(&world, (false, Some("reading 3 files"))).await;
    send_notification(&world, 1, "READY=1\nSTATUS=");
    wait_for_notify_state(&world, (true, None)).await;
    send_notification(&world, 2, "STOPPING=1\nSTATUS=bye");
    wait_for_notify_state(&world, (false, Some("bye"))).await;
}

#[tokio::test]
async fn path_socket_is_used_when_folder_exists() {
    let world = World::new();
    let folder = world.root().join(supervisor::keeper::NOTIFY_FOLDER);
    fs::create_dir(&folder).unwrap();
    let sockets =
        || fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
    let address = wait_for_address(&world).await;
    assert_eq!(sockets(), [Path::new(&address)]);
    // Any account may send; the keeper checks the sender afterwards.
    assert_eq!(fs::metadata(&address).unwrap().permissions().mode() & 0o777, 0o666);
    send_notification(&world, 0, "STATUS=warm");
    wait_for_notify_state(&world, (false, Some("warm"))).await;
    // The next keeper binds the same path, whether or not the previous one removed the file.
    for (n, signal, message, ready) in
        [(1, Signal::KILL, "READY=1", true), (2, Signal::TERM, "STOPPING=1", false)]
    {
        world.kill_keeper(signal).await;
        world.client.observe().await.unwrap();
        send_notification(&world, n, message);
        wait_for_notify_state(&world, (ready, Some("warm"))).await;
    }
    world.client.shut_down(GRACE).await.unwrap();
    poll_until("the keeper to exit", || world.keeper_pids().is_empty().then_some(())).await;
    assert!(sockets().is_empty(), "{:?}", sockets());
}

#[tokio::test]
async fn detached_descendant_may_notify() {
    let world = World::new();
    world.client.start(&notifier(&world, 5, "sleep 1000 & setsid")).await.unwrap();
    send_notification(&world, 0, "READY=1");
    wait_for_notify_state(&world, (true, None)).await;
}

#[tokio::test]
async fn unrelated_processes_and_migrations_are_ignored() {
    let world = World::new();
    world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
    let address = wait_for_address(&world).await;
    UnixDatagram::unbound().unwrap().send_to_addr(b"READY=1", &socket_addr(&address)).unwrap();
    // Give the migration the service's socket address, and its own message directory.
    let subdir = world.root().join("migration");
    fs::create_dir(&subdir).unwrap();
    fs::write(subdir.join("say-0"), "READY=1\n").unwrap();
    fs::write(subdir.join("say-1"), "READY=1\n").unwrap();
    let mut migrate = notifier(&world, 5, "exec");
    migrate.environment.insert("NOTIFY_SOCKET".to_owned(), address);
    migrate.environment.insert(NOTIFIER_DIR.to_owned(), subdir.display().to_string());
    world.client.migrate(&migrate).await.unwrap();
    world.wait_for_file("migration/address").await;
    // Messages are handled in order, so the status below shows that the earlier ones were
    // processed.
    world.client.stop_migration(fence(5), GRACE).await.unwrap();
    send_notification(&world, 0, "STATUS=on its way");
    wait_for_notify_state(&world, (false, Some("on its way"))).await;
}

#[tokio::test]
async fn notify_state_and_socket_survive_keeper_restart() {
    let world = World::new();
    let first = world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
    wait_for_address(&world).await;
    world.kill_keeper(Signal::KILL).await;
    assert_eq!(notify_state(&world.client.observe().await.unwrap()), (false, None));
    send_notification(&world, 0, "READY=1");
    wait_for_notify_state(&world, (true, None)).await;
    world.kill_keeper(Signal::KILL).await;
    let observation = world.client.observe().await.unwrap();
    assert_eq!((notify_state(&observation), pid(&observation)), ((true, None), pid(&first)));
}

#[tokio::test]
async fn restart_resets_readiness() {
    let world = World::new();
    let first = world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
    world.client.keep_running(fence(5), true).await.unwrap();
    send_notification(&world, 0, "READY=1");
    wait_for_notify_state(&world, (true, None)).await;
    fs::remove_file(world.root().join("say-0")).unwrap();
    kill(pid(&first), Signal::KILL);
    let restarted = world
        .wait_for_process("a restart", |process| {
            matches!(process, Process::Running { restarts: 1, .. })
        })
        .await;
    assert_eq!(notify_state(&restarted), (false, None));
    send_notification(&world, 0, "READY=1");
    wait_for_notify_state(&world, (true, None)).await;
}

#[tokio::test]
async fn socket_name_changes_with_each_start() {
    let world = World::new();
    world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
    let old_address = wait_for_address(&world).await;
    world.client.shut_down(GRACE).await.unwrap();
    fs::remove_file(world.root().join("address")).unwrap();
    let bind = || UnixDatagram::bind_addr(&socket_addr(&old_address)).ok();
    let _squatter = poll_until("the keeper to let go of the name", bind).await;
    world.client.start(&notifier(&world, 6, "exec")).await.unwrap();
    assert_ne!(wait_for_address(&world).await, old_address, "the name must not be reused");
    send_notification(&world, 0, "READY=1");
    wait_for_notify_state(&world, (true, None)).await;
}

fn may_have_missed_notification(observation: &Observation) -> bool {
    matches!(observation.process, Process::Running { readiness_unknown: true, .. })
}

#[tokio::test]
async fn possibly_missed_notification_is_flagged() {
    let world = World::new();
    let observation = world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
    assert!(!may_have_missed_notification(&observation));
    let old_address = wait_for_address(&world).await;
    world.kill_keeper(Signal::KILL).await;
    // Bind the keeper's abstract socket name as an unrelated process could, to intercept the
    // service's notifications. Retry the bind, because sockets close slightly after their
    // process exits.
    let squatter = world::poll_until("the name to be free", || {
        UnixDatagram::bind_addr(&socket_addr(&old_address)).ok()
    })
    .await;
    assert!(may_have_missed_notification(&world.client.observe().await.unwrap()));
    send_notification(&world, 0, "READY=1");
    let mut bytes = [0; 64];
    assert_eq!(squatter.recv(&mut bytes).unwrap(), "READY=1".len());
    let observation = world.client.observe().await.unwrap();
    assert!(
        may_have_missed_notification(&observation) && !notify_state(&observation).0,
        "readiness is unknown"
    );
    // Once the name is free again, the keeper rebinds it and receives later messages.
    drop(squatter);
    let mut n = 1;
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    loop {
        send_notification(&world, n, "READY=1");
        let ready = world.client.observe().await.unwrap();
        if notify_state(&ready).0 {
            return assert!(!may_have_missed_notification(&ready));
        }
        assert!(
            std::time::Instant::now() < deadline,
            "deadline has elapsed: waited until the keeper has the name again"
        );
        n += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn pending_notification_is_saved_on_sigterm() {
    for _ in 0..6 {
        let world = World::new();
        world.client.start(&notifier(&world, 5, "exec")).await.unwrap();
        let keeper = world.keeper_pid();
        // Suspend the keeper, so that it sees the message and SIGTERM at the same time.
        kill(keeper, Signal::STOP);
        send_notification(&world, 0, "READY=1");
        world.wait_for_file("said-0").await;
        kill(keeper, Signal::TERM);
        kill(keeper, Signal::CONT);
        world::wait_until_gone(keeper).await;
        let observation = world.client.observe().await.unwrap();
        assert!(
            notify_state(&observation).0 && !may_have_missed_notification(&observation),
            "{observation:?}"
        );
    }
}

#[tokio::test]
async fn notification_is_read_before_sender_is_reaped() {
    let world = World::new();
    for revision in 5..13 {
        // An orphan sends one message and exits while the keeper is suspended, so the keeper sees
        // both events at once.
        let subdir = world.root().join(format!("once-{revision}"));
        fs::create_dir(&subdir).unwrap();
        let test_binary = std::env::current_exe().unwrap();
        let script = format!(
            "(while [ ! -e {0}/go ]; do sleep 0.01; done; setsid {1} notifier_process --exact --ignored --nocapture &)\nexec sleep 1000",
            subdir.display(),
            test_binary.display()
        );
        let mut launch = notifier(&world, revision, "exec");
        launch.program = world.script(&format!("serve-{revision}"), &script);
        launch.environment.insert(NOTIFIER_DIR.to_owned(), subdir.display().to_string());
        launch.environment.insert(NOTIFY_ONCE.to_owned(), "1".to_owned());
        fs::write(subdir.join("say-0"), "READY=1\n").unwrap();
        world.client.start(&launch).await.unwrap();
        let keeper = world.keeper_pid();
        kill(keeper, Signal::STOP);
        fs::write(subdir.join("go"), "").unwrap();
        poll_until("the orphan to notify and exit", || has_zombie_child(keeper).then_some(()))
            .await;
        kill(keeper, Signal::CONT);
        wait_for_notify_state(&world, (true, None)).await;
        world.client.stop(fence(revision), GRACE).await.unwrap();
    }
}

/// Whether `parent` has a zombie child.
fn has_zombie_child(parent: u32) -> bool {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()).any(|pid| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let rest = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
        rest.starts_with(&format!("Z {parent} "))
    })
}

#[tokio::test]
async fn service_without_notify_is_ready_immediately() {
    let world = World::new();
    let serve = world.script("serve", "echo \"${NOTIFY_SOCKET-none}\" > socket; exec sleep 1000");
    let observation =
        world.client.start(&world::launch(world.root(), 5, "a", &serve)).await.unwrap();
    assert_eq!(notify_state(&observation), (true, None));
    assert_eq!(world.wait_for_file("socket").await, "none\n");
}
