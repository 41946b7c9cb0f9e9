//! Arguments of `people`.

use std::path::PathBuf;

use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use model::{HostId, Role, ServiceName};

use super::{OperatorArgs, SshArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum People {
    /// Get access to a fleet from this machine: create a key, and accept an admin's invitation.
    Join(Join),
    /// Give a person a role on all hosts, and write their invitation. Uses SSH.
    Add(AddPerson),
    /// Ban a person, and remove their role from all hosts. Uses SSH.
    Remove(RemovePerson),
    /// List the people in the hosts' configuration. Uses SSH.
    #[command(alias = "ls")]
    List(ListPeople),
}

#[derive(Debug, Args)]
pub(crate) struct Join {
    /// The file that an admin has sent you. Without it, print the command that the admin must run.
    #[arg(value_name = "FILE")]
    pub(crate) invitation: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct AddPerson {
    /// Name of the person or CI job. For an existing one, this changes the role.
    pub(crate) name: HostId,
    /// Each role includes the ones before it.
    #[arg(long, value_parser = PossibleValuesParser::new(Role::ALL.map(Role::as_str)).try_map(|name| role(&name)))]
    pub(crate) role: Role,
    /// Limit the role to this service. Can be repeated. Default: keep an existing limit.
    #[arg(long = "service", value_name = "SERVICE")]
    pub(crate) services: Vec<ServiceName>,
    /// Remove an existing limit to services.
    #[arg(long, conflicts_with = "services")]
    pub(crate) all_services: bool,
    /// Their public key, as `people join` prints it on their machine.
    #[arg(long)]
    pub(crate) key: Option<tls::PublicKey>,
    #[command(flatten)]
    pub(crate) ssh: SshArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemovePerson {
    /// Name of the person or CI job.
    pub(crate) name: HostId,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
    #[command(flatten)]
    pub(crate) ssh: SshArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ListPeople {
    /// SSH configuration file to use instead of ~/.ssh/config.
    #[arg(long, value_name = "FILE")]
    pub(crate) ssh_config: Option<PathBuf>,
}

fn role(name: &str) -> Result<Role, &'static str> {
    Role::ALL.into_iter().find(|role| role.as_str() == name).ok_or("unknown role")
}
