//! Contract tests that run against both the real and the fake supervisor.

use std::{path::PathBuf, time::Duration};

use ports::{
    FaultKind, Supervisor,
    supervisor::{
        Exit, FakeSupervisor, Launch, MigrationRun, Observation, Process, SupervisorError,
        fake::Program,
    },
};
use rustix::process::Signal;
use supervisor::KeeperClient;

use crate::world::{self, GRACE, World, fence, kill, pid};

/// A supervisor under test, with programs for it to run.
trait Fixture {
    type Supervisor: Supervisor;
    fn supervisor(&self) -> &Self::Supervisor;
    /// A program that runs until it is stopped.
    fn sleeping_program(&self) -> PathBuf;
    /// A program that writes "bye" and exits with 7.
    fn failing_program(&self) -> PathBuf;
    fn launch(&self, revision: u64, release: &str, program: PathBuf) -> Launch;
    /// Kills the service from outside.
    fn crash(&self, state: &Observation);
}

struct Real(World);

impl Fixture for Real {
    type Supervisor = KeeperClient;
    fn supervisor(&self) -> &KeeperClient {
        &self.0.client
    }
    fn sleeping_program(&self) -> PathBuf {
        self.0.script("runs", "exec sleep 1000")
    }
    fn failing_program(&self) -> PathBuf {
        self.0.script("exits", "echo bye\nexit 7")
    }
    fn launch(&self, revision: u64, release: &str, program: PathBuf) -> Launch {
        self.0.launch(revision, release, &program)
    }
    fn crash(&self, state: &Observation) {
        kill(pid(state), Signal::KILL);
    }
}

struct Fake(FakeSupervisor);

impl Fixture for Fake {
    type Supervisor = FakeSupervisor;
    fn supervisor(&self) -> &FakeSupervisor {
        &self.0
    }
    fn sleeping_program(&self) -> PathBuf {
        "/runs".into()
    }
    fn failing_program(&self) -> PathBuf {
        self.0.script("/exits", Program::Exits { exit: Exit::Code(7), output: "bye\n".to_owned() });
        "/exits".into()
    }
    fn launch(&self, revision: u64, release: &str, program: PathBuf) -> Launch {
        if program.ends_with("missing") {
            self.0.script(program.clone(), Program::Missing);
        }
        world::launch("/".as_ref(), revision, release, &program)
    }
    fn crash(&self, _: &Observation) {
        self.0.exit(Exit::Signal(9));
    }
}

/// Generates each test once for the keeper and once for the fake.
macro_rules! contract {
    ($($clause:ident)*) => {
        mod keeper {
            $(#[tokio::test] async fn $clause() { super::$clause(&super::Real(crate::world::World::new())).await; })*
        }
        mod fake {
            $(#[tokio::test] async fn $clause() { super::$clause(&super::Fake(super::FakeSupervisor::new())).await; })*
        }
    };
}

contract! {
    start_is_idempotent
    only_older_fences_are_rejected
    another_start_is_refused_while_one_runs
    exited_service_restarts_only_on_request
    keep_running_restarts_after_crash
    stop_is_idempotent_and_not_an_exit
    exec_failure_is_reported_immediately
    a_migration_runs_once_under_a_grant
    running_migration_can_be_stopped
    tail_starts_at_line_boundary
}

/// Waits for a matching observation, using only change notifications.
async fn wait_for<B: Fixture>(
    fixture: &B,
    description: &str,
    predicate: impl Fn(&Observation) -> bool,
) -> Observation {
    let mut state = fixture.supervisor().observe().await.unwrap();
    while !predicate(&state) {
        let change = tokio::time::timeout(
            Duration::from_secs(20),
            fixture.supervisor().changed(state.change_count),
        );
        state =
            change.await.unwrap_or_else(|_| panic!("no {description} after {state:?}")).unwrap();
    }
    state
}

async fn start_is_idempotent<B: Fixture>(fixture: &B) {
    let before = fixture.supervisor().observe().await.unwrap();
    assert_eq!((before.process, before.migration, before.fence), (Process::Stopped, None, None));
    let launch = fixture.launch(5, "a", fixture.sleeping_program());
    let first = fixture.supervisor().start(&launch).await.unwrap();
    assert!(first.change_count > before.change_count);
    assert_eq!(first.fence, Some(fence(5)));
    let pid = pid(&first);
    let release = launch.release.clone();
    let fence = fence(5);
    let status = None;
    let expected = Process::Running {
        release,
        fence,
        pid,
        restarts: 0,
        ready: true,
        status,
        readiness_unknown: false,
    };
    assert_eq!(first.process, expected);
    assert_eq!(fixture.supervisor().start(&launch).await.unwrap().process, expected);
}

async fn only_older_fences_are_rejected<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    let assert_stale = |result: Result<Observation, SupervisorError>| {
        let error = result.unwrap_err();
        let SupervisorError::Stale { offered, newest } = error else { panic!("{error:?}") };
        assert_eq!((offered, newest), (fence(4), fence(5)));
    };
    assert_stale(supervisor.start(&fixture.launch(4, "a", fixture.sleeping_program())).await);
    assert_stale(supervisor.stop(fence(4), GRACE).await);
    assert_stale(supervisor.keep_running(fence(4), true).await);
    supervisor.keep_running(fence(5), false).await.unwrap();
    // Migrations have their own lock, and therefore their own fence.
    let migrated =
        supervisor.migrate(&fixture.launch(3, "a", fixture.sleeping_program())).await.unwrap();
    assert_eq!(migrated.fence, Some(fence(5)));
    let error =
        supervisor.migrate(&fixture.launch(2, "a", fixture.sleeping_program())).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Stale { .. }), "{error:?}");
    let error = supervisor.stop_migration(fence(2), GRACE).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Stale { .. }), "{error:?}");
    // A stop also advances the fence.
    supervisor.stop(fence(6), GRACE).await.unwrap();
    let error =
        supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Stale { .. }), "{error:?}");
}

async fn another_start_is_refused_while_one_runs<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    for (revision, release) in [(6, "a"), (6, "b"), (5, "b")] {
        let error = supervisor
            .start(&fixture.launch(revision, release, fixture.sleeping_program()))
            .await
            .unwrap_err();
        let SupervisorError::Occupied { release, fence: actual } = error else {
            panic!("{error:?}")
        };
        assert_eq!((release.as_str(), actual), ("a", fence(5)));
    }
    let state = supervisor.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(state.fence, Some(fence(5)), "a refused start leaves no trace");
}

async fn exited_service_restarts_only_on_request<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    supervisor.start(&fixture.launch(5, "a", fixture.failing_program())).await.unwrap();
    let exited =
        wait_for(fixture, "exit", |state| matches!(state.process, Process::Exited { .. })).await;
    let release = "a".parse().unwrap();
    assert_eq!(
        exited.process,
        Process::Exited { release, fence: fence(5), exit: Exit::Code(7), restarts: 0, note: None }
    );
    assert_eq!(supervisor.tail(fence(5), false, 100).await.unwrap(), "bye\n");
    let later =
        tokio::time::timeout(Duration::from_millis(300), supervisor.changed(exited.change_count))
            .await;
    assert!(later.is_err(), "{later:?}");
    supervisor.keep_running(fence(5), true).await.unwrap();
    wait_for(fixture, "restart", |state| {
        matches!(state.process, Process::Exited { restarts: 1.., .. })
    })
    .await;
    // A new start replaces an exited process, under the same fence or a newer one.
    supervisor.stop(fence(5), GRACE).await.unwrap();
    supervisor.start(&fixture.launch(5, "a", fixture.failing_program())).await.unwrap();
    wait_for(fixture, "exit", |state| matches!(state.process, Process::Exited { restarts: 0, .. }))
        .await;
    let again =
        supervisor.start(&fixture.launch(6, "b", fixture.sleeping_program())).await.unwrap();
    assert!(matches!(again.process, Process::Running { restarts: 0, .. }), "{again:?}");
}

async fn keep_running_restarts_after_crash<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let first =
        supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    supervisor.keep_running(fence(5), true).await.unwrap();
    fixture.crash(&first);
    let next = wait_for(fixture, "restart", |state| {
        matches!(state.process, Process::Running { restarts: 1, .. })
    })
    .await;
    assert_ne!(pid(&next), pid(&first));
    assert!(
        next.change_count >= first.change_count + 2,
        "the exit is a change, and so is the restart"
    );
    supervisor.keep_running(fence(5), false).await.unwrap();
    fixture.crash(&next);
    let exited =
        wait_for(fixture, "exit", |state| matches!(state.process, Process::Exited { .. })).await;
    assert!(
        matches!(exited.process, Process::Exited { exit: Exit::Signal(9), restarts: 1, .. }),
        "{exited:?}"
    );
}

async fn stop_is_idempotent_and_not_an_exit<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    assert_eq!(supervisor.stop(fence(4), GRACE).await.unwrap().process, Process::Stopped);
    let first =
        supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    supervisor.keep_running(fence(5), true).await.unwrap();
    let stopped = supervisor.stop(fence(6), GRACE).await.unwrap();
    assert_eq!(stopped.process, Process::Stopped);
    assert_eq!(stopped.fence, Some(fence(6)));
    assert!(stopped.change_count > first.change_count);
    let again = supervisor.stop(fence(6), GRACE).await.unwrap();
    assert_eq!(again, stopped);
    // Stopping an exited service marks it as stopped, and prevents restarts.
    supervisor.start(&fixture.launch(7, "a", fixture.failing_program())).await.unwrap();
    wait_for(fixture, "exit", |state| matches!(state.process, Process::Exited { .. })).await;
    assert_eq!(supervisor.stop(fence(7), GRACE).await.unwrap().process, Process::Stopped);
    assert_eq!(supervisor.keep_running(fence(7), true).await.unwrap().process, Process::Stopped);
}

async fn exec_failure_is_reported_immediately<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let launch = fixture.launch(5, "a", "/nowhere/missing".into());
    let error = supervisor.start(&launch).await.unwrap_err();
    let SupervisorError::Exec { program, source } = error else { panic!("{error:?}") };
    assert_eq!((program, source.kind()), (launch.program.clone(), std::io::ErrorKind::NotFound));
    let state = supervisor.observe().await.unwrap();
    assert_eq!((state.process, state.fence), (Process::Stopped, Some(fence(5))));
    // A migration that failed to exec is not recorded, so the same grant may retry it.
    let error = supervisor.migrate(&launch).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Exec { .. }), "{error:?}");
    assert_eq!(supervisor.observe().await.unwrap().migration, None);
    supervisor.migrate(&fixture.launch(5, "a", fixture.failing_program())).await.unwrap();
    wait_for(fixture, "end of the migration", |state| {
        matches!(state.migration, Some((_, MigrationRun::Ended { exit: Exit::Code(7), .. })))
    })
    .await;
}

async fn a_migration_runs_once_under_a_grant<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let launch = fixture.launch(5, "a", fixture.failing_program());
    supervisor.migrate(&launch).await.unwrap();
    let exited = |state: &Observation| {
        let expected = MigrationRun::Ended { fence: fence(5), exit: Exit::Code(7) };
        state
            .migration
            .as_ref()
            .is_some_and(|(release, run)| release.as_str() == "a" && *run == expected)
    };
    let first = wait_for(fixture, "end of the migration", exited).await;
    assert_eq!(first.process, Process::Stopped);
    let again = supervisor.migrate(&launch).await.unwrap();
    assert_eq!(again, first, "the migration should not start again");
    assert_eq!(supervisor.tail(fence(5), true, 100).await.unwrap(), "bye\n");
    assert_eq!(supervisor.tail(fence(5), false, 100).await.unwrap(), "");
    let other =
        supervisor.migrate(&fixture.launch(5, "b", fixture.failing_program())).await.unwrap_err();
    assert!(
        matches!(other, SupervisorError::Occupied { .. }),
        "a grant should not migrate a second release: {other:?}"
    );
    // A newer grant, which an operator must approve, may run the migration again.
    supervisor.migrate(&fixture.launch(6, "a", fixture.failing_program())).await.unwrap();
    wait_for(fixture, "second end", |state| {
        matches!(&state.migration, Some((_, MigrationRun::Ended { fence: actual, .. })) if *actual == fence(6))
    })
    .await;
}

async fn running_migration_can_be_stopped<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let service =
        supervisor.start(&fixture.launch(4, "a", fixture.sleeping_program())).await.unwrap();
    let launch = fixture.launch(5, "b", fixture.sleeping_program());
    let first = supervisor.migrate(&launch).await.unwrap();
    assert!(matches!(first.migration, Some((_, MigrationRun::Running { .. }))), "{first:?}");
    assert_eq!(supervisor.migrate(&launch).await.unwrap(), first);
    let error =
        supervisor.migrate(&fixture.launch(6, "b", fixture.sleeping_program())).await.unwrap_err();
    assert!(matches!(error, SupervisorError::Occupied { .. }), "{error:?}");
    let stopped = supervisor.stop_migration(fence(6), GRACE).await.unwrap();
    let (_, run) = stopped.migration.clone().unwrap();
    assert_eq!(run, MigrationRun::Ended { fence: fence(5), exit: Exit::Signal(15) });
    assert_eq!(stopped.process, service.process, "the service is unaffected");
    assert_eq!(supervisor.stop_migration(fence(6), GRACE).await.unwrap(), stopped);
}

async fn tail_starts_at_line_boundary<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    for _ in 0..3 {
        supervisor.start(&fixture.launch(5, "a", fixture.failing_program())).await.unwrap();
        wait_for(fixture, "exit", |state| matches!(state.process, Process::Exited { .. })).await;
    }
    for (limit, expected) in
        [(100, "bye\nbye\nbye\n"), (11, "bye\nbye\n"), (8, "bye\nbye\n"), (2, "e\n"), (0, "")]
    {
        assert_eq!(
            supervisor.tail(fence(5), false, limit).await.unwrap(),
            expected,
            "limit {limit}"
        );
    }
    assert_eq!(supervisor.tail(fence(6), false, 100).await.unwrap(), "");
}

#[tokio::test]
async fn fake_injects_failures_and_lost_responses() {
    let fake = FakeSupervisor::new();
    let launch = world::launch("/".as_ref(), 5, "a", "/runs".as_ref());
    let assert_transient = |result: Result<Observation, SupervisorError>| {
        let error = result.unwrap_err();
        assert!(
            matches!(&error, SupervisorError::Fault(fault) if fault.kind == FaultKind::Transient),
            "{error:?}"
        );
    };
    fake.fail(1);
    assert_transient(fake.start(&launch).await);
    assert_eq!(fake.observation().process, Process::Stopped);
    fake.lose_answers(1);
    assert_transient(fake.start(&launch).await);
    assert!(matches!(fake.observation().process, Process::Running { .. }));
    fake.start(&launch).await.unwrap();
    assert_eq!(fake.started(), std::slice::from_ref(&launch));
    fake.migrate(&launch).await.unwrap();
    fake.reboot();
    assert_eq!(fake.observation().process, Process::Stopped);
    assert!(matches!(
        fake.observation().migration,
        Some((_, MigrationRun::Ended { exit: Exit::Unknown, .. }))
    ));
    assert_eq!(fake.migrated(), [launch]);
}
