//! Detection and repair of modified files.

use super::*;

type Change = fn(&Path);

/// Ways in which a service can modify a staged release.
const DAMAGE: [(&str, Change); 7] = [
    ("content", |root| fs::write(root.join("data"), "x").unwrap()),
    ("a longer file", |root| fs::write(root.join("bin/serve"), "x".repeat(300_000)).unwrap()),
    ("a changed mode", |root| write(root, "data", "data", 0o755)),
    ("a deleted file", |root| fs::remove_file(root.join("data")).unwrap()),
    ("a deleted folder", |root| fs::remove_dir_all(root.join("bin")).unwrap()),
    ("a link elsewhere", |root| {
        fs::remove_file(root.join("link")).unwrap();
        symlink("bin/serve", root.join("link")).unwrap();
    }),
    ("a link in place of a folder", |root| {
        fs::rename(root.join("bin"), root.join("sbin")).unwrap();
        symlink("sbin", root.join("bin")).unwrap();
    }),
];

/// Creates a release with the files that [`DAMAGE`] modifies.
fn release_with_data(fixture: &TestStore) -> PathBuf {
    let root = fixture.release();
    write(&root, "data", "data", 0o644);
    symlink("data", root.join("link")).unwrap();
    root
}

fn make_writable(copy: &Path) {
    for path in ["", "bin", "bin/serve", "data"] {
        fs::set_permissions(
            copy.join(path),
            Permissions::from_mode(0o755 & !(0o111 * u32::from(path == "data"))),
        )
        .unwrap();
    }
}

#[tokio::test]
async fn modified_files_are_restored_without_source() {
    for (case, damage) in DAMAGE {
        let fixture = TestStore::new().await;
        let (release, copy) = fixture.stage_and_remove_source(&release_with_data(&fixture)).await;
        make_writable(&copy);
        damage(&copy);
        assert_eq!(fixture.prepare_start(&release).await, copy, "{case}");
        fs::remove_dir_all(copy.join("sbin")).ok();
        assert_eq!(
            fixture.resolve(&copy).await.id,
            release.id,
            "{case}: content should be restored"
        );
        assert!(
            fixture.names().iter().all(|name| !name.starts_with(".tmp-")),
            "{case} left temporary files"
        );
    }
}

#[tokio::test]
async fn overwritten_file_is_moved_aside() {
    let fixture = TestStore::new().await;
    let (release, copy) = fixture.stage_and_remove_source(&release_with_data(&fixture)).await;
    for text in ["all that the shop has sold", "and since"] {
        make_writable(&copy);
        fs::write(copy.join("data"), text).unwrap();
        fixture.store.verify(&release.id).await.expect("repairable");
        assert_eq!(
            fs::read_to_string(copy.join("data")).unwrap(),
            text,
            "verify must not replace files that may be in use"
        );
        fixture.prepare_start(&release).await;
        let changed_dir = fixture.releases().join(".originals/changed").join(release.id.as_str());
        let saved: Vec<_> = fs::read_dir(changed_dir)
            .unwrap()
            .map(|entry| entry.unwrap().path().join("data"))
            .collect();
        let [saved] = &saved[..] else { panic!("{saved:?}") };
        assert_eq!(fs::read_to_string(saved).unwrap(), text);
    }
}

#[tokio::test]
async fn damage_without_repair_copy_requires_restaging() {
    for (case, damage) in DAMAGE {
        let fixture = TestStore::new().await;
        let root = release_with_data(&fixture);
        let release = fixture.resolve(&root).await;
        fixture
            .store
            .stage(&release, &Progress::ignored())
            .await
            .expect("release should be staged");
        let copy = fixture.store.verify(&release.id).await.expect("verify");
        make_writable(&copy);
        fixture.store.verify(&release.id).await.expect("write permission is ignored");
        fixture.delete_copies();
        damage(&copy);
        fs::write(copy.join("uploaded"), "by a user").unwrap();
        let fault = fixture.store.verify(&release.id).await.expect_err(case);
        assert_eq!(fault.kind, FaultKind::Permanent, "{case}");
        let message = Chain(&fault).to_string();
        assert!(message.contains("was changed after it was staged: "), "{case}: {message}");
        let staged = fixture.store.staged().await.expect("list the store");
        assert!(!staged.contains(&release.id), "{case}: still listed as staged");

        let hidden = root.with_extension("hidden");
        fs::rename(&root, &hidden).unwrap();
        let fault = fixture.store.stage(&release, &Progress::ignored()).await.expect_err(case);
        let message = Chain(&fault).to_string();
        assert!(
            message.contains("it cannot be staged again: there is no directory"),
            "{case}: {message}"
        );
        assert!(copy.join("uploaded").exists(), "{case}: the only copy was removed");

        fs::rename(&hidden, &root).unwrap();
        fixture.store.stage(&release, &Progress::ignored()).await.expect(case);
        fixture.prepare_start(&release).await;
        assert!(copy.join("uploaded").exists(), "{case}: an added file was removed");
        assert!(fixture.store.staged().await.unwrap().contains(&release.id), "{case}");
    }
}

#[test]
fn change_between_scan_and_read_is_detected() {
    let changes: [(&str, Change); 5] = [
        ("longer", |file| fs::write(file, "longer than before").unwrap()),
        ("shorter", |file| fs::write(file, "s").unwrap()),
        ("gone", |file| fs::remove_file(file).unwrap()),
        ("a link", |file| {
            fs::remove_file(file).unwrap();
            symlink("/etc/passwd", file).unwrap();
        }),
        ("a pipe", |file| {
            fs::remove_file(file).unwrap();
            let fifo = rustix::fs::FileType::Fifo;
            let mode = rustix::fs::Mode::RUSR;
            rustix::fs::mknodat(rustix::fs::CWD, file, fifo, mode, 0).unwrap();
        }),
    ];
    for (case, change) in changes {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "file", "content", 0o644);
        let entries = read::scan(folder.path(), &Limits::default()).expect("scan the directory");
        change(&folder.path().join("file"));
        let error = read::list(folder.path(), &entries).expect_err(case);
        assert!(matches!(error, StoreError::ChangedDuringRead(_)), "{case}: {error:?}");
        assert_eq!(error.kind(), FaultKind::Transient, "{case}");
    }
}

#[tokio::test]
async fn repair_copies_respect_free_space_limit() {
    for (copies_leave_percent, expected_copies) in [(0, 1), (100, 0)] {
        let fixture =
            TestStore::with_limits(Limits { copies_leave_percent, ..Limits::default() }).await;
        let (release, _) = fixture.stage_and_remove_source(&fixture.release()).await;
        let copies = || fs::read_dir(fixture.releases().join(".originals/files")).unwrap().count();
        assert_eq!(copies(), expected_copies, "bin/serve should be copied only if there is room");
        fixture.store.collect(&[release.id].into()).await.expect("collect");
        assert_eq!(copies(), expected_copies);
    }
}
