//! Added files, stores written by older agents, id stability, links and modification times.

use std::os::unix::fs::MetadataExt as _;

use model::ServiceName;

use super::*;

#[tokio::test]
async fn files_added_by_service_are_kept() {
    let fixture = TestStore::new().await;
    let (release, copy) = fixture.stage_and_remove_source(&fixture.release()).await;
    fs::set_permissions(&copy, Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(copy.join("__pycache__")).unwrap();
    write(&copy, "__pycache__/shop.pyc", "compiled", 0o444);
    write(&copy, "serve.pid", "17", 0o644);
    symlink("/etc", copy.join("etc")).unwrap();
    let _socket = UnixListener::bind(copy.join("socket")).unwrap();
    let count_entries = |copy: &Path| fs::read_dir(copy).unwrap().count();
    let before = count_entries(&copy);
    assert_eq!(fixture.store.verify(&release.id).await.expect("release should be intact"), copy);
    fixture
        .store
        .stage(&release, &Progress::ignored())
        .await
        .expect("staging should not need the source");
    assert!(fixture.store.staged().await.unwrap().contains(&release.id));
    assert_eq!(count_entries(&copy), before, "added files are kept");
}

#[tokio::test]
async fn release_staged_by_older_agent_is_repairable() {
    let fixture = TestStore::new().await;
    let (release, copy) = fixture.stage_and_remove_source(&fixture.release()).await;
    fs::remove_dir_all(fixture.releases().join(".originals")).unwrap();
    let store = Store::open(fixture.releases(), KEEP).expect("reopen the store");
    store.verify(&release.id).await.expect("release should be intact");
    fs::set_permissions(&copy, Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(copy.join("__pycache__")).unwrap();
    write(&copy, "__pycache__/shop.pyc", "compiled", 0o644);
    store.verify(&release.id).await.expect("writable files count as added");
    store.collect(&BTreeSet::new()).await.expect("collect");
    fs::set_permissions(copy.join("bin"), Permissions::from_mode(0o755)).unwrap();
    fs::remove_file(copy.join("bin/serve")).unwrap();
    fixture.prepare_start(&release).await;
    assert!(copy.join("bin/serve").exists() && copy.join("__pycache__/shop.pyc").exists());
}

#[tokio::test]
async fn collect_removes_unused_repair_copies() {
    let fixture = TestStore::new().await;
    let files = || fs::read_dir(fixture.releases().join(".originals/files")).unwrap().count();
    for _ in 0..KEEP + 2 {
        fixture.stage_and_remove_source(&fixture.release()).await;
    }
    assert_eq!(files(), KEEP + 2, "each has a bin/serve of its own");
    fixture.store.collect(&BTreeSet::new()).await.expect("collect");
    assert_eq!(files(), KEEP);
    fixture.delete_copies();
    fixture.store.collect(&BTreeSet::new()).await.expect("collect");
    assert_eq!(files(), KEEP, "deleted repair copies are recreated");
    assert_eq!(fs::read_dir(fixture.releases().join(".originals/lists")).unwrap().count(), KEEP);
}

/// A release id must match the id that Deployinator's first version computed for the same files.
/// Otherwise the release's migration would run again.
#[tokio::test]
async fn id_matches_first_released_version() {
    let fixture = TestStore::new().await;
    let root = fixture.folder.path().join("r");
    for folder in ["bin", "public/empty", "a"] {
        fs::create_dir_all(root.join(folder)).unwrap();
    }
    let serve =
        "#!/bin/sh\nexec python3 -m http.server \"$PORT\" --bind \"$BIND\" --directory public\n";
    write(&root, "bin/serve", serve, 0o750);
    write(&root, "public/healthz", "ok", 0o644);
    write(&root, "bin/migrate", "#!/bin/sh\nexit 0\n", 0o755);
    write(&root, "a/key", "secret\n", 0o600);
    write(&root, "a-b c\u{e9}", "caf\u{e9}", 0o644);
    write(&root, "a.empty", "", 0o644);
    symlink("../a/key", root.join("public/key")).unwrap();
    symlink("bin/serve", root.join("run")).unwrap();
    let release = fixture.resolve(&root).await;
    assert_eq!(release.id.as_str(), "dir-2230bbeec8588a3bf7a1795f7cde3e73f68bcd06");
    assert!(release.migrates);
}

#[tokio::test]
async fn absolute_link_is_staged_unchanged() {
    let fixture = TestStore::new().await;
    let root = fixture.release();
    let uploads = fixture.folder.path().join("uploads");
    fs::create_dir(&uploads).unwrap();
    symlink(&uploads, root.join("uploads")).unwrap();
    let release = fixture.resolve(&root).await;
    fs::remove_dir(&uploads).unwrap();
    let (_, message) = fixture.stage_fault(&release).await;
    assert!(
        message.contains("uploads is a link to ") && message.contains("which is not on this host"),
        "{message}"
    );
    fs::create_dir(&uploads).unwrap();
    let (_, copy) = fixture.stage_and_remove_source(&root).await;
    assert_eq!(fs::read_link(copy.join("uploads")).unwrap(), uploads);
}

#[tokio::test]
async fn mtimes_increase_on_every_release_switch() {
    let fixture = TestStore::new().await;
    let web: ServiceName = "web".parse().unwrap();
    let api: ServiceName = "api".parse().unwrap();
    let (good, good_copy) = fixture.stage_and_remove_source(&fixture.release()).await;
    let (bad, bad_copy) = fixture.stage_and_remove_source(&fixture.release()).await;
    let mtime = |copy: &Path| fs::metadata(copy.join("bin/serve")).unwrap().mtime();
    let mut last = i64::MIN;
    for (release, copy) in [(&good, &good_copy), (&bad, &bad_copy), (&good, &good_copy)] {
        fixture.store.prepare_start(&release.id, &web, None).await.expect("switch to the release");
        assert!(last < mtime(copy), "{} after {last}", mtime(copy));
        last = mtime(copy);
    }
    fixture.store.prepare_start(&good.id, &web, None).await.expect("restart the release");
    assert_eq!(mtime(&good_copy), last, "a restart keeps HTTP caches valid");
    fixture.store.prepare_start(&bad.id, &api, None).await.expect("start another service");
    fixture.store.prepare_start(&good.id, &web, None).await.expect("restart the release");
    assert_eq!(mtime(&good_copy), last, "services do not disturb each other");
    fixture.store.verify(&good.id).await.expect("timestamps are ignored");
}
