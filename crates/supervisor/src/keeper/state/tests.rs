use std::collections::BTreeMap;

use model::{Fence, Incarnation, Revision};
use ports::supervisor::{ExecOptions, KillMode, Launch};

use super::*;
use crate::record::{NotifyState, ServiceRecord};

fn run(stage: Stage) -> Run {
    Run {
        launch: Launch {
            fence: Fence { incarnation: Incarnation(1), revision: Revision(3) },
            release: "a".parse().unwrap(),
            program: "/a/bin/serve".into(),
            environment: BTreeMap::new(),
            working_directory: "/".into(),
            options: ExecOptions::default(),
        },
        stage,
    }
}

/// Saves a record as a previous keeper would have, and opens a new keeper on it.
async fn reopen_keeper(change: impl FnOnce(&mut Record)) -> Keeper {
    let dir = tempfile::tempdir().unwrap();
    let mut record = Record::new(processes::boot_id().unwrap());
    change(&mut record);
    RecordFile::new(dir.path()).save(&record).unwrap();
    Keeper::open(dir.path(), mpsc::channel(1).0, ClientCount::default()).await.unwrap()
}

/// An identity that matches no process: this test's pid with a later start time.
fn dead_process() -> Identity {
    let me = processes::identify(std::process::id()).unwrap();
    Identity { started: me.started + 1_000_000, ..me }
}

fn service(stage: Stage) -> Option<ServiceRecord> {
    Some(ServiceRecord {
        run: run(stage),
        auto_restart: false,
        restarts: 2,
        notify: NotifyState::default(),
        note: None,
        kill_mode: KillMode::default(),
    })
}

#[tokio::test]
async fn reboot_leaves_service_stopped_migration_unknown() {
    let me = processes::identify(std::process::id()).unwrap();
    let keeper = reopen_keeper(|record| {
        record.boot = "another boot".to_owned();
        record.fence = Some(run(Stage::Running(me)).launch.fence);
        record.service = service(Stage::Running(me));
        record.push_migration(run(Stage::Running(me)));
    })
    .await;
    let observation = keeper.observation();
    assert_eq!(observation.process, Process::Stopped);
    assert_eq!(
        observation.fence,
        Some(Fence { incarnation: Incarnation(1), revision: Revision(3) })
    );
    assert!(
        matches!(observation.migration, Some((_, MigrationRun::Ended { exit: Exit::Unknown, .. }))),
        "{observation:?}"
    );
}

#[tokio::test]
async fn unobserved_exit_has_unknown_code() {
    let keeper =
        reopen_keeper(|record| record.service = service(Stage::Running(dead_process()))).await;
    let observation = keeper.observation();
    assert!(
        matches!(observation.process, Process::Exited { exit: Exit::Unknown, restarts: 2, .. }),
        "{observation:?}"
    );
    assert!(keeper.service.restart_at.is_none(), "restarts are disabled");
}

#[tokio::test]
async fn interrupted_migration_start_is_unknown() {
    let keeper = reopen_keeper(|record| {
        record.push_migration(run(Stage::Spawning { session: u32::MAX, ticks: 0 }));
    })
    .await;
    let observation = keeper.observation();
    assert!(
        matches!(observation.migration, Some((_, MigrationRun::Ended { exit: Exit::Unknown, .. }))),
        "{observation:?}"
    );
}

#[tokio::test]
async fn change_counter_continues_across_keepers() {
    let keeper = reopen_keeper(|record| record.change_count = 41).await;
    assert_eq!(keeper.observation().change_count, 42);
}
