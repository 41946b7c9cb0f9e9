//! Detection and repair of modified files.

use super::*;

type Change = fn(&Path);

/// Ways in which a service can modify a staged release.
const DAMAGE: [(&str, Change); 7] = [
    ("content", |root| fs::write(root.join("data"), "x").unwrap()),
    ("a longer file", |root| fs::write(root.join("bin/serve"), "x".repeat(300_000)).unwrap()),
    ("a bit of mode", |root| write(root, "data", "data", 0o755)),
    ("a file less", |root| fs::remove_file(root.join("data")).unwrap()),
    ("a folder less", |root| fs::remove_dir_all(root.join("bin")).unwrap()),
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
fn with_data(fixture: &TestStore) -> PathBuf {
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
async fn what_was_changed_is_put_back_though_the_source_is_gone() {
    for (what, damage) in DAMAGE {
        let fixture = TestStore::new().await;
        let (release, copy) = fixture.staged(&with_data(&fixture)).await;
        make_writable(&copy);
        damage(&copy);
        assert_eq!(fixture.begin(&release).await, copy, "{what}");
        fs::remove_dir_all(copy.join("sbin")).ok();
        assert_eq!(fixture.resolve(&copy).await.id, release.id, "{what}: it is what was staged");
        assert!(fixture.names().iter().all(|name| !name.starts_with(".tmp-")), "{what} left something");
    }
}

#[tokio::test]
async fn what_a_service_wrote_over_a_staged_file_is_moved_aside() {
    let fixture = TestStore::new().await;
    let (release, copy) = fixture.staged(&with_data(&fixture)).await;
    for text in ["all that the shop has sold", "and since"] {
        make_writable(&copy);
        fs::write(copy.join("data"), text).unwrap();
        fixture.store.verify(&release.id).await.expect("it can be put back");
        assert_eq!(fs::read_to_string(copy.join("data")).unwrap(), text, "the service may be running");
        fixture.begin(&release).await;
        let aside = fixture.releases().join(".originals/changed").join(release.id.as_str());
        let kept: Vec<_> =
            fs::read_dir(aside).unwrap().map(|entry| entry.unwrap().path().join("data")).collect();
        let [kept] = &kept[..] else { panic!("{kept:?}") };
        assert_eq!(fs::read_to_string(kept).unwrap(), text);
    }
}

#[tokio::test]
async fn without_a_copy_every_damage_is_found_and_nothing_is_removed_before_there_is_another() {
    for (what, damage) in DAMAGE {
        let fixture = TestStore::new().await;
        let root = with_data(&fixture);
        let release = fixture.resolve(&root).await;
        fixture.store.stage(&release, &Progress::ignored()).await.expect("it is staged");
        let copy = fixture.store.verify(&release.id).await.expect("it is whole");
        make_writable(&copy);
        fixture.store.verify(&release.id).await.expect("permission to write is no content");
        fixture.delete_copies();
        damage(&copy);
        fs::write(copy.join("uploaded"), "by a user").unwrap();
        let fault = fixture.store.verify(&release.id).await.expect_err(what);
        assert_eq!(fault.kind, FaultKind::Permanent, "{what}");
        let words = Chain(&fault).to_string();
        assert!(words.contains("was changed after it was staged: "), "{what}: {words}");
        let staged = fixture.store.staged().await.expect("the folder can be listed");
        assert!(!staged.contains(&release.id), "{what}: whoever needs it stages it again");

        let hidden = root.with_extension("hidden");
        fs::rename(&root, &hidden).unwrap();
        let fault = fixture.store.stage(&release, &Progress::ignored()).await.expect_err(what);
        let words = Chain(&fault).to_string();
        assert!(words.contains("it cannot be staged again: there is no directory"), "{what}: {words}");
        assert!(copy.join("uploaded").exists(), "{what}: the only copy was removed");

        fs::rename(&hidden, &root).unwrap();
        fixture.store.stage(&release, &Progress::ignored()).await.expect(what);
        fixture.begin(&release).await;
        assert!(copy.join("uploaded").exists(), "{what}: what was added is nobody's to remove");
        assert!(fixture.store.staged().await.unwrap().contains(&release.id), "{what}");
    }
}

#[test]
fn a_file_that_changes_between_looking_and_reading_is_noticed() {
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
    for (what, change) in changes {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "file", "content", 0o644);
        let entries = read::scan(folder.path(), &Limits::default()).expect("it is readable");
        change(&folder.path().join("file"));
        let trouble = read::list(folder.path(), &entries).expect_err(what);
        assert!(matches!(trouble, StoreError::ChangedDuringRead(_)), "{what}: {trouble:?}");
        assert_eq!(trouble.kind(), FaultKind::Transient, "{what}");
    }
}

#[tokio::test]
async fn copies_leave_services_their_share_of_the_disk() {
    for (copies_leave_percent, kept) in [(0, 1), (100, 0)] {
        let fixture = TestStore::with_limits(Limits { copies_leave_percent, ..Limits::default() }).await;
        let (release, _) = fixture.staged(&fixture.release()).await;
        let copies = || fs::read_dir(fixture.releases().join(".originals/files")).unwrap().count();
        assert_eq!(copies(), kept, "bin/serve, where there is room");
        fixture.store.collect(&[release.id].into()).await.expect("it is tidied up");
        assert_eq!(copies(), kept);
    }
}
