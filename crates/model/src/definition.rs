//! The services, tasks and jobs that a release's `deployinator.toml` defines.
//!
//! The values of services and tasks are TOML text. The fleet stores and compares them, and only
//! hosts interpret them, except for `data`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{ApplicationName, JobName, Release, ServiceName, fleet::since};

/// The keys that were added after release 0.4.0. Older agents cannot read a file that has one.
pub const NEW_KEYS: &[NewKey] = &[
    NewKey::new("name", since::APPLICATIONS),
    NewKey::new("service.container", since::CONTAINER_AND_ASSETS),
    NewKey::new("service.assets", since::CONTAINER_AND_ASSETS),
    NewKey::new("job", since::JOBS),
    NewKey::new("service.data", since::DATA_HOSTS),
    NewKey::new("service.restart_if_hung", since::HEALTH_KEYS),
    NewKey::new("service.restart_on_success", since::HEALTH_KEYS),
    NewKey {
        workaround: r#"change its line to probe = { kind = "tcp" }"#,
        ..NewKey::new("service.probe.lenient", since::HEALTH_KEYS)
    },
    NewKey::new("service.probe.visitor", since::VISITOR_PROBES),
];
/// The most jobs that agents read below [`since::CRONTABS`].
const OLD_MAX_JOBS: usize = 32;

/// A key of `deployinator.toml` that needs a fleet level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewKey {
    /// `KEY` at the top of the file, or `service.KEY` in any service's table.
    pub path: &'static str,
    pub level: u32,
    /// Where a file sets the key, if the fleet records that.
    pub line: Option<u32>,
    /// How to change the file so that it does not need the level.
    workaround: &'static str,
}

impl NewKey {
    const fn new(path: &'static str, level: u32) -> Self {
        Self { path, level, line: None, workaround: "delete the key" }
    }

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
            "the key \"{}\" in deployinator.toml{line} needs fleet level {}: {upgrade}, or {}",
            self.name(),
            self.level,
            self.workaround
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

    /// The key that needs the highest fleet level.
    #[must_use]
    pub fn newest_key(&self) -> Option<NewKey> {
        let key = NEW_KEYS.iter().filter(|key| self.sets(key.path)).max_by_key(|key| key.level)?;
        if key.level > since::CRONTABS {
            return Some(*key);
        }

        let new_job = |job: &JobDefinition, workaround| {
            Some(NewKey { path: "job", level: since::CRONTABS, line: Some(job.line), workaround })
        };
        if let Some(job) = self.jobs.get(OLD_MAX_JOBS) {
            return new_job(job, "define at most 32 jobs");
        }
        if let Some(job) = self.jobs.iter().find(|job| job.schedule.has_step_without_range()) {
            return new_job(
                job,
                "give its schedule's step a range, as in 1-23/3 for the hours 1/3",
            );
        }

        let line = self.jobs.first().filter(|_| key.path == "job").map(|job| job.line);
        Some(NewKey { line, ..*key })
    }

    fn sets(&self, path: &str) -> bool {
        match path.strip_prefix("service.") {
            Some("probe.lenient") => self.has_probe_with(" lenient = "),
            Some("probe.visitor") => self.has_probe_with(" visitor = "),
            Some(key) => self.services.iter().any(|service| service.keys.contains_key(key)),
            None if path == "name" => self.name.is_some(),
            None if path == "job" => !self.jobs.is_empty(),
            None => self.tasks.contains_key(path),
        }
    }

    /// A command probe does not count, because its arguments may contain any text.
    fn has_probe_with(&self, assignment: &str) -> bool {
        let mut probes = self.services.iter().filter_map(|service| service.keys.get("probe"));
        probes.any(|probe| probe.contains(assignment) && !probe.contains(" command = "))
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

impl ServiceDefinition {
    #[must_use]
    pub fn data_mode(&self) -> Option<DataMode> {
        DataMode::of(&self.keys)
    }

    /// The value of `persistent`, unless it is empty.
    #[must_use]
    pub fn persistent(&self) -> Option<&String> {
        self.keys.get("persistent").filter(|folders| *folders != "[]")
    }

    /// The value of `persistent`, if no `data` key says what these folders allow.
    #[must_use]
    pub fn undeclared_data(&self) -> Option<&String> {
        self.persistent().filter(|_| !self.keys.contains_key("data"))
    }
}

/// The value of `data`, which says where a service with persistent folders may run (P27).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataMode {
    /// One process at a time, on one host.
    Exclusive,
    /// Any number of processes, on one host.
    OneHost,
    /// Each host has its own folders.
    PerHost,
}

impl DataMode {
    #[must_use]
    pub fn of(keys: &Keys) -> Option<Self> {
        keys.get("data")?.trim_matches('"').parse().ok()
    }
}

impl std::str::FromStr for DataMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "exclusive" => Ok(Self::Exclusive),
            "one-host" => Ok(Self::OneHost),
            "per-host" => Ok(Self::PerHost),
            _ => Err(r#"must be "exclusive", "one-host" or "per-host""#.into()),
        }
    }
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
/// never evaluates them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Schedule {
    pub cron: String,
    pub zone: String,
}

impl Schedule {
    fn has_step_without_range(&self) -> bool {
        let mut steps = self.cron.split([' ', ',']).filter_map(|item| item.split_once('/'));
        steps.any(|(start, _)| !start.contains(['*', '?', '-']))
    }
}

impl Release {
    /// Drops the other jobs from a copy of the release. A host keeps many copies, and jobs can be
    /// most of their size.
    pub fn retain_jobs(&mut self, keep: impl Fn(&JobDefinition) -> bool) {
        if let Some(definition) = &mut self.definition {
            Arc::make_mut(definition).jobs.retain(keep);
        }
    }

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

    #[must_use]
    pub fn data_mode(&self, name: &ServiceName) -> Option<DataMode> {
        self.service(name)?.data_mode()
    }

    /// Whether the service must never run twice.
    #[must_use]
    pub fn is_exclusive(&self, name: &ServiceName) -> bool {
        self.data_mode(name) == Some(DataMode::Exclusive)
    }

    /// Whether the service may run only on the host that has its data.
    #[must_use]
    pub fn needs_data_host(&self, name: &ServiceName) -> bool {
        matches!(self.data_mode(name), Some(DataMode::Exclusive | DataMode::OneHost))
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
