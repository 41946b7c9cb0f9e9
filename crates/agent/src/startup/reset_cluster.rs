//! `deployinatord reset-cluster`: sets a damaged log aside, so that the host starts as a new
//! member.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use host::{
    clock,
    state_file::{self, FileError},
};
use model::{advice::RemoveHost, fleet::Fleet, forming::Record};
use raft::{NodeId, OpenError};
use rustix::fs::{FlockOperation, flock};

use crate::{host_of, state_dir};

/// The files to move, in order. The Raft log is first and the identity last, so that the agent
/// refuses to start after an interrupted reset.
const CLUSTER_FILES: [&str; 4] = ["raft", "peers.json", "forming.json", "identity.json"];
/// How long to wait for the state directory's lock. An agent that systemd restarts in a loop holds
/// it briefly each time.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
pub(super) enum ResetError {
    #[error(
        "open the state directory {path}; check --state-dir, and run this as root or as the agent's user"
    )]
    Open { path: PathBuf, source: io::Error },
    #[error(
        "the agent is running, so its log is intact; nothing was changed. See `deployinator status`"
    )]
    Running,
    #[error(
        "this host's log is intact; nothing was changed. Start the agent, and see `deployinator status`"
    )]
    Intact,
    #[error("check this host's log; nothing was changed")]
    Check(#[source] Box<OpenError>),
    #[error(transparent)]
    Read(#[from] FileError),
    #[error("move the cluster's files to {path}")]
    Move { path: PathBuf, source: io::Error },
}

pub(super) fn run(state_dir: &Path) -> Result<(), ResetError> {
    let _lock = lock(state_dir)?;
    let node = match state_dir::node_in(state_dir) {
        Ok(None) if !state_dir.join("forming.json").exists() => {
            println!("this host is in no cluster; nothing was changed");
            return Ok(());
        }
        node => unless_damaged(node)?,
    };
    if let Some(node) = &node {
        check_damaged(state_dir, node)?;
    }
    let path = state_dir.join(format!("old-cluster-{}", clock::wall().0));
    set_aside(state_dir, &path)
        .map_err(|source| ResetError::Move { path: path.clone(), source })?;
    let host = node.and_then(|node| host_of(node.as_str())).map_or("HOST".to_owned(), String::from);

    // The reset has succeeded, even if the output is closed.
    let _ = writeln!(
        io::stdout(),
        "moved the cluster's files to {}; services, secrets and data are unchanged\n  \
         next: start the agent, unless systemd does; its new log needs free disk space\n  \
         next: follow `deployinator status`. It may ask for a recovery, or for a new grant of the \
         secrets\n  \
         next: if it shows a leader, but {host} stays unreachable, remove the old identity, and \
         leave this host as it is: `{}`",
        path.display(),
        RemoveHost(host.as_str())
    );
    Ok(())
}

fn lock(state_dir: &Path) -> Result<File, ResetError> {
    let file = File::open(state_dir.join("lock"));
    let file = file.map_err(|source| ResetError::Open { path: state_dir.to_owned(), source })?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if Instant::now() > deadline {
            return Err(ResetError::Running);
        }
        std::thread::sleep(LOCK_POLL_INTERVAL);
    }
    Ok(file)
}

/// Treats a damaged file as missing, so that the reset proceeds. The agent cannot use its log
/// without `identity.json` and `forming.json`, so damage to either needs a reset too.
fn unless_damaged<T>(read: Result<Option<T>, FileError>) -> Result<Option<T>, FileError> {
    if matches!(read, Err(FileError::Damaged { .. })) { Ok(None) } else { read }
}

fn check_damaged(state_dir: &Path, node: &NodeId) -> Result<(), ResetError> {
    let record: Record =
        unless_damaged(state_file::read(&state_dir.join("forming.json")))?.unwrap_or_default();
    let Some(cluster) = record.cluster() else { return Ok(()) };
    let dir = state_dir::raft_in(state_dir, cluster, !record.predecessors.is_empty());
    match raft::verify::<Fleet>(&dir, node, cluster) {
        Ok(()) => Err(ResetError::Intact),
        Err(OpenError::Damaged { .. } | OpenError::Gone { .. }) => Ok(()),
        Err(error) => Err(ResetError::Check(error.into())),
    }
}

fn set_aside(state_dir: &Path, to: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(to)?;
    for name in CLUSTER_FILES.into_iter().filter(|name| state_dir.join(name).exists()) {
        fs::rename(state_dir.join(name), to.join(name))?;
        atomicfile::sync_parent(to)?;
    }
    Ok(())
}
