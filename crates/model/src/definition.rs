//! The services and tasks that a release's `deployinator.toml` defines.
//!
//! Values are TOML text. The fleet stores and compares them, and only hosts interpret them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{Release, ServiceName};

/// Values as TOML, by key.
pub type Keys = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Definition {
    /// The commands `migrate` and `contract`.
    #[serde(default, skip_serializing_if = "Keys::is_empty")]
    pub tasks: Keys,
    /// In the file's order, which is also that of a joint push.
    pub services: Vec<ServiceDefinition>,
    /// The definition of any service, for an image that names none. Its own name means nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<ServiceDefinition>,
}

impl Definition {
    /// Whether it names a command for the migration.
    #[must_use]
    pub fn migrates(&self) -> bool {
        self.tasks.contains_key("migrate")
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

impl Release {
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
            release.service(name).into_iter().flat_map(|service| service.keys.clone()).chain(tasks).collect()
        };
        let (old, new) = (before.map(keys).unwrap_or_default(), keys(self));
        let describe = |key: &String| match (old.get(key), new.get(key)) {
            (Some(old), Some(new)) => (old != new).then(|| format!("{key} = {new} (was {old})")),
            (Some(old), None) => Some(format!("{key} is removed (was {old})")),
            (None, new) => Some(format!("{key} = {} (new)", new?)),
        };
        old.keys().chain(new.keys()).collect::<BTreeSet<_>>().into_iter().filter_map(describe).collect()
    }
}
