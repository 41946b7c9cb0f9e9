//! Decides which persistent folders the services of an image share. Only services that set
//! `container = {}` share.
//!
//! A shared folder stays in the data directory of the service that had it first. The other services
//! that list it, its *partners* in this module, get a link in [`Data::shared`]. Their own folders
//! are left alone, so a release without `container` finds them again.

pub(crate) mod obstacles;
mod separate;

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
};

use config::Definition;
use model::{ApplicationName, Release, ReleaseId, ServiceName, host::Ledger};

pub(crate) use self::separate::quote;
pub use self::separate::{notice as separate_folders_notice, warning as account_warning};
use crate::{
    data::{self, Data},
    images::{self, Images},
    ledger,
    writable::Folders,
};

/// The services of one release that set `container`, with their persistent folders.
#[derive(Default)]
pub struct Sharing {
    /// In the manifest's order.
    services: Vec<(ServiceName, Vec<PathBuf>)>,
    /// The image's working directory. Unknown until the image is staged.
    working_directory: Option<PathBuf>,
    application: Option<ApplicationName>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the services cannot share the persistent folder {}, because there is data in both {} and {}, and folders are never \
     merged. Stop the service whose data you do not need, and move the files out of its folder. To keep both, leave out \
     container = {{}} for one service",
    folder.display(), first.display(), second.display()
)]
pub(crate) struct Conflict {
    folder: PathBuf,
    first: PathBuf,
    second: PathBuf,
}

impl Sharing {
    #[must_use]
    pub fn of(release: &Release) -> Self {
        Self {
            application: release.application().cloned(),
            ..Self::from_records(release.services())
        }
    }

    /// Reads the sharing from a staged release. A manifest can name any service, even one of
    /// another application, so a service counts only if it has unpacked the release or is in
    /// `pushed`.
    pub(crate) fn staged(
        state: &Path,
        release: &ReleaseId,
        pushed: &[ServiceName],
    ) -> io::Result<Self> {
        let root = images::staged(state, release.as_str());
        let manifest = manifest::read(&root, None).map_err(io::Error::other)?;
        let Some(application) = manifest.application().map_err(io::Error::other)? else {
            return Ok(Self::default());
        };
        let mut sharing = Self::from_records(application.record.services.iter());
        sharing.services.retain(|(name, _)| {
            pushed.contains(name) || Images::of(state, name).root(release).exists()
        });
        sharing.working_directory =
            Some(ociimage::Config::read(&root).map_err(io::Error::other)?.working_directory);
        sharing.application.clone_from(&application.record.name);
        Ok(sharing)
    }

    fn from_records<'a>(
        records: impl Iterator<Item = &'a model::definition::ServiceDefinition>,
    ) -> Self {
        // Each service of a release asks this about all the others, and parsing is costly.
        let records = records.filter(|record| record.keys.contains_key("container"));
        let services = records.filter_map(|record| {
            let definition = Definition::from_keys(&record.keys, &BTreeSet::new()).ok()?;
            definition.container.then(|| (record.name.clone(), definition.persistent))
        });
        Self { services: services.collect(), ..Self::default() }
    }

    /// Each folder that `service` shares, once for each other service that names it.
    #[must_use]
    pub fn partners(&self, service: &ServiceName) -> Vec<(&Path, &ServiceName)> {
        let folders = self.folders_of(service).iter();
        let users = folders
            .flat_map(|folder| self.users(folder).map(move |(name, _)| (folder.as_path(), name)));
        users.filter(|(_, name)| *name != service).collect()
    }

    /// The services that need the same user ids as `service`: itself and, transitively, all that
    /// share folders with it.
    pub(crate) fn group(&self, service: &ServiceName) -> Vec<&ServiceName> {
        let mut found = BTreeSet::new();
        let mut pending = vec![service];
        while let Some(next) = pending.pop() {
            if found.insert(next) {
                pending.extend(self.partners(next).into_iter().map(|(_, name)| name));
            }
        }
        self.services.iter().map(|(name, _)| name).filter(|name| found.contains(name)).collect()
    }

    /// The owners of the shared folders that exist already.
    pub(crate) fn owners(&self, state: &Path, service: &ServiceName) -> Vec<u32> {
        let names = self.folders_of(service);
        // If the serving release shares a folder, keep its owner: a service outside this push may
        // still use it.
        let before = serving(state, service).filter(|_| !self.is_other_application(state, service));
        let has_partners =
            before.is_some_and(|before| !Self::of(&before).partners(service).is_empty());
        let paths = names.iter().filter_map(|folder| {
            let shared = self.locate(state, service, folder).ok()?;
            shared.or_else(|| has_partners.then(|| self.data(state, service).locate(names, folder)))
        });
        let is_foreign = |holder: ServiceName| {
            self.folders_of(&holder).is_empty() && self.is_other_application(state, &holder)
        };
        let paths = paths.filter(|path| !holder_of(state, path).is_some_and(is_foreign));
        paths.filter_map(|path| Some(path.metadata().ok()?.uid())).collect()
    }

    /// Whether the service runs another application. That is known only if both applications have a
    /// name.
    fn is_other_application(&self, state: &Path, service: &ServiceName) -> bool {
        let ledger = ledger_of(state, service);
        let theirs = ledger.front_release().and_then(Release::application);
        self.application.as_ref().zip(theirs).is_some_and(|(own, theirs)| own != theirs)
    }

    /// The host path that all services listing `folder` will share. `None` if it is not shared, or
    /// does not exist yet.
    pub(crate) fn locate(
        &self,
        state: &Path,
        service: &ServiceName,
        folder: &Path,
    ) -> Result<Option<PathBuf>, Conflict> {
        let mut linked = Vec::new();
        let mut own = Vec::new();
        for (user, name) in self.users(folder) {
            let data = self.data(state, user);
            linked.extend(data.shared_target(self.folders_of(user), name));
            let path = data.locate(self.folders_of(user), name);
            // With a directory release, the service's own folder may itself be a link to another
            // service's.
            own.push(data::link_to_other_service(state, &path).unwrap_or(path));
        }
        if linked.is_empty() && self.users(folder).all(|(user, _)| user == service) {
            return Ok(None);
        }
        let mut seen = BTreeSet::new();
        let mut existing = [linked, own].concat();
        existing.retain(|path| {
            path.symlink_metadata().is_ok()
                && seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone()))
        });
        let mut filled =
            existing.iter().filter(|path| data::has_more_than_placeholders(path)).cloned();
        match (filled.next(), filled.next()) {
            (Some(first), Some(second)) => {
                Err(Conflict { folder: folder.to_owned(), first, second })
            }
            (only, _) => Ok(only.or_else(|| existing.first().cloned())),
        }
    }

    /// Points the service's links at the folders of its partners.
    pub(crate) fn link(
        &self,
        state: &Path,
        service: &ServiceName,
        release: &ReleaseId,
    ) -> io::Result<()> {
        let data = self.data(state, service);
        let names = self.folders_of(service);
        for folder in names {
            let target = match self.locate(state, service, folder) {
                Ok(target) => target.filter(|path| *path != data.locate(names, folder)),
                Err(_) if has_run(state, service, release) => continue,
                Err(conflict) => return Err(io::Error::other(conflict)),
            };
            if data.shared_target(names, folder) == target {
                continue;
            }
            let link = data.shared().locate(names, folder);
            if link.is_symlink() {
                fs::remove_file(&link)?;
            }
            if let Some(target) = target {
                Folders::create_parents(&link)?;
                symlink(target, &link)?;
            }
            link.ancestors().take(3).try_for_each(atomicfile::sync_parent)?;
        }
        Ok(())
    }

    fn folders_of(&self, service: &ServiceName) -> &[PathBuf] {
        self.services.iter().find(|(name, _)| name == service).map_or(&[], |(_, folders)| folders)
    }

    /// The services that list `folder`, each with the path as its definition writes it, relative or
    /// absolute.
    fn users<'a>(
        &'a self,
        folder: &'a Path,
    ) -> impl Iterator<Item = (&'a ServiceName, &'a PathBuf)> {
        let base = self.working_directory.as_deref().unwrap_or(Path::new(""));
        self.services.iter().filter_map(move |(service, names)| {
            Some((service, names.iter().find(|name| base.join(name) == base.join(folder))?))
        })
    }

    fn data(&self, state: &Path, service: &ServiceName) -> Data<'_> {
        Data::of(state, service).in_image(self.working_directory.as_deref())
    }
}

/// The service in whose data folder `path` is.
pub(crate) fn holder_of(state: &Path, path: &Path) -> Option<ServiceName> {
    path.strip_prefix(state.join(data::FOLDER)).ok()?.iter().next()?.to_str()?.parse().ok()
}

fn ledger_of(state: &Path, service: &ServiceName) -> Ledger {
    ledger::load(&ledger::service_dir(state, service)).unwrap_or_default()
}

pub(crate) fn serving(state: &Path, service: &ServiceName) -> Option<Release> {
    ledger_of(state, service).serving
}

/// Whether the service runs or has run the release. If so, a conflict between folders must not
/// block the restart or rollback, and the service keeps its existing folders.
fn has_run(state: &Path, service: &ServiceName, release: &ReleaseId) -> bool {
    is_serving(state, service, release) || ledger_of(state, service).served_before.contains(release)
}

fn is_serving(state: &Path, service: &ServiceName, release: &ReleaseId) -> bool {
    serving(state, service).is_some_and(|serving| serving.id == *release)
}

/// Names the data that the service will no longer see, because the release adds `container`. The
/// warning is printed after the host's name.
#[must_use]
pub fn key_change_warning(
    state: &Path,
    service: &ServiceName,
    release: &Release,
) -> Option<String> {
    let before = Definition::of(&serving(state, service)?, service, &BTreeSet::new()).ok()?;
    let after = Definition::of(release, service, &BTreeSet::new()).ok()?;
    if before.container || !after.container {
        return None;
    }
    Some(format!(
        "keeps the files that {service} wrote in a former persistent folder in {}. With container = {{}}, {service} \
         does not see them, and loses new ones at each start. To keep new files, list the folder under persistent",
        Data::of(state, service).retained_dir()?.display()
    ))
}
