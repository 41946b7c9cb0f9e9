//! Verifies the announcement of a recovery. Any host could forge one, and would then lead the whole fleet.
//!
//! While a majority of the old voters answers, a member or two hosts must confirm it. Without such a majority one host
//! is enough, because that is the situation after a recovery from a backup.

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
    if context.trust.is_none() || membership.link.node().state().borrow().gives_way.is_some() {
        return false;
    }
    let new = &successor.succession.cluster;
    // A former voter's replica has an outdated membership.
    let members = if membership.link.is_member() {
        membership.link.group()
    } else {
        context.peers.members().into_iter().collect()
    };
    let members = members.into_iter().filter(|address| *address != membership.link.me());
    let asked = members.map(|address| {
        survey::ask_one(context, membership.link.cluster(), address, context.connections.to(address))
    });
    let mut logs = vec![survey::here(membership)];
    let mut answers = asked.collect::<FuturesUnordered<_>>().filter_map(ready);
    while let Some(answer) = answers.next().await {
        match answer {
            SurveyResponse::Succeeded(theirs) if theirs.succession.cluster == *new => return false,
            SurveyResponse::Succeeded(_) => (),
            SurveyResponse::Holds { holds, .. } => logs.push(holds),
        }
    }
    // An attacker can keep voters from accepting new connections, but not from using their open ones.
    if survey::electable(&logs).is_none() && membership.link.confirmed_members().is_none() {
        return false;
    }
    // A cluster of two hosts has one member. The announcement is repeated, so the random sample eventually includes the
    // other host.
    let mut others = context.peers.all();
    others.retain(|address| !successor.members.contains(address));
    others.shuffle(&mut rand::rng());
    let asked = successor.members.iter().chain(&others).take(MAX_WITNESSES);
    let witnesses = join_all(asked.map(|address| witness(context, new, *address))).await;
    witnesses.into_iter().flatten().collect::<BTreeSet<_>>().len() < 2
}

/// The name of the host at `address`, if it is in `cluster`. Asks twice, so that TLS verifies the name from the first
/// answer.
async fn witness(context: &Context, cluster: &ClusterId, address: SocketAddr) -> Option<String> {
    let ask = |host| {
        survey::ask_one(
            context,
            cluster,
            address,
            context.connections.connect(address, host, |endpoint| endpoint),
        )
    };
    let SurveyResponse::Holds { holds, .. } = ask(None).await? else { return None };
    let verified = ask(Some(holds.host.parse::<HostId>().ok()?)).await?;
    // Names in certificates are case-insensitive.
    matches!(verified, SurveyResponse::Holds { .. }).then(|| holds.host.to_ascii_lowercase())
}
