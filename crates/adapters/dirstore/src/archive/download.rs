//! Downloads an archive, resuming after interruptions.
//!
//! Out of scope: retrying a download that has received no data. The caller decides on that.

use std::time::Duration;

use ports::{
    Fault, FaultKind, Origin,
    fault::Chain,
    origin::{Body, Bytes, Head, REPLACED, Resume},
};
use sha2::{Digest as _, Sha256};
use tokio::{
    sync::mpsc::Sender,
    time::{Instant, sleep, timeout},
};

use super::{Archive, hex};
use crate::error::StoreError;

/// A connection that delivers no data for this long is reopened.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// A download that makes no progress for this long fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// If unpacking fails with at most this much left, the download finishes anyway: a digest mismatch
/// is a clearer error.
const MAX_DRAIN_BYTES: u64 = 8 << 20;

pub(super) struct Download<'a> {
    origin: &'a dyn Origin,
    archive: &'a Archive,
    head: Head,
    body: Box<dyn Body>,
    bytes_read: u64,
    /// Bytes to discard because the server resumed before the requested offset.
    skip: u64,
    /// When new data last arrived.
    last_progress: Instant,
    /// Whether the ETag changed on resume, because of another mirror or a replaced archive.
    etag_changed: bool,
    /// Whether the digest matched.
    is_verified: bool,
}

impl<'a> Download<'a> {
    pub(super) async fn begin(
        origin: &'a dyn Origin,
        archive: &'a Archive,
    ) -> Result<Self, StoreError> {
        let opened = origin.open(&archive.address, None).await?;
        Ok(Self {
            origin,
            archive,
            head: opened.head,
            body: opened.body,
            bytes_read: 0,
            skip: 0,
            last_progress: Instant::now(),
            etag_changed: false,
            is_verified: false,
        })
    }

    /// The total size, if known.
    pub(super) fn length(&self) -> Option<u64> {
        self.head.length
    }

    /// The number of bytes received.
    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Streams the archive to `into` and verifies its digest. `on_progress` receives the number of
    /// bytes so far.
    pub(super) async fn feed(
        &mut self,
        into: Sender<Bytes>,
        on_progress: impl Fn(u64),
    ) -> Result<(), StoreError> {
        let mut hash = Sha256::new();
        let mut has_receiver = true;
        while let Some(bytes) = self.next().await? {
            hash.update(&bytes);
            on_progress(self.bytes_read);
            has_receiver = has_receiver && into.send(bytes).await.is_ok();
            let remaining =
                self.length().map_or(u64::MAX, |length| length.saturating_sub(self.bytes_read));
            if !has_receiver && remaining > MAX_DRAIN_BYTES {
                return Ok(());
            }
        }
        let actual: super::Digest = hash.finalize().into();
        self.is_verified = actual == self.archive.sha256;
        if self.is_verified {
            return Ok(());
        }
        Err(StoreError::InvalidRelease(format!(
            "its SHA-256 is {}, expected {}: the upload is incomplete, or it is a different archive",
            hex(&actual),
            hex(&self.archive.sha256)
        )))
    }

    /// Attributes a content error to a changed ETag or a `Content-Encoding`, unless the digest
    /// matched.
    pub(super) fn explain(&self, error: StoreError) -> StoreError {
        match (error, &self.head.encoding) {
            (error, _) if self.is_verified => error,
            (StoreError::InvalidRelease(_), _) if self.etag_changed => {
                StoreError::InvalidRelease(REPLACED.to_owned())
            }
            (StoreError::InvalidRelease(problem), Some(encoding)) => {
                StoreError::InvalidRelease(format!(
                    "{problem}. The server sent it with Content-Encoding {encoding:?}: if the server compresses it, turn that off for this file"
                ))
            }
            (error, _) => error,
        }
    }

    /// Returns the next chunk, reconnecting if necessary. `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        loop {
            match self.next_chunk().await {
                Ok(Some(mut bytes)) => {
                    let skip = bytes.split_to(
                        bytes.len().min(usize::try_from(self.skip).unwrap_or(usize::MAX)),
                    );
                    self.skip -= skip.len() as u64;
                    if !bytes.is_empty() {
                        self.bytes_read += bytes.len() as u64;
                        self.last_progress = Instant::now();
                        return Ok(Some(bytes));
                    }
                }
                Ok(None) => return Ok(None),
                Err(fault) => self.reconnect(fault).await?,
            }
        }
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Fault> {
        let bytes = timeout(IDLE_TIMEOUT, self.body.next()).await;
        let timed_out = |_| {
            self.fault(
                FaultKind::Transient,
                format!("no data received for {} s", IDLE_TIMEOUT.as_secs()),
            )
        };
        let bytes = bytes.map_err(timed_out)??;
        match self.head.length {
            Some(length) if bytes.is_none() && self.bytes_read < length => {
                let message =
                    format!("the download ended after {} of {length} bytes", self.bytes_read);
                Err(self.fault(FaultKind::Transient, message))
            }
            _ => Ok(bytes),
        }
    }

    /// Reopens the download at the current offset. Returns the last fault if it is permanent, or
    /// after [`STALL_TIMEOUT`].
    async fn reconnect(&mut self, mut fault: Fault) -> Result<(), Fault> {
        let resume = Resume { from: self.bytes_read, tag: self.head.tag.clone() };
        while self.bytes_read > 0
            && fault.kind != FaultKind::Permanent
            && self.last_progress.elapsed() < STALL_TIMEOUT
        {
            tracing::debug!(archive = %self.archive.address, bytes = self.bytes_read, "resuming an interrupted download: {}", Chain(&fault));
            sleep(RETRY_INTERVAL).await;
            match self.origin.open(&self.archive.address, Some(&resume)).await {
                Ok(opened) => {
                    let continues = opened.head.continues(&self.head, self.bytes_read);
                    continues
                        .map_err(|message| self.fault(FaultKind::Permanent, message.to_owned()))?;
                    self.etag_changed |=
                        opened.head.tag.is_some() && opened.head.tag != self.head.tag;
                    (self.body, self.skip) = (opened.body, self.bytes_read - opened.head.from);
                    return Ok(());
                }
                Err(new_fault) => fault = new_fault,
            }
        }
        Err(fault)
    }

    fn fault(&self, kind: FaultKind, message: String) -> Fault {
        Fault::new(kind, format!("read {}", self.archive.address), message)
    }
}
