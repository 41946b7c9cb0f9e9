//! Creates the writable folders of a release that is a container image.

use std::io::ErrorKind;

use config::Definition;
use model::Release;
use ports::{Fault, FaultKind, supervisor::Container};

use super::world::World;
use crate::{
    images::{Image, Images},
    resolved::{ResolvedService, Runtime},
};

impl World {
    pub(super) fn images(&self) -> Option<Images> {
        Some(Images::of(&self.context.directories.state, self.definitions.service.as_ref()?))
    }

    /// Creates the writable folders for a start, and returns the container that mounts them.
    pub(super) async fn prepare_container(
        &self,
        service: &ResolvedService,
        image: &Image,
    ) -> Result<Container, Fault> {
        let may_take_over = self.may_take_over(&service.definition).await;
        create_folders(image, &service.definition, Phase::Start { may_take_over }).await?;
        image
            .container(service)
            .map_err(|why| Fault::new(FaultKind::Permanent, "prepare the container", why))
    }

    /// Creates the `writable` folders of a staged image now, so that copying their content does not
    /// prolong its start.
    pub(super) async fn prepare_staged(&self, release: &Release) -> Result<(), Fault> {
        let unreadable = |error| Fault::new(FaultKind::Permanent, "read the image", error);
        let resolver = self.resolver();
        match resolver.runtime(release, &resolver.staged(release)).map_err(unreadable)? {
            Runtime::Host { .. } => Ok(()),
            Runtime::Container(image) => {
                let definition = resolver.definition(release).map_err(unreadable)?;
                create_folders(&image, &definition, Phase::Staging).await
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Staging,
    Start { may_take_over: bool },
}

async fn create_folders(image: &Image, definition: &Definition, phase: Phase) -> Result<(), Fault> {
    let image = image.clone();
    let definition = definition.clone();
    let create = move || {
        image.folders(|folders| {
            folders.create_for_image(&image, &definition, phase != Phase::Staging)?;
            match phase {
                Phase::Start { may_take_over: true } => {
                    folders.take_over(&image.release, &definition)
                }
                _ => Ok(()),
            }
        })
    };
    let created =
        tokio::task::spawn_blocking(create).await.unwrap_or_else(|error| Err(error.into()));
    created.map_err(|error| {
        let kind = if error.kind() == ErrorKind::Other {
            FaultKind::Permanent
        } else {
            FaultKind::Transient
        };
        Fault::new(kind, "create the service's writable folders", error)
    })
}
