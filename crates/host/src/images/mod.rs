//! Unpacks container images for a service, and describes how their programs run.
//!
//! Each service has its own ids, and so its own unpacked files, in `images/SERVICE`:
//!
//! - `first-id`: the start of its range of user and group ids
//! - `layers/HASH/OFFSET`: the regular files of a layer, named by their position in it
//! - `releases/ID/`: a release's root file system, made of hard links to those files
//!
//! Containers get the root read-only, so hard links are safe. An overlay mount would need a kernel feature, and a mount
//! that outlives its container.

mod ids;
mod runtime;
mod unpack;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use config::{Definition, Programs};
use model::{ReleaseId, ServiceName};
use ociimage::{Config, Directory, Platform, User};
use ports::{
    fault::Chain,
    supervisor::{Account, Container, KillMode, Mount, StopSignal},
};

pub use self::runtime::runtime;
pub(crate) use self::unpack::collect;
use crate::writable::Folders;

const IMAGES: &str = "images";
const LAYERS: &str = "layers";
const RELEASES: &str = "releases";

/// This host's platform, such as `linux/amd64`.
#[must_use]
pub fn platform() -> String {
    Platform::own().to_string()
}

/// One service's images on this host.
#[derive(Debug, Clone)]
pub(crate) struct Images {
    state: PathBuf,
    service: ServiceName,
}

impl Images {
    pub(crate) fn of(state: &Path, service: &ServiceName) -> Self {
        Self { state: state.to_owned(), service: service.clone() }
    }

    fn dir(&self) -> PathBuf {
        self.state.join(IMAGES).join(self.service.as_str())
    }

    /// The root file system of a release. It is complete if it exists.
    pub(crate) fn root(&self, release: &ReleaseId) -> PathBuf {
        self.dir().join(RELEASES).join(release.as_str())
    }

    /// Reads an unpacked release.
    pub(crate) fn open(&self, release: &ReleaseId) -> Result<Image, String> {
        let read = || {
            let (config, root) = (Config::read(&staged(&self.state, release.as_str()))?, self.root(release));
            Ok::<_, ociimage::Error>((User::find(&config.user, &Directory(&root))?, config, root))
        };
        let (user, config, root) = read().map_err(|error| Chain(&error).to_string())?;
        let lost = || {
            format!(
                "the record of its ids is missing or damaged; stop the service, and remove {}",
                self.dir().display()
            )
        };
        let first_id = self.ids().ok_or_else(lost)?.start;
        Ok(Image { images: self.clone(), release: release.clone(), config, root, first_id, user })
    }
}

fn staged(state: &Path, release: impl AsRef<Path>) -> PathBuf {
    state.join(RELEASES).join(release)
}

/// A release that is unpacked for a service.
#[derive(Debug, Clone)]
pub(crate) struct Image {
    images: Images,
    pub(crate) release: ReleaseId,
    pub(crate) config: Config,
    pub(crate) root: PathBuf,
    pub(crate) first_id: u32,
    user: User,
}

impl Image {
    /// The image's user, as the host sees it.
    pub(crate) fn account(&self) -> Account {
        let (uid, gid) = (self.first_id + self.user.uid, self.first_id + self.user.gid);
        Account { user: format!("{uid}:{gid}"), uid, gid }
    }

    /// Gives access to the service's folders as the image's user.
    pub(crate) fn folders<T>(&self, with: impl FnOnce(&Folders<'_>) -> T) -> T {
        with(&Folders {
            state: &self.images.state,
            service: &self.images.service,
            account: Some(&self.account()),
            working_directory: Some(&self.config.working_directory),
        })
    }

    /// The mounts of the service's writable folders.
    pub(crate) fn folder_mounts(&self, definition: &Definition) -> Result<Vec<Mount>, String> {
        self.folders(|folders| folders.image_mounts(self, definition)).map_err(|error| error.to_string())
    }

    /// The container with these mounts. Of two with the same target, the later one counts.
    pub(crate) fn container(&self, mut mounts: Vec<Mount>) -> Result<Container, String> {
        mounts.sort_by(|one, other| one.target.cmp(&other.target));
        let (User { uid, gid, groups }, root) = (self.user.clone(), self.root.clone());
        Ok(Container { runtime: runtime()?, root, first_id: self.first_id, uid, gid, groups, mounts })
    }

    /// The image's variables, except those that only the keeper may set.
    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        let mut variables = self.config.environment.clone();
        variables.retain(|name, _| name == "PORT" || !model::secrets::is_reserved(name));
        variables.entry("PATH".into()).or_insert_with(|| ociimage::DEFAULT_PATH.into());
        variables
    }

    /// The program and arguments of the service itself.
    pub(crate) fn serve_argv(&self, programs: &Programs, definition: &Definition) -> Vec<String> {
        let command = programs.command.as_deref().or(definition.command.as_deref());
        self.config.argv(definition.entrypoint.as_deref(), command)
    }

    /// Adds the image's way to stop to the definition. As with Docker, only the main process gets the signal.
    pub(crate) fn with_defaults(
        &self,
        mut definition: Definition,
        host_keys: &BTreeSet<String>,
    ) -> Definition {
        if !host_keys.contains("stop_signal") {
            definition.stop_signal =
                definition.stop_signal.or_else(|| StopSignal::named(&self.config.stop_signal_name()?));
        }
        if !host_keys.contains("kill_mode") {
            definition.kill_mode.get_or_insert(KillMode::Mixed);
        }
        definition
    }
}
