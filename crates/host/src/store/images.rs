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
    /// The exposed ports of an image that this host has, even if it is not staged yet. Does
    /// blocking I/O.
    #[must_use]
    pub fn exposed_ports(&self, release: &ReleaseId) -> BTreeSet<u16> {
        self.image_config(release).map(exposed_ports::of_image).unwrap_or_default()
    }

    /// The image's configuration. `None` unless the release is an image that this host has. Does
    /// blocking I/O.
    #[must_use]
    pub fn image_config(&self, release: &ReleaseId) -> Option<ociimage::Config> {
        match &self.kind {
            Kind::Directory(store) if release.is_image() => store.image_config(release),
            _ => None,
        }
    }

    /// The service's [`Images`], if `release` is an image that is not yet unpacked there.
    pub(super) fn to_unpack(&self, release: &ReleaseId) -> Option<Images> {
        let images = Images::of(
            &self.state_dir,
            &self.consumer.as_ref().filter(|_| release.is_image())?.service,
        );
        (!images.root(release).exists()).then_some(images)
    }

    /// Unpacks the release if it is an image that the service lacks.
    pub(super) async fn unpack_image(&self, release: &ReleaseId) -> Result<(), Fault> {
        let (Some(images), Kind::Directory(store)) = (self.to_unpack(release), &self.kind) else {
            return Ok(());
        };
        // This repairs the layers, if they need it.
        store.verify(release).await?;
        self.prepare_start(release).await?;
        let services = self.services_with(release);
        let release = release.clone();
        let store = store.directories().clone();
        let unpacked = spawn_blocking(move || images.unpack(&release, &services, &store)).await;
        unpacked.map_err(|error| Fault::new(FaultKind::Transient, "unpack the image", error))?
    }

    /// This service, and the others that are to stage the release on this host.
    fn services_with(&self, release: &ReleaseId) -> Vec<ServiceName> {
        let Some(consumer) = &self.consumer else { return Vec::new() };
        let assignment = consumer.assignments.borrow();
        let staging = assignment
            .services
            .iter()
            .filter(|(_, assigned)| assigned.stage.iter().any(|it| it.id == *release));
        staging.map(|(name, _)| name).chain([&consumer.service]).cloned().collect()
    }

    pub(super) async fn collect_images(&self, keep: BTreeSet<ReleaseId>) -> Result<(), Fault> {
        let state = self.state_dir.clone();
        let collected = spawn_blocking(move || {
            images::remove_unused_roots(&state);
            images::collect(&state, &keep)
        })
        .await
        .unwrap_or_else(|error| Err(error.into()));
        collected.map_err(|error| Fault::new(FaultKind::Transient, "remove unused images", error))
    }
}
