//! Arguments of `schema`.

use clap::{Args, Subcommand};

use super::{OverrideArgs, ServiceArg, ServiceFilter};

#[derive(Debug, Subcommand)]
pub(crate) enum Schema {
    /// Show the oldest schema generation that may run, the backups, and a waiting contract.
    Show(ServiceFilter),
    /// Record the generation of a restored database. Later migrations and contracts can then run again.
    Set(SchemaSet),
}

#[derive(Debug, Args)]
pub(crate) struct SchemaSet {
    /// The oldest generation that works with the database. A release without a generation has 0.
    pub(crate) generation: u32,
    /// A release of that generation whose migration the restored database lacks. Repeatable.
    #[arg(long, value_name = "RELEASE")]
    pub(crate) undo: Vec<String>,
    /// The database has the migrations of higher generations, and lacks only their contracts.
    #[arg(long, conflicts_with = "undo")]
    pub(crate) keep_migrations: bool,
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
