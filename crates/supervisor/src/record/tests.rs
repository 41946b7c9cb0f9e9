use std::collections::BTreeMap;

use model::{Incarnation, Revision};
use ports::supervisor::{ExecOptions, KillMode};

use super::*;

fn run(release: &str, revision: u64) -> Run {
    Run {
        launch: Launch {
            fence: Fence { incarnation: Incarnation(1), revision: Revision(revision) },
            release: release.parse().unwrap(),
            program: "/r/bin/migrate".into(),
            environment: BTreeMap::from([("PORT".to_owned(), "1".to_owned())]),
            working_directory: "/".into(),
            options: ExecOptions::default(),
        },
        stage: Stage::Ended(Exit::Code(0)),
    }
}

#[test]
fn record_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let file = RecordFile::new(dir.path());
    assert_eq!(file.load().unwrap(), None);
    let mut record = Record::new("boot".to_owned());
    record.push_migration(run("a", 1));
    record.service = Some(ServiceRecord {
        run: Run {
            stage: Stage::Running(Identity { pid: 3, session: 2, started: 1 }),
            ..run("a", 2)
        },
        auto_restart: true,
        restarts: 4,
        note: Some("it left a process behind".to_owned()),
        notify: NotifyState {
            ready: false,
            status: Some("warming up".to_owned()),
            socket: Some("a/b".to_owned()),
            readiness_unknown: true,
        },
        kill_mode: KillMode::Mixed,
    });
    file.save(&record).unwrap();
    assert_eq!(file.load().unwrap(), Some(record));
}

#[test]
fn truncated_or_corrupt_record_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let file = RecordFile::new(dir.path());
    let mut record = Record::new("boot".to_owned());
    record.push_migration(run("a", 1));
    file.save(&record).unwrap();
    let bytes = fs::read(file.path()).unwrap();
    for cut in 0..bytes.len() {
        fs::write(file.path(), &bytes[..cut]).unwrap();
        let error = file.load().unwrap_err();
        assert!(matches!(error, RecordError::Damaged { .. }), "cut at {cut}: {error}");
    }
    for at in 0..bytes.len() {
        let mut altered = bytes.clone();
        altered[at] ^= 1;
        fs::write(file.path(), &altered).unwrap();
        assert!(file.load().is_err(), "byte {at} was flipped");
    }
}

#[test]
fn version_1_stays_readable() {
    let body = r#"{"boot":"b","change":7,"attempts":2,"fence":{"incarnation":1,"revision":5},"migration_fence":null,"service":{"run":{"launch":{"fence":{"incarnation":1,"revision":5},"release":"a","program":"/a/bin/serve","environment":{},"working_directory":"/"},"stage":{"running":{"pid":3,"session":2,"started":1}}},"keep":true,"restarts":1},"migrations":[]}"#;
    let record = parse(format!("{MAGIC} 1 ff6409fd71f756a3\n{body}\n").as_bytes()).unwrap();
    assert_eq!(record.change_count, 7);
    assert_eq!(
        record.service.unwrap().run.stage,
        Stage::Running(Identity { pid: 3, session: 2, started: 1 })
    );
    let newer = parse(b"deployinator-keeper 3 0\n{}\n").unwrap_err();
    assert_eq!(newer, "has version 3, but this supervisor reads version 2");
}

#[test]
fn record_uses_oldest_sufficient_version() {
    let dir = tempfile::tempdir().unwrap();
    let file = RecordFile::new(dir.path());
    let mut record = Record::new("boot".to_owned());
    let mut saved_version = |run: Run| {
        record.push_migration(run);
        file.save(&record).unwrap();
        assert_eq!(file.load().unwrap().as_ref(), Some(&record));
        fs::read_to_string(file.path()).unwrap().split(' ').nth(1).map(str::to_owned)
    };
    assert_eq!(saved_version(run("a", 1)).as_deref(), Some("1"), "an older supervisor can load it");
    let mut limited = run("b", 2);
    limited.launch.options.limits.open_files = Some(64);
    assert_eq!(
        saved_version(limited).as_deref(),
        Some("2"),
        "an older supervisor would run it without its limits"
    );
}

#[test]
fn migrations_are_deduplicated_and_bounded() {
    let mut record = Record::new("boot".to_owned());
    for revision in 0..100 {
        record.push_migration(run(&format!("r{}", revision % 50), revision));
    }
    assert_eq!(record.migrations.len(), MIGRATIONS_LIMIT);
    assert_eq!(record.migrations.last().unwrap().launch.release.as_str(), "r49");
    record.push_migration(run("r30", 200));
    assert_eq!(record.migrations.len(), MIGRATIONS_LIMIT);
    assert_eq!(record.migrations.last().unwrap().launch.fence.revision, Revision(200));
}
