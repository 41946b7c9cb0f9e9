//! Reads an archive to its end, and goes on where it was cut off.
//!
//! Absent on purpose: tries of what has not begun. Whoever asks for an archive decides when to ask again.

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
use crate::trouble::Trouble;

/// Longest silence of a server before it is asked for the rest anew.
const SILENCE: Duration = Duration::from_secs(20);
/// A download that has got nothing for so long is given up.
const PATIENCE: Duration = Duration::from_secs(60);
/// Time between two tries to go on.
const PAUSE: Duration = Duration::from_millis(200);
/// So little is read for its digest alone, once it cannot be unpacked: another digest says more.
const FEW_BYTES: u64 = 8 << 20;

/// An archive that is being read.
pub(super) struct Download<'a> {
    origin: &'a dyn Origin,
    archive: &'a Archive,
    head: Head,
    body: Box<dyn Body>,
    read: u64,
    /// So many of the bytes that come next have been read: the server cannot begin further on.
    known: u64,
    /// When something new came last.
    came: Instant,
    /// Whether a later response had another tag: it came from another mirror, or the archive was replaced.
    is_retagged: bool,
    /// Whether the digest matched.
    is_verified: bool,
}

impl<'a> Download<'a> {
    pub(super) async fn begin(origin: &'a dyn Origin, archive: &'a Archive) -> Result<Self, Trouble> {
        let opened = origin.open(&archive.address, None).await?;
        Ok(Self {
            origin,
            archive,
            head: opened.head,
            body: opened.body,
            read: 0,
            known: 0,
            came: Instant::now(),
            is_retagged: false,
            is_verified: false,
        })
    }

    /// Bytes of the whole, if that is known.
    pub(super) fn length(&self) -> Option<u64> {
        self.head.length
    }

    /// Bytes that have come.
    pub(super) fn read(&self) -> u64 {
        self.read
    }

    /// Hands all of it on, and checks its digest. `hears` is told how many bytes have come.
    pub(super) async fn feed(&mut self, into: Sender<Bytes>, hears: impl Fn(u64)) -> Result<(), Trouble> {
        let mut hash = Sha256::new();
        let mut is_wanted = true;
        while let Some(bytes) = self.next().await? {
            hash.update(&bytes);
            hears(self.read);
            is_wanted = is_wanted && into.send(bytes).await.is_ok();
            let left = self.length().map_or(u64::MAX, |length| length.saturating_sub(self.read));
            if !is_wanted && FEW_BYTES < left {
                return Ok(());
            }
        }
        let found: super::Digest = hash.finalize().into();
        self.is_verified = found == self.archive.sha256;
        if self.is_verified {
            return Ok(());
        }
        Err(Trouble::Unfit(format!(
            "its SHA-256 is {}, expected {}: the upload is incomplete, or it is a different archive",
            hex(&found),
            hex(&self.archive.sha256)
        )))
    }

    /// Adds to a complaint about the content what the server did to it.
    pub(super) fn explain(&self, trouble: Trouble) -> Trouble {
        match (trouble, &self.head.encoding) {
            (trouble, _) if self.is_verified => trouble,
            (Trouble::Unfit(_), _) if self.is_retagged => Trouble::Unfit(REPLACED.to_owned()),
            (Trouble::Unfit(problem), Some(encoding)) => Trouble::Unfit(format!(
                "{problem}. The server sent it with Content-Encoding {encoding:?}: if the server compresses it, turn that off for this file"
            )),
            (trouble, _) => trouble,
        }
    }

    /// The next bytes, from another connection if this one was cut; nothing after the last.
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        loop {
            match self.arrives().await {
                Ok(Some(mut bytes)) => {
                    let known =
                        bytes.split_to(bytes.len().min(usize::try_from(self.known).unwrap_or(usize::MAX)));
                    self.known -= known.len() as u64;
                    if !bytes.is_empty() {
                        self.read += bytes.len() as u64;
                        self.came = Instant::now();
                        return Ok(Some(bytes));
                    }
                }
                Ok(None) => return Ok(None),
                Err(cut) => self.go_on(cut).await?,
            }
        }
    }

    async fn arrives(&mut self) -> Result<Option<Bytes>, Fault> {
        let bytes = timeout(SILENCE, self.body.next()).await;
        let late =
            |_| self.fault(FaultKind::Transient, format!("no data received for {} s", SILENCE.as_secs()));
        let bytes = bytes.map_err(late)??;
        match self.head.length {
            Some(length) if bytes.is_none() && self.read < length => {
                let words = format!("the download ended after {} of {length} bytes", self.read);
                Err(self.fault(FaultKind::Transient, words))
            }
            _ => Ok(bytes),
        }
    }

    /// Opens the rest. Where that does not come to anything for too long, the last fault is the answer.
    async fn go_on(&mut self, mut fault: Fault) -> Result<(), Fault> {
        let resume = Resume { from: self.read, tag: self.head.tag.clone() };
        while 0 < self.read && fault.kind != FaultKind::Permanent && self.came.elapsed() < PATIENCE {
            tracing::debug!(archive = %self.archive.address, bytes = self.read, "resuming an interrupted download: {}", Chain(&fault));
            sleep(PAUSE).await;
            match self.origin.open(&self.archive.address, Some(&resume)).await {
                Ok(opened) => {
                    let continues = opened.head.continues(&self.head, self.read);
                    continues.map_err(|words| self.fault(FaultKind::Permanent, words.to_owned()))?;
                    self.is_retagged |= opened.head.tag.is_some() && opened.head.tag != self.head.tag;
                    (self.body, self.known) = (opened.body, self.read - opened.head.from);
                    return Ok(());
                }
                Err(later) => fault = later,
            }
        }
        Err(fault)
    }

    fn fault(&self, kind: FaultKind, words: String) -> Fault {
        Fault::new(kind, format!("read {}", self.archive.address), words)
    }
}
