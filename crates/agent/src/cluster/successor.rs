//! Error metadata that points a caller to the cluster that replaced its own.

use std::{net::SocketAddr, sync::Arc};

use model::forming::Succession;
use tonic::{Status, metadata::AsciiMetadataValue};

/// Metadata key with the answering agent's succession, as JSON. Set if its cluster replaced the
/// caller's.
const SUCCESSOR_KEY: &str = "deployinator-successor";
/// Metadata key with the comma-separated member addresses that the answering agent knows. A
/// non-member sets it to redirect the caller.
pub(crate) const MEMBERS_KEY: &str = "deployinator-members";

/// A recovered cluster and its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Successor {
    /// The cluster and its predecessors.
    pub(crate) succession: Succession,
    /// Addresses of its members.
    pub(crate) members: Vec<SocketAddr>,
}

/// Called when a response names a successor. It must not block.
pub(crate) type SuccessorHandler = Arc<dyn Fn(Successor) + Send + Sync>;

impl Successor {
    /// Reads the successor from a refusal's metadata.
    pub(crate) fn from_status(refusal: &Status) -> Option<Self> {
        let json = refusal.metadata().get(SUCCESSOR_KEY)?;
        let succession = serde_json::from_slice(json.as_bytes()).ok()?;
        let members = refusal.metadata().get(MEMBERS_KEY).and_then(|list| list.to_str().ok());
        let members = members.into_iter().flat_map(|list| list.split(','));
        Some(Self {
            succession,
            members: members.filter_map(|address| address.parse().ok()).collect(),
        })
    }

    /// Writes the successor into a refusal's metadata.
    pub(crate) fn attach_to(&self, refusal: &mut Status) {
        let members = self.members.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let json = serde_json::to_string(&self.succession).ok();
        let json = json.and_then(|json| AsciiMetadataValue::try_from(json).ok());
        if let (Some(json), Ok(members)) = (json, members.parse()) {
            refusal.metadata_mut().insert(SUCCESSOR_KEY, json);
            refusal.metadata_mut().insert(MEMBERS_KEY, members);
        }
    }
}
