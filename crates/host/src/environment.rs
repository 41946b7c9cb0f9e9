//! The environment variables of a service's programs.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use model::{HostId, Release, ServiceName};

use crate::images::Image;

/// The NixOS equivalent of `/usr/bin`.
pub(crate) const NIXOS_BIN: &str = "/run/current-system/sw/bin";

const USUAL_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// Tells programs on NixOS where to find the locales and time zones that other systems have in
/// `/usr`. The values are links into the running system, because a Nix store path could be
/// garbage-collected while a service uses it.
const NIXOS_VARIABLES: [(&str, &str); 2] = [
    ("LOCALE_ARCHIVE", "/run/current-system/sw/lib/locale/locale-archive"),
    ("TZDIR", "/etc/zoneinfo"),
];

/// The variable with the folder in which a release runs. For a release with writable folders, that
/// is its mirror.
pub(crate) const ROOT_VARIABLE: &str = "DEPLOYINATOR_ROOT";

/// The variables that describe the host's own files. Any other source overrides them, and they
/// never enter an image.
fn host_defaults(nixos_bin: &Path) -> BTreeMap<String, String> {
    if !nixos_bin.is_dir() {
        return BTreeMap::from([("PATH".to_owned(), USUAL_PATH.to_owned())]);
    }
    let path = ("PATH".to_owned(), format!("{USUAL_PATH}:{}", nixos_bin.display()));
    NIXOS_VARIABLES.iter().map(|&(name, value)| (name.into(), value.into())).chain([path]).collect()
}

fn is_host_default(name: &str) -> bool {
    name == "PATH" || NIXOS_VARIABLES.iter().any(|(default, _)| *default == name)
}

/// The variables that a service, its migration and its command probe get with every release.
pub(crate) fn common_variables(
    host: &HostId,
    service: &ServiceName,
    configured: &config::Service,
) -> BTreeMap<String, String> {
    let mut environment = host_defaults(Path::new(NIXOS_BIN));
    environment.extend(configured.environment.clone());
    environment.extend(configured.port().map(|port| ("PORT".into(), port.to_string())));
    environment.insert("DEPLOYINATOR_SERVICE".into(), service.to_string());
    environment.insert("DEPLOYINATOR_HOST".into(), host.to_string());
    environment
}

/// A checksum by which the leader notices hosts whose variables differ. It is too short to recover
/// a value from. `None` if an environment file is unusable.
#[must_use]
pub fn variables_digest(configured: &config::Service) -> Option<u32> {
    let mut variables = configured.environment.clone();
    variables.extend(supervisor::environment::read(&configured.programs.environment_files).ok()?);
    let digest = dirstore::digest(&serde_json::to_vec(&variables).ok()?);
    u32::from_str_radix(digest.get(digest.len().checked_sub(6)?..)?, 16).ok()
}

/// Adds a release's `[environment]` to a service's variables.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleaseVariables {
    cluster: String,
    service: Option<ServiceName>,
    nix_store: Option<PathBuf>,
    /// The names in the host's `environment`, which take precedence.
    configured: BTreeSet<String>,
}

impl ReleaseVariables {
    pub(crate) fn new(
        settings: &config::Settings,
        name: &ServiceName,
        service: &config::Service,
    ) -> Self {
        let nix_store = match &settings.store {
            config::Store::Nix(nix) => Some(nix.store_dir.clone()),
            config::Store::Directory { .. } => None,
        };
        Self {
            cluster: settings.cluster.name.to_string(),
            service: Some(name.clone()),
            nix_store,
            configured: service.environment.keys().cloned().collect(),
        }
    }

    /// Checks that the fleet's record of a release matches its files. An older agent, or a cache,
    /// may have misreported them.
    pub(crate) fn check_schema(&self, release: &Release, root: &Path) -> Result<(), String> {
        match (manifest::schema_of(root, self.nix_store.as_deref()), release.schema) {
            (Ok(actual), pushed) if actual == pushed => Ok(()),
            // Older agents accept a release whose manifest is invalid, and record no schema for it.
            (Err(_), None) => Ok(()),
            (Err(error), Some(_)) => Err(error.to_string()),
            (Ok(_), None) => Err(format!(
                "its {} was ignored by the agent that took the push; abort its rollout, upgrade all agents, and push it again",
                manifest::FILE
            )),
            (Ok(_), Some(_)) => Err(format!(
                "its {} or bin/contract differs from what was pushed; push it again",
                manifest::FILE
            )),
        }
    }

    /// Like [`Self::check_schema`], for the definition. A signature covers only the release's
    /// files, so this check is what ties the recorded definition to the signature.
    pub(crate) fn check_definition(&self, release: &Release, root: &Path) -> Result<(), String> {
        if release.id.is_image()
            && manifest::definition_of(root, None).is_ok_and(|it| it == release.definition)
        {
            let migrates =
                release.definition.as_deref().is_some_and(model::definition::Definition::migrates);
            if release.migrates == migrates {
                return Ok(());
            }
        }
        let manifest = manifest::read(root, self.nix_store.as_deref());
        let actual =
            manifest.as_ref().map_err(Clone::clone).and_then(manifest::Manifest::application);
        match (actual, &release.definition) {
            (Ok(Some(actual)), Some(pushed))
                if actual.matches(pushed) && (release.migrates || !pushed.migrates()) =>
            {
                Ok(())
            }
            (Ok(None) | Err(_), None) => Ok(()),
            (Ok(Some(_)), None) => Err(format!(
                "the services in its {} were ignored by the agent that took the push; abort its rollout, upgrade all agents, and push it again",
                manifest::FILE
            )),
            (Err(error), Some(_)) => Err(error.to_string()),
            (Ok(_), Some(_)) => {
                Err(format!("its {} differs from what was pushed; push it again", manifest::FILE))
            }
        }
    }

    /// Returns the result of [`common_variables`] on top of an image's variables. The image keeps
    /// its `PATH`, unless the host sets one.
    pub(crate) fn over_image(
        &self,
        common: &BTreeMap<String, String>,
        image: &Image,
    ) -> BTreeMap<String, String> {
        let host_variables = common
            .clone()
            .into_iter()
            .filter(|(name, _)| !is_host_default(name) || self.configured.contains(name));
        image.variables().into_iter().chain(host_variables).collect()
    }

    /// Returns the result of [`common_variables`] with the variables of the release in `root`.
    pub(crate) fn add_to(
        &self,
        common: &BTreeMap<String, String>,
        root: &Path,
    ) -> Result<BTreeMap<String, String>, manifest::Error> {
        let mut added = self.of_manifest(root)?;
        added.retain(|name, _| !self.configured.contains(name));
        Ok(common.clone().into_iter().chain(added).collect())
    }

    /// The variables that the manifest in `root` sets for this service and cluster.
    pub(crate) fn of_manifest(
        &self,
        root: &Path,
    ) -> Result<BTreeMap<String, String>, manifest::Error> {
        let manifest = manifest::read(root, self.nix_store.as_deref())?;
        Ok(manifest.environment(&self.cluster, self.service.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_environment_includes_nixos_paths() {
        let elsewhere = host_defaults(Path::new("/no/such/folder"));
        assert_eq!(Vec::from_iter(elsewhere.values()), ["/usr/local/bin:/usr/bin:/bin"]);
        let on_nixos = host_defaults(Path::new("/proc"));
        assert_eq!(on_nixos["PATH"], "/usr/local/bin:/usr/bin:/bin:/proc");
        assert_eq!(Vec::from_iter(on_nixos.keys()), ["LOCALE_ARCHIVE", "PATH", "TZDIR"]);
        assert!(
            on_nixos.keys().all(|name| is_host_default(name)),
            "a host default would leak into images"
        );
    }
}
