//! Makes a whole tree durable.

use std::{
    fs::File,
    path::Path,
    sync::mpsc::{SyncSender, sync_channel},
    thread::JoinHandle,
};

use crate::error::StoreError;

/// Flushes the file system that contains `folder`.
pub(crate) fn flush(folder: &File) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::syncfs(folder)?);
    // On other operating systems only the CLI runs, which never gets here.
    #[cfg(not(target_os = "linux"))]
    folder.sync_all()
}

/// Flushes in the background while a tree is written, so that the final flush is short. It syncs
/// the whole file system, because an fsync per file would take minutes for many small files.
pub(crate) struct Flusher {
    requests: SyncSender<()>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl Flusher {
    pub(crate) fn begin(root: &Path) -> Result<Self, StoreError> {
        let folder = File::open(root).map_err(StoreError::io("open", root))?;
        let (requests, receiver) = sync_channel(1);
        let thread = std::thread::Builder::new().name("flush".into()).spawn(
            move || -> std::io::Result<()> {
                for () in receiver {
                    flush(&folder)?;
                }
                flush(&folder)
            },
        );
        Ok(Self { requests, thread: thread.map_err(StoreError::io("flush", root))? })
    }

    /// Requests a flush, unless one is already queued.
    pub(crate) fn request_flush(&self) {
        let _ = self.requests.try_send(());
    }

    pub(crate) fn end(self) -> std::io::Result<()> {
        drop(self.requests);
        self.thread
            .join()
            .unwrap_or_else(|_| Err(std::io::Error::other("the worker thread exited unexpectedly")))
    }
}
