//! Command probes. The test scripts record the pids of the processes that they start.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use tempfile::TempDir;

use super::*;
use crate::errors::format_timeout;

/// A directory with a script in it.
struct Script {
    dir: TempDir,
    program: PathBuf,
}

impl Script {
    fn new(body: &str) -> Self {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let program = dir.path().join("check");
        // A shell writes the script. If this process opened it for writing, a child forked by
        // another test could inherit the descriptor, and running the script would fail with
        // ETXTBSY.
        let mut write = std::process::Command::new("sh");
        write
            .args(["-c", r#"printf %s "$1" >"$0""#])
            .arg(&program)
            .arg(format!("#!/bin/sh\n{body}\n"));
        assert!(write.status().unwrap().success());
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))
            .expect("make the script executable");
        Self { dir, program }
    }

    fn spec(&self, arguments: &[&str], timeout: Duration) -> ProbeSpec {
        let program = self.program.display().to_string();
        let argv =
            std::iter::once(program).chain(arguments.iter().map(ToString::to_string)).collect();
        ProbeSpec::Command { argv, timeout }
    }

    fn prober(&self) -> ServiceProber {
        let environment = [
            ("PATH", "/usr/local/bin:/usr/bin:/bin".to_owned()),
            ("PORT", "8080".to_owned()),
            ("DIR", self.dir.path().display().to_string()),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
        let context = CommandContext { environment, ..CommandContext::default() };
        ServiceProber::new(move || Ok(context.clone()))
    }

    async fn probe(&self, timeout: Duration) -> Result<(), String> {
        let probed = time::timeout(TEST_TIMEOUT, async {
            self.prober().probe(&self.spec(&[], timeout), address()).await
        });
        let result = probed
            .await
            .expect("probe should finish within its timeout")
            .map_err(|failure| failure.to_string());
        result.map_err(|message| message.replace(&self.program.display().to_string(), "check"))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Waits until the script has recorded `count` pids, one per line.
    async fn pids(&self, count: usize) -> Vec<u32> {
        wait_until("the script has recorded its pids", || {
            let text = fs::read_to_string(self.file("pids")).unwrap_or_default();
            let pids: Vec<u32> = text.lines().filter_map(|line| line.parse().ok()).collect();
            (pids.len() == count).then_some(pids)
        })
        .await
    }
}

fn address() -> SocketAddr {
    ([127, 0, 0, 1], 8080).into()
}

async fn wait_until<T>(description: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = time::Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(
            time::Instant::now() < deadline,
            "deadline has elapsed: waited {TEST_TIMEOUT:?} until {description}"
        );
        time::sleep(Duration::from_millis(5)).await;
    }
}

/// The process state from `/proc`, or `None` once the process has been reaped.
fn state(pid: u32) -> Option<char> {
    let text = fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat")).ok()?;
    text.rsplit_once(") ")?.1.chars().next()
}

/// Waits until the processes have exited. Orphans may remain zombies, but our own children must be
/// reaped.
async fn wait_for_exit(pids: &[u32]) {
    wait_until(&format!("processes {pids:?} are gone"), || {
        pids.iter().all(|pid| matches!(state(*pid), None | Some('Z'))).then_some(())
    })
    .await;
}

fn own_children() -> Vec<u32> {
    let is_ours = |pid: &u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        parent.and_then(|text| text.trim().parse::<u32>().ok()) == Some(std::process::id())
    };
    let entries = fs::read_dir("/proc").expect("list processes");
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(is_ours).collect()
}

#[tokio::test]
async fn command_gets_environment_and_arguments() {
    let script = Script::new(r#"[ "$PORT/$1/$#/$HOME" = '8080/a b; exit 9/2/' ] || exit 7"#);
    let spec = script.spec(&["a b; exit 9", "second"], TEST_TIMEOUT);
    assert_eq!(script.prober().probe(&spec, address()).await, Ok(()));
}

#[tokio::test]
async fn failure_includes_last_output_line() {
    for (body, message) in [
        ("exit 3", "check exited with code 3"),
        (
            "echo one; echo 'queue is stuck'; echo; exit 1",
            "check exited with code 1: queue is stuck",
        ),
        ("echo one; echo 'disk full' >&2; exit 1", "check exited with code 1: disk full"),
        ("printf 'no end of line'; exit 1", "check exited with code 1: no end of line"),
        (r"printf '\033[31mred\033[0m\n'; exit 1", "check exited with code 1: \x1b[31mred\x1b[0m"),
        ("echo dying; kill -9 $$", "check was killed by signal 9: dying"),
        ("yes x | head -c 300000; echo last; exit 1", "check exited with code 1: last"),
    ] {
        assert_eq!(Script::new(body).probe(TEST_TIMEOUT).await, Err(message.into()), "{body}");
    }
}

#[tokio::test]
async fn spawn_errors_are_reported_as_not_run() {
    let prober = default_prober();
    let run = async |program: &str| {
        let spec = ProbeSpec::Command { argv: vec![program.to_owned()], timeout: TEST_TIMEOUT };
        prober.probe(&spec, address()).await
    };
    // These errors must not count as failures of the service.
    let not_run = |message: &str| Err(ProbeFailure::NotRun(message.into()));
    assert_eq!(
        run("/nowhere/check").await,
        not_run("run /nowhere/check: there is no such program")
    );
    assert_eq!(run("/dev/null").await, not_run("run /dev/null: permission denied"));
    let none =
        prober.probe(&ProbeSpec::Command { argv: vec![], timeout: TEST_TIMEOUT }, address()).await;
    assert_eq!(none, not_run("the command is empty"));
}

const HANGING_SCRIPT: &str = "sleep 1000 & echo $! >> $DIR/pids; sh -c 'sleep 1000' & echo $! >> $DIR/pids; \
                     echo 'asks the database'; echo $$ >> $DIR/pids; wait";

#[tokio::test]
async fn timeout_kills_command_and_children() {
    let script = Script::new(HANGING_SCRIPT);
    let mut timeout = Duration::from_millis(250);
    // On a busy machine, the script needs longer to reach the point where it hangs.
    while fs::read_to_string(script.file("pids")).unwrap_or_default().lines().count() < 3 {
        timeout *= 2;
        assert!(timeout < TEST_TIMEOUT, "the script never hangs");
        let _ = fs::remove_file(script.file("pids"));
        let failed = script.probe(timeout).await.expect_err("probe should time out");
        assert!(
            failed.starts_with(&format!("check did not exit within {}", format_timeout(timeout))),
            "{failed}"
        );
    }
    let pids = script.pids(3).await;
    wait_for_exit(&pids).await;
    wait_until("the program itself was reaped", || state(pids[2]).is_none().then_some(())).await;
    wait_until("no child is left", || (!own_children().contains(&pids[2])).then_some(())).await;
}

#[tokio::test]
async fn leftover_group_members_are_killed() {
    // The background process keeps the pipe open, so the probe must not wait for EOF.
    let script = Script::new("sleep 1000 & echo $! >> $DIR/pids; echo fine; exit 0");
    assert_eq!(script.probe(TEST_TIMEOUT).await, Ok(()));
    wait_for_exit(&script.pids(1).await).await;
}

#[tokio::test]
async fn detached_child_does_not_delay_result() {
    let script = Script::new("setsid sleep 1000 & echo $! >> $DIR/pids; echo fled; exit 4");
    assert_eq!(script.probe(TEST_TIMEOUT).await, Err("check exited with code 4: fled".into()));
    let detached = script.pids(1).await;
    let detached =
        rustix::process::Pid::from_raw(detached[0].cast_signed()).expect("pid should be valid");
    let _ = rustix::process::kill_process(detached, rustix::process::Signal::KILL);
}

#[tokio::test]
async fn commands_run_one_at_a_time() {
    let script =
        Script::new("mkdir $DIR/one || exit 9; echo x >> $DIR/runs; sleep 0.05; rmdir $DIR/one");
    let prober = Arc::new(script.prober());
    let spec = script.spec(&[], TEST_TIMEOUT);
    let mut probes = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let prober = prober.clone();
        let spec = spec.clone();
        probes.spawn(async move { prober.probe(&spec, address()).await });
    }
    for answer in probes.join_all().await {
        assert_eq!(answer, Ok(()));
    }
    assert_eq!(fs::read_to_string(script.file("runs")).unwrap_or_default().lines().count(), 8);
}

#[tokio::test]
async fn cancelled_probe_cleans_up_and_unblocks_next() {
    let script = Script::new(&format!("[ -e $DIR/pids ] && exit 0; {HANGING_SCRIPT}"));
    let prober = Arc::new(script.prober());
    let spec = script.spec(&[], TEST_TIMEOUT);
    let task = tokio::spawn({
        let prober = prober.clone();
        let spec = spec.clone();
        async move { prober.probe(&spec, address()).await }
    });
    let pids = script.pids(3).await;
    task.abort();
    wait_for_exit(&pids).await;
    wait_until("the program itself was reaped", || state(pids[2]).is_none().then_some(())).await;
    assert_eq!(prober.probe(&spec, address()).await, Ok(()));
}

#[tokio::test]
async fn command_uses_configured_user_and_directory() {
    // Switching to the current user needs no privileges.
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    let script = Script::new(&format!("[ \"$(id -u):$(id -g):$PWD\" = {uid}:{gid}:/tmp ]"));
    let context = CommandContext {
        launcher: None,
        environment: [("PATH".to_owned(), "/usr/bin:/bin".to_owned())].into(),
        account: Some(Account { user: "me".into(), uid, gid }),
        working_directory: Some("/tmp".into()),
    };
    let prober = ServiceProber::new(move || Ok(context.clone()));
    assert_eq!(prober.probe(&script.spec(&[], TEST_TIMEOUT), address()).await, Ok(()));
}

#[tokio::test]
async fn context_error_is_reported() {
    let prober = ServiceProber::new(|| Err("there is no user www on this host".to_owned()));
    let spec = ProbeSpec::Command { argv: vec!["/bin/true".into()], timeout: TEST_TIMEOUT };
    let failed = prober.probe(&spec, address()).await.map_err(|failure| failure.to_string());
    assert_eq!(failed, Err("run /bin/true: there is no user www on this host".into()));
}
