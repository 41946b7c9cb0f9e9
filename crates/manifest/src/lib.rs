//! Reads a release's optional `deployinator.toml`, and checks it against the release's files or
//! container image.
//!
//! The file's author is less privileged than the agent, which reads it as root. So errors never
//! quote values, and a symlink may point outside the release only if its target is in the Nix
//! store.

mod contract;
mod definition;
mod file;
mod image;
mod image_warnings;
mod mistakes;
mod schedulers;
mod tables;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use config::Application;
use model::ServiceName;

pub use self::{
    contract::contract_digest,
    definition::{definition_of, is_executable},
    file::{read, schema_of},
    image::{CommandError, check_image, image_argv, is_temporary_volume},
    mistakes::{is_database_file, likely_mistakes, without_services},
    schedulers::{is_scheduler, schedulers},
    tables::parse,
};

/// The file's name, in the root of a release.
pub const FILE: &str = "deployinator.toml";
/// Maximum manifest size. It is below Linux's limit of 128 KiB for one environment variable.
pub const MAX_BYTES: usize = 64 << 10;

type Variables = BTreeMap<String, String>;

/// A release's settings. A release without a manifest gets the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The `[schema]` table.
    pub schema: Option<Schema>,
    common: Variables,
    clusters: BTreeMap<String, Variables>,
    services: BTreeMap<String, Variables>,
    /// The services and tasks. An error in them is deferred to [`Self::application`], because
    /// version 0.3.0 did not validate these keys, and a release that it accepted must still
    /// get its variables.
    application: Option<Result<Application, Error>>,
}

/// The database schema that a release needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schema {
    /// The generation of this release. At least 1.
    pub generation: u32,
    /// The oldest generation that still works after this release's migration. At most
    /// `generation`.
    pub tolerates: u32,
}

impl Manifest {
    /// The services and tasks, if the file opts in to defining them.
    ///
    /// # Errors
    /// The file defines services or tasks, and has an unknown or invalid key.
    pub fn application(&self) -> Result<Option<&Application>, Error> {
        self.application.as_ref().map(|it| it.as_ref().map_err(Clone::clone)).transpose()
    }

    fn contract_command(&self) -> Option<&[String]> {
        self.application().ok()??.tasks.contract.as_deref()
    }

    /// The value of [`model::Release::schema`]. `contract` describes `bin/contract`, which is
    /// ignored unless the manifest has `[schema]`.
    #[must_use]
    pub fn release_schema(&self, contract: Option<model::ContractDigest>) -> Option<model::Schema> {
        let command_digest =
            self.contract_command().map(|argv| contract_digest(&format!("#!{}", argv.join("\n"))));
        let contract = command_digest.or(contract);
        match self.schema {
            Some(Schema { generation, tolerates }) => Some(model::Schema {
                generation,
                tolerates,
                contracts: contract.is_some(),
                contract_digest: contract.unwrap_or_default(),
            }),
            None => (*self != Self::default()).then(model::Schema::default),
        }
    }

    /// The variables of `[environment]`, overridden by those of the service, and then by
    /// `[environment.CLUSTER]`.
    #[must_use]
    pub fn environment(
        &self,
        cluster: &str,
        service: Option<&ServiceName>,
    ) -> BTreeMap<String, String> {
        let mut variables = self.common.clone();
        variables.extend(
            service.and_then(|name| self.services.get(name.as_str())).cloned().unwrap_or_default(),
        );
        variables.extend(self.clusters.get(cluster).cloned().unwrap_or_default());
        variables
    }
}

/// An unreadable or invalid manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{FILE}: {problem}; {hint}")]
pub struct Error {
    /// The cause, without the file's name.
    pub problem: String,
    /// The suggested fix.
    pub hint: &'static str,
}

impl Error {
    fn new(problem: impl Into<String>, hint: &'static str) -> Self {
        Self { problem: problem.into(), hint }
    }
}
