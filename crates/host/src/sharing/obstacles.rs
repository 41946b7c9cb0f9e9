//! Finds the reasons why a service cannot share its persistent folders on this host.

use std::{collections::BTreeSet, path::Path};

use config::{Definition, Settings};
use model::{Release, ReleaseId, ServiceName};

use super::{Sharing, has_run, holder_of, is_serving, ledger_of, separate, serving};
use crate::{
    checks::definition::PushOptions,
    data::Data,
    images::{self, Images},
};

/// Returns the first obstacle. The release need not be staged.
pub(crate) fn find(
    settings: &Settings,
    service: &ServiceName,
    release: &Release,
    push: &PushOptions,
) -> Option<String> {
    if !release.id.is_image() {
        return separate::obstacle(settings, service, release);
    }
    let pushed = &push.services;
    let state = &settings.agent.state_dir;
    let mut sharing = Sharing::of(release);
    sharing.folders_of(service).first()?;
    // Find the services of other applications. A service that gets this release is not among them:
    // it moves to the release's application, as when an application is renamed.
    let foreign = settings.services.keys().filter(|name| {
        *name != service
            && !pushed.contains(name)
            && !Images::of(state, name).root(&release.id).exists()
            && sharing.is_other_application(state, name)
    });
    let foreign: Vec<_> = foreign.collect();
    sharing
        .services
        .retain(|(name, _)| settings.services.contains_key(name) && !foreign.contains(&name));
    sharing.working_directory =
        config_of(state, &release.id).map(|config| config.working_directory);

    let check = Check { state, service, release: &release.id, pushed, sharing };
    if is_serving(state, service, &release.id) {
        return check.running_unshared();
    }
    check
        .foreign_link(&foreign)
        .or_else(|| check.missing_partner())
        .or_else(|| check.different_metadata(settings))
        .or_else(|| check.conflict())
        .or_else(|| check.wrong_order(push.image_user.as_deref()))
}

struct Check<'a> {
    state: &'a Path,
    service: &'a ServiceName,
    release: &'a ReleaseId,
    /// The services that get the release, in the order of the push. Empty in checks that run after
    /// the push.
    pushed: &'a [ServiceName],
    sharing: Sharing,
}

impl Check<'_> {
    /// Detects a service that runs the release without its links. Only a start creates them, and
    /// pushing the running release causes no start.
    fn running_unshared(&self) -> Option<String> {
        let Self { state, service, sharing, .. } = self;
        let mut partners =
            sharing.partners(service).into_iter().filter(|(_, other)| self.pushed.contains(other));
        partners.find_map(|(folder, other)| {
            let path = sharing.locate(state, service, folder).ok()??;
            definition_using(state, service, &path).is_none().then(|| {
                format!(
                    "{service} already runs this release without sharing the persistent folder {} with {other}; push a \
                     new release to both",
                    folder.display()
                )
            })
        })
    }

    fn foreign_link(&self, foreign: &[&ServiceName]) -> Option<String> {
        let Self { state, service, sharing, .. } = self;
        let data = sharing.data(state, service);
        let names = sharing.folders_of(service);
        let mut links = names
            .iter()
            .flat_map(|name| [data.shared().locate(names, name), data.locate(names, name)]);
        links.find_map(|link| {
            let holder = holder_of(state, &link.read_link().ok()?).filter(|holder| foreign.contains(&holder))?;
            Some(format!(
                "{service} has a link to a persistent folder of {holder}, which runs another application. To give \
                 {service} its own folder, remove the link {}; the data stays with {holder}",
                link.display()
            ))
        })
    }

    /// Detects a service that lists the same folder, but is not in the push. Sharing must begin
    /// with a push to both services, which shows that it is intended, and starts both with the
    /// same folder.
    fn missing_partner(&self) -> Option<String> {
        let Self { state, service, sharing, pushed, .. } = self;
        pushed.first()?;
        let shares_already = |folder: &Path, other: &ServiceName| {
            let Ok(Some(path)) = sharing.locate(state, service, folder) else { return false };
            [*service, other].into_iter().all(|name| {
                definition_using(state, name, &path).is_some_and(|definition| definition.container)
            })
        };
        let mut partners = sharing.partners(service).into_iter();
        let (folder, other) = partners
            .find(|(folder, other)| !pushed.contains(other) && !shares_already(folder, other))?;
        Some(format!(
            "{other} names the persistent folder {} too, but is not in this push. If {service} and {other} are to share \
             their data, push them together. To keep it apart, push {service} with a --manifest that has no \
             [service.{other}]",
            folder.display()
        ))
    }

    fn different_metadata(&self, settings: &Settings) -> Option<String> {
        let service = self.service;
        let is_blocked =
            |name: &ServiceName| settings.services[name].programs.metadata == Some(false);
        let mut partners = self.sharing.partners(service).into_iter();
        let (folder, other) =
            partners.find(|(_, other)| is_blocked(other) != is_blocked(service))?;
        Some(format!(
            "{service} and {other} share the persistent folder {}, and so their user ids, but only one has metadata = false; \
             set it for both on the hosts, or list the folder for only one",
            folder.display()
        ))
    }

    fn conflict(&self) -> Option<String> {
        if self.pushed.is_empty() && has_run(self.state, self.service, self.release) {
            return None;
        }
        let mut folders = self.sharing.folders_of(self.service).iter();
        let conflict = folders
            .find_map(|folder| self.sharing.locate(self.state, self.service, folder).err())?;
        Some(conflict.to_string())
    }

    /// Detects a push order that would cause a [`takeover_obstacle`]. `user` is the new image's
    /// user, if known. The start checks again.
    fn wrong_order(&self, user: Option<&str>) -> Option<String> {
        let Self { state, service, sharing, release, .. } = self;
        let later = &self.pushed[self.pushed.iter().position(|name| name == *service)? + 1..];
        sharing.folders_of(service).iter().find_map(|folder| {
            let path = sharing.locate(state, service, folder).ok()??;
            let holder = holder_of(state, &path).filter(|holder| later.contains(holder))?;
            let old = serving(state, &holder)?.id;
            if old.is_image() && config_of(state, &old)?.user == user? {
                return None;
            }
            takeover_obstacle(state, service, release, &path)
        })
    }
}

/// Why `service` must not change the owner of `path`: the service that stores the folder still uses
/// it, and a failed start would not restore the owner.
pub(crate) fn takeover_obstacle(
    state: &Path,
    service: &ServiceName,
    release: &ReleaseId,
    path: &Path,
) -> Option<String> {
    let holder = holder_of(state, path).filter(|holder| holder != service)?;
    definition_using(state, &holder, path)?;
    let ledger = ledger_of(state, &holder);
    let is_needed = !ledger.is_idle() && ledger.front_release()?.id != *release;
    (is_needed && !has_run(state, service, release) && definition_using(state, service, path).is_none()).then(|| {
        format!(
            "{service} would take the persistent folder {} from {holder}, which still runs as another user; list \
             {holder} first in {} and in any --service options, and push again",
            path.display(),
            manifest::FILE
        )
    })
}

/// The definition from the service's serving release, if `path` is one of its persistent folders.
fn definition_using(state: &Path, service: &ServiceName, path: &Path) -> Option<Definition> {
    release_using(state, service, &serving(state, service)?, path)
}

/// The release's definition of the service, if it uses the persistent folder at `path`.
pub(crate) fn release_using(
    state: &Path,
    service: &ServiceName,
    release: &Release,
    path: &Path,
) -> Option<Definition> {
    let definition = Definition::of(release, service, &BTreeSet::new()).ok()?;
    let path = path.canonicalize().ok()?;
    let data = Data::of(state, service);
    let is_used = definition.persistent.iter().any(|name| {
        data.locate_for(&definition, name).canonicalize().is_ok_and(|used| used == path)
    });
    is_used.then_some(definition)
}

fn config_of(state: &Path, release: &ReleaseId) -> Option<ociimage::Config> {
    ociimage::Config::read(&images::staged(state, release.as_str())).ok()
}
