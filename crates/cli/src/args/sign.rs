//! Arguments of `sign`.

use std::path::PathBuf;

use clap::Args;
use model::ServiceName;

use super::OperatorArgs;

#[derive(Debug, Args)]
pub(crate) struct Sign {
    /// Rollout, such as r12, or release id or prefix. Default: the newest unfinished push, or else
    /// the running release.
    #[arg(value_name = "ROLLOUT|RELEASE")]
    pub(crate) what: Option<String>,
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    /// Your private SSH key, or the public key if ssh-agent has the private one.
    #[arg(long, value_name = "FILE")]
    pub(crate) key: PathBuf,
    /// Digest of a Nix store path's closure, from your own build. Default: the digest of the copy
    /// on the agent's host.
    #[arg(long, value_name = "DIGEST")]
    pub(crate) content: Option<String>,
    /// Skip the confirmation prompt. Requires ROLLOUT or RELEASE, so that you cannot sign a newer
    /// push by accident.
    #[arg(long, requires = "what")]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
