//! Carries the bans of a lost cluster over to the one that adopts its hosts.
//!
//! This happens once, before the planner raises the fleet level. So no service is adopted earlier,
//! and a host that arrives later cannot bring a lifted ban back.

use std::{collections::BTreeSet, time::Duration};

use api::v1::{KeysRequest, agent_client::AgentClient};
use futures_util::future::join_all;
use model::{
    HostId,
    fleet::{Ban, Mutation, Operator, Reply, since},
};
use ports::ListedHost;
use tls::{BanSource, Notary as _};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{PROPOSAL_TIMEOUT, UNCOMMITTED_PAUSE};
use crate::{
    cluster::link::{Link, VERSION, with_timeout},
    context::Context,
    trust::keys::awaits_bans,
};

const ATTEMPTS: u32 = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A ban of a host or key is refused until most voters have reported.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Commits the former bans, if this cluster is new. Returns false if leadership was lost.
pub(super) async fn adopt(context: &Context, link: &Link) -> bool {
    if !awaits_bans(&link.node().state().borrow()) {
        return true;
    }

    let mut bans = newest(context, link.voter_hosts()).await;
    let by = Operator::new(link.host().as_str(), "adopted after the loss of the cluster's log");
    let deadline = Instant::now() + REFUSAL_TIMEOUT;
    while let Some(ban) = bans.first().cloned() {
        if link.node().state().borrow().level < since::BANS {
            // If this fails, the ban is refused, and both are retried.
            let raise = link.command(Mutation::RaiseLevel { level: since::BANS });
            let _ = link.propose_locally(&raise, PROPOSAL_TIMEOUT).await;
        }

        let command = link.command(Mutation::Ban { ban: ban.clone(), by: by.clone() });
        match link.propose_locally(&command, PROPOSAL_TIMEOUT).await {
            Ok((_, Reply::Refused(refusal))) if Instant::now() >= deadline => {
                warn!(%ban, %refusal, "cannot keep a ban of the lost cluster");
            }
            Err(_) if !link.is_leader() => return false,
            Ok((_, Reply::Refused(_))) | Err(_) => {
                sleep(UNCOMMITTED_PAUSE).await;
                continue;
            }
            Ok(_) => (),
        }
        bans.remove(&ban);
    }
    true
}

/// The newest list of bans that this host or a former voter has. Any host could claim to have
/// voted, so only this host's record of the voters counts. Without one, asks `new_voters`.
pub(crate) async fn newest(context: &Context, new_voters: BTreeSet<HostId>) -> BTreeSet<Ban> {
    let Some(trust) = &context.trust else { return BTreeSet::new() };
    let (mut bans, own) = trust.keys.book().bans_with_source();
    let mut voters = if own.voters.is_empty() { new_voters } else { own.voters };
    voters.remove(&context.settings.agent.host);

    let mut revision = own.revision;
    for (theirs, source) in ask_all(context, &voters).await {
        let is_comparable = own.cluster.is_none() || own.cluster == source.cluster;
        // Lists from before 0.6.0 have no revision.
        if is_comparable && (source.revision, theirs.len()) > (revision, bans.len()) {
            revision = source.revision;
            bans = theirs;
        }
    }
    bans
}

async fn ask_all(context: &Context, voters: &BTreeSet<HostId>) -> Vec<(BTreeSet<Ban>, BanSource)> {
    for _ in 0..ATTEMPTS {
        let mut hosts = context.inventory.list().await.unwrap_or_default();
        hosts.retain(|listed| voters.contains(&listed.host));
        let answers = join_all(hosts.into_iter().map(|listed| ask(context, listed))).await;
        if voters.is_empty() || answers.iter().any(Option::is_some) {
            return answers.into_iter().flatten().collect();
        }
        sleep(UNCOMMITTED_PAUSE).await;
    }
    warn!("no voter has sent its bans, so only this host's apply; check `deployinator ban list`");
    Vec::new()
}

async fn ask(context: &Context, listed: ListedHost) -> Option<(BTreeSet<Ban>, BanSource)> {
    let mut client = AgentClient::new(context.connections.verified(listed.address, listed.host)?);
    let request = KeysRequest { version: VERSION, stored_bans: true, ..KeysRequest::default() };
    let response = with_timeout(CALL_TIMEOUT, client.keys(request)).await.ok()?;
    serde_json::from_slice(&response.get_ref().answer).ok()
}
