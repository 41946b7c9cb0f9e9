//! Unpacks a staged image for the service that uses the store.

use std::collections::BTreeSet;

use model::{ReleaseId, ServiceName};
use ports::{Fault, FaultKind, ReleaseStore as _};
use tokio::task::spawn_blocking;

use super::{HostStore, Kind};
use crate::{
    checks::exposed_ports,
    images::{self, Images},
};

impl HostStore {
    /// The exposed ports of an image that this host has, even if it is not staged yet. Blocks.
    #[must_use]
    pub fn exposed_ports(&self, release: &ReleaseId) -> BTreeSet<u16> {
        self.image_config(release).map(exposed_ports::of_image).unwrap_or_default()
    }

    /// `None` unless the release is an image that this host has. Blocks.
    #[must_use]
    pub fn image_config(&self, release: &ReleaseId) -> Option<ociimage::Config> {
        match &self.kind {
            Kind::Directory(store) if release.is_image() => store.image_config(release),
            _ => None,
        }
    }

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
        let pushed = self.services_with(release);
        let (release, store) = (release.clone(), store.directories().clone());
        let unpacked = spawn_blocking(move || images.unpack(&release, &pushed, &store)).await;
        unpacked.map_err(|ended| Fault::new(FaultKind::Transient, "unpack the image", ended))?
    }

    /// This service, and the others that are to stage the release on this host.
    fn services_with(&self, release: &ReleaseId) -> Vec<ServiceName> {
        let Some(user) = &self.user else { return Vec::new() };
        let assignment = user.assignments.borrow();
        let staging = assignment
            .services
            .iter()
            .filter(|(_, assigned)| assigned.stage.iter().any(|it| it.id == *release));
        staging.map(|(name, _)| name).chain([&user.service]).cloned().collect()
    }

    pub(super) async fn collect_images(&self, keep: BTreeSet<ReleaseId>) -> Result<(), Fault> {
        let state = self.state_dir.clone();
        let collected = spawn_blocking(move || {
            images::remove_unused_roots(&state);
            images::collect(&state, &keep)
        })
        .await
        .unwrap_or_else(|ended| Err(ended.into()));
        collected.map_err(|error| Fault::new(FaultKind::Transient, "remove unused images", error))
    }
}
