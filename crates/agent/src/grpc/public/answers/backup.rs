//! `cluster backup`: the state that a recovery needs, as one file.

use api::{
    Stale, refusal,
    v1::{self, ClusterBackupResponse, cluster_backup_response::Item},
};
use ports::fault::Chain;
use tokio_stream::StreamExt as _;
use tonic::{Status, Streaming};

use super::cluster::member;
use crate::{
    grpc::public::routing::{Freshness, Streamed},
    membership::{
        handle::Membership,
        recovery::backup::{self, BackupHeader, Voter, WriteError},
    },
    status::Source,
};
use host::clock;

const CHUNK_BYTES: usize = 1 << 20;

/// A backup in transit: its metadata, then the file's content.
pub(in crate::grpc) struct Backup {
    metadata: v1::Backup,
    content: Streamed<ClusterBackupResponse>,
}

impl Freshness for Backup {
    fn is_stale(&self) -> bool {
        self.metadata.stale
    }

    fn revision(&self) -> u64 {
        self.metadata.revision
    }
}

impl Backup {
    /// Reads the metadata from another agent's backup stream.
    pub(in crate::grpc) async fn read(
        mut content: Streaming<ClusterBackupResponse>,
    ) -> Result<Self, Status> {
        match content.message().await?.and_then(|first| first.item) {
            Some(Item::About(metadata)) => Ok(Self { metadata, content: Box::pin(content) }),
            _ => Err(Status::unavailable("the backup stream does not start with its metadata")),
        }
    }

    pub(in crate::grpc) fn into_stream(self) -> Streamed<ClusterBackupResponse> {
        let first = ClusterBackupResponse { item: Some(Item::About(self.metadata)) };
        Box::pin(tokio_stream::once(Ok(first)).chain(self.content))
    }
}

pub(in crate::grpc) fn backup(
    name: &str,
    membership: &Membership,
    source: Source,
) -> Result<Backup, Status> {
    let (_, stale) = source.into_parts();
    let fleet = membership.link.node().state().borrow().clone();
    let raft = membership.link.node().status().borrow().clone();
    let metadata = BackupHeader {
        format: 0,
        name: name.to_string(),
        cluster: membership.link.cluster().clone(),
        revision: fleet.revision,
        taken_at: clock::wall(),
        taken_by: membership.link.host().clone(),
        voters: raft.voters.into_iter().map(|(node, address)| Voter { node, address }).collect(),
        stale: stale.as_ref().map(|stale| stale.reason.clone()),
        state_bytes: 0,
        state_checksum: String::new(),
    };
    let file = atomicfile::blocking(|| backup::write(&metadata, &fleet))
        .map_err(|error| unwritable(&error))?;
    let (stale, stale_reason, missing) = Stale::fields(stale);
    let first = v1::Backup {
        cluster: metadata.cluster.to_string(),
        revision: metadata.revision.0,
        taken_at_ms: metadata.taken_at.0,
        taken_by: metadata.taken_by.to_string(),
        voters: metadata
            .voters
            .iter()
            .filter_map(|voter| member(&voter.node, voter.address))
            .collect(),
        bytes: u64::try_from(file.len()).unwrap_or(u64::MAX),
        stale,
        stale_reason,
        missing,
    };
    let chunks: Vec<Vec<u8>> = file.chunks(CHUNK_BYTES).map(<[u8]>::to_vec).collect();
    let content = chunks
        .into_iter()
        .map(|chunk| Ok(ClusterBackupResponse { item: Some(Item::Content(chunk)) }));
    Ok(Backup { metadata: first, content: Box::pin(tokio_stream::iter(content)) })
}

fn unwritable(error: &WriteError) -> Status {
    let hint = "copy the state directory of a voter, while its agent is stopped";
    refusal::rejected(Chain(error).to_string(), Some(hint))
}
