//! How a host goes over from a cluster that was rebuilt to the one that took its place.

use std::sync::Arc;

use model::forming::Lineage;
use tracing::{error, info};

use super::{Driver, FormingError, Then};
use crate::cluster::recovery::{
    rebuild,
    successor::Successor,
    survey,
    types::{FoundError, Founded, Founding},
    verify_news::is_doubtful,
};
use host::state_file;

impl Driver {
    /// Asks others whether this host's cluster was rebuilt while its agent was away. What they say comes as a request.
    pub(super) fn ask_around(&self) {
        let Some(cluster) = self.former.cluster().cloned() else { return };
        let context = Arc::clone(self.handle.shared());
        tokio::spawn(async move {
            // Without a list there are still the members that were known last.
            if let Ok(listed) = context.inventory.list().await {
                context.peers.listed(ports::inventory::present(&listed));
            }
            survey::at_start(&context, &cluster).await;
        });
    }

    /// A cluster was rebuilt. Returns whether this host is in it now, or goes over.
    pub(super) async fn succeeded(&mut self, to: Successor) -> Result<(bool, Then), FormingError> {
        let Successor { succession, members } = to.clone();
        let Some(mine) = self.former.record().succession() else { return Ok((false, Then::GoOn)) };
        match succession.lineage(&mine) {
            Lineage::Same => Ok((true, Then::GoOn)),
            Lineage::Successor => {
                let context = self.handle.context();
                if let Some(membership) = self.handle.get()
                    && is_doubtful(context, &membership, &to).await
                {
                    error!(
                        ours = %mine.cluster, theirs = %succession.cluster, at = ?members,
                        "one host that does not vote says that the cluster was rebuilt, but its majority answers: this host stays. If that recovery is wanted, stop the agents of the voters until other hosts have gone over"
                    );
                    return Ok((false, Then::GoOn));
                }
                context.state.make_raft(&succession.cluster).map_err(FormingError::Place)?;
                context.peers.are(members.into_iter().collect());
                info!(from = %mine.cluster, to = %succession.cluster, "the cluster was rebuilt: this host goes over");
                state_file::write(&self.file, &self.former.record().gone_over(succession))?;
                if let Some(membership) = self.handle.get() {
                    // Nobody is to take the old one over.
                    membership.link.node().halt().await;
                }
                Ok((true, Then::BeginAgain))
            }
            Lineage::Rival => {
                if self.rival.replace(succession.cluster.clone()).as_ref() != Some(&succession.cluster) {
                    error!(
                        ours = %mine.cluster, theirs = %succession.cluster,
                        "the old cluster was rebuilt twice: choose one; on each host of the other, one at a time, stop the agent, delete \
                         forming.json, peers.json and raft from its state directory, and start it"
                    );
                }
                Ok((false, Then::GoOn))
            }
            Lineage::Predecessor | Lineage::Stranger => Ok((false, Then::GoOn)),
        }
    }

    /// Rebuilds a lost cluster: this host alone, for the beginning.
    pub(super) async fn found(&mut self, founding: Founding) -> (Result<Founded, FoundError>, Then) {
        if let Err(error) = founding.check(self.former.record()) {
            return (Err(error), Then::GoOn);
        }
        // What is under way is gone on with by the next run, as after a crash.
        if let Some(membership) = self.handle.get() {
            membership.link.node().halt().await;
        }
        self.handle.shutdown().await;
        let (context, record) = (Arc::clone(self.handle.shared()), self.former.record().clone());
        let from = founding.from.clone();
        let founded = tokio::task::spawn_blocking(move || rebuild::found(&context, &record, founding));
        let founded = founded.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        match &founded {
            Ok(Founded { cluster, last }) => {
                info!(%from, %cluster, %last, "rebuilt the cluster from what this host holds");
            }
            Err(error) => error!(%from, error = %ports::fault::Chain(error), "rebuild the cluster"),
        }
        // Whether it was founded or not, the core is gone.
        (founded, Then::BeginAgain)
    }
}
