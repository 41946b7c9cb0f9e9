//! The arguments of `ban`.

use clap::{Args, Subcommand};
use model::{HostId, fleet, key::KeyId};

use super::By;

#[derive(Debug, Subcommand)]
pub(crate) enum Ban {
    /// Have every agent refuse a person, a host or a key. It frees no lock.
    Add(BanChange),
    /// List the bans.
    List,
    /// Lift a ban. Root on a voter may do this too.
    Lift(BanChange),
}

#[derive(Debug, Args)]
pub(crate) struct BanChange {
    #[command(flatten)]
    pub(crate) subject: Subject,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Subject {
    /// A person or CI job with all its keys, by the name that `whoami` and the audit trail show.
    #[arg(long, value_name = "NAME", value_parser = fleet::Ban::person)]
    person: Option<fleet::Ban>,
    /// A host with all its keys.
    #[arg(long, value_name = "NAME")]
    host: Option<HostId>,
    /// One key, as `whoami` and the audit trail show it.
    #[arg(long, value_name = "SHA256")]
    key: Option<KeyId>,
}

impl From<Subject> for fleet::Ban {
    fn from(Subject { person, host, key }: Subject) -> Self {
        person.or(host.map(Self::Host)).or(key.map(Self::Key)).expect("the parser requires one")
    }
}
