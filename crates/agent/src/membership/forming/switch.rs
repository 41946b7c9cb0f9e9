//! Switches this host from a lost cluster to the recovered one that replaces it.

use std::sync::Arc;

use model::forming::Lineage;
use tracing::{error, info};

use super::{Driver, FormingError, Next};
use crate::{
    cluster::successor::Successor,
    membership::recovery::{
        rebuild, survey,
        types::{Recovered, RecoveryError, RecoveryRequest},
        verify_successor::is_unconfirmed,
    },
};
use host::state_file;

impl Driver {
    /// Asks peers whether this host's cluster was recovered while the agent was down. The result
    /// arrives as a request.
    pub(super) fn check_for_recovery(&self) {
        let Some(cluster) = self.machine.cluster().cloned() else { return };
        let context = Arc::clone(self.handle.shared());
        tokio::spawn(async move {
            // If listing fails, the last known members are still asked.
            if let Ok(listed) = context.inventory.list().await {
                context.peers.record_inventory(ports::inventory::present(&listed));
            }
            survey::at_start(&context, &cluster).await;
        });
    }

    /// Handles the announcement of a recovered cluster. Returns whether this host is in it or is
    /// switching to it.
    pub(super) async fn handle_successor(
        &mut self,
        successor: Successor,
    ) -> Result<(bool, Next), FormingError> {
        let Successor { succession, members } = successor.clone();
        // A host that is joining has no record of the cluster until it has enrolled.
        let joining = || self.handle.get().map(|membership| membership.succession());
        let Some(current) = self.machine.record().succession().or_else(joining) else {
            return Ok((false, Next::Continue));
        };
        match succession.lineage(&current) {
            Lineage::Same => Ok((true, Next::Continue)),
            Lineage::Successor => {
                let context = self.handle.context();
                if let Some(membership) = self.handle.get()
                    && is_unconfirmed(context, &membership, &successor).await
                {
                    error!(
                        ours = %current.cluster, theirs = %succession.cluster, at = ?members,
                        "a single non-voter claims that the cluster was rebuilt, but a majority of the voters still answers, so this host stays. If the recovery is intended, stop the voters' agents until other hosts have switched"
                    );
                    return Ok((false, Next::Continue));
                }
                context
                    .state
                    .create_raft_dir(&succession.cluster)
                    .map_err(FormingError::RaftDir)?;
                context.peers.set_members(members.into_iter().collect());
                info!(from = %current.cluster, to = %succession.cluster, "the cluster was rebuilt; switching to the new one");
                state_file::write(&self.file, &self.machine.record().switched_to(succession))?;
                if let Some(membership) = self.handle.get() {
                    // Halt instead of shutting down, so that leadership of the old cluster is not
                    // transferred.
                    membership.link.node().halt().await;
                }
                Ok((true, Next::Restart))
            }
            Lineage::Rival => {
                if self.rival.replace(succession.cluster.clone()).as_ref()
                    != Some(&succession.cluster)
                {
                    error!(
                        ours = %current.cluster, theirs = %succession.cluster,
                        "the old cluster was rebuilt twice: choose one; on each host of the other, one at a time, stop the agent, delete \
                         forming.json, peers.json and raft from its state directory, remove the hosts that are not yet reset from \
                         its inventory, and start it"
                    );
                }
                Ok((false, Next::Continue))
            }
            Lineage::Predecessor | Lineage::Unrelated => Ok((false, Next::Continue)),
        }
    }

    /// Recovers a lost cluster, with this host as its only initial member.
    pub(super) async fn recover(
        &mut self,
        request: RecoveryRequest,
    ) -> (Result<Recovered, RecoveryError>, Next) {
        if let Err(error) = request.check(self.machine.record()) {
            return (Err(error), Next::Continue);
        }
        // Stop without waiting for work in progress. The restarted agent resumes it, as after a
        // crash.
        if let Some(membership) = self.handle.get() {
            membership.link.node().halt().await;
        }
        self.handle.shutdown().await;
        let context = Arc::clone(self.handle.shared());
        let record = self.machine.record().clone();
        let from = request.from.clone();
        let recovered = tokio::task::spawn_blocking(move || {
            rebuild::create_cluster(&context, &record, request)
        });
        let recovered =
            recovered.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        match &recovered {
            Ok(Recovered { cluster, last_revision: last }) => {
                info!(%from, %cluster, %last, "rebuilt the cluster from this host's data");
            }
            Err(error) => {
                error!(%from, error = %ports::fault::Chain(error), "cannot rebuild the cluster");
            }
        }
        // The membership is shut down, so the agent restarts even if the recovery failed.
        (recovered, Next::Restart)
    }
}
