//! Downloads a parcel from other hosts. The hosts form two distribution trees, one for the even
//! pieces and one for the odd ones. If a parent stalls or sends a wrong piece, the next ancestor in
//! that tree supplies the rest.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::v1::{Chunk, PiecesRequest, transfer_client::TransferClient};
use futures_util::{StreamExt as _, TryStreamExt as _};
use model::{HostId, StageProgress, distribution_tree::TREES};
use ports::store::Progress;
use tonic::{Status, transport::Channel};

use super::{
    parcel::{Digest, Manifest, Parcel},
    serve::{Chunks, Registry},
};
use crate::cluster::link::with_timeout;

/// The longest wait for any message from a peer, if another source is left.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest wait for a piece. Long enough for this host's parent in the tree to switch to
/// another source itself.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// A host that has a parcel or is receiving it.
#[ports::async_trait]
pub(super) trait PieceSource: Sync {
    async fn manifest(&self, request: PiecesRequest) -> Result<Chunk, Status>;
    async fn pieces(&self, request: PiecesRequest) -> Result<Chunks, Status>;
}

#[ports::async_trait]
impl PieceSource for TransferClient<Channel> {
    async fn manifest(&self, request: PiecesRequest) -> Result<Chunk, Status> {
        Ok(Self::manifest(&mut self.clone(), request).await?.into_inner())
    }

    async fn pieces(&self, request: PiecesRequest) -> Result<Chunks, Status> {
        Ok(Self::pieces(&mut self.clone(), request).await?.into_inner().boxed())
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error("{host}: {}", .status.message())]
    Peer { host: HostId, status: Box<Status> },
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error("no reachable host has this release: push it again")]
    NoSource,
}

impl DownloadError {
    pub(super) fn peer(host: &HostId) -> impl Fn(Status) -> Self {
        |status| Self::Peer { host: host.clone(), status: status.into() }
    }
}

/// Downloads to a file in `dir`. Other hosts can read the pieces through `registry` meanwhile.
pub(super) async fn download<S: PieceSource>(
    digest: Digest,
    [even, odd]: &[Vec<(HostId, S)>; TREES],
    dir: &Path,
    registry: &Registry,
    progress: &Progress,
) -> Result<Arc<Parcel>, DownloadError> {
    let parcel = Parcel::empty(dir, manifest(digest, even).await?)?;
    registry.add(&parcel);
    let download = Download { parcel, progress, bytes_done: AtomicU64::new(0) };
    tokio::try_join!(download.download_tree(0, even), download.download_tree(1, odd))?;
    Ok(download.parcel)
}

/// Pairs each source with its silence timeout. The last source gets a longer timeout, in case the
/// network is only slow.
fn with_timeouts<T>(sources: &[T]) -> Vec<(&T, Duration)> {
    let timeout = |number| if number == sources.len() { PIECE_TIMEOUT } else { SILENCE_TIMEOUT };
    sources.iter().zip((1..).map(timeout)).collect()
}

async fn manifest<S: PieceSource>(
    digest: Digest,
    sources: &[(HostId, S)],
) -> Result<Manifest, DownloadError> {
    let mut error = DownloadError::NoSource;
    for ((host, source), limit) in with_timeouts(sources) {
        let answer = with_timeout(
            limit,
            source.manifest(PiecesRequest { parcel: digest.into(), pieces: Vec::new() }),
        )
        .await;
        let wrong = || Status::data_loss("it sent a wrong manifest");
        match answer.and_then(|chunk| Manifest::decode(&chunk.data, &digest).ok_or_else(wrong)) {
            Ok(manifest) => return Ok(manifest),
            Err(status) => error = DownloadError::peer(host)(status),
        }
    }
    Err(error)
}

struct Download<'a> {
    parcel: Arc<Parcel>,
    progress: &'a Progress,
    bytes_done: AtomicU64,
}

impl Download<'_> {
    fn missing(&self, tree: usize) -> Vec<u32> {
        let present = self.parcel.present.borrow();
        (tree..present.len())
            .step_by(TREES)
            .filter(|piece| !present[*piece])
            .map(|piece| piece as u32)
            .collect()
    }

    async fn download_tree<S: PieceSource>(
        &self,
        tree: usize,
        sources: &[(HostId, S)],
    ) -> Result<(), DownloadError> {
        let mut last_error = DownloadError::NoSource;
        for ((host, source), silence_timeout) in with_timeouts(sources) {
            // Retry a source that made progress, because it may only have lost its connection.
            loop {
                let missing = self.missing(tree);
                match self.receive(host, source, &missing, silence_timeout).await {
                    Err(error @ DownloadError::Peer { .. }) => last_error = error,
                    result => return result,
                }
                tracing::info!(error = %last_error, "a transfer from another host was interrupted");
                if self.missing(tree).len() == missing.len() {
                    break;
                }
            }
        }
        Err(last_error)
    }

    async fn receive(
        &self,
        host: &HostId,
        source: &impl PieceSource,
        pieces: &[u32],
        silence_timeout: Duration,
    ) -> Result<(), DownloadError> {
        if pieces.is_empty() {
            return Ok(());
        }
        let peer_error = DownloadError::peer(host);
        let request = PiecesRequest { parcel: self.parcel.digest.into(), pieces: pieces.to_vec() };
        let mut chunks =
            with_timeout(silence_timeout, source.pieces(request)).await.map_err(&peer_error)?;
        for piece in pieces {
            let data = with_timeout(PIECE_TIMEOUT, next_piece(&mut chunks, silence_timeout))
                .await
                .map_err(&peer_error)?;
            let length = data.len() as u64;
            if !self.parcel.clone().write(*piece as usize, data).await? {
                return Err(peer_error(Status::data_loss(format!(
                    "piece {piece} has a wrong hash"
                ))));
            }
            let bytes_done = self.bytes_done.fetch_add(length, Ordering::Relaxed) + length;
            self.progress.report(StageProgress {
                bytes_done,
                bytes: self.parcel.manifest.bytes,
                ..Default::default()
            });
        }
        Ok(())
    }
}

async fn next_piece(chunks: &mut Chunks, silence_timeout: Duration) -> Result<Vec<u8>, Status> {
    loop {
        let chunk = with_timeout(silence_timeout, chunks.try_next()).await?;
        let Chunk { data } = chunk.ok_or_else(|| Status::aborted("the transfer ended early"))?;
        if !data.is_empty() {
            return Ok(data);
        }
    }
}

#[cfg(test)]
mod tests;
