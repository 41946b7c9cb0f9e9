//! The state directory: the agent's identity and persistent state.
//!
//! It is bound to one host, so that a cloned image starts as a new host and never as a duplicate.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use model::{ClusterId, HostId, ServiceName};
use rustix::{
    fs::{FlockOperation, Mode, flock},
    process::umask,
};
use serde::{Deserialize, Serialize};
use supervisor::keeper::NOTIFY_FOLDER;
use uuid::Uuid;

use host::state_file::{self, FileError};

/// The format that this build writes, and the newest that it reads.
const FORMAT: u32 = 1;

/// Why a state directory cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateError {
    #[error("state directory {path} is not writable; create it for the user that runs the agent")]
    NotWritable { path: PathBuf, source: io::Error },
    #[error("state directory {path} is in use by another agent; stop that one first")]
    InUse { path: PathBuf },
    #[error(
        "state directory {path} belongs to host {owner}, but this is {configured}; give each host its own directory, or move this one aside to start as a new host"
    )]
    AnotherHost { path: PathBuf, owner: String, configured: HostId },
    #[error(
        "state directory {path} has format {found}, but this build supports only formats up to {FORMAT}; run the newer build again"
    )]
    Newer { path: PathBuf, found: u32 },
    /// A file in the directory is damaged or unreadable.
    #[error("open state directory {path}")]
    File { path: PathBuf, source: FileError },
}

#[derive(Debug, Serialize, Deserialize)]
struct Identity {
    format: u32,
    host: String,
    #[serde(default)]
    state: Uuid,
    /// The clusters in which this identity has had a Raft node. The node may have voted or
    /// accepted entries there, so it must not start with an empty log.
    #[serde(default)]
    raft: BTreeSet<ClusterId>,
}

/// An open state directory, locked until this is dropped.
#[derive(Debug)]
pub(crate) struct StateDir {
    path: PathBuf,
    uuid: Uuid,
    former_uuids: BTreeSet<Uuid>,
    identity: Mutex<Identity>,
    _lock: Lock,
}

/// A file lock that is released explicitly on drop. Closing the file is not enough while a newly
/// forked child still has a copy of the descriptor.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

/// Adds `uuid` to the list of this directory's ids, and returns the others. The list has its own
/// file, because a reset may be due to a damaged `identity.json`.
fn record_uuid(dir: &Path, uuid: Uuid) -> BTreeSet<Uuid> {
    let file = dir.join("ids.json");
    let mut all: BTreeSet<Uuid> = state_file::read(&file).ok().flatten().unwrap_or_default();
    if all.insert(uuid) {
        // The agent must start on a full disk too. Its next start tries again.
        let _ = state_file::write(&file, &all);
    }
    all.remove(&uuid);
    all
}

impl StateDir {
    /// Opens the directory of `host`, creating it if needed. Also tightens the process's umask, so
    /// that no new file is writable by group or others.
    pub(crate) fn open(path: &Path, host: &HostId) -> Result<Self, StateError> {
        let not_writable = |source| StateError::NotWritable { path: path.to_owned(), source };
        let others_write = Mode::WGRP | Mode::WOTH;
        umask(umask(others_write) | others_write);
        // A service that runs as another user must reach its release and its readiness socket, and
        // nothing else.
        create_dir(path, 0o711).map_err(not_writable)?;
        for (subdir, mode) in [
            ("releases", 0o755),
            (NOTIFY_FOLDER, 0o711),
            ("services", 0o700),
            ("raft", 0o700),
            ("tls", 0o700),
        ] {
            let subdir = path.join(subdir);
            if !subdir.exists() {
                fs::create_dir(&subdir).map_err(not_writable)?;
                fs::set_permissions(&subdir, Permissions::from_mode(mode)).map_err(not_writable)?;
            }
        }
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(path.join("lock"));
        let lock = lock.map_err(not_writable)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| StateError::InUse { path: path.to_owned() })?;
        let lock = Lock(lock);
        let file_error = |source| StateError::File { path: path.to_owned(), source };
        let file = path.join("identity.json");
        let identity = match state_file::read::<Identity>(&file).map_err(file_error)? {
            Some(stored) if stored.format > FORMAT => {
                return Err(StateError::Newer { path: path.to_owned(), found: stored.format });
            }
            Some(stored) if stored.host != host.as_str() => {
                return Err(StateError::AnotherHost {
                    path: path.to_owned(),
                    owner: stored.host,
                    configured: host.clone(),
                });
            }
            Some(stored) => stored,
            None => {
                let host = host.as_str().to_owned();
                let state = Uuid::new_v4();
                let fresh = Identity { format: FORMAT, host, state, raft: BTreeSet::new() };
                state_file::write(&file, &fresh).map_err(file_error)?;
                fresh
            }
        };
        // Remove the temporary files of interrupted writes. Other folders are skipped, because they
        // hold users' files.
        for (folder, depth) in [("", 0), ("tls", 0), ("nix", 1), ("system", 0), ("services", 4)] {
            atomicfile::remove_leftovers(&path.join(folder), depth);
        }
        let state = identity.state;
        Ok(Self {
            path: path.to_owned(),
            uuid: state,
            former_uuids: record_uuid(path, state),
            identity: Mutex::new(identity),
            _lock: lock,
        })
    }

    /// A random id, generated with the directory. Two directories with the same host name count as
    /// two hosts.
    pub(crate) fn uuid(&self) -> Uuid {
        self.uuid
    }

    /// The ids that this directory had before `reset-cluster`, which keeps the services' data.
    pub(crate) fn former_uuids(&self) -> &BTreeSet<Uuid> {
        &self.former_uuids
    }

    /// The Unix socket through which root calls this agent.
    pub(crate) fn socket(&self) -> PathBuf {
        socket_in(&self.path)
    }

    /// The directory with this host's key and the known keys of others.
    pub(crate) fn tls(&self) -> PathBuf {
        self.path.join("tls")
    }

    /// The cluster formation record.
    pub(crate) fn forming(&self) -> PathBuf {
        self.path.join("forming.json")
    }

    /// The saved checkpoints of this host's services.
    pub(crate) fn checkpoints(&self) -> PathBuf {
        self.path.join("checkpoints.json")
    }

    /// The last known members.
    pub(crate) fn peers(&self) -> PathBuf {
        self.path.join("peers.json")
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether this identity has ever opened a Raft node of this cluster, even if its file has
    /// since been lost.
    pub(crate) fn had_raft(&self, cluster: &ClusterId) -> bool {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner).raft.contains(cluster)
    }

    /// Like [`Self::had_raft`], for any cluster.
    pub(crate) fn had_any_raft(&self) -> bool {
        !self.identity.lock().unwrap_or_else(PoisonError::into_inner).raft.is_empty()
    }

    /// Records that this identity has opened a Raft node of this cluster.
    pub(crate) fn record_raft(&self, cluster: &ClusterId) -> Result<(), FileError> {
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        if identity.raft.insert(cluster.clone()) {
            state_file::write(&self.path.join("identity.json"), &*identity)?;
        }
        Ok(())
    }

    /// The Raft directory of a cluster: `raft` for this host's first cluster, or `raft/CLUSTER` if
    /// the host has `switched` to a recovered one.
    pub(crate) fn raft(&self, cluster: &ClusterId, switched: bool) -> PathBuf {
        raft_in(&self.path, cluster, switched)
    }

    /// Creates the Raft directory of a rebuilt cluster.
    pub(crate) fn create_raft_dir(&self, cluster: &ClusterId) -> Result<PathBuf, StateError> {
        let path = self.raft(cluster, true);
        let created = create_dir(&path, 0o700);
        // The record that refers to this directory is durable, so the directory must be too.
        let created = created.and_then(|()| atomicfile::sync_parent(&path));
        created.map_err(|source| StateError::NotWritable { path: path.clone(), source })?;
        Ok(path)
    }

    /// The directory of the release store.
    pub(crate) fn releases(&self) -> PathBuf {
        self.path.join("releases")
    }

    /// The directory with the records of releases that are Nix store paths.
    pub(crate) fn nix(&self) -> PathBuf {
        self.path.join("nix")
    }

    /// The path of a service's directory, which may not exist.
    pub(crate) fn service_path(&self, service: &ServiceName) -> PathBuf {
        host::ledger::service_dir(&self.path, service)
    }

    /// The directory of a service's keeper and ledger, created if needed.
    pub(crate) fn service(&self, service: &ServiceName) -> Result<PathBuf, StateError> {
        let path = self.service_path(service);
        let created = create_dir(&path, 0o700);
        created.map_err(|source| StateError::NotWritable { path: path.clone(), source })?;
        Ok(path)
    }
}

/// Like [`StateDir::raft`], for a directory that is not open.
pub(crate) fn raft_in(state_dir: &Path, cluster: &ClusterId, switched: bool) -> PathBuf {
    let first = state_dir.join("raft");
    if switched { first.join(cluster.as_str()) } else { first }
}

/// The Raft node that a state directory belongs to, if an agent has used it.
pub(crate) fn node_in(state_dir: &Path) -> Result<Option<raft::NodeId>, FileError> {
    let identity = state_file::read::<Identity>(&state_dir.join("identity.json"))?;
    Ok(identity
        .and_then(|it| crate::node_id(&it.host.parse().ok()?, &it.state.simple().to_string()).ok()))
}

/// Creates a directory and its parents with exactly this mode, regardless of the umask. Existing
/// directories are not changed.
fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        create_dir(parent, mode)?;
    }
    match fs::DirBuilder::new().mode(mode).create(path) {
        Ok(()) => fs::set_permissions(path, Permissions::from_mode(mode)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

/// The agent's Unix socket in this state directory.
pub(crate) fn socket_in(state_dir: &Path) -> PathBuf {
    state_dir.join("agent.sock")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str) -> HostId {
        name.parse().unwrap()
    }

    #[test]
    fn state_dir_keeps_identity_and_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let first = StateDir::open(dir.path(), &host("h1")).unwrap();
        let state = first.uuid();
        assert!(matches!(StateDir::open(dir.path(), &host("h1")), Err(StateError::InUse { .. })));
        drop(first);
        assert!(matches!(
            StateDir::open(dir.path(), &host("h2")),
            Err(StateError::AnotherHost { .. })
        ));
        assert_eq!(StateDir::open(dir.path(), &host("h1")).unwrap().uuid(), state);
    }

    #[test]
    fn a_directory_remembers_that_it_had_a_raft_node() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path(), &host("h1")).unwrap();
        let [blue, green]: [ClusterId; 2] = ["blue", "green"].map(|name| name.parse().unwrap());
        assert!(!state.had_raft(&blue));
        state.record_raft(&blue).unwrap();
        assert!(state.had_raft(&blue));
        let id = state.uuid();
        drop(state);
        let again = StateDir::open(dir.path(), &host("h1")).unwrap();
        assert!(again.had_raft(&blue) && !again.had_raft(&green) && again.uuid() == id);
    }

    #[test]
    fn other_users_can_read_only_releases() {
        let dir = tempfile::tempdir().unwrap();
        let parent = dir.path().join("above");
        let path = parent.join("state");
        let state = StateDir::open(&path, &host("h1")).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&parent), mode(&path), mode(&state.releases())), (0o711, 0o711, 0o755));
        assert_eq!(mode(&path.join(NOTIFY_FOLDER)), 0o711);
        assert_eq!(mode(&path.join("identity.json")) & 0o022, 0);
        let service = state.service(&"web".parse().unwrap()).unwrap();
        let first = "c1-x".parse().unwrap();
        let rebuilt = "r2-x".parse().unwrap();
        let created = state.create_raft_dir(&rebuilt).unwrap();
        assert_eq!(
            (state.raft(&first, false), state.raft(&rebuilt, true)),
            (path.join("raft"), created.clone())
        );
        for private in [&state.raft(&first, false), &created, &path.join("services"), &service] {
            assert_eq!(mode(private), 0o700, "{}", private.display());
        }
    }

    #[test]
    fn modes_do_not_depend_on_the_umask() {
        for umask in ["077", "000"] {
            // All threads share one umask, so another process runs the test above.
            let mut command = std::process::Command::new("sh");
            command.args(["-c", &format!("umask {umask}; exec \"$0\" \"$@\"")]);
            command
                .arg(std::env::current_exe().unwrap())
                .args(["--exact", "state_dir::tests::other_users_can_read_only_releases"]);
            let output = command.output().unwrap();
            let stdout = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success() && stdout.contains("1 passed"), "{umask}: {stdout}");
        }
    }

    #[test]
    fn a_rebuilt_cluster_never_uses_the_old_raft_directory() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path(), &host("h1")).unwrap();
        let rebuilt = "r2-x".parse().unwrap();
        let created = state.create_raft_dir(&rebuilt).unwrap();
        fs::remove_dir(&created).unwrap();
        // The loss is reported, and the old cluster's log is not opened instead.
        assert_eq!(state.raft(&rebuilt, true), created);
    }

    #[test]
    fn a_newer_format_and_a_torn_identity_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(StateDir::open(dir.path(), &host("h1")).unwrap());
        let file = dir.path().join("identity.json");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace("\"format\": 1", "\"format\": 2")).unwrap();
        assert!(matches!(
            StateDir::open(dir.path(), &host("h1")),
            Err(StateError::Newer { found: 2, .. })
        ));
        fs::write(&file, &text[..10]).unwrap();
        assert!(matches!(StateDir::open(dir.path(), &host("h1")), Err(StateError::File { .. })));
    }

    #[test]
    fn the_error_names_a_directory_that_cannot_be_created() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        let error = StateDir::open(&file.join("below"), &host("h1")).unwrap_err();
        assert!(
            matches!(&error, StateError::NotWritable { path, .. } if path.ends_with("file/below")),
            "{error}"
        );
    }
}
