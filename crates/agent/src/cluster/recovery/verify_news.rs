//! Whether news of a recovery is believed. Any host could make it up, and would then lead the whole fleet.
//!
//! While a majority of the old voters answers, it takes the word of a member, or of two hosts. Without such a majority one host's word has to do: that
//! is what a recovery from a backup looks like.

use std::{collections::BTreeSet, net::SocketAddr};

use futures_util::{
    StreamExt as _,
    future::{join_all, ready},
    stream::FuturesUnordered,
};
use model::{ClusterId, HostId};
use rand::seq::SliceRandom as _;

use super::{
    successor::Successor,
    survey::{self, Said},
};
use crate::context::{Context, Membership};

/// So many hosts are asked whether they are in the new cluster.
const WITNESSES: usize = 8;

/// Whether this host stays where it is for now.
pub(crate) async fn is_doubtful(context: &Context, membership: &Membership, news: &Successor) -> bool {
    if context.trust.is_none() || membership.link.node().state().borrow().gives_way.is_some() {
        return false;
    }
    let new = &news.succession.cluster;
    // A former voter's replica has the group of long ago.
    let members = if membership.link.is_member() {
        membership.link.group()
    } else {
        context.peers.members().into_iter().collect()
    };
    let members = members.into_iter().filter(|address| *address != membership.link.me());
    let asked = members.map(|address| {
        survey::ask_one(context, membership.link.cluster(), address, context.connections.to(address))
    });
    let mut heard = vec![survey::here(membership)];
    let mut answers = asked.collect::<FuturesUnordered<_>>().filter_map(ready);
    while let Some(said) = answers.next().await {
        match said {
            Said::Succeeded(theirs) if theirs.succession.cluster == *new => return false,
            Said::Succeeded(_) => (),
            Said::Holds { holds, .. } => heard.push(holds),
        }
    }
    // Voters can be kept from taking new connections, but not from using their open ones.
    if survey::electable(&heard).is_none() && membership.link.sure_members().is_none() {
        return false;
    }
    // A cluster of two has one member. The news is repeated, so its other host is drawn sooner or later.
    let mut others = context.peers.all();
    others.retain(|address| !news.members.contains(address));
    others.shuffle(&mut rand::rng());
    let asked = news.members.iter().chain(&others).take(WITNESSES);
    let witnesses = join_all(asked.map(|address| witness(context, new, *address))).await;
    witnesses.into_iter().flatten().collect::<BTreeSet<_>>().len() < 2
}

/// The host at this address, if it is in that cluster. It is asked twice: TLS checks the name that it gave the first time.
async fn witness(context: &Context, cluster: &ClusterId, address: SocketAddr) -> Option<String> {
    let ask = |host| {
        survey::ask_one(
            context,
            cluster,
            address,
            context.connections.connect(address, host, |endpoint| endpoint),
        )
    };
    let Said::Holds { holds, .. } = ask(None).await? else { return None };
    let again = ask(Some(holds.host.parse::<HostId>().ok()?)).await?;
    // Names in certificates know no case.
    matches!(again, Said::Holds { .. }).then(|| holds.host.to_ascii_lowercase())
}
