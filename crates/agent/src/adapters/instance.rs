//! Completes a partial configuration from the instance's metadata service.

use std::time::Duration;

use config::{Instance, Partial, Problem, Settings};
use model::HostId;
use ports::fault::Chain;
use tokio::time::{Instant, sleep};

use super::{AdapterError, Aws};

/// How long a starting agent retries: the metadata service may come up late during boot.
pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `deployinatord check` waits for AWS.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why the instance's identity is unknown.
#[derive(Debug, thiserror::Error)]
#[cfg_attr(
    not(feature = "aws"),
    allow(dead_code, reason = "only a build with AWS queries metadata")
)]
pub(crate) enum MetadataError {
    /// The metadata service cannot be queried at all, so retrying is pointless.
    #[error(transparent)]
    Unsupported(#[from] AdapterError),
    /// The instance has no address of the kind that the inventory uses.
    #[error("find the address of {host}: it has no {kind}; assign one, or set inventory.address")]
    NoAddress {
        host: HostId,
        /// The display name of the address kind.
        kind: &'static str,
    },
    /// The request to the metadata service failed.
    #[error(transparent)]
    Request(Box<dyn std::error::Error + Send + Sync>),
}

/// Why the settings could not be resolved.
#[derive(Debug)]
pub(crate) enum SettingsError {
    /// The instance's identity could not be read.
    Metadata {
        why: MetadataError,
        /// The keys to set in order to skip the lookup.
        keys: String,
    },
    /// This build cannot read an instance's identity.
    Unsupported(AdapterError),
    /// The instance's values conflict with the files.
    Problems(Vec<Problem>),
}

/// Reads the instance's identity, retrying for at most `limit`, and completes the settings with it.
pub(crate) async fn resolve_settings(
    partial: &Partial,
    limit: Duration,
) -> Result<Settings, SettingsError> {
    let deadline = Instant::now() + limit;
    let mut has_reported = false;
    let instance: Instance = loop {
        match Aws::instance(partial).await {
            Ok(instance) => break instance,
            Err(MetadataError::Unsupported(error @ AdapterError::NoAws(_))) => {
                return Err(SettingsError::Unsupported(error));
            }
            Err(why)
                if matches!(why, MetadataError::Unsupported(_))
                    || deadline <= Instant::now() + RETRY_DELAY =>
            {
                return Err(SettingsError::Metadata { why, keys: partial.keys.join(", ") });
            }
            Err(why) => {
                // The log is set up only once the settings are known.
                if !std::mem::replace(&mut has_reported, true) {
                    eprintln!("deployinatord: {}; retrying", Chain(&why));
                }
                sleep(RETRY_DELAY).await;
            }
        }
    };
    partial.complete(&instance).map_err(SettingsError::Problems)
}
