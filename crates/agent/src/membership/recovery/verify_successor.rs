//! Verifies the announcement of a recovery. Any host could forge one, and would then lead the whole
//! fleet.
//!
//! While a majority of the old voters answers, the recovery must be confirmed by a member of the
//! old cluster, or by two hosts that are in the new one. Without such a majority, one host's
//! announcement is enough, because a cluster that was recovered from a backup starts with one host.

use std::{collections::BTreeSet, net::SocketAddr};

use futures_util::{
    StreamExt as _,
    future::{join_all, ready},
    stream::FuturesUnordered,
};
use model::{ClusterId, HostId};
use rand::seq::SliceRandom as _;

use super::survey::{self, SurveyResponse};
use crate::{cluster::successor::Successor, context::Context, membership::handle::Membership};

/// Maximum number of hosts that are asked whether they are in the new cluster.
const MAX_WITNESSES: usize = 8;

/// Whether the announcement lacks confirmation, so that this host must not switch yet.
pub(crate) async fn is_unconfirmed(
    context: &Context,
    membership: &Membership,
    successor: &Successor,
) -> bool {
    if context.trust.is_none() || membership.link.node().state().borrow().replaced_by.is_some() {
        return false;
    }
    let new = &successor.succession.cluster;
    // A former voter's replica has an outdated membership.
    let members = if membership.link.is_member() {
        membership.link.member_addresses()
    } else {
        context.peers.members().into_iter().collect()
    };
    let members = members.into_iter().filter(|address| *address != membership.link.own_address());
    let calls = members.map(|address| {
        survey::query_one(
            context,
            membership.link.cluster(),
            address,
            context.connections.get(address),
        )
    });
    let mut logs = vec![survey::local_response(membership)];
    let mut answers = calls.collect::<FuturesUnordered<_>>().filter_map(ready);
    while let Some(answer) = answers.next().await {
        match answer {
            SurveyResponse::Replaced(reported) if reported.succession.cluster == *new => {
                return false;
            }
            SurveyResponse::Replaced(_) => (),
            SurveyResponse::Log { log, .. } => logs.push(log),
        }
    }
    // The old majority counts as lost only if existing connections do not reach it either: an
    // attacker can keep voters from accepting new connections, but not from using their open
    // ones.
    if survey::electable(&logs).is_none() && membership.link.confirmed_members().is_none() {
        return false;
    }
    // A cluster of two hosts may list only one as a member, so also ask a random sample of the
    // other peers. The announcement is repeated, so the sample eventually includes the second
    // host.
    let mut others = context.peers.all();
    others.retain(|address| !successor.members.contains(address));
    others.shuffle(&mut rand::rng());
    let candidates = successor.members.iter().chain(&others).take(MAX_WITNESSES);
    let witnesses = join_all(candidates.map(|address| witness(context, new, *address))).await;
    witnesses.into_iter().flatten().collect::<BTreeSet<_>>().len() < 2
}

/// The name of the host at `address`, if it is in `cluster`. Asks twice, so that TLS verifies the
/// name from the first answer.
async fn witness(context: &Context, cluster: &ClusterId, address: SocketAddr) -> Option<String> {
    let ask = |host| {
        survey::query_one(
            context,
            cluster,
            address,
            context.connections.connect(address, host, |endpoint| endpoint),
        )
    };
    let SurveyResponse::Log { log, .. } = ask(None).await? else { return None };
    let verified = ask(Some(log.host.parse::<HostId>().ok()?)).await?;
    // Names in certificates are case-insensitive.
    matches!(verified, SurveyResponse::Log { .. }).then(|| log.host.to_ascii_lowercase())
}
