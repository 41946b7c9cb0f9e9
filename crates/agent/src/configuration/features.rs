//! Checks the settings against the Cargo features of this build.

use config::{Settings, keys_needing_aws};

/// A setting that needs the `aws` feature.
#[derive(Debug, thiserror::Error)]
#[error("{0} needs AWS, but this build has no AWS support; build with --features aws")]
pub(crate) struct NeedsAws(pub(crate) &'static str);

/// Valid settings that this build cannot run with.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub(crate) struct Unsupported(pub(crate) Vec<NeedsAws>);

/// Rejects settings that need a Cargo feature which this build lacks. This check must not depend on
/// the host's files, users or network, because NixOS runs `deployinatord check` in a build sandbox.
pub(crate) fn check_settings(settings: &Settings) -> Result<(), Unsupported> {
    let unsupported: Vec<_> =
        keys_needing_aws(settings).filter(|_| !cfg!(feature = "aws")).map(NeedsAws).collect();
    if unsupported.is_empty() { Ok(()) } else { Err(Unsupported(unsupported)) }
}

/// The first key of the configuration that needs AWS.
pub(crate) fn key_needing_aws(settings: &Settings) -> Option<&'static str> {
    keys_needing_aws(settings).next()
}
