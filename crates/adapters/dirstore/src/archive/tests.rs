//! Tests archive downloads against an origin that can disconnect, stall or serve the wrong content.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use model::{Release, ReleaseId, StageProgress};
use ports::{
    Fault, FaultKind, Origin, ReleaseStore as _,
    channel::Address,
    fault::Chain,
    origin::{Body, Bytes, Head, OpenArchive, Resume},
    store::{
        Progress, ResolveSourceError,
        contract::{self, Fixture},
    },
};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use super::*;
use crate::{Limits, Store, limits::Disk};

mod bad;
mod formats;
mod images;
mod limits;
mod packing;
mod parcels;
mod sharing;

const KEEP: usize = 3;
/// The chunk size of responses.
const CHUNK_BYTES: usize = 1000;

/// The fake origin's content and fault settings.
#[derive(Default)]
struct OriginState {
    archives: BTreeMap<String, Bytes>,
    /// For each upcoming connection, the number of bytes after which it is cut.
    cuts: VecDeque<usize>,
    /// Ignore range requests.
    no_ranges: bool,
    /// Stall all responses while set.
    is_stalled: bool,
    /// Omit the content length.
    no_length: bool,
    /// Replaces every archive after the next request.
    replacement: Option<Bytes>,
    /// Return a different ETag in each response.
    has_mirrors: bool,
    /// The `Content-Encoding` header.
    encoding: Option<String>,
    /// The start offset of each request so far.
    offsets: Vec<u64>,
}

#[derive(Clone, Default)]
struct FakeOrigin(Arc<Mutex<OriginState>>);

impl FakeOrigin {
    fn lock(&self) -> MutexGuard<'_, OriginState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores an archive and returns its URL.
    fn put(&self, bytes: Vec<u8>) -> String {
        let address =
            format!("https://releases.example/web-{}.tar.zst", hex(&Sha256::digest(&bytes)));
        self.lock().archives.insert(address.clone(), bytes.into());
        address
    }
}

/// A response body: the remaining bytes, whether it ends with an error, and its origin.
struct FakeBody(Bytes, bool, FakeOrigin);

#[ports::async_trait]
impl Body for FakeBody {
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        while self.2.lock().is_stalled {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if self.0.is_empty() {
            let cut = || Fault::new(FaultKind::Transient, "read", "cut off");
            return if self.1 { Err(cut()) } else { Ok(None) };
        }
        let part = self.0.len().min(CHUNK_BYTES);
        Ok(Some(self.0.split_to(part)))
    }
}

#[ports::async_trait]
impl Origin for FakeOrigin {
    async fn open(&self, address: &Address, resume: Option<&Resume>) -> Result<OpenArchive, Fault> {
        let mut state = self.lock();
        state.offsets.push(resume.map_or(0, |resume| resume.from));
        let gone = || Fault::new(FaultKind::Permanent, "read", "it answered 404");
        let whole = state.archives.get(&address.to_string()).cloned().ok_or_else(gone)?;
        let from =
            resume.map_or(0, |resume| resume.from).min(if state.no_ranges { 0 } else { u64::MAX });
        if let Some(replacement) = state.replacement.take() {
            state.archives.values_mut().for_each(|archive| *archive = replacement.clone());
        }
        let tag = Some(if state.has_mirrors {
            state.offsets.len().to_string()
        } else {
            hex(&Sha256::digest(&whole))
        });
        let length = Some(whole.len() as u64).filter(|_| !state.no_length);
        let rest = whole.slice(usize::try_from(from).unwrap()..);
        let cut = state.cuts.pop_front().filter(|cut| *cut < rest.len());
        let body = FakeBody(rest.slice(..cut.unwrap_or(rest.len())), cut.is_some(), self.clone());
        Ok(OpenArchive { head: Head { from, length, tag, encoding: state.encoding.clone() }, body }
            .boxed())
    }
}

struct TestStore {
    folder: TempDir,
    origin: FakeOrigin,
    store: Archives,
    next_number: AtomicUsize,
}

impl Drop for TestStore {
    fn drop(&mut self) {
        // Without root, `TempDir` cannot delete read-only releases.
        let _ = atomicfile::remove_tree(self.folder.path());
    }
}

impl TestStore {
    fn new() -> Self {
        Self::with_limits(Limits { reserve_bytes: 0, copies_leave_percent: 0, ..Limits::default() })
    }

    fn with_limits(limits: Limits) -> Self {
        let folder = tempfile::tempdir().expect("create a temporary directory");
        let store = Store::with_limits(folder.path().join("state/releases"), KEEP, limits);
        let origin = FakeOrigin::default();
        let store = Archives::new(store.expect("open the store"), Arc::new(origin.clone()));
        Self { folder, origin, store, next_number: AtomicUsize::new(0) }
    }

    /// Creates a release directory with unique content.
    fn release(&self) -> PathBuf {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let root = self.folder.path().join(format!("source-{number}"));
        fs::create_dir_all(root.join("bin")).expect("create the source");
        write(&root, "bin/serve", &format!("#!/bin/sh\necho {number}\n"), 0o755);
        // Incompressible data makes the archive span several chunks.
        let noise: Vec<u8> =
            (0..400).flat_map(|part| Sha256::digest(format!("{number} {part}"))).collect();
        fs::write(root.join("noise"), noise).expect("write the file");
        root
    }

    fn releases(&self) -> PathBuf {
        self.folder.path().join("state/releases")
    }

    /// The temporary directories left in the store.
    fn temp_dirs(&self) -> Vec<String> {
        let entries = fs::read_dir(self.releases()).expect("list the store");
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with(".tmp-")).collect()
    }

    async fn resolve(&self, source: &str) -> Release {
        self.store.resolve(source).await.unwrap_or_else(|error| panic!("{source}: {error:?}"))
    }

    /// The error message with which `source` is rejected.
    async fn resolve_error(&self, source: &str) -> String {
        match self.store.resolve(source).await {
            Err(ResolveSourceError::Invalid { source_name, problem, next }) => {
                assert_eq!(source_name, source);
                assert!(next.contains("deployinator pack"), "{next}");
                problem
            }
            other => panic!("{source} was {other:?}"),
        }
    }
}

fn write(root: &Path, path: &str, text: &str, mode: u32) {
    fs::write(root.join(path), text).expect("write the file");
    fs::set_permissions(root.join(path), Permissions::from_mode(mode)).expect("set permissions");
}

fn packed(root: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(root, &|_, _| true, &mut archive, drop).expect("pack");
    archive
}

impl Fixture for TestStore {
    type Store = Archives;
    fn store(&self) -> &Self::Store {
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
        self.origin.put(packed(&root))
    }
    async fn not_a_release(&self) -> String {
        self.origin.put(b"<html>".to_vec())
    }
    async fn withdraw(&self, source: &str) {
        self.origin.lock().archives.remove(source);
        // Also drop the unpacked copy that `resolve` cached.
        self.store.fetches.forget(source);
    }
    async fn tamper(&self, release: &ReleaseId) {
        let serve = self.releases().join(release.as_str()).join("bin/serve");
        let content = hex(&Sha256::digest(fs::read(&serve).expect("release should be staged")));
        let copy = self.releases().join(".originals/files").join(content);
        let copy_created = async {
            while !copy.exists() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), copy_created)
            .await
            .expect("staging should create a repair copy");
        fs::set_permissions(&serve, Permissions::from_mode(0o755))
            .expect("release should be staged");
        fs::write(&serve, "something else").expect("release should be staged");
        fs::remove_file(copy).expect("remove the repair copy");
    }
}

#[tokio::test]
async fn obeys_the_contract() {
    contract::check(&TestStore::new()).await;
}

#[tokio::test]
async fn archive_stages_like_its_source_directory() {
    let fixture = TestStore::new();
    let root = fixture.release();
    fs::create_dir_all(root.join("share/empty")).unwrap();
    write(&root, "share/key", "secret", 0o600);
    symlink("../share//./key", root.join("bin/key")).unwrap();
    let source = fixture.origin.put(packed(&root));
    let release = fixture.resolve(&source).await;
    assert_eq!(release.id, fixture.resolve(root.to_str().unwrap()).await.id);
    fixture.store.stage(&release, &Progress::ignored()).await.expect("release should be staged");
    let copy = fixture.store.verify(&release.id).await.expect("verify");
    for (path, expected) in [
        ("", 0o555),
        ("bin/serve", 0o555),
        ("noise", 0o444),
        ("share/empty", 0o555),
        ("share/key", 0o400),
    ] {
        let mode = fs::symlink_metadata(copy.join(path)).unwrap().permissions().mode() & 0o7777;
        assert_eq!(mode, expected, "mode of {path:?}");
    }
    assert_eq!(fs::read_link(copy.join("bin/key")).unwrap(), Path::new("../share//./key"));
    assert_eq!(fs::read(copy.join("noise")).unwrap(), fs::read(root.join("noise")).unwrap());
    assert_eq!(fixture.temp_dirs(), [""; 0]);
    // The archive was downloaded once. A second push only checks that it still exists.
    assert_eq!(fixture.origin.lock().offsets, [0]);
    assert_eq!(fixture.resolve(&source).await, release);
    assert_eq!(fixture.origin.lock().offsets, [0, 0]);
    fixture.origin.lock().archives.insert(source.clone(), Bytes::from_static(b"half"));
    let error = fixture.resolve_error(&source).await;
    assert!(error.starts_with("it has 4 bytes, expected "), "{error}");
    fixture.origin.lock().archives.clear();
    assert_eq!(
        fixture.resolve_error(&source).await,
        "it answered 404",
        "other hosts could not fetch a deleted archive"
    );
}

#[tokio::test]
async fn interrupted_download_resumes() {
    for (no_ranges, no_length) in [(false, false), (true, false), (false, true)] {
        let fixture = TestStore::new();
        let source = fixture.origin.put(packed(&fixture.release()));
        fixture.origin.lock().no_ranges = no_ranges;
        fixture.origin.lock().no_length = no_length;
        fixture.origin.lock().cuts = [2500, 3000].into();
        let release = fixture.resolve(&source).await;
        let second = if no_ranges { 3000 } else { 5500 };
        assert_eq!(fixture.origin.lock().offsets, [0, 2500, second], "{no_ranges} {no_length}");
        fixture
            .store
            .stage(&release, &Progress::ignored())
            .await
            .expect("release should be staged");
    }
}

#[tokio::test]
async fn replacement_during_download_is_rejected() {
    let fixture = TestStore::new();
    let source = fixture.origin.put(packed(&fixture.release()));
    fixture.origin.lock().replacement = Some(packed(&fixture.release()).into());
    fixture.origin.lock().cuts = [2500].into();
    let error = fixture.resolve_error(&source).await;
    assert!(error.contains("replaced during the download"), "{error}");
    assert_eq!(fixture.temp_dirs(), [""; 0]);
}

#[tokio::test]
async fn prepare_reports_progress_and_keeps_downloading() {
    let fixture = TestStore::new();
    let source = fixture.origin.put(packed(&fixture.release()));
    assert_eq!(
        fixture.store.prepare("/srv/release", Duration::ZERO).await.unwrap(),
        None,
        "there is nothing to fetch"
    );
    fixture.origin.lock().is_stalled = true;
    assert_eq!(
        fixture.store.prepare(&source, Duration::ZERO).await.unwrap(),
        Some(StageProgress::default())
    );
    fixture.origin.lock().is_stalled = false;
    while fixture.store.prepare(&source, Duration::from_millis(20)).await.unwrap().is_some() {}
    fixture.resolve(&source).await;
    assert_eq!(fixture.origin.lock().offsets, [0], "the download continued in the background");
}

#[tokio::test]
async fn full_disk_is_detected_before_unpacking() {
    let fixture = TestStore::with_limits(Limits { reserve_bytes: u64::MAX, ..Limits::default() });
    let source = fixture.origin.put(packed(&fixture.release()));
    let Err(ResolveSourceError::Fault(fault)) = fixture.store.resolve(&source).await else {
        panic!("expected a full disk")
    };
    assert_eq!(fault.kind, FaultKind::Transient);
    assert!(Chain(&fault).to_string().contains("of free space, "), "{}", Chain(&fault));
    assert_eq!(fixture.temp_dirs(), [""; 0]);
    assert!(Disk::of(&fixture.releases()).unwrap().free > 0);
}
