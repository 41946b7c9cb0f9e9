use std::{
    fs::{self, Permissions},
    os::unix::{
        fs::{PermissionsExt, symlink},
        net::UnixListener,
    },
    sync::atomic::{AtomicUsize, Ordering},
};

use ports::{
    fault::Chain,
    store::contract::{self, Fixture},
};
use tempfile::TempDir;

use super::*;

/// A store and its sources in a temporary directory.
struct TestStore {
    folder: TempDir,
    store: Store,
    next_number: AtomicUsize,
}

const KEEP: usize = 3;

impl Drop for TestStore {
    fn drop(&mut self) {
        // Without root, `TempDir` cannot delete read-only releases.
        let _ = atomicfile::remove_tree(self.folder.path());
    }
}

impl TestStore {
    async fn new() -> Self {
        Self::with_limits(Limits { reserve_bytes: 0, copies_leave_percent: 0, ..Limits::default() })
            .await
    }

    async fn with_limits(limits: Limits) -> Self {
        let folder = tempfile::tempdir().expect("create a temporary directory");
        let store = Store::with_limits(folder.path().join("state/releases"), KEEP, limits);
        Self { store: store.expect("open the store"), folder, next_number: AtomicUsize::new(0) }
    }

    /// Creates a release directory with unique content.
    fn release(&self) -> PathBuf {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let root = self.folder.path().join(format!("source-{number}"));
        fs::create_dir_all(root.join("bin")).expect("create the source");
        write(&root, "bin/serve", &format!("#!/bin/sh\necho {number}\n"), 0o755);
        root
    }

    fn releases(&self) -> PathBuf {
        self.folder.path().join("state/releases")
    }

    /// The names in the store's directory, except `.originals`.
    fn names(&self) -> BTreeSet<String> {
        let entries = fs::read_dir(self.releases()).expect("list the store");
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name != ".originals").collect()
    }

    /// Deletes the repair copies, as a full disk would.
    fn delete_copies(&self) {
        let files = self.releases().join(".originals/files");
        fs::remove_dir_all(&files).expect("remove the repair copies");
        fs::create_dir(&files).expect("recreate the directory");
    }

    /// Verifies and prepares the release, as before a service start. Returns its root.
    async fn prepare_start(&self, release: &Release) -> PathBuf {
        let root = self.store.verify(&release.id).await.expect("verify");
        let service = "web".parse().expect("name should be valid");
        self.store.prepare_start(&release.id, &service, None).await.expect("prepare the release");
        root
    }

    /// Stages the release in `root`, then deletes the source.
    async fn stage_and_remove_source(&self, root: &Path) -> (Release, PathBuf) {
        let release = self.resolve(root).await;
        self.store.stage(&release, &Progress::ignored()).await.expect("release should be staged");
        fs::remove_dir_all(root).expect("remove the source");
        let copy = self.store.verify(&release.id).await.expect("verify");
        (release, copy)
    }

    async fn resolve(&self, root: &Path) -> Release {
        self.store
            .resolve(path_str(root))
            .await
            .unwrap_or_else(|error| panic!("{}: {error:?}", root.display()))
    }

    /// The error message with which `root` is rejected.
    async fn resolve_error(&self, root: &Path) -> String {
        match self.store.resolve(path_str(root)).await {
            Err(ResolveSourceError::Invalid { source_name, problem, .. }) => {
                assert_eq!(source_name, path_str(root));
                problem
            }
            other => panic!("{} was {other:?}", root.display()),
        }
    }

    async fn stage_fault(&self, release: &Release) -> (FaultKind, String) {
        let fault =
            self.store.stage(release, &Progress::ignored()).await.expect_err("staging should fail");
        assert_eq!(fault.attempted, format!("stage {} from {}", release.id, release.source));
        assert!(!self.names().contains(release.id.as_str()), "a failed attempt left a release");
        assert!(
            !self.names().iter().any(|name| name.starts_with(".tmp-")),
            "a failed attempt left temporary files"
        );
        (fault.kind, Chain(&fault).to_string())
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("path should be UTF-8")
}

fn write(root: &Path, path: &str, text: &str, mode: u32) {
    fs::write(root.join(path), text).expect("write the file");
    fs::set_permissions(root.join(path), Permissions::from_mode(mode)).expect("set permissions");
}

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).expect("read metadata").permissions().mode() & 0o7777
}

impl Fixture for TestStore {
    type Store = Store;
    fn store(&self) -> &Store {
        &self.store
    }
    fn limit(&self) -> usize {
        KEEP
    }
    async fn add(&self, migrates: bool) -> String {
        let root = self.release();
        if migrates {
            write(&root, "bin/migrate", "#!/bin/sh\n", 0o755);
        }
        path_str(&root).to_owned()
    }
    async fn not_a_release(&self) -> String {
        let root = self.folder.path().join("empty");
        fs::create_dir_all(&root).expect("create the source");
        path_str(&root).to_owned()
    }
    async fn withdraw(&self, source: &str) {
        fs::remove_dir_all(source).expect("remove the source");
    }
    async fn tamper(&self, release: &ReleaseId) {
        let serve = self.releases().join(release.as_str()).join("bin/serve");
        fs::set_permissions(&serve, Permissions::from_mode(0o755))
            .expect("release should be staged");
        fs::write(&serve, "something else").expect("release should be staged");
        self.delete_copies();
    }
}

#[tokio::test]
async fn obeys_the_contract() {
    contract::check(&TestStore::new().await).await;
}

#[tokio::test]
async fn id_depends_only_on_content() {
    let fixture = TestStore::new().await;
    let one = fixture.release();
    let two = fixture.release();
    for root in [&one, &two] {
        write(root, "bin/serve", "the same", 0o755);
        fs::create_dir(root.join("empty")).unwrap();
        symlink("bin/serve", root.join("run")).unwrap();
    }
    // Location, timestamps, other permission bits and a symlinked root do not affect the id.
    write(&two, "bin/serve", "the same", 0o700);
    let link = fixture.folder.path().join("current");
    symlink(&two, &link).unwrap();
    let first = fixture.resolve(&one).await;
    assert_eq!(fixture.resolve(&two).await.id, first.id);
    assert_eq!(fixture.resolve(&link).await.id, first.id);
    assert_eq!(first.id.as_str().len(), "dir-".len() + 40);

    write(&two, "extra", "", 0o644);
    let with_extra = fixture.resolve(&two).await.id;
    fs::set_permissions(two.join("extra"), Permissions::from_mode(0o744)).unwrap();
    let executable = fixture.resolve(&two).await.id;
    fs::rename(two.join("extra"), two.join("other")).unwrap();
    let renamed = fixture.resolve(&two).await.id;
    fs::remove_file(two.join("other")).unwrap();
    fs::remove_file(two.join("run")).unwrap();
    symlink("./bin/serve", two.join("run")).unwrap();
    let relinked = fixture.resolve(&two).await.id;
    fs::remove_dir(two.join("empty")).unwrap();
    let without_folder = fixture.resolve(&two).await.id;
    let ids = BTreeSet::from([first.id, with_extra, executable, renamed, relinked, without_folder]);
    assert_eq!(ids.len(), 6, "two of them share an id");
}

#[tokio::test]
async fn invalid_release_errors_name_the_cause() {
    let fixture = TestStore::new().await;
    let error = fixture.resolve_error(Path::new("relative/path")).await;
    assert_eq!(error, "must be the absolute path of a directory");

    let root = fixture.release();
    let error = fixture.resolve_error(&root.join("gone")).await;
    assert_eq!(error, format!("there is no directory {}/gone on this host", root.display()));
    let error = fixture.resolve_error(&root.join("bin/serve/below")).await;
    assert!(error.starts_with("there is no directory"), "{error}");
    let error = fixture.resolve_error(&root.join("bin/serve")).await;
    assert_eq!(error, format!("{}/bin/serve is not a directory", root.display()));

    write(&root, "bin/migrate", "", 0o644);
    assert_eq!(fixture.resolve_error(&root).await, "bin/migrate is not executable; chmod +x it");
    fs::remove_file(root.join("bin/migrate")).unwrap();
    write(&root, "bin/serve", "", 0o644);
    assert_eq!(fixture.resolve_error(&root).await, "bin/serve is not executable; chmod +x it");
    fs::remove_file(root.join("bin/serve")).unwrap();
    assert!(fixture.resolve_error(&root).await.starts_with("has no bin/serve"));
}

#[tokio::test]
async fn escaping_links_and_special_files_are_rejected() {
    let fixture = TestStore::new().await;
    let root = fixture.release();
    symlink("../../other", root.join("bin/other")).unwrap();
    let error = fixture.resolve_error(&root).await;
    assert!(
        error.starts_with("bin/other is a link to ../../other, which points outside the release"),
        "{error}"
    );
    fs::remove_file(root.join("bin/other")).unwrap();

    let socket = UnixListener::bind(root.join("socket")).unwrap();
    let error = fixture.resolve_error(&root).await;
    assert_eq!(error, "socket is a socket; only files, directories and links are allowed");
    drop(socket);
    fs::remove_file(root.join("socket")).unwrap();

    let fifo = rustix::fs::FileType::Fifo;
    rustix::fs::mknodat(rustix::fs::CWD, root.join("pipe"), fifo, rustix::fs::Mode::RUSR, 0)
        .unwrap();
    let error = fixture.resolve_error(&root).await;
    assert_eq!(error, "pipe is a pipe; only files, directories and links are allowed");
}

#[tokio::test]
async fn devices_are_refused() {
    let fixture = TestStore::new().await;
    // Creating a device needs privileges, so use the existing ones.
    let error = fixture.resolve_error(Path::new("/dev")).await;
    assert!(error.contains("only files, directories and links are allowed"), "{error}");
}

#[tokio::test]
async fn release_exceeding_limits_is_rejected() {
    let small = Limits { entries: 3, bytes: 100, reserve_bytes: 0, copies_leave_percent: 0 };
    let fixture = TestStore::with_limits(small).await;
    let root = fixture.release();
    write(&root, "third", "", 0o644);
    fixture.resolve(&root).await;
    write(&root, "fourth", "", 0o644);
    assert_eq!(fixture.resolve_error(&root).await, "contains more than 3 files and directories");
    fs::remove_file(root.join("fourth")).unwrap();
    write(&root, "third", &"x".repeat(100), 0o644);
    assert_eq!(fixture.resolve_error(&root).await, "contains more than 100 bytes");
}

#[tokio::test]
async fn full_disk_is_detected_before_writing() {
    let fixture =
        TestStore::with_limits(Limits { reserve_bytes: u64::MAX, ..Limits::default() }).await;
    let release = fixture.resolve(&fixture.release()).await;
    let (kind, message) = fixture.stage_fault(&release).await;
    assert_eq!(kind, FaultKind::Transient);
    assert!(message.contains("needs 16777216.0 TiB of free space, "), "{message}");
    assert_eq!(fixture.names(), BTreeSet::new());
}

#[tokio::test]
async fn missing_or_changed_source_is_not_staged() {
    let fixture = TestStore::new().await;
    let root = fixture.release();
    let release = fixture.resolve(&root).await;
    write(&root, "bin/serve", "changed", 0o755);
    let (kind, message) = fixture.stage_fault(&release).await;
    let changed_id = fixture.resolve(&root).await.id;
    assert_eq!(kind, FaultKind::Permanent);
    assert!(
        message.contains(&format!("now contains {changed_id}: it was changed since the push")),
        "{message}"
    );

    write(&root, "bin/serve", "changed", 0o644);
    let (kind, message) = fixture.stage_fault(&release).await;
    assert_eq!(kind, FaultKind::Permanent);
    assert!(message.ends_with("bin/serve is not executable; chmod +x it"), "{message}");

    fs::remove_dir_all(&root).unwrap();
    let (kind, message) = fixture.stage_fault(&release).await;
    assert_eq!(kind, FaultKind::Permanent);
    assert!(
        message.ends_with(&format!("there is no directory {} on this host", root.display())),
        "{message}"
    );
}

#[tokio::test]
async fn staged_copy_is_complete_and_read_only() {
    let fixture = TestStore::new().await;
    let root = fixture.release();
    fs::create_dir_all(root.join("share/deep/empty")).unwrap();
    write(&root, "share/deep/data", &"0123456789".repeat(50_000), 0o666);
    symlink("../share/deep/data", root.join("bin/data")).unwrap();
    let release = fixture.resolve(&root).await;
    fixture.store.stage(&release, &Progress::ignored()).await.expect("release should be staged");
    let copy = fixture.store.verify(&release.id).await.expect("verify");
    assert_eq!(copy, fixture.releases().join(release.id.as_str()));
    for (path, expected) in [
        ("", 0o555),
        ("bin", 0o555),
        ("share/deep/empty", 0o555),
        ("bin/serve", 0o555),
        ("share/deep/data", 0o444),
    ] {
        assert_eq!(mode(&copy.join(path)), expected, "mode of {path:?}");
    }
    assert_eq!(fs::read(copy.join("bin/data")).unwrap().len(), 500_000);
    // The staged copy resolves to the same id.
    assert_eq!(fixture.resolve(&copy).await.id, release.id);
    assert_eq!(fixture.names(), BTreeSet::from([".order".to_owned(), release.id.to_string()]));
}

#[tokio::test]
async fn open_removes_leftover_temporary_files() {
    let fixture = TestStore::new().await;
    let release = fixture.resolve(&fixture.release()).await;
    fixture.store.stage(&release, &Progress::ignored()).await.expect("release should be staged");
    let leftover = fixture.releases().join(".tmp-dir-0123/deep");
    fs::create_dir_all(&leftover).unwrap();
    fs::write(leftover.join("file"), "half").unwrap();
    fs::write(fixture.releases().join(".tmp-order"), "half").unwrap();
    fs::set_permissions(&leftover, Permissions::from_mode(0o555)).unwrap();
    let store = Store::open(fixture.releases(), KEEP).expect("reopen the store");
    assert_eq!(fixture.names(), BTreeSet::from([".order".to_owned(), release.id.to_string()]));
    store.verify(&release.id).await.expect("release should be intact");
}

#[tokio::test]
async fn staging_order_survives_restart() {
    let fixture = TestStore::new().await;
    let mut releases = Vec::new();
    for _ in 0..KEEP {
        let release = fixture.resolve(&fixture.release()).await;
        fixture
            .store
            .stage(&release, &Progress::ignored())
            .await
            .expect("release should be staged");
        releases.push(release);
    }
    fixture
        .store
        .stage(&releases[0], &Progress::ignored())
        .await
        .expect("restaging should succeed");
    let store = Store::open(fixture.releases(), 2).expect("reopen the store");
    let removed = store.collect(&BTreeSet::new()).await.expect("collect");
    assert_eq!(removed, [releases[1].id.clone()]);
    assert_eq!(fixture.names().len(), KEEP, "expected two releases and the .order file");
}

#[tokio::test]
async fn unrelated_entries_are_not_listed() {
    let fixture = TestStore::new().await;
    fs::write(fixture.releases().join("README"), "not ours").unwrap();
    fs::create_dir(fixture.releases().join("has space")).unwrap();
    assert_eq!(fixture.store.staged().await.unwrap(), BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_staging_succeeds() {
    let fixture = TestStore::new().await;
    let one = fixture.resolve(&fixture.release()).await;
    let two = fixture.resolve(&fixture.release()).await;
    let store = &fixture.store;
    let no_progress = Progress::ignored();
    let staged = tokio::join!(
        store.stage(&one, &no_progress),
        store.stage(&one, &no_progress),
        store.stage(&two, &no_progress),
        store.stage(&one, &no_progress)
    );
    for result in [staged.0, staged.1, staged.2, staged.3] {
        result.expect("release should be staged");
    }
    assert_eq!(store.staged().await.unwrap(), BTreeSet::from([one.id, two.id]));
}

mod changes;
mod readers;
mod stored_releases;
