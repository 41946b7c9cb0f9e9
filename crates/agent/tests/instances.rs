//! Tests multiple instances with real keepers, including agent crashes between two keeper calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use host::instances::{Count, Supervisors, address_of, dir_of};
use model::{Fence, Incarnation, Revision};
use ports::{
    Supervisor,
    supervisor::{ExecOptions, Exit, Launch, Observation, Process},
};
use rustix::process::{Pid, Signal, kill_process};
use supervisor::KeeperClient;
use tempfile::TempDir;

/// The timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(30);
const GRACE: Duration = Duration::from_secs(10);

/// A temporary directory with keepers and their services. Dropping it kills all of them.
struct Fixture {
    dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn keeper(&self, number: usize) -> KeeperClient {
        let program = PathBuf::from(env!("CARGO_BIN_EXE_deployinatord"));
        let dir = dir_of(self.path(), number);
        let command =
            [program.clone().into_os_string(), "keeper".into(), "--dir".into(), dir.clone().into()];
        KeeperClient::new(supervisor::Options {
            dir,
            keeper_command: command.into(),
            fallback: None,
            program: Some(program),
            service: "web".parse().unwrap(),
            log_limit_bytes: 1 << 20,
            open_files: None,
        })
    }

    /// The supervisors of a newly started agent.
    fn agent(&self, wanted: usize) -> Supervisors<KeeperClient> {
        let count = Count::open(self.path(), wanted).unwrap();
        Supervisors::new(|number| self.keeper(number), count, 8080)
    }

    /// A service that records its port and instance number, and keeps running. Its script's path
    /// identifies its process.
    fn launch(&self, revision: u64, release: &str) -> Launch {
        let program = self.path().join(format!("serve-{release}"));
        let script = "#!/bin/sh\necho \"$DEPLOYINATOR_INSTANCE at $PORT\" >> \"$START_LOG\"\nwhile :; do sleep 0.1; done\n";
        if !program.exists() {
            fs::write(&program, script).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        }
        Launch {
            fence: fence(revision),
            release: release.parse().unwrap(),
            program,
            environment: BTreeMap::from([
                ("PATH".to_owned(), "/usr/bin:/bin".to_owned()),
                (
                    "START_LOG".to_owned(),
                    self.path().join(format!("starts-{release}")).display().to_string(),
                ),
            ]),
            working_directory: self.path().to_owned(),
            options: ExecOptions::default(),
        }
    }

    /// Waits for the given number of a release's instances to start, and returns their records.
    async fn wait_for_starts(&self, release: &str, count: usize) -> BTreeSet<String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let text = fs::read_to_string(self.path().join(format!("starts-{release}")))
                .unwrap_or_default();
            let lines: BTreeSet<String> = text.lines().map(str::to_owned).collect();
            if lines.len() == count {
                return lines;
            }
            assert!(
                Instant::now() < deadline,
                "deadline has elapsed: waited {TIMEOUT:?} until {count} of {release} started: {lines:?}"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// The keeper and service processes of this test.
    fn processes(&self) -> Vec<Pid> {
        let dir = self.path().as_os_str().as_encoded_bytes();
        let pids = fs::read_dir("/proc")
            .unwrap()
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let is_ours = |pid: &i32| {
            let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            arguments.windows(dir.len()).any(|window| window == dir)
        };
        pids.filter(is_ours).filter_map(Pid::from_raw).collect()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // Kill keepers first, or they would restart services. A second scan finds processes started
        // in between.
        for _ in 0..3 {
            self.processes().into_iter().for_each(|pid| {
                let _ = kill_process(pid, Signal::KILL);
            });
        }
        for log in (0..).map_while(|number| {
            fs::read_to_string(dir_of(self.path(), number).join("keeper.log")).ok()
        }) {
            assert!(std::thread::panicking() || !log.contains(" panicked at "), "{log}");
        }
    }
}

fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation(1), revision: Revision(revision) }
}

fn pids(observation: &Observation) -> Vec<u32> {
    let pid = |process: &Process| match process {
        Process::Running { pid, .. } => Some(*pid),
        Process::Stopped | Process::Exited { .. } => None,
    };
    observation.instances.iter().filter_map(pid).collect()
}

fn is_running(observation: &Observation) -> bool {
    matches!(observation.process, Process::Running { .. })
}

#[tokio::test]
async fn instances_survive_agent_and_interrupted_work_resumes() {
    let fixture = Fixture::new();
    let observation = fixture.agent(3).start(&fixture.launch(1, "a")).await.unwrap();
    let initial_pids = pids(&observation);
    assert_eq!(initial_pids.len(), 3, "{observation:?}");
    let expected: BTreeSet<String> = (0..3).map(|n| format!("{n} at {}", 8080 + n)).collect();
    assert_eq!(fixture.wait_for_starts("a", 3).await, expected);

    // The agent crashed after the first of three stops. The next agent sees a running service, and
    // stops it.
    fixture.keeper(0).stop(fence(2), GRACE).await.unwrap();
    let agent = fixture.agent(3);
    let observation = agent.observe().await.unwrap();
    assert!(is_running(&observation) && pids(&observation) == initial_pids[1..], "{observation:?}");
    agent.start(&fixture.launch(2, "b")).await.expect_err("the old release is still running");
    let observation = agent.stop(fence(2), GRACE).await.unwrap();
    assert_eq!(
        (observation.process, pids(&agent.observe().await.unwrap())),
        (Process::Stopped, vec![])
    );

    // The agent crashed after the second of three starts. The next agent sees an incomplete start,
    // and completes it.
    for number in [0, 2] {
        let mut launch = fixture.launch(2, "b");
        launch.environment.insert(
            "PORT".into(),
            address_of(([127, 0, 0, 1], 8080).into(), number).port().to_string(),
        );
        launch.environment.insert("DEPLOYINATOR_INSTANCE".into(), number.to_string());
        fixture.keeper(number).start(&launch).await.unwrap();
    }
    let agent = fixture.agent(3);
    let observation = agent.observe().await.unwrap();
    let started_pids = pids(&observation);
    assert!(!is_running(&observation) && started_pids.len() == 2, "{observation:?}");
    let observation = agent.start(&fixture.launch(2, "b")).await.unwrap();
    assert!(
        is_running(&observation) && started_pids.iter().all(|pid| pids(&observation).contains(pid)),
        "{observation:?}"
    );
    assert_eq!(
        fixture.wait_for_starts("b", 3).await,
        expected,
        "each was started once, at its own port"
    );
}

#[tokio::test]
async fn crashed_instance_is_reported_and_restarted_alone() {
    let fixture = Fixture::new();
    let agent = fixture.agent(2);
    let observation = agent.start(&fixture.launch(1, "a")).await.unwrap();
    let before = pids(&observation);
    let pid = Pid::from_raw(before[1].cast_signed()).unwrap();
    let change = observation.change_count;
    kill_process(pid, Signal::KILL).unwrap();
    let wait = tokio::time::timeout(TIMEOUT, agent.changed(change));
    let observation = wait.await.expect("the exit should be reported").unwrap();
    assert!(
        matches!(observation.process, Process::Exited { exit: Exit::Signal(9), .. }),
        "{observation:?}"
    );
    assert_eq!(pids(&observation), before[..1]);

    let mut observation = agent.keep_running(fence(1), true).await.unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while !is_running(&observation) {
        assert!(
            Instant::now() < deadline,
            "deadline has elapsed: waited {TIMEOUT:?} until it runs again: {observation:?}"
        );
        observation = agent.changed(observation.change_count).await.unwrap();
    }
    assert!(matches!(observation.process, Process::Running { restarts: 1, .. }), "{observation:?}");
    assert!(
        pids(&observation)[0] == before[0] && pids(&observation)[1] != before[1],
        "{observation:?}"
    );
}

#[tokio::test]
async fn scale_down_stops_old_instances_first() {
    let fixture = Fixture::new();
    let old_pids = pids(&fixture.agent(3).start(&fixture.launch(1, "a")).await.unwrap());
    let agent = fixture.agent(1);
    assert_eq!(
        pids(&agent.observe().await.unwrap()),
        old_pids,
        "a new count must not affect running instances"
    );
    agent.stop(fence(2), GRACE).await.unwrap();
    let observation = agent.start(&fixture.launch(2, "b")).await.unwrap();
    assert!(is_running(&observation) && observation.instances.is_empty(), "{observation:?}");
    let is_gone = |pid: &u32| !Path::new(&format!("/proc/{pid}")).exists();
    assert!(old_pids.iter().all(is_gone), "the old instances should be gone");
    fixture.wait_for_starts("b", 1).await;
    let services = fixture.processes().into_iter().filter(|pid| {
        let arguments =
            fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
        arguments.windows(7).any(|window| window == b"serve-b")
    });
    assert_eq!(services.count(), 1);
}
