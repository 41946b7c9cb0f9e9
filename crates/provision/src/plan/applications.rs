//! Finds the manifest that defines a service, and the services that share a folder with it.
//!
//! The manifest in the current folder can name any service, even one of another application. So it
//! counts for a service only if the fleet knows nothing to the contrary.

use std::{collections::BTreeSet, path::PathBuf};

use model::{Release, ServiceName, definition::Definition};

use super::Planner;
use crate::record::FleetRecord;

/// Another service of a manifest, and a persistent folder that links it to the first.
pub(super) struct Partner {
    pub(super) name: ServiceName,
    pub(super) folder: PathBuf,
}

impl Planner {
    /// Whether the fleet has no settings for the service yet.
    pub(super) fn is_new_service(&self, name: &ServiceName) -> bool {
        self.stored().current_services().all(|known| known != name)
    }

    /// The release that the service runs, or is about to run.
    pub(super) fn release_of(&self, name: &ServiceName) -> Option<Release> {
        let status = self.status.service(name.as_str())?;
        let target = status.active.as_ref().and_then(|rollout| rollout.target.as_ref());
        Release::try_from(status.completed.as_ref().or(target)?.clone()).ok()
    }

    /// The manifest of the current folder, or else that of the service's release. A service that
    /// has none yet may be defined in the release of another one.
    pub(super) fn manifest_of(&self, name: &ServiceName) -> Option<Definition> {
        let own = &self.args.manifest;
        if defines(own, name) && self.belongs_to(name, own) {
            return Some(own.clone());
        }
        if let Some(release) = self.release_of(name) {
            return Some(release.definition.as_deref()?.clone());
        }

        let releases = self.stored().placed_services().filter_map(|other| self.release_of(other));
        let mut found: Vec<_> = releases.filter_map(|release| release.definition).collect();
        found.retain(|manifest| defines(manifest, name) && self.belongs_to(name, manifest));
        let first = found.first()?;
        let is_clear = found.iter().all(|manifest| manifest.name == first.name)
            && (own.services.is_empty() || own.name == first.name);
        is_clear.then(|| Definition::clone(first))
    }

    /// Whether the service is one of this manifest's application, or has no application yet.
    pub(super) fn belongs_to(&self, name: &ServiceName, manifest: &Definition) -> bool {
        let release = self.release_of(name);
        if let Some(owner) = self.application_of(name) {
            return manifest.name.as_ref().is_some_and(|own| own.as_str() == owner);
        }
        match release {
            Some(release) => resembles(&release, name, manifest),
            // Without the cluster, a release would go unnoticed.
            None => self.is_new_service(name) || self.members.is_some() || !self.local.formed,
        }
    }

    /// The name of the application that the service runs, has kept data of, or was set up for.
    pub(super) fn application_of(&self, name: &ServiceName) -> Option<String> {
        if let Some(release) = self.release_of(name) {
            return release.application().map(ToString::to_string);
        }
        let removals = self.status.removals.iter();
        let mut own = removals.filter(|removal| removal.service == name.as_str());
        own.find_map(|removal| removal.application.clone())
            .or_else(|| Some(self.stored().services.get(name)?.application.as_ref()?.to_string()))
    }

    /// The services of its application that share a folder with `name`, directly or through each
    /// other. They are in the manifest's order, and `name` is among them unless it shares nothing.
    pub(super) fn sharing_group(&self, name: &ServiceName) -> Vec<Partner> {
        let Some(manifest) = self.manifest_of(name) else { return Vec::new() };
        let mut found = BTreeSet::from([name.clone()]);
        let mut pending = vec![name.clone()];
        while let Some(next) = pending.pop() {
            for Partner { name, .. } in partners(&manifest, &next) {
                if self.belongs_to(&name, &manifest) && found.insert(name.clone()) {
                    pending.push(name);
                }
            }
        }

        let members = manifest.services.iter().filter(|service| found.contains(&service.name));
        let group = members.filter_map(|service| {
            let mut others = partners(&manifest, &service.name).into_iter();
            let folder = others.find(|other| found.contains(&other.name))?.folder;
            Some(Partner { name: service.name.clone(), folder })
        });
        group.collect()
    }

    /// Records what the manifest says about new services, for commands that run in another folder
    /// before the first push.
    pub(super) fn record_applications(&self, record: &mut FleetRecord) {
        for (name, service) in &mut record.services {
            if self.is_new_service(name) && !service.is_removed() {
                service.application = self.manifest_of(name).and_then(|manifest| manifest.name);
                service.is_scheduler = self.is_scheduler(name);
            }
        }
    }
}

pub(super) fn defines(manifest: &Definition, name: &ServiceName) -> bool {
    manifest.services.iter().any(|service| service.name == *name)
}

/// The other services of the manifest that list one of the persistent folders of `name`.
pub(super) fn partners(manifest: &Definition, name: &ServiceName) -> Vec<Partner> {
    let parsed = manifest.services.iter().filter_map(|service| {
        Some((&service.name, config::Definition::from_keys(&service.keys, &BTreeSet::new()).ok()?))
    });
    let (own, others): (Vec<_>, Vec<_>) = parsed.partition(|(other, _)| *other == name);
    let partners = others.into_iter().filter_map(|(other, definition)| {
        let folder = own.first()?.1.common_folder(&definition)?.clone();
        Some(Partner { name: other.clone(), folder })
    });
    partners.collect()
}

/// Whether a release without an application name looks like an earlier state of the manifest: the
/// service has the same command in both, and the manifest has all of the release's services.
fn resembles(release: &Release, name: &ServiceName, manifest: &Definition) -> bool {
    let command = |manifest: &Definition| {
        let service = manifest.services.iter().find(|service| service.name == *name)?;
        Some(service.keys.get("command").cloned())
    };
    release.definition.as_deref().is_some_and(|earlier| {
        command(earlier) == command(manifest)
            && earlier.services.iter().all(|service| defines(manifest, &service.name))
    })
}
