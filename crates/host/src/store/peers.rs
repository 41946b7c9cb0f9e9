//! Chooses between a release's own source and other hosts.

use dirstore::Archive;
use model::{Release, ServiceName};
use ports::{Fault, ReleaseStore, fault::Chain, parcels::PeerSource, store::Progress};

/// Uploads and archives come from other hosts first, so that an archive's server is read once.
/// Directories and store paths come from other hosts only if their source fails.
pub(super) async fn stage(
    store: &dyn ReleaseStore,
    peers: &dyn PeerSource,
    service: &ServiceName,
    release: &Release,
    progress: &Progress,
) -> Result<(), Fault> {
    let prefers_peers = release.is_uploaded() || Archive::is_url(&release.source);
    let mut source_error = None;
    if !prefers_peers || store.staged().await?.contains(&release.id) {
        let Err(error) = store.stage(release, progress).await else { return Ok(()) };
        source_error = Some(error);
    }
    let Err(peer_error) = peers.fetch(service, release, progress).await else {
        return store.stage(release, progress).await;
    };
    tracing::info!(%service, "{}", Chain(&peer_error));
    let staged = match source_error {
        Some(error) => Err(error),
        None => store.stage(release, progress).await,
    };
    staged.map_err(|source_error| if release.is_uploaded() { peer_error } else { source_error })
}
