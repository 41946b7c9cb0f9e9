//! Arguments of `secrets`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use model::{HostId, ServiceName};

use super::{OperatorArgs, Wait};

#[derive(Debug, Subcommand)]
pub(crate) enum Secrets {
    /// Set one secret, from a prompt or standard input, and restart the services.
    Set(SecretsSet),
    /// Set the secrets of a .env file, and restart the services. Other secrets stay.
    Import(SecretsImport),
    /// Remove secrets, and restart the services.
    Unset(SecretsUnset),
    /// List the names of the secrets, and the hosts that may have them.
    #[command(alias = "ls")]
    List(SecretsOf),
    /// Restart the services with the staged changes now.
    Apply(SecretsApply),
    /// Drop the staged changes.
    Discard(SecretsTarget),
    /// Allow hosts to have the secrets.
    Grant(SecretsGrant),
    /// End a grant. The hosts keep running, and get no further changes.
    Revoke(SecretsGrant),
}

#[derive(Debug, Args)]
pub(crate) struct SecretsOf {
    /// Service name; can be repeated. Default: the services that ./deployinator.toml defines, or
    /// the fleet's only service.
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Vec<ServiceName>,
}

#[derive(Debug, Args)]
pub(crate) struct SecretsTarget {
    // Selects the services.
    #[command(flatten)]
    pub(crate) of: SecretsOf,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SecretsApply {
    #[command(flatten)]
    pub(crate) target: SecretsTarget,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Debug, Args)]
pub(crate) struct SecretsChange {
    /// Do not restart: apply the change with the next push of a new release.
    #[arg(long, conflicts_with = "waits")]
    pub(crate) stage: bool,
    #[command(flatten)]
    pub(crate) rollout: SecretsApply,
}

#[derive(Debug, Args)]
pub(crate) struct SecretsSet {
    /// Name of the variable. The value is never an argument.
    pub(crate) name: String,
    /// Catches a value, which clap's error would print.
    #[arg(hide = true)]
    pub(crate) rest: Vec<String>,
    #[command(flatten)]
    pub(crate) change: SecretsChange,
}

#[derive(Debug, Args)]
pub(crate) struct SecretsImport {
    /// File with NAME=VALUE lines. Default: standard input.
    #[arg(default_value = "-", hide_default_value = true)]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) change: SecretsChange,
}

#[derive(Debug, Args)]
pub(crate) struct SecretsUnset {
    /// Names of the variables.
    #[arg(required = true, value_name = "NAME")]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) change: SecretsChange,
}

#[derive(Debug, Args)]
pub(crate) struct SecretsGrant {
    /// Host names. Each applies to those of the services that the host runs.
    #[arg(value_name = "HOST", required_unless_present = "future_hosts")]
    pub(crate) hosts: Vec<HostId>,
    /// Every host that declares the service, now or later, as in an Auto Scaling group.
    #[arg(long)]
    pub(crate) future_hosts: bool,
    #[command(flatten)]
    pub(crate) target: SecretsTarget,
}
