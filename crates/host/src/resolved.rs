//! Merges a host's settings, a release, its image and its secrets into the service that runs.
//! Starts, probes and checks all use the result, so they cannot disagree.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    slice,
};

use config::{Definition, Programs, Settings, Tasks};
use manifest::CommandError;
use model::{Release, ServiceName};

use crate::{
    checks::{self, Directories},
    environment::{self, ROOT_VARIABLE, ReleaseVariables},
    images::{Image, Images},
    secrets::store::Store,
    writable,
};

/// A service as one release runs it on this host.
#[derive(Debug, Clone)]
pub(crate) struct ResolvedService {
    pub(crate) release: Release,
    /// The release's files in the store.
    pub(crate) staged: PathBuf,
    /// The release's definition of the service, without the keys that the host's configuration
    /// overrides.
    pub(crate) definition: Definition,
    pub(crate) tasks: Tasks,
    /// The host's settings, completed by the definition and the image. The last environment file
    /// has the release's secrets.
    pub(crate) programs: Programs,
    /// The variables of the image, the manifest and the host. Environment files override them.
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) runtime: Runtime,
}

/// Where a release's programs run.
#[derive(Debug, Clone)]
pub(crate) enum Runtime {
    /// `root` is the staged release, or its mirror if it has writable folders or assets. A start
    /// creates the mirror.
    Host { root: PathBuf },
    /// The release is an image, whether or not its definition sets `container`.
    Container(Box<Image>),
}

/// One of a release's programs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Program<'a> {
    Serve,
    Migrate,
    Contract,
    Job(&'a [String]),
    /// An operator's program, with its arguments.
    Other(&'a [String]),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ResolveError {
    #[error("{0}")]
    Definition(String),
    #[error("the image is not unpacked")]
    NotUnpacked,
    #[error("{0}")]
    Image(String),
    #[error(transparent)]
    Variables(#[from] manifest::Error),
}

/// The host's part of a service, which is the same for all releases.
#[derive(Debug, Clone)]
pub(crate) struct Resolver {
    /// The service's name. If `None`, the release's definition, image and secrets are ignored.
    pub(crate) service: Option<ServiceName>,
    pub(crate) host_keys: BTreeSet<String>,
    pub(crate) programs: Programs,
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) release_variables: ReleaseVariables,
    pub(crate) directories: Directories,
}

impl Resolver {
    pub(crate) fn new(
        settings: &Settings,
        name: &ServiceName,
        configured: &config::Service,
    ) -> Self {
        Self {
            service: Some(name.clone()),
            host_keys: configured.host_keys.clone(),
            programs: configured.programs.clone(),
            variables: environment::common_variables(&settings.agent.host, name, configured),
            release_variables: ReleaseVariables::new(settings, name, configured),
            directories: checks::service::directories(settings),
        }
    }

    /// Resolves the release whose files are in `staged`. Writes nothing.
    pub(crate) fn resolve(
        &self,
        release: &Release,
        staged: &Path,
    ) -> Result<ResolvedService, ResolveError> {
        let host = self.host_only(release);
        let mut definition = self.definition(release)?;
        let tasks = Tasks::of(release).map_err(ResolveError::Definition)?;
        let runtime = self.runtime(release, staged)?;
        let mut variables = host.variables;
        match &runtime {
            Runtime::Host { root } => {
                variables.insert(ROOT_VARIABLE.into(), root.display().to_string());
            }
            Runtime::Container(image) => {
                definition = image.with_defaults(definition, &self.host_keys);
                variables = self.release_variables.over_image(&variables, image);
            }
        }
        // A release without a schema has no variables, or was pushed through an agent that ignored
        // its manifest.
        if release.schema.is_some() {
            variables = self.release_variables.add_to(&variables, staged)?;
        }
        Ok(ResolvedService {
            release: host.release,
            staged: staged.to_owned(),
            programs: definition.programs(&host.programs),
            definition,
            tasks,
            variables,
            runtime,
        })
    }

    /// Resolves the service for running programs that belong to the host. Only the secrets come
    /// from the release.
    pub(crate) fn host_only(&self, release: &Release) -> ResolvedService {
        let mut programs = self.programs.clone();
        if let (Some(service), Some(version)) = (&self.service, release.secrets) {
            programs
                .environment_files
                .push(Store::of(&self.directories.state, service).file(version));
        }
        ResolvedService {
            release: release.clone(),
            staged: self.staged(release),
            definition: Definition::default(),
            tasks: Tasks::default(),
            programs,
            variables: self.variables.clone(),
            runtime: Runtime::Host { root: "/".into() },
        }
    }

    /// Where the store keeps the release.
    pub(crate) fn staged(&self, release: &Release) -> PathBuf {
        self.directories.releases.join(release.id.as_str())
    }

    /// The directory in which the service runs a release: the release itself, its mirror, or its
    /// unpacked image.
    pub(crate) fn root(&self, release: &Release) -> PathBuf {
        match self.images(release) {
            Some(images) => images.root(&release.id),
            None => self.mirror(release).unwrap_or_else(|| self.staged(release)),
        }
    }

    pub(crate) fn runtime(
        &self,
        release: &Release,
        staged: &Path,
    ) -> Result<Runtime, ResolveError> {
        let Some(images) = self.images(release) else {
            return Ok(Runtime::Host {
                root: self.mirror(release).unwrap_or_else(|| staged.to_owned()),
            });
        };
        if !images.root(&release.id).exists() {
            return Err(ResolveError::NotUnpacked);
        }
        let image = images.open(&release.id).map_err(ResolveError::Image)?;
        Ok(Runtime::Container(Box::new(image)))
    }

    pub(crate) fn definition(&self, release: &Release) -> Result<Definition, ResolveError> {
        let Some(service) = &self.service else { return Ok(Definition::default()) };
        Definition::of(release, service, &self.host_keys).map_err(ResolveError::Definition)
    }

    fn images(&self, release: &Release) -> Option<Images> {
        let service = self.service.as_ref()?;
        release.id.is_image().then(|| Images::of(&self.directories.state, service))
    }

    fn mirror(&self, release: &Release) -> Option<PathBuf> {
        let service = self.service.as_ref()?;
        let has_folders = self.definition(release).ok()?.has_folders();
        has_folders.then(|| writable::mirror_of(&self.directories.state, service, &release.id))
    }
}

impl ResolvedService {
    /// The program and its arguments. For a release that runs in a mirror, the mirror must already
    /// exist.
    pub(crate) fn argv(&self, program: Program<'_>) -> Result<Vec<String>, CommandError> {
        let command = self.command(program);
        match &self.runtime {
            Runtime::Host { root } => Ok(self.argv_on_host(root, program)),
            // The image's own command must never run in place of a task.
            Runtime::Container(_) if command.is_none() && !matches!(program, Program::Serve) => {
                Err(CommandError::Missing)
            }
            Runtime::Container(image) => {
                manifest::image_argv(&image.config, &self.definition, command)
            }
        }
    }

    fn command<'a>(&'a self, program: Program<'a>) -> Option<&'a [String]> {
        match program {
            Program::Serve => {
                self.programs.command.as_deref().or(self.definition.command.as_deref())
            }
            Program::Migrate => self.tasks.migrate.as_deref(),
            Program::Contract => self.tasks.contract.as_deref(),
            Program::Job(args) | Program::Other(args) => Some(args),
        }
    }

    fn argv_on_host(&self, root: &Path, program: Program<'_>) -> Vec<String> {
        let args = self.command(program).unwrap_or_default();
        let path = match (program, args.first()) {
            (Program::Serve, None) => root.join("bin/serve"),
            (Program::Migrate, None) => root.join("bin/migrate"),
            (Program::Contract, None) => root.join("bin/contract"),
            (Program::Serve, Some(name)) if self.programs.command.is_some() => root.join(name),
            (Program::Other(_), Some(name)) if name.contains('/') => root.join(name),
            // The child searches `PATH`, after it has changed its user.
            (Program::Other(_), _) | (Program::Job(_), None) => return args.to_vec(),
            (_, Some(name)) => checks::defined_program(root, name),
        };
        [path.display().to_string()].into_iter().chain(args.iter().skip(1).cloned()).collect()
    }

    pub(crate) fn working_directory(&self) -> PathBuf {
        match &self.runtime {
            Runtime::Host { root } => {
                self.programs.working_directory.as_ref().unwrap_or(root).clone()
            }
            Runtime::Container(image) => image.config.working_directory.clone(),
        }
    }

    /// The `PATH` of the service's programs. Skips files that cannot be read, such as secrets that
    /// are yet to arrive.
    pub(crate) fn search_path(&self) -> String {
        let in_file =
            |file| supervisor::environment::read(slice::from_ref(file)).ok()?.remove("PATH");
        let from_files = self.programs.environment_files.iter().rev().find_map(in_file);
        from_files.or_else(|| self.variables.get("PATH").cloned()).unwrap_or_default()
    }
}
