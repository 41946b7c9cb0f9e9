//! Creates, opens and validates the store's file.

use std::{
    cell::Cell,
    fs::{self, File},
    io,
    panic::{self, AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Once,
};

use model::ClusterId;
use redb::{Database, DatabaseError, ReadableDatabase as _, StorageError};

use super::{
    FILE_NAME, FORMAT, KEY_CLUSTER, KEY_FORMAT, KEY_NODE, LOG, META, PLAIN_FORMAT, SNAPSHOT, Store,
    check, file::StoreFile,
};
use crate::{Machine, NodeId};

/// The size of the page cache. Only the end of the log is read often.
const CACHE_LIMIT_BYTES: usize = 1 << 20;

/// An error from opening a node. The file is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory or the file cannot be created, read or written.
    #[error("open {} for reading and writing: make it writable for this user, on a disk with free space", path.display())]
    Unusable { path: PathBuf, source: io::Error },
    /// Another process has the file open.
    #[error("open {}: another process has it open; stop that one first", path.display())]
    Locked { path: PathBuf },
    /// The file was written by a later release.
    #[error("open {}: it has format {found}, this release supports up to {supported}; run the release that wrote it, or a newer one", path.display())]
    NewerFormat { path: PathBuf, found: u32, supported: u32 },
    /// The file belongs to another node: a cloned disk, or a directory that was moved.
    #[error("open {}: it belongs to node {found}, this is node {expected}; give each node a directory of its own", path.display())]
    OtherNode { path: PathBuf, found: NodeId, expected: NodeId },
    /// The file belongs to another cluster.
    #[error("open {}: it belongs to cluster {found}, this is cluster {expected}; use that cluster's id, or an empty directory and a new node id", path.display())]
    OtherCluster { path: PathBuf, found: ClusterId, expected: ClusterId },
    /// The file is truncated, corrupt, or not a Raft store.
    #[error("open {}: it is damaged ({problem}); this node cannot be recovered, and its host rejoins under a new node id", path.display())]
    Damaged { path: PathBuf, problem: String },
    /// The node's file has disappeared.
    #[error("open {}: it is missing; this node cannot be recovered, and its host rejoins under a new node id", path.display())]
    Gone { path: PathBuf },
    /// The file is intact, but contains a value that this release cannot decode.
    #[error("open {}: {what} cannot be read by this release; run the release that wrote it, or a newer one", path.display())]
    Unreadable {
        path: PathBuf,
        /// The value that cannot be decoded.
        what: String,
        source: io::Error,
    },
    /// The file is intact, but its state requires a newer release.
    #[error("open {}: {why}", path.display())]
    NewerState { path: PathBuf, why: String },
    /// The timers contradict each other.
    #[error("start node {node}: its timers contradict each other ({problem})")]
    Timers { node: NodeId, problem: String },
    /// The file was opened, but openraft failed to start.
    #[error("start node {node} from {}: {problem}", path.display())]
    Start { node: NodeId, path: PathBuf, problem: String },
}

impl Store {
    /// Fails if `dir` has no store file.
    pub(crate) fn check_exists(dir: &Path) -> Result<(), OpenError> {
        let path = dir.join(FILE_NAME);
        match path.try_exists() {
            Ok(true) => Ok(()),
            Ok(false) => Err(OpenError::Gone { path }),
            Err(source) => Err(OpenError::Unusable { path, source }),
        }
    }

    /// Opens or creates the file in `dir`, and validates it.
    pub(crate) fn open<M: Machine>(
        dir: &Path,
        node: &NodeId,
        cluster: &ClusterId,
    ) -> Result<Self, OpenError> {
        let path = dir.join(FILE_NAME);
        let unusable = |path: &Path| {
            let path = path.to_owned();
            |source| OpenError::Unusable { path, source }
        };
        fs::create_dir_all(dir).map_err(unusable(dir))?;
        if !path.try_exists().map_err(unusable(&path))? {
            create(dir, &path, node, cluster)?;
        }

        Self::load::<M>(
            &path,
            || builder().create_with_backend(StoreFile::open(&path)?),
            node,
            cluster,
        )
    }

    /// Opens the database with `open_database`, and validates it.
    pub(super) fn load<M: Machine>(
        path: &Path,
        open_database: impl FnOnce() -> Result<Database, DatabaseError>,
        node: &NodeId,
        cluster: &ClusterId,
    ) -> Result<Self, OpenError> {
        let mut database = guarded(path, open_database)?;
        let identity = guarded(path, || identity(&database))?;
        identity.check(path, node, cluster)?;
        let damaged = |problem: &str| OpenError::Damaged {
            path: path.to_owned(),
            problem: problem.to_owned(),
        };
        // redb verifies checksums only after a crash. Verify them after a clean shutdown too.
        if !guarded(path, || database.check_integrity())? {
            return Err(damaged("its checksums do not match"));
        }

        let store = Self::new(path.to_owned(), database)
            .map_err(|source| OpenError::Unusable { path: path.to_owned(), source })?;
        catch_silently(|| check::check::<M>(&store))
            .unwrap_or_else(|| Err(damaged("reading it failed")))?;
        Ok(store)
    }
}

/// Limits redb's cache, which defaults to 1 GiB.
pub(super) fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_LIMIT_BYTES);
    builder
}

/// Creates the file under a temporary name and renames it, so that a crash cannot leave a partial
/// file.
fn create(dir: &Path, path: &Path, node: &NodeId, cluster: &ClusterId) -> Result<(), OpenError> {
    let draft = dir.join(format!("{FILE_NAME}.new"));
    let steps = || -> io::Result<()> {
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let database = builder().create(&draft).map_err(io::Error::other)?;
        initialize(&database, node, cluster)?;
        drop(database);
        fs::rename(&draft, path)?;
        File::open(dir)?.sync_all()
    };
    steps().map_err(|source| OpenError::Unusable { path: path.to_owned(), source })
}

/// Creates the tables, and writes the format version, node id and cluster id.
pub(super) fn initialize(
    database: &Database,
    node: &NodeId,
    cluster: &ClusterId,
) -> io::Result<()> {
    let node = serde_json::to_vec(node)?;
    let cluster = serde_json::to_vec(cluster)?;
    let format = serde_json::to_vec(&PLAIN_FORMAT)?;
    let steps = || -> Result<(), redb::Error> {
        let transaction = database.begin_write()?;
        {
            let mut meta = transaction.open_table(META)?;
            meta.insert(KEY_FORMAT, format.as_slice())?;
            meta.insert(KEY_NODE, node.as_slice())?;
            meta.insert(KEY_CLUSTER, cluster.as_slice())?;
            transaction.open_table(LOG)?;
            transaction.open_table(SNAPSHOT)?;
        }
        transaction.commit()?;
        Ok(())
    };
    steps().map_err(io::Error::other)
}

/// The raw identity fields of a file. Missing fields are `None`.
struct Identity {
    format: Option<Vec<u8>>,
    node: Option<Vec<u8>>,
    cluster: Option<Vec<u8>>,
}

fn identity(database: &Database) -> Result<Identity, DatabaseError> {
    let read = || -> Result<Identity, redb::Error> {
        let table = database.begin_read()?.open_table(META)?;
        let get = |key| Ok::<_, redb::Error>(table.get(key)?.map(|value| value.value().to_vec()));
        Ok(Identity { format: get(KEY_FORMAT)?, node: get(KEY_NODE)?, cluster: get(KEY_CLUSTER)? })
    };
    read().map_err(|error| match error {
        redb::Error::Io(error) => StorageError::Io(error).into(),
        other => StorageError::Corrupted(other.to_string()).into(),
    })
}

impl Identity {
    fn check(self, path: &Path, node: &NodeId, cluster: &ClusterId) -> Result<(), OpenError> {
        let path = path.to_owned();
        let found: u32 = field(&path, KEY_FORMAT, self.format)?;
        if found > FORMAT {
            return Err(OpenError::NewerFormat { path, found, supported: FORMAT });
        }
        let found: NodeId = field(&path, KEY_NODE, self.node)?;
        if found != *node {
            return Err(OpenError::OtherNode { path, found, expected: node.clone() });
        }
        let found: ClusterId = field(&path, KEY_CLUSTER, self.cluster)?;
        if found != *cluster {
            return Err(OpenError::OtherCluster { path, found, expected: cluster.clone() });
        }
        Ok(())
    }
}

fn field<T: serde::de::DeserializeOwned>(
    path: &Path,
    key: &str,
    bytes: Option<Vec<u8>>,
) -> Result<T, OpenError> {
    let damaged = |problem| OpenError::Damaged { path: path.to_owned(), problem };
    let bytes = bytes.ok_or_else(|| damaged(format!("its {key} is missing")))?;
    serde_json::from_slice(&bytes)
        .map_err(|error| damaged(format!("its {key} is not readable: {error}")))
}

/// Runs a redb operation, and converts its error. redb can panic on a corrupt file; catching the
/// panic is safe, because the handle is not used afterwards.
fn guarded<T>(
    path: &Path,
    step: impl FnOnce() -> Result<T, DatabaseError>,
) -> Result<T, OpenError> {
    let path = path.to_owned();
    let Some(result) = catch_silently(step) else {
        return Err(OpenError::Damaged { path, problem: "its structure is invalid".to_owned() });
    };
    result.map_err(|error| match error {
        DatabaseError::DatabaseAlreadyOpen => OpenError::Locked { path },
        DatabaseError::Storage(StorageError::Io(source)) => match source.kind() {
            io::ErrorKind::InvalidData
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::InvalidInput => {
                OpenError::Damaged { path, problem: source.to_string() }
            }
            _ => OpenError::Unusable { path, source },
        },
        other => OpenError::Damaged { path, problem: other.to_string() },
    })
}

thread_local! {
    /// Set while this thread runs an operation whose panic is reported as an error.
    static PANIC_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `step`, and returns `None` if it panics. Suppresses the panic message, because the caller
/// reports an error.
fn catch_silently<T>(step: impl FnOnce() -> T) -> Option<T> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panicked| {
            if !PANIC_EXPECTED.get() {
                previous_hook(panicked);
            }
        }));
    });
    PANIC_EXPECTED.set(true);
    let result = catch_unwind(AssertUnwindSafe(step));
    PANIC_EXPECTED.set(false);
    result.ok()
}
