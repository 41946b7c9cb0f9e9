//! A service's process environment, exit and restarts.

use std::{ffi::OsString, fs, os::unix::fs::PermissionsExt, time::Instant};

use ports::{
    Supervisor,
    fault::Chain,
    supervisor::{Exit, Process, SupervisorError},
};
use supervisor::KeeperClient;

use crate::world::{self, GRACE, World, fence, pid, poll_until};

#[tokio::test]
async fn exit_is_reported_promptly_with_code_and_output() {
    let world = World::new();
    let serve = world.script("serve", "echo out\necho err >&2\nexit 7");
    let before = Instant::now();
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let exited = world
        .wait_for_process("the exit", |process| matches!(process, Process::Exited { .. }))
        .await;
    assert!(matches!(exited.process, Process::Exited { exit: Exit::Code(7), .. }), "{exited:?}");
    assert!(before.elapsed() < GRACE / 2, "it took {:?}", before.elapsed());
    assert_eq!(world.client.tail(fence(5), false, 100).await.unwrap(), "out\nerr\n");
}

#[tokio::test]
async fn service_gets_only_configured_environment() {
    let world = World::new();
    let body = "env | grep -v -e ^_= -e ^PWD= -e ^SHLVL= -e ^OLDPWD= | sort > env
pwd > pwd
umask > umask
cut -d' ' -f1,5 /proc/$$/stat | tr ')' ' ' > group
readlink /proc/$$/fd/0 > stdin
exec sleep 1000";
    let serve = world.script("serve", body);
    let mut launch = world.launch(5, "a", &serve);
    launch.environment.insert("PORT".to_owned(), "80 80=x".to_owned());
    // Start the keeper with an inherited descriptor that lacks `O_CLOEXEC`.
    let mut options = world::options(&world.dir());
    let wrapper = ["sh", "-c", "exec 9</dev/null; exec \"$@\"", "sh"].map(OsString::from);
    options.keeper_command.splice(0..0, wrapper);
    let observation = KeeperClient::new(options).start(&launch).await.unwrap();
    world.wait_for_file("stdin").await;
    let read = |name| fs::read_to_string(world.root().join(name)).unwrap();
    let expected: String =
        launch.environment.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
    assert_eq!(read("env"), expected);
    assert_eq!(read("pwd").trim(), world.root().to_str().unwrap());
    assert_eq!(read("umask").trim(), "0022");
    assert_eq!(read("stdin"), "/dev/null\n");
    assert_eq!(read("group").trim(), format!("{0} {0}", pid(&observation)));
    let fds = || {
        let open = fs::read_dir(format!("/proc/{}/fd", pid(&observation))).unwrap();
        let mut fds: Vec<_> =
            open.map(|fd| fd.unwrap().file_name().into_string().unwrap()).collect();
        fds.sort();
        fds
    };
    // The shell keeps its script open until it execs `sleep`.
    poll_until("the shell to exec", || {
        let name = fs::read_to_string(format!("/proc/{}/comm", pid(&observation))).unwrap();
        (name == "sleep\n").then_some(())
    })
    .await;
    // `sleep` opens libraries and locales for a moment. An inherited descriptor would stay open.
    poll_until("only the standard descriptors to be open", || {
        (fds() == ["0", "1", "2"]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn exec_errors_are_reported_immediately() {
    let world = World::new();
    let plain = world.root().join("plain");
    fs::write(&plain, "#!/bin/sh\n").unwrap();
    let interpreter = world.root().join("interpreter");
    fs::write(&interpreter, "#!/nowhere/sh\n").unwrap();
    let garbage = world.root().join("garbage");
    fs::write(&garbage, [0x7f, b'E', b'L', b'F', 0, 0]).unwrap();
    for path in [&interpreter, &garbage] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let missing = world.root().join("missing");
    for (program, why) in [
        (missing, "No such file"),
        (plain, "denied"),
        (interpreter, "No such file"),
        (garbage, "format"),
    ] {
        let error = world.client.start(&world.launch(5, "a", &program)).await.unwrap_err();
        assert!(matches!(error, SupervisorError::Exec { .. }), "{error:?}");
        let message = Chain(&error).to_string();
        assert!(
            message.starts_with(&format!("start {}: ", program.display())) && message.contains(why),
            "{message}"
        );
    }
    assert_eq!(world.client.observe().await.unwrap().process, Process::Stopped);
}

#[tokio::test]
async fn crash_loop_backs_off_and_can_be_stopped() {
    let world = World::new();
    let serve = world.script("serve", "date +%s%N >> starts\nexit 1");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    world.client.keep_running(fence(5), true).await.unwrap();
    world
        .wait_for_process("three restarts", |process| {
            matches!(process, Process::Exited { restarts: 3.., .. })
        })
        .await;
    let stopped = world.client.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(stopped.process, Process::Stopped);
    let starts: Vec<u64> =
        world.wait_for_file("starts").await.lines().map(|line| line.parse().unwrap()).collect();
    let pauses: Vec<u64> = starts.windows(2).map(|pair| (pair[1] - pair[0]) / 1_000_000).collect();
    for (pause, minimum) in pauses.iter().zip([100, 200, 400]) {
        assert!(*pause >= minimum, "{pauses:?}");
    }
}

#[tokio::test]
async fn keeper_uses_little_memory() {
    let world = World::new();
    let serve = world.script("serve", "exec sleep 1000");
    world.client.start(&world.launch(5, "a", &serve)).await.unwrap();
    let status = fs::read_to_string(format!("/proc/{}/status", world.keeper_pid())).unwrap();
    let kib = |key: &str| -> u64 {
        let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        line.trim_start_matches(':').trim().trim_end_matches(" kB").parse().unwrap()
    };
    // Count only anonymous memory, because the kernel can evict the executable's pages.
    assert!(kib("RssAnon") < 5 << 10, "{status}");
}

#[tokio::test]
async fn planned_exit_counts_only_within_the_first_second() {
    let world = World::new();
    let serve =
        world.script("serve", "echo >> starts\n[ -e second ] || { touch second; sleep 1.1; }");
    let mut launch = world.launch(5, "a", &serve);
    launch.options.restart_on_success = true;
    world.client.start(&launch).await.unwrap();

    let exited = world
        .wait_for_process("the exit", |process| matches!(process, Process::Exited { .. }))
        .await;
    assert!(matches!(exited.process, Process::Exited { restarts: 0, .. }), "{exited:?}");
    assert!(fs::read_to_string(world.root().join("starts")).unwrap().len() >= 2);
}
