//! The services, tasks and jobs that a release's `deployinator.toml` defines.
//!
//! The values of services and tasks are TOML text. The fleet stores and compares them, and only
//! hosts interpret them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{ApplicationName, JobName, Release, ServiceName, fleet::since};

/// The keys that were added after release 0.4.0. Older agents cannot read a file that has one.
pub const NEW_KEYS: &[NewKey] = &[
    NewKey { path: "name", level: since::APPLICATIONS, line: None },
    NewKey { path: "service.container", level: since::CONTAINER_AND_ASSETS, line: None },
    NewKey { path: "service.assets", level: since::CONTAINER_AND_ASSETS, line: None },
    NewKey { path: "job", level: since::JOBS, line: None },
];

/// A key of `deployinator.toml` that needs a fleet level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewKey {
    /// `KEY` at the top of the file, or `service.KEY` in any service's table.
    pub path: &'static str,
    pub level: u32,
    /// Where a file sets the key, if the fleet records that.
    pub line: Option<u32>,
}

impl NewKey {
    /// The key as it is written in its table.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.path.strip_prefix("service.").unwrap_or(self.path)
    }

    /// The error message for a fleet whose level is too low for this key. `upgrade` says how to
    /// raise the level.
    #[must_use]
    pub fn refusal(self, upgrade: &str) -> String {
        let line = self.line.map(|line| format!(" (line {line})")).unwrap_or_default();
        format!(
            "the key \"{}\" in deployinator.toml{line} needs fleet level {}: {upgrade}, or delete the key",
            self.name(),
            self.level
        )
    }
}

/// Values as TOML, by key.
pub type Keys = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Definition {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<ApplicationName>,
    /// The commands `migrate` and `contract`.
    #[serde(default, skip_serializing_if = "Keys::is_empty")]
    pub tasks: Keys,
    /// The services in the file's order. A push to several services deploys them in this order
    /// too.
    pub services: Vec<ServiceDefinition>,
    /// The definition used for every service if an image defines none. Its `name` is ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<ServiceDefinition>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobDefinition>,
}

impl Definition {
    /// Whether it names a command for the migration.
    #[must_use]
    pub fn migrates(&self) -> bool {
        self.tasks.contains_key("migrate")
    }

    /// Of the [`NEW_KEYS`] that are set, the one that needs the highest fleet level.
    #[must_use]
    pub fn newest_key(&self) -> Option<NewKey> {
        let key = NEW_KEYS.iter().filter(|key| self.sets(key.path)).max_by_key(|key| key.level)?;
        let line = self.jobs.first().filter(|_| key.path == "job").map(|job| job.line);
        Some(NewKey { line, ..*key })
    }

    fn sets(&self, path: &str) -> bool {
        match path.strip_prefix("service.") {
            Some(key) => self.services.iter().any(|service| service.keys.contains_key(key)),
            None if path == "name" => self.name.is_some(),
            None if path == "job" => !self.jobs.is_empty(),
            None => self.tasks.contains_key(path),
        }
    }
}

/// A `[service.NAME]` table, without its variables.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceDefinition {
    pub name: ServiceName,
    /// The line at which the table begins.
    pub line: u32,
    pub keys: Keys,
    /// The value of `soak`, or zero. The longer of this and the policy's soak applies.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub soak: Duration,
}

/// A `[job.NAME]` table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobDefinition {
    pub name: JobName,
    /// The line at which the table begins.
    pub line: u32,
    /// The service whose hosts and environment the job uses.
    pub service: ServiceName,
    pub command: Vec<String>,
    pub schedule: Schedule,
    pub timeout: Duration,
}

/// A cron expression and the name of its time zone. The fleet machine compares these strings, but
/// never parses them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Schedule {
    pub cron: String,
    pub zone: String,
}

impl Release {
    /// The jobs that this release defines for a service.
    pub fn jobs<'a>(&'a self, service: &'a ServiceName) -> impl Iterator<Item = &'a JobDefinition> {
        self.definition
            .iter()
            .flat_map(|definition| &definition.jobs)
            .filter(move |job| job.service == *service)
    }

    #[must_use]
    pub fn application(&self) -> Option<&ApplicationName> {
        self.definition.as_ref()?.name.as_ref()
    }

    /// The services that this release defines, in order.
    pub fn services(&self) -> impl Iterator<Item = &ServiceDefinition> {
        self.definition.iter().flat_map(|definition| &definition.services)
    }

    #[must_use]
    pub fn service(&self, name: &ServiceName) -> Option<&ServiceDefinition> {
        self.services()
            .find(|service| service.name == *name)
            .or_else(|| self.definition.as_ref()?.fallback.as_ref())
    }

    /// The soak that this release requires for a service.
    #[must_use]
    pub fn soak(&self, name: &ServiceName) -> Duration {
        self.service(name).map_or(Duration::ZERO, |service| service.soak)
    }

    /// One line for each key of the service, and each task, that differs from `before`.
    #[must_use]
    pub fn definition_changes(&self, name: &ServiceName, before: Option<&Self>) -> Vec<String> {
        let keys = |release: &Self| -> Keys {
            let tasks = release.definition.iter().flat_map(|definition| definition.tasks.clone());
            release
                .service(name)
                .into_iter()
                .flat_map(|service| service.keys.clone())
                .chain(tasks)
                .collect()
        };
        let old = before.map(keys).unwrap_or_default();
        let new = keys(self);
        let describe = |key: &String| match (old.get(key), new.get(key)) {
            (Some(old), Some(new)) => (old != new).then(|| format!("{key} = {new} (was {old})")),
            (Some(old), None) => Some(format!("{key} is removed (was {old})")),
            (None, new) => Some(format!("{key} = {} (new)", new?)),
        };
        old.keys()
            .chain(new.keys())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .filter_map(describe)
            .collect()
    }
}
