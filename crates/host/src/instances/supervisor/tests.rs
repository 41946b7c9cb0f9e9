//! Tests with fake keepers. Those with real keepers are in `crates/agent/tests/instances.rs`.

use std::collections::BTreeMap;

use model::{Incarnation, Revision};
use ports::supervisor::{ExecOptions, Exit, FakeSupervisor, MigrationRun, fake::Program};
use tempfile::TempDir;

use super::*;

const GRACE: Duration = Duration::from_secs(1);

struct Fixture {
    dir: TempDir,
    keepers: Vec<FakeSupervisor>,
}

impl Fixture {
    fn new() -> Self {
        let keepers = (0..4).map(|_| FakeSupervisor::new()).collect();
        Self { dir: tempfile::tempdir().unwrap(), keepers }
    }

    /// The supervisors of a newly started agent that is configured with `wanted` instances.
    fn agent(&self, wanted: usize) -> Supervisors<FakeSupervisor> {
        let count = Count::open(self.dir.path(), wanted).unwrap();
        Supervisors::new(|number| self.keepers[number].clone(), count, 8080)
    }

    fn pids(&self) -> Vec<Option<u32>> {
        let pid = |keeper: &FakeSupervisor| match keeper.observation().process {
            Process::Running { pid, .. } => Some(pid),
            Process::Stopped | Process::Exited { .. } => None,
        };
        self.keepers.iter().map(pid).collect()
    }

    fn running_count(&self) -> usize {
        self.pids().into_iter().flatten().count()
    }
}

fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation(1), revision: Revision(revision) }
}

fn launch(revision: u64, release: &str) -> Launch {
    Launch {
        fence: fence(revision),
        release: release.parse().unwrap(),
        program: format!("/{release}/bin/serve").into(),
        environment: BTreeMap::from([("PORT".into(), "8080".into()), ("OWN".into(), "x".into())]),
        working_directory: format!("/{release}").into(),
        options: ExecOptions::default(),
    }
}

fn running_release(observation: &Observation) -> Option<(&str, u64)> {
    match &observation.process {
        Process::Running { release, fence, .. } => Some((release.as_str(), fence.revision.0)),
        Process::Stopped | Process::Exited { .. } => None,
    }
}

#[tokio::test]
async fn each_instance_has_own_port_and_index() {
    let fixture = Fixture::new();
    let observation = fixture.agent(3).start(&launch(2, "a")).await.unwrap();
    assert_eq!(
        (running_release(&observation), observation.instances.len(), fixture.running_count()),
        (Some(("a", 2)), 3, 3)
    );
    for (number, keeper) in fixture.keepers.iter().take(3).enumerate() {
        let started = keeper.started();
        let environment = &started.first().expect("the instance should have started").environment;
        assert_eq!(environment["PORT"], (8080 + number).to_string());
        assert_eq!(environment[INSTANCE_VARIABLE], number.to_string());
        assert_eq!(environment["OWN"], "x");
    }
}

#[tokio::test]
async fn an_interrupted_start_is_resumed_and_restarts_nothing() {
    for done in 0..=3 {
        let fixture = Fixture::new();
        let old_agent = fixture.agent(3);
        old_agent.start(&launch(1, "a")).await.unwrap();
        old_agent.stop(fence(2), GRACE).await.unwrap();
        for number in 0..done {
            old_agent.keepers[number]
                .start(&old_agent.instance_launch(&launch(2, "b"), fence(2), number))
                .await
                .unwrap();
        }
        let pids = fixture.pids();
        let agent = fixture.agent(3);
        let observation = agent.observe().await.unwrap();
        assert_eq!(
            running_release(&observation),
            (done == 3).then_some(("b", 2)),
            "after {done} of 3"
        );
        let observation = agent.start(&launch(2, "b")).await.unwrap();
        assert_eq!(
            (running_release(&observation), fixture.running_count()),
            (Some(("b", 2)), 3),
            "after {done} of 3"
        );
        for (number, pid) in pids.into_iter().enumerate().filter_map(|(n, pid)| Some((n, pid?))) {
            assert_eq!(fixture.pids()[number], Some(pid), "instance {number} should not restart");
        }
    }
}

#[tokio::test]
async fn an_interrupted_stop_counts_as_running_and_is_resumed() {
    for done in 0..=3 {
        let fixture = Fixture::new();
        let old_agent = fixture.agent(3);
        old_agent.start(&launch(1, "a")).await.unwrap();
        for number in 0..done {
            old_agent.keepers[number].stop(fence(2), GRACE).await.unwrap();
        }
        let agent = fixture.agent(3);
        let observation = agent.observe().await.unwrap();
        assert_eq!(
            running_release(&observation),
            (done < 3).then_some(("a", 1)),
            "after {done} of 3"
        );
        if done > 0 && done < 3 {
            for (revision, release) in [(2, "a"), (2, "b")] {
                let error = agent.start(&launch(revision, release)).await.unwrap_err();
                assert!(matches!(error, SupervisorError::Occupied { .. }), "{error}");
                assert_eq!(fixture.running_count(), 3 - done, "nothing was started beside it");
            }
        }
        let observation = agent.stop(fence(2), GRACE).await.unwrap();
        assert_eq!((observation.process, fixture.running_count()), (Process::Stopped, 0));
    }
}

/// One instance is missing after a reboot, and a change that restarted nothing has since raised the
/// host's fence. The instance must start under the older fence of the running instances.
#[tokio::test]
async fn missing_instance_starts_with_shared_fence() {
    let fixture = Fixture::new();
    let agent = fixture.agent(3);
    agent.start(&launch(2, "a")).await.unwrap();
    fixture.keepers[1].reboot();
    assert_eq!(running_release(&agent.observe().await.unwrap()), None);
    let observation = agent.start(&launch(5, "a")).await.unwrap();
    assert_eq!((running_release(&observation), fixture.running_count()), (Some(("a", 2)), 3));
    let error = agent.start(&launch(5, "a")).await.unwrap_err();
    assert!(
        matches!(error, SupervisorError::Occupied { .. }),
        "all instances are running: {error}"
    );
}

#[tokio::test]
async fn other_release_or_newer_fence_blocks_start() {
    let fixture = Fixture::new();
    fixture.keepers[2].start(&launch(3, "b")).await.unwrap();
    let agent = fixture.agent(3);
    // The third keeper runs a process that was never started as part of this service's instances.
    // It blocks the start.
    let error = agent.start(&launch(4, "a")).await.unwrap_err();
    assert!(
        matches!(&error, SupervisorError::Occupied { release, .. } if release.as_str() == "b"),
        "{error}"
    );
    let error = agent.start(&launch(2, "b")).await.unwrap_err();
    assert!(
        matches!(error, SupervisorError::Stale { newest, .. } if newest == fence(3)),
        "{error}"
    );
    assert_eq!(fixture.running_count(), 1);
}

#[tokio::test]
async fn failed_instance_leaves_start_incomplete() {
    let fixture = Fixture::new();
    fixture.keepers[2].script("/b/bin/serve", Program::Missing);
    let agent = fixture.agent(3);
    let error = agent.start(&launch(2, "b")).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Exec { .. }), "{error}");
    let observation = agent.observe().await.unwrap();
    assert_eq!(observation.process, Process::Stopped);
    assert_eq!(
        observation.instances.iter().filter(|one| one.is_running()).count(),
        2,
        "the state should be reported"
    );
    // The rollback carries the same fence.
    assert_eq!(agent.stop(fence(2), GRACE).await.unwrap().process, Process::Stopped);
    assert_eq!(fixture.running_count(), 0);
}

#[tokio::test]
async fn new_count_applies_only_after_full_stop() {
    for (before, after) in [(3, 1), (1, 3), (3, 2), (2, 4)] {
        let fixture = Fixture::new();
        fixture.agent(before).start(&launch(1, "a")).await.unwrap();
        let pids = fixture.pids();
        let agent = fixture.agent(after);
        let observation = agent.observe().await.unwrap();
        assert_eq!(
            (running_release(&observation), observation.instances.len()),
            (Some(("a", 1)), if before == 1 { 0 } else { before })
        );
        agent.keep_running(fence(1), true).await.unwrap();
        agent.start(&launch(1, "a")).await.unwrap();
        assert_eq!(fixture.pids(), pids, "{before} to {after}");
        let changes_before = observation.change_count;
        let observation = agent.stop(fence(2), GRACE).await.unwrap();
        assert_eq!(
            (observation.process, fixture.running_count()),
            (Process::Stopped, 0),
            "{before} to {after}"
        );
        let observation = agent.start(&launch(2, "a")).await.unwrap();
        assert_eq!(
            (running_release(&observation), fixture.running_count()),
            (Some(("a", 2)), after)
        );
        assert!(
            changes_before < observation.change_count,
            "the count of changes never falls: {changes_before} {}",
            observation.change_count
        );
        // The next agent finds the same state.
        assert_eq!(
            running_release(&fixture.agent(before).observe().await.unwrap()),
            Some(("a", 2))
        );
    }
}

#[tokio::test]
async fn the_exit_of_any_instance_is_reported() {
    let fixture = Fixture::new();
    let agent = fixture.agent(3);
    for (revision, exiting) in [(1, 0), (2, 1), (3, 2)] {
        let observation = agent.start(&launch(revision, "a")).await.unwrap();
        let wait = agent.changed(observation.change_count);
        fixture.keepers[exiting].exit(Exit::Code(9));
        let changed = tokio::time::timeout(Duration::from_secs(20), wait)
            .await
            .expect("the exit should be reported")
            .unwrap();
        assert!(
            matches!(changed.process, Process::Exited { exit: Exit::Code(9), .. }),
            "{changed:?}"
        );
        agent.stop(fence(revision + 1), GRACE).await.unwrap();
    }
}

#[tokio::test]
async fn keeper_fault_is_returned_with_instance_number() {
    let fixture = Fixture::new();
    let agent = fixture.agent(2);
    fixture.keepers[1].fail(1);
    let fault = agent.observe().await.unwrap_err();
    assert!(Chain(&fault).to_string().starts_with("instance 1: "), "{}", Chain(&fault));
    agent.start(&launch(1, "a")).await.unwrap();
    fixture.keepers[1].fail(1);
    agent.stop(fence(2), GRACE).await.unwrap_err();
    assert_eq!(
        running_release(&agent.observe().await.unwrap()),
        Some(("a", 1)),
        "a failed stop should leave it running"
    );
}

#[tokio::test]
async fn migrations_run_through_the_first_instance() {
    let fixture = Fixture::new();
    let agent = fixture.agent(2);
    agent.start(&launch(1, "a")).await.unwrap();
    let observation = agent.migrate(&launch(3, "b")).await.unwrap();
    assert_eq!(running_release(&observation), Some(("a", 1)));
    assert!(
        matches!(observation.migration, Some((_, MigrationRun::Running { .. }))),
        "{observation:?}"
    );
    let migrated: Vec<usize> =
        fixture.keepers.iter().map(|keeper| keeper.migrated().len()).collect();
    assert_eq!(migrated, [1, 0, 0, 0]);
    let observation = agent.stop_migration(fence(3), GRACE).await.unwrap();
    assert!(
        matches!(observation.migration, Some((_, MigrationRun::Ended { .. }))),
        "{observation:?}"
    );
}

#[tokio::test]
async fn tail_comes_from_exited_instance() {
    let fixture = Fixture::new();
    let failing_program =
        |output: &str| Program::Exits { exit: Exit::Code(1), output: output.to_owned() };
    fixture.keepers[1].script("/b/bin/serve", failing_program("one\nno room\n"));
    let agent = fixture.agent(3);
    agent.start(&launch(2, "b")).await.unwrap();
    assert_eq!(
        agent.tail(fence(2), false, 1000).await.unwrap(),
        "--- instance 1 ---\none\nno room\n"
    );
    assert_eq!(agent.tail(fence(2), false, 30).await.unwrap(), "--- instance 1 ---\nno room\n");
}
