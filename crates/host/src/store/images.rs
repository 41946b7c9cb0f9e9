//! Unpacks a staged image for the service that uses the store.

use std::collections::BTreeSet;

use model::ReleaseId;
use ports::{Fault, FaultKind, ReleaseStore as _};
use tokio::task::spawn_blocking;

use super::{HostStore, Kind};
use crate::images::{self, Images};

impl HostStore {
    /// The service's images, if `release` is an image that they lack.
    pub(super) fn to_unpack(&self, release: &ReleaseId) -> Option<Images> {
        let images = Images::of(&self.state_dir, &self.user.as_ref().filter(|_| release.is_image())?.service);
        (!images.root(release).exists()).then_some(images)
    }

    /// Does nothing for any other release.
    pub(super) async fn unpack_image(&self, release: &ReleaseId) -> Result<(), Fault> {
        let (Some(images), Kind::Directory(store)) = (self.to_unpack(release), &self.kind) else {
            return Ok(());
        };
        // This repairs the layers, if they need it.
        store.verify(release).await?;
        self.begin(release).await?;
        let (release, store) = (release.clone(), store.directories().clone());
        let unpacked = spawn_blocking(move || images.unpack(&release, &store)).await;
        unpacked.map_err(|ended| Fault::new(FaultKind::Transient, "unpack the image", ended))?
    }

    pub(super) async fn collect_images(&self, keep: BTreeSet<ReleaseId>) -> Result<(), Fault> {
        let state = self.state_dir.clone();
        let collected = spawn_blocking(move || images::collect(&state, &keep))
            .await
            .unwrap_or_else(|ended| Err(ended.into()));
        collected.map_err(|error| Fault::new(FaultKind::Transient, "remove unused images", error))
    }
}
