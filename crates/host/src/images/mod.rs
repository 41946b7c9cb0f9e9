//! Unpacks container images for a service, and describes how their programs run.
//!
//! Each service has its own ids, and so its own unpacked files, in `images/SERVICE`:
//!
//! - `first-id`: the start of its range of user and group ids
//! - `layers/HASH/OFFSET`: the regular files of a layer, named by their position in it
//! - `releases/ID/`: a release's root file system, made of hard links to those files
//! - `roots/`: the writable layer of each running container whose definition sets `container`
//!
//! Containers get the root read-only, or as the lower layer of an overlay, so hard links are safe.

mod ids;
mod runtime;
mod unpack;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use config::Definition;
use model::{ReleaseId, ServiceName};
use ociimage::{Config, Directory, Platform, User};
use ports::{
    fault::Chain,
    supervisor::{Account, Container, KillMode, StopSignal},
};

pub use self::runtime::runtime;
pub(crate) use self::unpack::collect;
use crate::{resolved::ResolvedService, writable::Folders};

const IMAGES: &str = "images";
const LAYERS: &str = "layers";
const RELEASES: &str = "releases";
const ROOTS: &str = "roots";

/// This host's platform, such as `linux/amd64`.
#[must_use]
pub fn platform() -> String {
    Platform::native().to_string()
}

/// Deletes the files that exited containers have left, as after a power cut. If that fails, the
/// next garbage collection tries again. Does blocking I/O.
pub fn remove_unused_roots(state: &Path) {
    let services = fs::read_dir(state.join(IMAGES)).into_iter().flatten().flatten();
    // Skip the `.draft` folder. It holds files from an image, which may be links that must not be
    // followed.
    let services =
        services.filter(|entry| entry.file_name().to_string_lossy().parse::<ServiceName>().is_ok());
    for roots in services.map(|service| service.path().join(ROOTS)).filter(|roots| roots.is_dir()) {
        if let Err(error) = supervisor::container::remove_unused_roots(&roots) {
            tracing::warn!(%error, folder = %roots.display(), "cannot remove the files of ended containers");
        }
    }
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
            let config = Config::read(&staged(&self.state, release.as_str()))?;
            let root = self.root(release);
            Ok::<_, ociimage::Error>((User::find(&config.user, &Directory(&root))?, config, root))
        };
        let (user, config, root) = read().map_err(|error| Chain(&error).to_string())?;
        let missing_ids = || {
            format!(
                "the record of its ids is missing or damaged; stop the service, and remove {}",
                self.dir().display()
            )
        };
        let first_id = self.ids_of(release).or_else(|| self.ids()).ok_or_else(missing_ids)?.start;
        Ok(Image { images: self.clone(), release: release.clone(), config, root, first_id, user })
    }
}

pub(crate) fn staged(state: &Path, release: impl AsRef<Path>) -> PathBuf {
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
        let uid = self.first_id + self.user.uid;
        let gid = self.first_id + self.user.gid;
        Account { user: format!("{uid}:{gid}"), uid, gid }
    }

    /// Gives access to the service's folders as the image's user.
    pub(crate) fn folders<T>(&self, action: impl FnOnce(&Folders<'_>) -> T) -> T {
        action(&Folders {
            state: &self.images.state,
            service: &self.images.service,
            account: Some(&self.account()),
            image: Some(self),
        })
    }

    /// The service's container. A mount in the host's configuration replaces a writable folder with
    /// the same target.
    pub(crate) fn container(&self, service: &ResolvedService) -> Result<Container, String> {
        let folders = self.folders(|folders| folders.image_mounts(self, &service.definition));
        let mut mounts = folders.map_err(|error| error.to_string())?;
        let assets = self.folders(|folders| folders.assets_mount(self, &service.definition));
        mounts.extend(assets.map_err(|error| error.to_string())?);
        mounts.extend_from_slice(&service.programs.mounts);
        mounts.sort_by(|one, other| one.target.cmp(&other.target));
        let User { uid, gid, groups } = self.user.clone();
        Ok(Container {
            runtime: runtime()?,
            root: self.root.clone(),
            first_id: self.first_id,
            uid,
            gid,
            groups,
            mounts,
            scratch: service.definition.container.then(|| self.images.dir().join(ROOTS)),
        })
    }

    /// The image's variables, except those that only the keeper may set.
    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        let mut variables = self.config.environment.clone();
        variables.retain(|name, _| name == "PORT" || !model::secrets::is_reserved(name));
        variables.entry("PATH".into()).or_insert_with(|| ociimage::DEFAULT_PATH.into());
        variables
    }

    /// Adds the image's stop settings to the definition. As with Docker, only the main process gets
    /// the signal.
    pub(crate) fn with_defaults(
        &self,
        mut definition: Definition,
        host_keys: &BTreeSet<String>,
    ) -> Definition {
        if !host_keys.contains("stop_signal") {
            definition.stop_signal = definition
                .stop_signal
                .or_else(|| StopSignal::named(&self.config.stop_signal_name()?));
        }
        if !host_keys.contains("kill_mode") {
            definition.kill_mode.get_or_insert(KillMode::Mixed);
        }
        definition
    }
}
