//! Sends pieces and whole releases to other hosts.

use std::{
    io::{self, Write},
    sync::{Arc, Weak},
    time::Duration,
};

use api::v1::{Chunk, PiecesRequest};
use futures_util::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use host::store::HostStore;
use model::{HostId, ReleaseId, ServiceName};
use ports::{ReleaseStore as _, fault::Chain, parcels::Extent};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{
    Distribution, LEADER_TIMEOUT,
    parcel::{Digest, Parcel},
};

/// How long a request waits for this host's own download to start: a child may learn of a release
/// before its parent does.
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two empty chunks, which tell a child that its parent is alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Limits concurrent exports, because each uses a full CPU core.
const MAX_EXPORTS: usize = 2;

pub(crate) type Chunks = BoxStream<'static, Result<Chunk, Status>>;

/// Weak references to the parcels that this host has or is receiving. Several may have the same
/// digest, such as an abandoned upload and a later download.
#[derive(Default)]
pub(crate) struct Registry(watch::Sender<Vec<Weak<Parcel>>>);

fn with_digest(parcels: &[Weak<Parcel>], digest: &[u8]) -> Vec<Arc<Parcel>> {
    parcels.iter().filter_map(Weak::upgrade).filter(|parcel| parcel.digest == digest).collect()
}

impl Registry {
    pub(super) fn add(&self, parcel: &Arc<Parcel>) {
        self.0.send_modify(|parcels| {
            parcels.retain(|parcel| parcel.strong_count() > 0);
            parcels.push(Arc::downgrade(parcel));
        });
    }

    async fn find(&self, digest: &[u8]) -> Result<Arc<Parcel>, Status> {
        let mut parcels = self.0.subscribe();
        let mut found = None;
        let appears = parcels.wait_for(|parcels| {
            found = with_digest(parcels, digest).pop();
            found.is_some()
        });
        drop(timeout(START_TIMEOUT, appears).await);
        found.ok_or_else(|| Status::not_found("it is not passing this release on"))
    }

    pub(crate) async fn manifest(&self, digest: &[u8]) -> Result<Chunk, Status> {
        Ok(Chunk { data: self.find(digest).await?.manifest.encode() })
    }

    pub(crate) async fn pieces(&self, request: PiecesRequest) -> Result<Chunks, Status> {
        let parcel = self.find(&request.parcel).await?;
        if request.pieces.iter().any(|piece| parcel.manifest.pieces() <= *piece as usize) {
            return Err(Status::invalid_argument("the parcel has no such piece"));
        }
        let digest = parcel.digest;
        let state = (self.0.subscribe(), request.pieces.into_iter().peekable());
        let chunks = stream::try_unfold(state, move |(parcels, mut wanted)| async move {
            let Some(piece) = wanted.peek().map(|piece| *piece as usize) else { return Ok(None) };
            let mut data = Vec::new();
            if let Ok(parcel) =
                timeout(KEEPALIVE_INTERVAL, first_with(&parcels, &digest, piece)).await
            {
                data = parcel
                    .ok_or_else(|| Status::aborted("its own download failed"))?
                    .read(piece)
                    .await?;
                wanted.next();
            }
            Ok(Some((Chunk { data }, (parcels, wanted))))
        });
        Ok(chunks.boxed())
    }
}

/// Waits until one of the parcels with this digest has the piece. `None` once this host has
/// abandoned them all.
async fn first_with(
    parcels: &watch::Receiver<Vec<Weak<Parcel>>>,
    digest: &Digest,
    piece: usize,
) -> Option<Arc<Parcel>> {
    let wait = |parcel: Arc<Parcel>| {
        let mut present = parcel.present.subscribe();
        let parcel = Arc::downgrade(&parcel);
        async move {
            present.wait_for(|present| present[piece]).await.ok()?;
            parcel.upgrade()
        }
    };
    let mut waits: FuturesUnordered<_> =
        with_digest(&parcels.borrow(), digest).into_iter().map(wait).collect();
    loop {
        if let Some(parcel) = waits.next().await? {
            return Some(parcel);
        }
    }
}

pub(super) struct ExportLimit(Arc<Semaphore>);

impl Default for ExportLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_EXPORTS)))
    }
}

impl Distribution {
    /// Packs a whole release while `receiver` reads it. Fails with `NOT_FOUND` if this host lacks
    /// the release.
    pub(crate) async fn export(
        &self,
        service: &ServiceName,
        release: ReleaseId,
        receiver: &HostId,
    ) -> Result<Chunks, Status> {
        let store = self.store_with(service, &release).await?;
        let info = self.describe(service, LEADER_TIMEOUT).await?;
        let is_pushed = info
            .pushed
            .keys()
            .any(|pushed| *pushed == release || store.is_member(pushed, &release));
        if !info.hosts.iter().any(|peer| peer.host == *receiver) || !is_pushed {
            let text =
                format!("{receiver} does not run {service}, or {release} is not a release of it");
            return Err(Status::permission_denied(text));
        }
        self.pack_whole(service, release).await
    }

    async fn store_with(
        &self,
        service: &ServiceName,
        release: &ReleaseId,
    ) -> Result<HostStore, Status> {
        let store = self.store(service)?.clone();
        let has_release = store.staged().await.is_ok_and(|staged| staged.contains(release));
        has_release
            .then_some(store)
            .ok_or_else(|| Status::not_found("it does not have the release"))
    }

    /// Like [`Self::export`], for a caller that is known to be entitled to the release.
    pub(crate) async fn pack_whole(
        &self,
        service: &ServiceName,
        release: ReleaseId,
    ) -> Result<Chunks, Status> {
        let store = self.store_with(service, &release).await?;
        let permit = self.exports.0.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| Status::resource_exhausted("it is busy sending to other hosts"))?;
        let (sender, chunks) = mpsc::channel(4);
        self.context.tasks.spawn("release export", async move {
            let writer = ChunkWriter(sender.clone());
            let exported = store.parcels().export(&release, Extent::Whole, Box::new(writer)).await;
            drop(permit);
            if let Err(fault) = exported {
                let status = Status::aborted(Chain(&fault).to_string());
                let _ = sender.send(Err(status)).await;
            }
        });
        Ok(ReceiverStream::new(chunks).boxed())
    }
}

struct ChunkWriter(mpsc::Sender<Result<Chunk, Status>>);

impl Write for ChunkWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Chunk { data: data.to_vec() }));
        sent.map(|()| data.len()).map_err(|_| io::Error::other("the receiver has disconnected"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
