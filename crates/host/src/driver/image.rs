//! Describes the processes of a release that is a container image.

use std::{io::ErrorKind, path::PathBuf};

use config::{Definition, Tasks};
use model::{Release, fleet::Task};
use ports::{Fault, FaultKind, supervisor::Container};
use supervisor::container::{Mode, Spec};

use super::{
    ProbeContext,
    launch::{Process, Purpose},
    world::World,
};
use crate::images::{Image, Images};

impl World {
    pub(super) fn images(&self) -> Option<Images> {
        Some(Images::of(&self.site.directories.state, self.definitions.service.as_ref()?))
    }

    fn image(&self, release: &Release) -> Result<Image, String> {
        self.images().ok_or("only a service can run an image")?.open(&release.id)
    }

    fn container(&self, image: &Image, definition: &Definition) -> Result<Container, String> {
        image.container([image.folder_mounts(definition)?, self.programs.mounts.clone()].concat())
    }

    /// A process in the release's container. Creates its writable folders.
    pub(super) async fn in_image(
        &self,
        release: &Release,
        purpose: Purpose<'_>,
        definition: Definition,
        tasks: &Tasks,
    ) -> Result<Process, Fault> {
        let failed = |why: String| Fault::new(FaultKind::Permanent, "prepare the container", why);
        let image = self.image(release).map_err(failed)?;
        let definition = image.with_defaults(definition, &self.definitions.host_keys);
        let with_command =
            |words: &[String]| image.config.argv(definition.entrypoint.as_deref(), Some(words));
        let argv = match purpose {
            Purpose::Serve => image.serve_argv(&self.programs, &definition),
            Purpose::Task(step) => {
                self.check_task(step)?;
                let words = if step.task == Task::Contract { &tasks.contract } else { &tasks.migrate };
                words.as_deref().map(with_command).unwrap_or_default()
            }
            Purpose::Command(program, arguments) => {
                with_command(&[&[program.to_owned()], arguments].concat())
            }
        };
        let (program, arguments) =
            argv.split_first().ok_or_else(|| failed("it has no command to run".into()))?;
        let may_take_over = self.may_take_over(&definition).await;
        create_folders(&image, &definition, Moment::Start { may_take_over }).await?;
        Ok(Process {
            program: PathBuf::from(program),
            arguments: arguments.to_vec(),
            working_directory: image.config.working_directory.clone(),
            variables: self.site.release_variables.over_image(&self.environment, &image),
            login: None,
            container: Some(self.container(&image, &definition).map_err(failed)?),
            definition,
        })
    }

    /// Creates the `writable` folders of a staged image now, so that copying their content does not prolong its start.
    pub(super) async fn prepare_image(&self, release: &Release) -> Result<(), Fault> {
        let read = || Ok((self.image(release)?, self.definitions.of(release)?));
        let (image, definition) =
            read().map_err(|why: String| Fault::new(FaultKind::Permanent, "read the image", why))?;
        create_folders(&image, &definition, Moment::Staging).await
    }

    /// Makes a command probe run in a container like the service's.
    pub(super) fn probe_in_image(
        &self,
        release: &Release,
        definition: &Definition,
        context: &mut ProbeContext,
    ) -> Result<(), String> {
        let image = self.image(release)?;
        context.environment = self.site.release_variables.over_image(&context.environment, &image);
        let container = self.container(&image, definition)?;
        context.container = Some(Spec::new(container, image.config.working_directory, Mode::Streams));
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Moment {
    Staging,
    Start { may_take_over: bool },
}

async fn create_folders(image: &Image, definition: &Definition, moment: Moment) -> Result<(), Fault> {
    let (image, definition) = (image.clone(), definition.clone());
    let create = move || {
        image.folders(|folders| {
            folders.create_for_image(&image, &definition, moment != Moment::Staging)?;
            match moment {
                Moment::Start { may_take_over: true } => folders.take_over(&definition),
                _ => Ok(()),
            }
        })
    };
    let created = tokio::task::spawn_blocking(create).await.unwrap_or_else(|ended| Err(ended.into()));
    created.map_err(|error| {
        let kind = if error.kind() == ErrorKind::Other { FaultKind::Permanent } else { FaultKind::Transient };
        Fault::new(kind, "create the service's writable folders", error)
    })
}
