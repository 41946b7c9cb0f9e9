//! Arguments of `rollback`.

use clap::Args;

use super::{OperatorArgs, ServiceList, Wait};

/// Arguments of a rollback to a completed release.
#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// Rollout, commit or release id to roll back to, from `history`. A prefix of a commit or id is
    /// enough. Default: the previous completed release, skipping any that was itself rolled back.
    #[arg(long, value_name = "RELEASE")]
    pub(crate) to: Option<String>,
    /// Roll back only if the service is still on this release; otherwise do nothing and exit
    /// with 0. Use it in scripts.
    #[arg(long, value_name = "RELEASE")]
    pub(crate) from: Option<String>,
    /// Also quarantine the release that the service leaves. Needs --reason and the role operator.
    #[arg(long, conflicts_with = "until")]
    pub(crate) quarantine: bool,
    /// Also apply the staged changes of secrets, such as old values that the target needs. Needs
    /// the role operator.
    #[arg(long)]
    pub(crate) with_staged_secrets: bool,
    /// Skip the soaks, and roll all services back at once. Drains, probes and max_unavailable
    /// still apply.
    #[arg(long)]
    pub(crate) urgent: bool,
    /// Show the target release and the migrations that ran after it, without changing anything.
    #[arg(long, conflicts_with = "waits")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) services: ServiceList,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
