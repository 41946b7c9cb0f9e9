//! Contract tests that run against both the real and the fake supervisor.

use std::{path::PathBuf, time::Duration};

use ports::{
    FaultKind, Supervisor,
    supervisor::{
        Exit, FakeSupervisor, Launch, MigrationRun, Observation, Process, SupervisorError, fake::Program,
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
    fn crash(&self, now: &Observation);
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
    fn crash(&self, now: &Observation) {
        kill(pid(now), Signal::KILL);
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
async fn until<B: Fixture>(fixture: &B, what: &str, wanted: impl Fn(&Observation) -> bool) -> Observation {
    let mut now = fixture.supervisor().observe().await.unwrap();
    while !wanted(&now) {
        let change = tokio::time::timeout(Duration::from_secs(20), fixture.supervisor().changed(now.change));
        now = change.await.unwrap_or_else(|_| panic!("no {what} after {now:?}")).unwrap();
    }
    now
}

async fn start_is_idempotent<B: Fixture>(fixture: &B) {
    let before = fixture.supervisor().observe().await.unwrap();
    assert_eq!((before.process, before.migration, before.fence), (Process::Stopped, None, None));
    let launch = fixture.launch(5, "a", fixture.sleeping_program());
    let first = fixture.supervisor().start(&launch).await.unwrap();
    assert!(first.change > before.change);
    assert_eq!(first.fence, Some(fence(5)));
    let pid = pid(&first);
    let release = launch.release.clone();
    let fence = fence(5);
    let status = None;
    let wanted = Process::Running { release, fence, pid, restarts: 0, ready: true, status, unheard: false };
    assert_eq!(first.process, wanted);
    assert_eq!(fixture.supervisor().start(&launch).await.unwrap().process, wanted);
}

async fn only_older_fences_are_rejected<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    let stale = |done: Result<Observation, SupervisorError>| {
        let refused = done.unwrap_err();
        let SupervisorError::Stale { offered, newest } = refused else { panic!("{refused:?}") };
        assert_eq!((offered, newest), (fence(4), fence(5)));
    };
    stale(supervisor.start(&fixture.launch(4, "a", fixture.sleeping_program())).await);
    stale(supervisor.stop(fence(4), GRACE).await);
    stale(supervisor.keep_running(fence(4), true).await);
    supervisor.keep_running(fence(5), false).await.unwrap();
    // Migrations have their own lock, and therefore their own fence.
    let migrated = supervisor.migrate(&fixture.launch(3, "a", fixture.sleeping_program())).await.unwrap();
    assert_eq!(migrated.fence, Some(fence(5)));
    let refused = supervisor.migrate(&fixture.launch(2, "a", fixture.sleeping_program())).await.unwrap_err();
    assert!(matches!(refused, SupervisorError::Stale { .. }), "{refused:?}");
    let refused = supervisor.stop_migration(fence(2), GRACE).await.unwrap_err();
    assert!(matches!(refused, SupervisorError::Stale { .. }), "{refused:?}");
    // A stop also advances the fence.
    supervisor.stop(fence(6), GRACE).await.unwrap();
    let refused = supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap_err();
    assert!(matches!(refused, SupervisorError::Stale { .. }), "{refused:?}");
}

async fn another_start_is_refused_while_one_runs<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    for (revision, release) in [(6, "a"), (6, "b"), (5, "b")] {
        let refused = supervisor
            .start(&fixture.launch(revision, release, fixture.sleeping_program()))
            .await
            .unwrap_err();
        let SupervisorError::Occupied { release, fence: held } = refused else { panic!("{refused:?}") };
        assert_eq!((release.as_str(), held), ("a", fence(5)));
    }
    let now = supervisor.stop(fence(5), GRACE).await.unwrap();
    assert_eq!(now.fence, Some(fence(5)), "a refused start leaves no trace");
}

async fn exited_service_restarts_only_on_request<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    supervisor.start(&fixture.launch(5, "a", fixture.failing_program())).await.unwrap();
    let exited = until(fixture, "exit", |now| matches!(now.process, Process::Exited { .. })).await;
    let release = "a".parse().unwrap();
    assert_eq!(
        exited.process,
        Process::Exited { release, fence: fence(5), exit: Exit::Code(7), restarts: 0, note: None }
    );
    assert_eq!(supervisor.tail(fence(5), false, 100).await.unwrap(), "bye\n");
    let later = tokio::time::timeout(Duration::from_millis(300), supervisor.changed(exited.change)).await;
    assert!(later.is_err(), "{later:?}");
    supervisor.keep_running(fence(5), true).await.unwrap();
    until(fixture, "restart", |now| matches!(now.process, Process::Exited { restarts: 1.., .. })).await;
    // A new start replaces an exited process, under the same fence or a newer one.
    supervisor.stop(fence(5), GRACE).await.unwrap();
    supervisor.start(&fixture.launch(5, "a", fixture.failing_program())).await.unwrap();
    until(fixture, "exit", |now| matches!(now.process, Process::Exited { restarts: 0, .. })).await;
    let again = supervisor.start(&fixture.launch(6, "b", fixture.sleeping_program())).await.unwrap();
    assert!(matches!(again.process, Process::Running { restarts: 0, .. }), "{again:?}");
}

async fn keep_running_restarts_after_crash<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let first = supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    supervisor.keep_running(fence(5), true).await.unwrap();
    fixture.crash(&first);
    let next =
        until(fixture, "restart", |now| matches!(now.process, Process::Running { restarts: 1, .. })).await;
    assert_ne!(pid(&next), pid(&first));
    assert!(next.change >= first.change + 2, "the exit is a change, and so is the restart");
    supervisor.keep_running(fence(5), false).await.unwrap();
    fixture.crash(&next);
    let exited = until(fixture, "exit", |now| matches!(now.process, Process::Exited { .. })).await;
    assert!(
        matches!(exited.process, Process::Exited { exit: Exit::Signal(9), restarts: 1, .. }),
        "{exited:?}"
    );
}

async fn stop_is_idempotent_and_not_an_exit<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    assert_eq!(supervisor.stop(fence(4), GRACE).await.unwrap().process, Process::Stopped);
    let first = supervisor.start(&fixture.launch(5, "a", fixture.sleeping_program())).await.unwrap();
    supervisor.keep_running(fence(5), true).await.unwrap();
    let stopped = supervisor.stop(fence(6), GRACE).await.unwrap();
    assert_eq!(stopped.process, Process::Stopped);
    assert_eq!(stopped.fence, Some(fence(6)));
    assert!(stopped.change > first.change);
    let again = supervisor.stop(fence(6), GRACE).await.unwrap();
    assert_eq!(again, stopped);
    // Stopping an exited service marks it as stopped, and prevents restarts.
    supervisor.start(&fixture.launch(7, "a", fixture.failing_program())).await.unwrap();
    until(fixture, "exit", |now| matches!(now.process, Process::Exited { .. })).await;
    assert_eq!(supervisor.stop(fence(7), GRACE).await.unwrap().process, Process::Stopped);
    assert_eq!(supervisor.keep_running(fence(7), true).await.unwrap().process, Process::Stopped);
}

async fn exec_failure_is_reported_immediately<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let launch = fixture.launch(5, "a", "/nowhere/missing".into());
    let refused = supervisor.start(&launch).await.unwrap_err();
    let SupervisorError::Exec { program, source } = refused else { panic!("{refused:?}") };
    assert_eq!((program, source.kind()), (launch.program.clone(), std::io::ErrorKind::NotFound));
    let now = supervisor.observe().await.unwrap();
    assert_eq!((now.process, now.fence), (Process::Stopped, Some(fence(5))));
    // A migration that failed to exec is not recorded, so the same grant may retry it.
    let refused = supervisor.migrate(&launch).await.unwrap_err();
    assert!(matches!(refused, SupervisorError::Exec { .. }), "{refused:?}");
    assert_eq!(supervisor.observe().await.unwrap().migration, None);
    supervisor.migrate(&fixture.launch(5, "a", fixture.failing_program())).await.unwrap();
    until(fixture, "end of the migration", |now| {
        matches!(now.migration, Some((_, MigrationRun::Ended { exit: Exit::Code(7), .. })))
    })
    .await;
}

async fn a_migration_runs_once_under_a_grant<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let launch = fixture.launch(5, "a", fixture.failing_program());
    supervisor.migrate(&launch).await.unwrap();
    let exited = |now: &Observation| {
        let wanted = MigrationRun::Ended { fence: fence(5), exit: Exit::Code(7) };
        now.migration.as_ref().is_some_and(|(release, run)| release.as_str() == "a" && *run == wanted)
    };
    let first = until(fixture, "end of the migration", exited).await;
    assert_eq!(first.process, Process::Stopped);
    let again = supervisor.migrate(&launch).await.unwrap();
    assert_eq!(again, first, "it was started again");
    assert_eq!(supervisor.tail(fence(5), true, 100).await.unwrap(), "bye\n");
    assert_eq!(supervisor.tail(fence(5), false, 100).await.unwrap(), "");
    let other = supervisor.migrate(&fixture.launch(5, "b", fixture.failing_program())).await.unwrap_err();
    assert!(matches!(other, SupervisorError::Occupied { .. }), "one grant, one release: {other:?}");
    // A newer grant, which an operator must approve, may run the migration again.
    supervisor.migrate(&fixture.launch(6, "a", fixture.failing_program())).await.unwrap();
    until(fixture, "second end", |now| {
        matches!(&now.migration, Some((_, MigrationRun::Ended { fence: held, .. })) if *held == fence(6))
    })
    .await;
}

async fn running_migration_can_be_stopped<B: Fixture>(fixture: &B) {
    let supervisor = fixture.supervisor();
    let service = supervisor.start(&fixture.launch(4, "a", fixture.sleeping_program())).await.unwrap();
    let launch = fixture.launch(5, "b", fixture.sleeping_program());
    let first = supervisor.migrate(&launch).await.unwrap();
    assert!(matches!(first.migration, Some((_, MigrationRun::Running { .. }))), "{first:?}");
    assert_eq!(supervisor.migrate(&launch).await.unwrap(), first);
    let refused = supervisor.migrate(&fixture.launch(6, "b", fixture.sleeping_program())).await.unwrap_err();
    assert!(matches!(refused, SupervisorError::Occupied { .. }), "{refused:?}");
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
        until(fixture, "exit", |now| matches!(now.process, Process::Exited { .. })).await;
    }
    for (limit, wanted) in
        [(100, "bye\nbye\nbye\n"), (11, "bye\nbye\n"), (8, "bye\nbye\n"), (2, "e\n"), (0, "")]
    {
        assert_eq!(supervisor.tail(fence(5), false, limit).await.unwrap(), wanted, "limit {limit}");
    }
    assert_eq!(supervisor.tail(fence(6), false, 100).await.unwrap(), "");
}

#[tokio::test]
async fn fake_injects_failures_and_lost_responses() {
    let fake = FakeSupervisor::new();
    let launch = world::launch("/".as_ref(), 5, "a", "/runs".as_ref());
    let transient = |done: Result<Observation, SupervisorError>| {
        let refused = done.unwrap_err();
        assert!(
            matches!(&refused, SupervisorError::Fault(fault) if fault.kind == FaultKind::Transient),
            "{refused:?}"
        );
    };
    fake.fail(1);
    transient(fake.start(&launch).await);
    assert_eq!(fake.now().process, Process::Stopped);
    fake.lose_answers(1);
    transient(fake.start(&launch).await);
    assert!(matches!(fake.now().process, Process::Running { .. }));
    fake.start(&launch).await.unwrap();
    assert_eq!(fake.started(), std::slice::from_ref(&launch));
    fake.migrate(&launch).await.unwrap();
    fake.reboot();
    assert_eq!(fake.now().process, Process::Stopped);
    assert!(matches!(fake.now().migration, Some((_, MigrationRun::Ended { exit: Exit::Unknown, .. }))));
    assert_eq!(fake.migrated(), [launch]);
}
