//! Arguments of `ban`.

use clap::{Args, Subcommand};
use model::{HostId, fleet, key::KeyId};

use super::OperatorArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum Ban {
    /// Ban a person, a host or a key on all agents. A banned host keeps its locks.
    Add(BanChange),
    /// List bans.
    #[command(alias = "ls")]
    List,
    /// Lift a ban. Root on a voter may do this too.
    Lift(BanChange),
}

#[derive(Debug, Args)]
pub(crate) struct BanChange {
    #[command(flatten)]
    pub(crate) subject: Subject,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Subject {
    /// Person or CI job, with all its keys. Use the name shown by `whoami` or the audit trail.
    #[arg(long, value_name = "NAME", value_parser = fleet::Ban::person)]
    person: Option<fleet::Ban>,
    /// Host, with all its keys.
    #[arg(long, value_name = "NAME")]
    host: Option<HostId>,
    /// A single key, as shown by `whoami` or the audit trail.
    #[arg(long, value_name = "SHA256")]
    key: Option<KeyId>,
}

impl From<Subject> for fleet::Ban {
    fn from(Subject { person, host, key }: Subject) -> Self {
        person.or(host.map(Self::Host)).or(key.map(Self::Key)).expect("the parser requires one")
    }
}
