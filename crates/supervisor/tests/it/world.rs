//! The test fixture: a temporary directory with a keeper and scripts. Dropping it kills all of
//! their processes.

use std::{
    ffi::OsString,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use model::{Fence, Incarnation, Revision};
use ports::{
    Supervisor,
    supervisor::{ExecOptions, Launch, Observation, Process},
};
use rustix::process::{Pid, Signal};
use supervisor::{KeeperClient, Options};
use tempfile::TempDir;

/// The variable that passes the directory to a spawned keeper.
pub(crate) const KEEPER_DIR: &str = "SUPERVISOR_TEST_KEEPER_DIR";
/// The variable that passes the fixture's root to a spawned agent.
pub(crate) const AGENT_DIR: &str = "SUPERVISOR_TEST_AGENT_DIR";
/// The variable that marks a fixture's processes, so that even daemonized ones can be found.
const WORLD: &str = "SUPERVISOR_TEST_WORLD";
/// The timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const GRACE: Duration = Duration::from_secs(20);
pub(crate) const LOG_LIMIT_BYTES: u64 = 1 << 20;

pub(crate) struct World {
    root: TempDir,
    pub(crate) client: KeeperClient,
}

impl World {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let client = client(root.path());
        Self { root, client }
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    /// The keeper's directory.
    pub(crate) fn dir(&self) -> PathBuf {
        keeper_dir(self.root())
    }

    /// Writes an executable shell script, and returns its path.
    pub(crate) fn script(&self, name: &str, body: &str) -> PathBuf {
        let path = self.root().join(name);
        let text = format!("#!/bin/sh\n{body}\n");
        // Do not rewrite an identical script, because a running shell may still be reading it.
        if fs::read_to_string(&path).is_ok_and(|existing| existing == text) {
            return path;
        }
        // Write the script from a child process. If this process opened it for writing, another
        // test's child could inherit the descriptor, and running the script would fail with
        // ETXTBSY.
        let mut write = std::process::Command::new("sh");
        write.args(["-c", r#"printf %s "$1" >"$0""#]).arg(&path).arg(text);
        assert!(write.status().unwrap().success());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    /// A launch whose fence has incarnation 1 and this `revision`.
    pub(crate) fn launch(&self, revision: u64, release: &str, program: &Path) -> Launch {
        launch(self.root(), revision, release, program)
    }

    /// Waits until the service's state satisfies `predicate`.
    pub(crate) async fn wait_for_process(
        &self,
        description: &str,
        predicate: impl Fn(&Process) -> bool,
    ) -> Observation {
        self.wait_for_observation(description, |observation| predicate(&observation.process)).await
    }

    /// Waits until the observation satisfies `predicate`.
    pub(crate) async fn wait_for_observation(
        &self,
        description: &str,
        predicate: impl Fn(&Observation) -> bool,
    ) -> Observation {
        let mut observation = self.client.observe().await.unwrap();
        let wait = async {
            while !predicate(&observation) {
                observation = self.client.changed(observation.change_count).await.unwrap();
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(
            waited.is_ok(),
            "deadline has elapsed: waited {TIMEOUT:?} for {description}; last seen: {observation:?}"
        );
        observation
    }

    /// Waits until a program has written this file, and reads it.
    pub(crate) async fn wait_for_file(&self, name: &str) -> String {
        let path = self.root().join(name);
        poll_until(&format!("{} to be written", path.display()), || {
            fs::read_to_string(&path).ok().filter(|text| text.ends_with('\n'))
        })
        .await
    }

    /// The keeper's pid.
    pub(crate) fn keeper_pid(&self) -> u32 {
        let keeper_pids = self.keeper_pids();
        assert_eq!(keeper_pids.len(), 1, "keepers of {}: {keeper_pids:?}", self.dir().display());
        keeper_pids[0]
    }

    /// The pids of all keepers, including those that will fail to get the lock.
    pub(crate) fn keeper_pids(&self) -> Vec<u32> {
        pids_with_env(&format!("{KEEPER_DIR}={}", self.dir().display()))
    }

    /// Kills the keeper, and waits until it is gone.
    pub(crate) async fn kill_keeper(&self, signal: Signal) {
        let keeper_pid = self.keeper_pid();
        kill(keeper_pid, signal);
        wait_until_gone(keeper_pid).await;
    }

    /// The pids of all service and migration processes of this fixture.
    pub(crate) fn program_pids(&self) -> Vec<u32> {
        pids_with_env(&format!("{WORLD}={}", self.root().display()))
    }

    /// Waits until exactly `count` processes are running `sleep`, which shows that their scripts
    /// have finished the setup.
    pub(crate) async fn wait_for_sleepers(&self, count: usize) -> Vec<u32> {
        let asleep = |pid: &u32| {
            fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sleep\n")
        };
        poll_until(&format!("{count} sleepers"), || {
            let found: Vec<u32> = self.program_pids().into_iter().filter(asleep).collect();
            (found.len() == count).then_some(found)
        })
        .await
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let root = self.root().display();
        let markers = [
            format!("{KEEPER_DIR}={root}/"),
            format!("{AGENT_DIR}={root}"),
            format!("{WORLD}={root}"),
        ];
        let deadline = Instant::now() + TIMEOUT;
        let mut empty_scans = 0;
        // A process briefly has no environment during an exec, so one empty scan is not conclusive.
        while empty_scans < 3 && Instant::now() < deadline {
            let survivors: Vec<u32> =
                markers.iter().flat_map(|marker| pids_with_env(marker)).collect();
            empty_scans = if survivors.is_empty() { empty_scans + 1 } else { 0 };
            survivors.into_iter().for_each(|pid| kill(pid, Signal::KILL));
            std::thread::sleep(Duration::from_millis(5));
        }
        let log = fs::read_to_string(self.dir().join("keeper.log")).unwrap_or_default();
        assert!(std::thread::panicking() || !log.contains(" panicked at "), "{log}");
    }
}

/// Reports that a test cannot run on this machine. With `CI=true`, `cargo verify` counts that as a
/// failure.
pub(crate) fn report_skip(why: &str) {
    eprintln!("skipped: {why}");
}

pub(crate) fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation(1), revision: Revision(revision) }
}

/// Creates a client for the keeper of the fixture in `root`.
pub(crate) fn client(root: &Path) -> KeeperClient {
    KeeperClient::new(options(&keeper_dir(root)))
}

pub(crate) fn options(dir: &Path) -> Options {
    let mut marker = OsString::from(format!("{KEEPER_DIR}="));
    marker.push(dir);
    let test_binary = std::env::current_exe().unwrap().into_os_string();
    let args = ["keeper_process", "--exact", "--ignored", "--nocapture"].map(OsString::from);
    Options {
        dir: dir.to_owned(),
        keeper_command: [OsString::from("env"), marker, test_binary]
            .into_iter()
            .chain(args)
            .collect(),
        fallback: None,
        program: None,
        service: "web".parse().unwrap(),
        log_limit_bytes: LOG_LIMIT_BYTES,
        open_files: None,
    }
}

fn keeper_dir(root: &Path) -> PathBuf {
    root.join("web")
}

pub(crate) fn launch(root: &Path, revision: u64, release: &str, program: &Path) -> Launch {
    let path = std::env::var("PATH").unwrap();
    Launch {
        fence: fence(revision),
        release: release.parse().unwrap(),
        program: program.to_owned(),
        environment: [("PATH".to_owned(), path), (WORLD.to_owned(), root.display().to_string())]
            .into(),
        working_directory: root.to_owned(),
        options: ExecOptions::default(),
    }
}

/// The service's pid. Panics if the service is not running.
pub(crate) fn pid(observation: &Observation) -> u32 {
    match observation.process {
        Process::Running { pid, .. } => pid,
        ref other => panic!("not running: {other:?}"),
    }
}

/// Polls a condition until it returns `Some`.
pub(crate) async fn poll_until<T>(description: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = check() {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "deadline has elapsed: waited {TIMEOUT:?} for {description}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) async fn wait_until_gone(pid: u32) {
    poll_until(&format!("process {pid} to be gone"), || (!is_alive(pid)).then_some(())).await;
}

/// Whether the process exists and is not a zombie.
pub(crate) fn is_alive(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| {
        stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
    })
}

pub(crate) fn kill(pid: u32, signal: Signal) {
    let _ = rustix::process::kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal);
}

/// The live processes that have an environment entry starting with `marker`.
fn pids_with_env(marker: &str) -> Vec<u32> {
    let marked = |pid: &u32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|&byte| byte == 0).any(|pair| pair.starts_with(marker.as_bytes()))
    };
    let pids = fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(marked).filter(|&pid| is_alive(pid)).collect()
}
