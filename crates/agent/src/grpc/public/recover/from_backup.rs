//! Rebuilds a cluster from a backup, if no reachable agent has any of its log.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use api::{
    refusal,
    v1::{self, ClusterRecoverResponse, HoldsResponse},
};
use model::ClusterId;
use tonic::Status;

use super::{
    Recovery, active_rollouts,
    evidence::{by_host, check_lost, survey_agents},
    silent_voters::unreachable_voters,
};
use crate::{
    context::Context,
    grpc::public::dispatch::Dispatcher,
    membership::{
        handle::Membership,
        local_view::adopt_own_host,
        recovery::{
            backup::{Backup, Voter},
            survey,
            types::RecoveryRequest,
        },
    },
    node_id,
};

/// Plans a recovery without a log or a backup. The new cluster is empty, so it adopts what its hosts run.
pub(super) async fn from_hosts(
    dispatcher: &Dispatcher,
    recovery: &Recovery,
) -> Result<(ClusterRecoverResponse, RecoveryRequest), Status> {
    let settings = &dispatcher.context().settings;
    let cluster = dispatcher.membership()?.link.cluster().clone();
    let empty = Backup::empty(settings.cluster.name.as_str(), cluster, settings.agent.host.clone());
    let (response, request) = from_backup(dispatcher, recovery, empty).await?;
    Ok((ClusterRecoverResponse { taken_at_ms: None, ..response }, request))
}

/// Plans a recovery from a backup, for when no voter's disk has survived.
pub(super) async fn from_backup(
    dispatcher: &Dispatcher,
    recovery: &Recovery,
    backup: Backup,
) -> Result<(ClusterRecoverResponse, RecoveryRequest), Status> {
    let context = dispatcher.context();
    let (about, ours) = (&backup.about, &context.settings.cluster.name);
    let cluster = about.cluster.clone();
    if about.name != ours.as_str() {
        let text = format!(
            "cannot rebuild {cluster}: the backup is of a cluster named {}, but this agent's cluster is named {ours}",
            about.name
        );
        return Err(refusal::rejected(text, Some("use a backup of this cluster")));
    }
    let membership = dispatcher.backend().handle.get();
    let other = match membership.as_deref() {
        Some(membership) => other_cluster(dispatcher, membership, &cluster).await?,
        None => None,
    };
    let mut addresses: BTreeSet<SocketAddr> = context.peers.all().into_iter().collect();
    addresses.extend(about.voters.iter().map(|voter| voter.address));
    let responses = survey_agents(dispatcher, membership.as_deref(), &cluster, addresses).await?;
    let is_outdated_learner = |log: &HoldsResponse| {
        log.revision < about.revision.0 && log.voters.iter().all(|voter| voter.node != log.node)
    };
    if let Some(holder) = responses.values().find(|holds| holds.holds && !is_outdated_learner(holds)) {
        let text = format!(
            "cannot rebuild {cluster}: {} still has its log at revision {}, which takes precedence over any backup",
            holder.host, holder.revision
        );
        return Err(refusal::rejected(
            text,
            Some(if recovery.backup.is_some() { "omit --from" } else { "omit --adopt" }),
        ));
    }
    let closes = other.as_ref().is_some_and(|other| !other.is_lost);
    // An agent that is still in the lost cluster has not switched to the other one, and votes in neither.
    let responses: BTreeMap<SocketAddr, HoldsResponse> =
        responses.into_iter().chain(other.iter().flat_map(|other| other.responses.clone())).collect();
    let mut voters = voters(context, &backup, &responses)?;
    // Closing a cluster needs a commit by its majority, so no further check is needed. A cluster that is not closed
    // may have a majority that is unreachable from here, possibly of voters that the backup does not list.
    if let Some(membership) = membership.as_deref().filter(|_| !closes) {
        let unreachable = unreachable_voters(context, membership, &backup, &responses).await?;
        voters.extend(unreachable.into_iter().map(|row| (false, row)));
    }
    let voters = by_host(voters);
    check_lost(&cluster, &voters, &recovery.lost)?;
    let response = ClusterRecoverResponse {
        lost_cluster: cluster.to_string(),
        host: context.settings.agent.host.to_string(),
        address: context.settings.agent.advertise.to_string(),
        revision: about.revision.0,
        acknowledged: about.revision.0,
        voters,
        taken_at_ms: Some(about.taken_at.0),
        paused: active_rollouts(&backup.fleet),
        paused_system: super::active_system_rollout(&backup.fleet),
        replaces: other.as_ref().map(|other| other.cluster.to_string()).unwrap_or_default(),
        ..ClusterRecoverResponse::default()
    };
    let (gone, by) = (recovery.lost.clone(), recovery.by.clone());
    let gives_way = other.map(|other| other.cluster);
    let replaced = match membership {
        Some(membership) => closes.then(|| membership.link.node().state().borrow().clone()),
        // A host that was reset may be waiting for lost hosts, so no cluster has adopted its services yet.
        None => Some(adopt_own_host(context).map_err(|error| Status::internal(error.to_string()))?.into()),
    };
    Ok((
        response,
        RecoveryRequest { from: cluster, replaced, backup: Some(backup), gives_way, closes, gone, by },
    ))
}

/// The backup's voters, and whether each responds with its disk intact. The flag says whether the host was that node
/// when the backup was taken.
fn voters(
    context: &Context,
    backup: &Backup,
    responses: &BTreeMap<SocketAddr, HoldsResponse>,
) -> Result<Vec<(bool, v1::RecoveredVoter)>, Status> {
    let own_node = node_id(&context.settings.agent.host, &context.state.state().simple().to_string());
    let own_node = own_node.map_err(|error| Status::internal(error.to_string()))?;
    // A host that is alive but has lost its log is not a lost host: it keeps its name and its work.
    let alive: BTreeSet<&str> =
        responses.values().map(|response| response.node.as_str()).chain([own_node.as_str()]).collect();
    let voter = |voter: &Voter| {
        let node = voter.node.as_str();
        let host = crate::host_of(node)?;
        let known = backup.fleet.hosts.get(&host).and_then(|known| node_id(&host, &known.state).ok());
        let is_current = known.as_ref() == Some(&voter.node);
        let (address, answers) = (voter.address.to_string(), alive.contains(node));
        Some((is_current, v1::RecoveredVoter { host: host.to_string(), address, answers, revision: 0 }))
    };
    Ok(backup.about.voters.iter().filter_map(voter).collect())
}

/// Another cluster that this agent is in.
struct OtherCluster {
    cluster: ClusterId,
    /// No reachable agent has any of its log. The operator must name the unreachable ones.
    is_lost: bool,
    /// The survey responses of that cluster's agents.
    responses: BTreeMap<SocketAddr, HoldsResponse>,
}

/// This agent's cluster, if it is not the lost one. It can be superseded if it is lost too, or if it has had no
/// rollout, as after the loss of all disks.
async fn other_cluster(
    dispatcher: &Dispatcher,
    membership: &Membership,
    lost: &ClusterId,
) -> Result<Option<OtherCluster>, Status> {
    let ours = membership.link.cluster();
    if ours == lost {
        return Ok(None);
    }
    let fleet = membership.link.node().state().borrow().clone();
    // A cluster that has only adopted from its hosts knows less than a backup.
    let has_only_adopted = membership.link.is_member() && !fleet.has_history();
    let succeeds = membership.succession().predecessors.contains(lost) && !has_only_adopted;
    if succeeds || !survey::here(membership).holds {
        let responses = survey_agents(
            dispatcher,
            Some(membership),
            ours,
            membership.link.peers().all().into_iter().collect(),
        )
        .await?;
        match responses.values().find(|response| response.holds) {
            None => return Ok(Some(OtherCluster { cluster: ours.clone(), is_lost: true, responses })),
            Some(holder) if succeeds => {
                let text = format!(
                    "cannot rebuild {lost}: it was already rebuilt as {ours}, and {} has that cluster's log",
                    holder.host
                );
                let next = "if that cluster has lost its majority, run `deployinator cluster recover --lost HOST --reason WHY`, without --from";
                return Err(refusal::rejected(text, Some(next)));
            }
            Some(_) => {}
        }
    }
    if !membership.link.is_member() {
        let text = format!(
            "cannot rebuild {lost}: this agent is a non-member in another cluster, {ours}, and does not know that cluster's history"
        );
        return Err(refusal::rejected(
            text,
            Some("use one of its voters: `deployinator cluster show` lists them"),
        ));
    }
    if let Some((service, _)) = fleet.services.iter().find(|(_, known)| !known.rollouts.is_empty()) {
        let text = format!(
            "cannot rebuild {lost}: this agent is in another cluster, {ours}, in which {service} was rolled out"
        );
        let next = "push to that cluster, or use an agent of the lost one";
        return Err(refusal::rejected(text, Some(next)));
    }
    Ok(Some(OtherCluster { cluster: ours.clone(), is_lost: false, responses: BTreeMap::new() }))
}
