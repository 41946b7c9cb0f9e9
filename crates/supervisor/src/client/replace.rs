//! Replaces a keeper that runs an outdated executable.
//!
//! Executables are compared by inode. An upgrade may keep the path, and a build could forget to
//! bump a version number.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use ports::supervisor::SupervisorError;
use tokio::{net::UnixStream, time::timeout};

use super::{KeeperClient, REQUEST_TIMEOUT, call};
use crate::protocol::{KeeperReply, KeeperRequest};

impl KeeperClient {
    /// Retires the keeper if it is idle and runs a different executable.
    pub(super) async fn replace_keeper(&self) {
        let Some(wanted) = &self.options.program else { return };
        let Ok(stream) = call::connect(&self.options.dir).await else { return };
        let pid = pid(&stream);
        let observed =
            call::exchange(stream, &KeeperRequest::Observe, self.options.log_limit_bytes);
        if let Ok(Ok((reported, _))) = timeout(REQUEST_TIMEOUT, observed).await
            && runs_other_executable(pid, &reported, wanted)
        {
            // A busy keeper refuses to retire. That is harmless: while its service runs, the start
            // request that follows is rejected too, or is a no-op.
            if self.retire().await.is_ok() {
                tracing::info!(old = %reported.display(), new = %wanted.display(), "replaced the supervisor");
            }
        }
    }

    /// Sends a start request. If the keeper does not support it and is idle, replaces the keeper
    /// and retries.
    pub(super) async fn send_start(
        &self,
        attempted: &str,
        request: &KeeperRequest,
    ) -> Result<KeeperReply, SupervisorError> {
        let reply = self.send(attempted, request, REQUEST_TIMEOUT).await?;
        if reply.is_unknown() && self.retire().await.is_ok() {
            tracing::info!("replaced a supervisor that does not support the request");
            return self.send(attempted, request, REQUEST_TIMEOUT).await;
        }
        Ok(reply)
    }
}

/// Whether the process runs an executable other than `wanted`. Returns false if `wanted` does not
/// exist.
pub(crate) fn runs_other_executable(pid: Option<i32>, reported: &Path, wanted: &Path) -> bool {
    let Ok(wanted_file) = identity(wanted) else { return false };
    // A running executable pins its inode, so a newer file cannot reuse the number.
    match pid.map(|pid| identity(Path::new(&format!("/proc/{pid}/exe")))) {
        Some(Ok(running)) => running != wanted_file,
        // Without access to `/proc/PID/exe`, fall back to the path that the process reported.
        Some(Err(_)) | None => reported != wanted,
    }
}

/// Device and inode.
fn identity(file: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(file).map(|metadata| (metadata.dev(), metadata.ino()))
}

/// The pid of the socket's peer.
fn pid(stream: &UnixStream) -> Option<i32> {
    stream.peer_cred().ok()?.pid()
}
