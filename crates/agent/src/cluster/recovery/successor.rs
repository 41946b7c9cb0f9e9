//! How a refusal tells of the cluster that took the place of the asker's.

use std::net::SocketAddr;

use model::forming::Succession;
use tonic::{Status, metadata::AsciiMetadataValue};

/// Metadata key with the succession of the answering agent, as JSON: the asker's cluster was rebuilt as this one.
const SUCCESSOR_KEY: &str = "deployinator-successor";
/// Metadata key with the addresses of the members that the answering agent knows, separated by commas. It is none itself.
pub(crate) const MEMBERS_KEY: &str = "deployinator-members";

/// A cluster that was rebuilt, and where it is found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Successor {
    /// The cluster, and whose place it took.
    pub(crate) succession: Succession,
    /// Addresses of its members.
    pub(crate) members: Vec<SocketAddr>,
}

impl Successor {
    /// What a refusal tells.
    pub(crate) fn of(refusal: &Status) -> Option<Self> {
        let said = refusal.metadata().get(SUCCESSOR_KEY)?;
        let succession = serde_json::from_slice(said.as_bytes()).ok()?;
        let members = refusal.metadata().get(MEMBERS_KEY).and_then(|named| named.to_str().ok());
        let members = members.into_iter().flat_map(|named| named.split(','));
        Some(Self { succession, members: members.filter_map(|address| address.parse().ok()).collect() })
    }

    /// Tells of it.
    pub(crate) fn mark(&self, refusal: &mut Status) {
        let members = self.members.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let said = serde_json::to_string(&self.succession).ok();
        let said = said.and_then(|said| AsciiMetadataValue::try_from(said).ok());
        if let (Some(said), Ok(members)) = (said, members.parse()) {
            refusal.metadata_mut().insert(SUCCESSOR_KEY, said);
            refusal.metadata_mut().insert(MEMBERS_KEY, members);
        }
    }
}
