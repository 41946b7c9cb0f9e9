//! Converts the services that a release defines.

use std::time::Duration;

use model::definition::{Definition, Keys, ServiceDefinition};

use super::{Invalid, convert_all, parse_id, parse_repeated};
use crate::v1;

fn settings(keys: &Keys) -> Vec<v1::Setting> {
    keys.clone().into_iter().map(|(key, value)| v1::Setting { key, value }).collect()
}

fn keys(settings: Vec<v1::Setting>) -> Keys {
    settings.into_iter().map(|setting| (setting.key, setting.value)).collect()
}

impl From<&Definition> for v1::Definition {
    fn from(Definition { name, tasks, services, fallback, jobs }: &Definition) -> Self {
        let service = |ServiceDefinition { name, line, keys, soak }: &ServiceDefinition| {
            v1::ServiceDefinition {
                service: name.to_string(),
                line: *line,
                settings: settings(keys),
                soak_ms: u64::try_from(soak.as_millis()).unwrap_or(u64::MAX),
            }
        };
        Self {
            name: name.as_ref().map(ToString::to_string),
            tasks: settings(tasks),
            services: services.iter().map(service).collect(),
            fallback: fallback.as_ref().map(service),
            jobs: convert_all(jobs),
        }
    }
}

impl TryFrom<v1::Definition> for Definition {
    type Error = Invalid;
    fn try_from(
        v1::Definition { name, tasks, services, fallback, jobs }: v1::Definition,
    ) -> Result<Self, Invalid> {
        let service = |v1::ServiceDefinition { service, line, settings, soak_ms }| {
            let name = parse_id("service", &service)?;
            Ok(ServiceDefinition {
                name,
                line,
                keys: keys(settings),
                soak: Duration::from_millis(soak_ms),
            })
        };
        Ok(Self {
            name: name.map(|name| parse_id("name", &name)).transpose()?,
            tasks: keys(tasks),
            services: services.into_iter().map(service).collect::<Result<_, Invalid>>()?,
            fallback: fallback.map(service).transpose()?,
            jobs: parse_repeated("jobs", jobs)?,
        })
    }
}
