//! Decides which persistent folders the services of an image share. That needs `container = {}`.
//!
//! A shared folder stays with the service that has it, and the others get a link in [`Data::shared`]. Their own folders
//! are left alone, so a release without the key finds them again.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
};

use config::{Definition, Settings};
use model::{Release, ReleaseId, ServiceName, secrets::list};

use crate::{
    data::{self, Data},
    images::{self, Images},
    ledger,
    writable::Folders,
};

/// The services of one release that have the key, with their persistent folders.
#[derive(Default)]
pub struct Sharing {
    /// In the manifest's order.
    services: Vec<(ServiceName, Vec<PathBuf>)>,
    /// Unknown until the image is staged.
    working_directory: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the services cannot share the persistent folder {}, because there is data in both {} and {}, and folders are never \
     merged. Stop the service whose data you do not need, and move the files out of its folder. To keep both, give the \
     folders different names, or leave out container = {{}} for one service",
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
        Self::from_records(release.services())
    }

    /// A manifest can name any service, including one of another application. So only those count that have unpacked
    /// the release, or that are in `pushed`.
    pub(crate) fn staged(state: &Path, release: &ReleaseId, pushed: &[ServiceName]) -> io::Result<Self> {
        let root = images::staged(state, release.as_str());
        let manifest = manifest::read(&root, None).map_err(io::Error::other)?;
        let Some(application) = manifest.application().map_err(io::Error::other)? else {
            return Ok(Self::default());
        };
        let mut sharing = Self::from_records(application.record.services.iter());
        sharing
            .services
            .retain(|(name, _)| pushed.contains(name) || Images::of(state, name).root(release).exists());
        sharing.working_directory =
            Some(ociimage::Config::read(&root).map_err(io::Error::other)?.working_directory);
        Ok(sharing)
    }

    fn from_records<'a>(records: impl Iterator<Item = &'a model::definition::ServiceDefinition>) -> Self {
        let services = records.filter_map(|record| {
            let definition = Definition::from_keys(&record.keys, &BTreeSet::new()).ok()?;
            definition.container.then(|| (record.name.clone(), definition.persistent))
        });
        Self { services: services.collect(), working_directory: None }
    }

    /// Each folder that `service` shares, once for each other service that names it.
    #[must_use]
    pub fn partners(&self, service: &ServiceName) -> Vec<(&Path, &ServiceName)> {
        let folders = self.folders_of(service).iter();
        let users =
            folders.flat_map(|folder| self.users(folder).map(move |(name, _)| (folder.as_path(), name)));
        users.filter(|(_, name)| *name != service).collect()
    }

    /// The services that need the same ids as `service`: itself, its partners, and theirs.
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
        let folders = self.folders_of(service).iter();
        let paths = folders.filter_map(|folder| self.locate(state, service, folder).ok()?);
        paths.filter_map(|path| Some(path.metadata().ok()?.uid())).collect()
    }

    /// The folder that all users of `folder` are to get. `None` if it is not shared, or none of them has it yet.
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
            // A directory release shares a folder by a link in its place.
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
        let mut filled = existing.iter().filter(|path| data::has_more_than_placeholders(path)).cloned();
        match (filled.next(), filled.next()) {
            (Some(first), Some(second)) => Err(Conflict { folder: folder.to_owned(), first, second }),
            (only, _) => Ok(only.or_else(|| existing.first().cloned())),
        }
    }

    /// Points the service's links at the folders of its partners.
    pub(crate) fn link(&self, state: &Path, service: &ServiceName, release: &ReleaseId) -> io::Result<()> {
        let data = self.data(state, service);
        let names = self.folders_of(service);
        for folder in names {
            let target = match self.locate(state, service, folder) {
                Ok(target) => target.filter(|path| *path != data.locate(names, folder)),
                Err(_) if is_serving(state, service, release) => continue,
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

    /// The services that name `folder`, each with its spelling.
    fn users<'a>(&'a self, folder: &'a Path) -> impl Iterator<Item = (&'a ServiceName, &'a PathBuf)> {
        let base = self.working_directory.as_deref().unwrap_or(Path::new(""));
        self.services.iter().filter_map(move |(service, names)| {
            Some((service, names.iter().find(|name| base.join(name) == base.join(folder))?))
        })
    }

    fn data(&self, state: &Path, service: &ServiceName) -> Data<'_> {
        Data::of(state, service).in_image(self.working_directory.as_deref())
    }
}

fn serving(state: &Path, service: &ServiceName) -> Option<Release> {
    ledger::load(&ledger::service_dir(state, service)).ok()?.serving
}

/// The release in service must always be able to restart, with the folders that it has.
fn is_serving(state: &Path, service: &ServiceName, release: &ReleaseId) -> bool {
    serving(state, service).is_some_and(|serving| serving.id == *release)
}

/// Why the service cannot share its folders on this host. The release need not be staged.
pub(crate) fn obstacle(settings: &Settings, service: &ServiceName, release: &Release) -> Option<String> {
    let state = &settings.agent.state_dir;
    let mut sharing = Sharing::of(release);
    if sharing.folders_of(service).is_empty() || is_serving(state, service, &release.id) {
        return None;
    }
    sharing.services.retain(|(name, _)| settings.services.contains_key(name));
    let config = ociimage::Config::read(&images::staged(state, release.id.as_str()));
    sharing.working_directory = config.ok().map(|config| config.working_directory);

    let is_blocked = |name: &ServiceName| settings.services[name].programs.metadata == Some(false);
    let partners = sharing.partners(service);
    if let Some((folder, other)) = partners.iter().find(|(_, other)| is_blocked(other) != is_blocked(service))
    {
        return Some(format!(
            "{service} and {other} share the persistent folder {}, and so their user ids, but only one has metadata = false; \
             set it for both on the hosts, or list the folder for only one",
            folder.display()
        ));
    }
    let mut folders = sharing.folders_of(service).iter();
    folders
        .find_map(|folder| sharing.locate(state, service, folder).err())
        .map(|conflict| conflict.to_string())
}

/// Names the data that the service will no longer see, because the release adds or drops the key. The text follows the
/// host's name.
#[must_use]
pub fn key_change_warning(state: &Path, service: &ServiceName, release: &Release) -> Option<String> {
    let before = Definition::of(&serving(state, service)?, service, &BTreeSet::new()).ok()?;
    let after = Definition::of(release, service, &BTreeSet::new()).ok()?;
    let data = Data::of(state, service);
    match (before.container, after.container) {
        (false, true) => Some(format!(
            "keeps the files that {service} wrote in a former persistent folder in {}. With container = {{}}, {service} \
             does not see them, and loses new ones at each start. To keep new files, list the folder under persistent",
            data.kept()?.display()
        )),
        (true, false) => {
            let names = &after.persistent;
            let mut lost: Vec<_> = names.iter().filter_map(|name| data.shared_target(names, name)).collect();
            lost.retain(|path| !data.is_used(names, path));
            (!lost.is_empty()).then(|| {
                let paths = list(lost.iter().map(|path| path.display()));
                format!("keeps the shared data in {paths}, but {service} sees it only with container = {{}}")
            })
        }
        _ => None,
    }
}
