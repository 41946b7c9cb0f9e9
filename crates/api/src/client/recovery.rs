//! Cluster backup and recovery.

use tonic::{Response, Status};

use super::{Client, ClientError, calls::CallInfo};
use crate::{
    MaybeStale as _, Signing,
    calls::Call,
    v1::{self, cluster_backup_response::Item, deployinator_client::DeployinatorClient as Stub},
};

/// The chunk size for uploading a backup.
const CHUNK_BYTES: usize = 1 << 20;

impl Client {
    /// Downloads a backup, and returns its metadata and content.
    ///
    /// # Errors
    /// Fails if the request is refused, the download is truncated, or no agent is reachable.
    pub async fn backup(&self) -> Result<(v1::Backup, Vec<u8>), ClientError> {
        let info = CallInfo::query(Call::ClusterBackup, "back up the cluster".to_owned());
        let call = async |mut stub: Stub<Signing>| {
            let mut parts = stub.cluster_backup(v1::ClusterBackupRequest {}).await?.into_inner();
            let mut metadata = None;
            let mut file = Vec::new();
            while let Some(part) = parts.message().await? {
                match part.item {
                    Some(Item::About(first)) => metadata = Some(first),
                    Some(Item::Content(content)) => file.extend(content),
                    None => (),
                }
            }
            let metadata =
                metadata.ok_or_else(|| Status::unavailable("the response has no backup header"))?;
            if usize::try_from(metadata.bytes).ok() != Some(file.len()) {
                let received = file.len();
                let total = metadata.bytes;
                return Err(Status::unavailable(format!(
                    "the backup is truncated: received {received} of {total} bytes"
                )));
            }
            Ok(Response::new((metadata, file)))
        };
        self.retry(|| self.call_once(info.clone(), &call), |(about, _)| about.why_stale()).await
    }

    /// Rebuilds a lost cluster on the agent with the most complete log, or previews that in a dry
    /// run. Pass `backup` if no voter's disk has survived.
    ///
    /// # Errors
    /// Fails if the request is refused, no agent is reachable, or the response is lost.
    pub async fn recover(
        &self,
        request: v1::ClusterRecoverRequest,
        backup: Option<&[u8]>,
    ) -> Result<v1::ClusterRecoverResponse, ClientError> {
        let info = if request.dry_run {
            CallInfo::query(Call::ClusterRecover, "preview the recovery".to_owned())
        } else {
            let action = "rebuild the cluster".to_owned();
            let check_command = "`deployinator cluster show`".to_owned();
            CallInfo::change(Call::ClusterRecover, action, check_command)
        };
        let first = v1::ClusterRecoverRequest { from_backup: backup.is_some(), ..request };
        let rest = backup.iter().flat_map(|file| file.chunks(CHUNK_BYTES)).map(|part| {
            v1::ClusterRecoverRequest {
                backup: part.to_vec(),
                ..v1::ClusterRecoverRequest::default()
            }
        });
        let messages: Vec<v1::ClusterRecoverRequest> = [first].into_iter().chain(rest).collect();
        let call = async |mut stub: Stub<Signing>| {
            stub.cluster_recover(tokio_stream::iter(messages.clone())).await
        };
        // A recovery is for a cluster without a leader, so it does not wait for one.
        self.without_retries().call(info, call).await
    }
}
