//! The configuration of a running agent, in three versions: at startup, after the last reload, and
//! on disk.
//!
//! Invalid files never change the settings in use.

pub(crate) mod features;
pub(crate) mod service;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use config::{Files, Instance, Inventory, Settings, is_reloadable};
use tokio::sync::watch;
use tracing::{error, info, warn};

/// Values by dotted key name.
pub(crate) type Keys = BTreeMap<String, String>;

/// One valid state of the files.
#[derive(Debug)]
pub(crate) struct Version {
    /// Keys that need a restart keep their startup values here.
    pub(crate) settings: Arc<Settings>,
    pub(crate) keys: Keys,
}

/// A shared handle to the configuration.
#[derive(Debug, Clone)]
pub(crate) struct Configuration(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    at_startup: Arc<Version>,
    loaded: watch::Sender<Arc<Version>>,
    disk: Mutex<Disk>,
}

/// The files as last read.
#[derive(Debug)]
struct Disk {
    files: Files,
    /// The last valid version.
    valid: Arc<Version>,
    problem: Option<String>,
}

impl Configuration {
    /// `settings` must come from the files at `path`.
    pub(crate) fn new(path: &Path, settings: Settings) -> Self {
        let files = Files::read(path);
        let at_startup = Arc::new(Version { settings: Arc::new(settings), keys: files.keys() });
        let disk = Mutex::new(Disk { files, valid: at_startup.clone(), problem: None });
        Self(Arc::new(Inner {
            path: path.to_owned(),
            loaded: watch::Sender::new(at_startup.clone()),
            at_startup,
            disk,
        }))
    }

    /// The configuration file or directory.
    pub(crate) fn path(&self) -> &Path {
        &self.0.path
    }

    /// Whether `setup` has put Caddy in front of the service.
    pub(crate) fn has_site(&self, service: &model::ServiceName) -> bool {
        self.0.path.join(config::https_file(service.as_str())).exists()
    }

    /// The settings as of the last reload.
    pub(crate) fn settings(&self) -> Arc<Settings> {
        self.0.loaded.borrow().settings.clone()
    }

    /// Changes with each reload.
    pub(crate) fn reloads(&self) -> watch::Receiver<Arc<Version>> {
        self.0.loaded.subscribe()
    }

    /// Reads the files. Returns their last valid version, and their current problem, if any.
    pub(crate) fn on_disk(&self) -> (Arc<Version>, Option<String>) {
        let files = Files::read(&self.0.path);
        let mut disk = self.0.disk.lock().unwrap_or_else(PoisonError::into_inner);
        if disk.files != files {
            match self.parse(&files) {
                Ok(version) => (disk.valid, disk.problem) = (Arc::new(version), None),
                Err(problem) => disk.problem = Some(problem),
            }
            disk.files = files;
        }
        (disk.valid.clone(), disk.problem.clone())
    }

    fn parse(&self, files: &Files) -> Result<Version, String> {
        let at_startup = &*self.0.at_startup.settings;
        let config::Agent { host, advertise, zone, .. } = at_startup.agent.clone();
        let new = files.settings(&Instance { host, address: advertise.ip(), zone }).map_err(
            |problems| {
                // Report only the location: the problem's text may quote a value, and every viewer
                // can read `status`.
                let location = problems.first().map(|it| match (&it.line, it.key.as_str()) {
                    (Some(line), _) => format!("{}, line {line}", it.file),
                    (None, "") => it.file.clone(),
                    (None, key) => format!("{}: {key}", it.file),
                });
                format!(
                    "is invalid at {}; run `deployinatord check` for details",
                    location.unwrap_or_default()
                )
            },
        )?;
        if let Err(refusal) = features::check_settings(&new) {
            return Err(format!("cannot be used: {}", refusal.to_string().replace('\n', "; ")));
        }
        if let Some(key) = features::key_needing_aws(&new)
            .filter(|_| features::key_needing_aws(at_startup).is_none())
        {
            return Err(format!(
                "uses AWS for the first time ({key}), which needs a restart of the agent"
            ));
        }
        let inventory = match (&at_startup.inventory, new.inventory) {
            (Inventory::Static { .. }, hosts @ Inventory::Static { .. }) => hosts,
            (inventory, _) => inventory.clone(),
        };
        let settings = Settings {
            people: new.people,
            access: new.access,
            notify: new.notify,
            alarms: new.alarms,
            services: new.services,
            inventory,
            ..at_startup.clone()
        };
        Ok(Version { settings: Arc::new(settings), keys: files.keys() })
    }

    /// Applies changes to services, people, access, notifications, alarms and the list of hosts.
    pub(crate) fn reload(&self) {
        match self.on_disk() {
            (_, Some(problem)) => error!("keeping the old settings: the configuration {problem}"),
            (version, None) => {
                for warning in config::token_warnings(&version.settings.people) {
                    warn!("{warning}");
                }
                self.0.loaded.send_replace(version);
                info!("the configuration was reloaded");
            }
        }
    }

    /// Describes how the files differ from the settings in use. Reports added and removed services,
    /// but not changes within an existing `[service.NAME]` table.
    pub(crate) fn notices(&self) -> Vec<String> {
        let (disk, problem) = self.on_disk();
        let loaded = self.0.loaded.borrow().clone();
        let restart: Vec<&str> = changed(&self.0.at_startup.keys, &disk.keys)
            .filter(|key| !is_reloadable(key))
            .collect();
        let keys = changed(&loaded.keys, &disk.keys)
            .filter(|key| is_reloadable(key) && !key.starts_with("service."));
        let mut reload: Vec<String> = keys.map(str::to_owned).collect();
        let old = &loaded.settings.services;
        let new = &disk.settings.services;
        let services = old
            .keys()
            .chain(new.keys())
            .filter(|name| old.contains_key(*name) != new.contains_key(*name));
        reload.extend(services.map(|name| format!("service.{name}")));
        let notices = [
            problem.map(|problem| format!("keeps its old settings: its configuration {problem}")),
            (!restart.is_empty())
                .then(|| format!("needs a restart of its agent for {}", restart.join(", "))),
            (!reload.is_empty())
                .then(|| format!("needs a reload of its agent for {}", reload.join(", "))),
        ];
        notices.into_iter().flatten().collect()
    }
}

/// The keys that were added, removed or changed.
fn changed<'k>(old: &'k Keys, new: &'k Keys) -> impl Iterator<Item = &'k str> {
    let added = new.keys().filter(|key| !old.contains_key(*key));
    old.keys().filter(|key| old.get(*key) != new.get(*key)).chain(added).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_applies_notifications_but_not_the_metrics_address() {
        let dir = tempfile::tempdir().unwrap();
        let (host, _services) = config::EXAMPLE.split_once("[service.").unwrap();
        std::fs::write(dir.path().join("1.toml"), host).unwrap();
        let Ok(config::Loaded::Complete(settings)) = config::load(dir.path()) else {
            panic!("invalid")
        };
        let configuration = Configuration::new(dir.path(), *settings);
        let more = "metrics.listen = '127.0.0.1:7401'\nnotify.team = { url_file = '/url', format = 'slack' }";
        std::fs::write(dir.path().join("2.toml"), more).unwrap();
        configuration.reload();
        assert_eq!(configuration.notices(), ["needs a restart of its agent for metrics.listen"]);
        assert_eq!(
            (configuration.settings().notify.len(), configuration.settings().metrics),
            (1, None)
        );
    }
}
