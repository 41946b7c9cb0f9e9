//! Backups, and clusters that are rebuilt.

use tonic::{Response, Status};

use super::{Client, ClientError, calls::Attempted};
use crate::{
    Signing,
    calls::Call,
    v1::{self, cluster_backup_response::Item, deployinator_client::DeployinatorClient as Wire},
};

/// Size of the parts that a backup is sent in.
const PART_BYTES: usize = 1 << 20;

impl Client {
    /// What a recovery needs, as one file.
    ///
    /// # Errors
    /// Refused, cut off, or no agent answers.
    pub async fn backup(&self) -> Result<(v1::Backup, Vec<u8>), ClientError> {
        let attempted = Attempted::question(Call::ClusterBackup, "back up the cluster".to_owned());
        let call = async |mut wire: Wire<Signing>| {
            let mut parts = wire.cluster_backup(v1::ClusterBackupRequest {}).await?.into_inner();
            let (mut about, mut file) = (None, Vec::new());
            while let Some(part) = parts.message().await? {
                match part.item {
                    Some(Item::About(first)) => about = Some(first),
                    Some(Item::Content(content)) => file.extend(content),
                    None => (),
                }
            }
            let about = about.ok_or_else(|| Status::unavailable("the response has no backup header"))?;
            if usize::try_from(about.bytes).ok() != Some(file.len()) {
                let (got, of) = (file.len(), about.bytes);
                return Err(Status::unavailable(format!(
                    "the backup is truncated: received {got} of {of} bytes"
                )));
            }
            Ok(Response::new((about, file)))
        };
        self.call(attempted, call).await
    }

    /// Has a lost cluster rebuilt by whichever agent holds most of it, or tells what that would do. The backup is the file that it is rebuilt from, where
    /// no voter's disk is left.
    ///
    /// # Errors
    /// Refused, no agent answers, or the answer was lost.
    pub async fn recover(
        &self,
        asked: v1::ClusterRecoverRequest,
        backup: Option<&[u8]>,
    ) -> Result<v1::ClusterRecoverResponse, ClientError> {
        let attempted = if asked.dry_run {
            Attempted::question(Call::ClusterRecover, "preview the recovery".to_owned())
        } else {
            let (what, look) = ("rebuild the cluster".to_owned(), "`deployinator cluster show`".to_owned());
            Attempted::change(Call::ClusterRecover, what, look)
        };
        let first = v1::ClusterRecoverRequest { from_backup: backup.is_some(), ..asked };
        let rest = backup.iter().flat_map(|file| file.chunks(PART_BYTES)).map(|part| {
            v1::ClusterRecoverRequest { backup: part.to_vec(), ..v1::ClusterRecoverRequest::default() }
        });
        let messages: Vec<v1::ClusterRecoverRequest> = [first].into_iter().chain(rest).collect();
        let call =
            async |mut wire: Wire<Signing>| wire.cluster_recover(tokio_stream::iter(messages.clone())).await;
        self.call(attempted, call).await
    }
}
