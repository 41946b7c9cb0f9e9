//! P27: asks the members where the services' data is, while no leader can stop this host's copy.
//!
//! A host may have missed a move because it was restored from a snapshot, or removed as lost.
//! The leader may have missed it too, and know it only from a disk that is ahead of its log.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use api::v1::HoldsResponse;
use model::{
    Revision, ServiceName,
    fleet::{Assignment, DataHost},
};
use tokio::sync::watch;

use super::survey::{self, SurveyResponse};
use crate::{cluster::link::Link, context::Context, membership::checkpoints};

const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn watch(
    context: Arc<Context>,
    link: Link,
    enrolled: watch::Receiver<Option<Revision>>,
    obeyed: watch::Receiver<Arc<Assignment>>,
) {
    // The first assignment arrives only when the replica has caught up.
    let has_leader =
        || enrolled.borrow().is_some() && follows_leader(&link) && obeyed.borrow().enrolled;
    let mut changes = obeyed.clone();
    loop {
        let ahead = obeyed.borrow().ahead.clone();
        let round = async {
            let mut moved = context.moved_data.borrow().clone();
            let withheld_standbys = &ahead & &obeyed.borrow().standby;
            if !has_leader() || !withheld_standbys.is_subset(&moved) {
                moved.extend(find_moves(&context, &link).await);
            }
            if has_leader() {
                apply_assignment(&mut moved, &obeyed.borrow());
            }
            context.moved_data.send_if_modified(|known| std::mem::replace(known, moved) != *known);
            host::clock::tick(INTERVAL).await;
        };

        // After `cluster choose`, the data may move back before the next round.
        tokio::select! {
            () = round => (),
            true = async { changes.wait_for(|it| it.ahead != ahead).await.is_ok() } => (),
        }
    }
}

/// Leaves the stop to the leader, except for a withheld service, which obeys no grant.
fn apply_assignment(moved: &mut BTreeSet<ServiceName>, assignment: &Assignment) {
    moved.retain(|name| {
        assignment.standby.contains(name) && !assignment.services.contains_key(name)
    });

    let contested = assignment.data.iter().filter(|(_, it)| it.has_rival);
    moved.extend(contested.map(|(name, _)| name.clone()));
}

fn follows_leader(link: &Link) -> bool {
    link.leader().is_some()
        && link.confirmed_members().is_some()
        && !link.is_outdated()
        && !link.node().has_diverged()
}

async fn find_moves(context: &Context, link: &Link) -> BTreeSet<ServiceName> {
    let saved = checkpoints::load(context).unwrap_or_default().services;
    // A large fleet must leave its voters time for an election.
    let may_have_data = saved.values().map(|it| &it.summary.safeguards).any(|it| {
        it.data_host.is_some() || (!it.folder_lists.is_empty() && !link.is_large_fleet_follower())
    });
    if !may_have_data {
        return BTreeSet::new();
    }

    let ids = context.state.former_uuids().iter().copied().chain([context.state.uuid()]);
    let states: Vec<String> = ids.map(|id| id.simple().to_string()).collect();
    let mut latest = BTreeMap::<ServiceName, DataHost>::new();
    for log in ask_members(context, link).await {
        let mut shown: BTreeMap<_, _> = serde_json::from_slice(&log.data_hosts).unwrap_or_default();
        shown.retain(|name, data_host| latest.get(name) < Some(data_host));
        latest.extend(shown);
    }
    latest.retain(|name, it| saved.get(name).is_some_and(|saved| it.has_left(saved, &states)));
    latest.into_keys().collect()
}

/// Asks the members that this host knows, and the voters that they name. Any other host could
/// claim to have the log.
async fn ask_members(context: &Context, link: &Link) -> Vec<HoldsResponse> {
    let mut asked = BTreeSet::from([link.own_address()]);
    let mut members: BTreeSet<SocketAddr> = link.peers().members();
    members.extend(link.member_addresses());

    let mut logs = Vec::new();
    for _ in 0..2 {
        let addresses = &members - &asked;
        asked.extend(&addresses);
        for answer in survey::query_all(context, link.cluster(), addresses).await {
            if let SurveyResponse::Log { log, .. } = answer {
                members.extend(log.voters.iter().flat_map(|it| it.address.parse::<SocketAddr>()));
                logs.extend(log.holds.then_some(log));
            }
        }
    }
    logs
}
