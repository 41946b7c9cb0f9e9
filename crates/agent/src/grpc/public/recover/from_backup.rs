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
    leader::former_bans,
    membership::{
        checkpoints,
        handle::Membership,
        local_view::adopt_own_host,
        recovery::{
            backup::{Backup, Voter},
            rebuild, survey,
            types::RecoveryRequest,
        },
    },
    node_id,
};

/// Plans a recovery without a log or a backup. The new cluster is empty, so it adopts what its
/// hosts run.
pub(super) async fn from_hosts(
    dispatcher: &Dispatcher,
    recovery: &Recovery,
) -> Result<(ClusterRecoverResponse, RecoveryRequest), Status> {
    let settings = &dispatcher.context().settings;
    let cluster = dispatcher.membership()?.link.cluster().clone();
    let mut empty =
        Backup::empty(settings.cluster.name.as_str(), cluster, settings.agent.host.clone());
    empty.fleet.level = checkpoints::level(dispatcher.context());
    let bans = former_bans::newest(dispatcher.context(), BTreeSet::new()).await;
    empty.fleet.restore_bans(bans, &rebuild::kept_ban_record(&recovery.by));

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
    let metadata = &backup.header;
    let ours = &context.settings.cluster.name;
    let cluster = metadata.cluster.clone();
    if metadata.name != ours.as_str() {
        let text = format!(
            "cannot rebuild {cluster}: the backup is of a cluster named {}, but this agent's cluster is named {ours}",
            metadata.name
        );
        return Err(refusal::rejected(text, Some("use a backup of this cluster")));
    }
    let membership = dispatcher.backend().handle.get();
    let other = match membership.as_deref() {
        Some(membership) => other_cluster(dispatcher, membership, &cluster).await?,
        None => None,
    };
    let mut addresses: BTreeSet<SocketAddr> = context.peers.all().into_iter().collect();
    addresses.extend(metadata.voters.iter().map(|voter| voter.address));
    let responses = survey_agents(dispatcher, membership.as_deref(), &cluster, addresses).await?;
    let is_outdated_learner = |log: &HoldsResponse| {
        log.revision < metadata.revision.0 && log.voters.iter().all(|voter| voter.node != log.node)
    };
    if let Some(holder) = responses.values().find(|log| log.holds && !is_outdated_learner(log)) {
        let text = format!(
            "cannot rebuild {cluster}: {} still has its log at revision {}, which takes precedence over any backup",
            holder.host, holder.revision
        );
        return Err(refusal::rejected(
            text,
            Some(if recovery.backup.is_some() { "omit --from" } else { "omit --adopt" }),
        ));
    }
    let closes_superseded = other.as_ref().is_some_and(|other| !other.is_lost);
    // Merge the responses for both clusters. An agent that answered for the lost cluster has not
    // switched to this agent's cluster, so it is not an active voter of either.
    let responses: BTreeMap<SocketAddr, HoldsResponse> = responses
        .into_iter()
        .chain(other.iter().flat_map(|other| other.responses.clone()))
        .collect();
    let mut voters = voters(context, &backup, &responses)?;
    // If the recovery closes this agent's cluster, that takes a commit by its majority, so no
    // further check is needed. Otherwise that cluster may still have a majority that is
    // unreachable from here, possibly of voters that the backup does not list. The operator
    // must name those voters as lost too.
    if let Some(membership) = membership.as_deref().filter(|_| !closes_superseded) {
        let unreachable = unreachable_voters(context, membership, &backup, &responses).await?;
        voters.extend(unreachable.into_iter().map(|row| (false, row)));
    }
    let voters = by_host(voters);
    check_lost(&cluster, &voters, &recovery.lost)?;
    let response = ClusterRecoverResponse {
        lost_cluster: cluster.to_string(),
        host: context.settings.agent.host.to_string(),
        address: context.settings.agent.advertise.to_string(),
        revision: metadata.revision.0,
        acknowledged: metadata.revision.0,
        voters,
        taken_at_ms: Some(metadata.taken_at.0),
        paused: active_rollouts(&backup.fleet),
        paused_system: super::active_system_rollout(&backup.fleet),
        replaces: other.as_ref().map(|other| other.cluster.to_string()).unwrap_or_default(),
        ..ClusterRecoverResponse::default()
    };
    let lost_hosts = recovery.lost.clone();
    let by = recovery.by.clone();
    let superseded = other.map(|other| other.cluster);
    let replaced = match membership {
        Some(membership) => {
            closes_superseded.then(|| membership.link.node().state().borrow().clone())
        }
        // This agent is in no cluster: after a reset it may still be waiting for the lost hosts to
        // form one. No cluster has adopted its running services, so adopt them here.
        None => Some(
            adopt_own_host(context).map_err(|error| Status::internal(error.to_string()))?.into(),
        ),
    };
    Ok((
        response,
        RecoveryRequest {
            from: cluster,
            replaced,
            backup: Some(backup),
            prefers_log: recovery.backup.is_some(),
            superseded,
            closes_superseded,
            lost_hosts,
            by,
        },
    ))
}

/// The backup's voters, and whether each responds with its disk intact. The flag beside each row
/// says whether that voter was its host's current Raft node when the backup was taken.
fn voters(
    context: &Context,
    backup: &Backup,
    responses: &BTreeMap<SocketAddr, HoldsResponse>,
) -> Result<Vec<(bool, v1::RecoveredVoter)>, Status> {
    let own_node =
        node_id(&context.settings.agent.host, &context.state.uuid().simple().to_string());
    let own_node = own_node.map_err(|error| Status::internal(error.to_string()))?;
    // A host that is alive but has lost its log is not a lost host: it keeps its name and its work.
    let alive: BTreeSet<&str> = responses
        .values()
        .map(|response| response.node.as_str())
        .chain([own_node.as_str()])
        .collect();
    let voter = |voter: &Voter| {
        let node = voter.node.as_str();
        let host = crate::host_of(node)?;
        let known =
            backup.fleet.hosts.get(&host).and_then(|known| node_id(&host, &known.state).ok());
        let is_current = known.as_ref() == Some(&voter.node);
        let address = voter.address.to_string();
        let answers = alive.contains(node);
        Some((
            is_current,
            v1::RecoveredVoter { host: host.to_string(), address, answers, revision: 0 },
        ))
    };
    Ok(backup.header.voters.iter().filter_map(voter).collect())
}

/// Another cluster that this agent is in.
struct OtherCluster {
    cluster: ClusterId,
    /// Whether no reachable agent has any of this cluster's log. The operator must then name its
    /// unreachable voters.
    is_lost: bool,
    /// The survey responses of that cluster's agents.
    responses: BTreeMap<SocketAddr, HoldsResponse>,
}

/// This agent's cluster, or `None` if that is the `lost` cluster itself. Fails unless the recovery
/// may supersede this agent's cluster: it must be lost too, or have had no rollout, like a cluster
/// that formed after all disks were lost.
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
    // A backup may replace a cluster that has only adopted what its hosts run, because the backup
    // has more history.
    let has_only_adopted = membership.link.is_member() && !fleet.has_history();
    let is_successor = membership.succession().predecessors.contains(lost) && !has_only_adopted;
    if is_successor || !survey::local_response(membership).holds {
        let responses = survey_agents(
            dispatcher,
            Some(membership),
            ours,
            membership.link.peers().all().into_iter().collect(),
        )
        .await?;
        match responses.values().find(|response| response.holds) {
            None => {
                return Ok(Some(OtherCluster { cluster: ours.clone(), is_lost: true, responses }));
            }
            Some(holder) if is_successor => {
                let text = format!(
                    "cannot rebuild {lost}: it was already rebuilt as {ours}, and {} has that cluster's log",
                    holder.host
                );
                let hint = "if that cluster has lost its majority, run `deployinator cluster recover --lost HOST --reason WHY`, without --from";
                return Err(refusal::rejected(text, Some(hint)));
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
    if let Some((service, _)) =
        fleet.services.iter().find(|(_, known)| !known.rollouts().is_empty())
    {
        let text = format!(
            "cannot rebuild {lost}: this agent is in another cluster, {ours}, in which {service} was rolled out"
        );
        let hint = "push to that cluster, or use an agent of the lost one";
        return Err(refusal::rejected(text, Some(hint)));
    }
    Ok(Some(OtherCluster { cluster: ours.clone(), is_lost: false, responses: BTreeMap::new() }))
}
