//! Rebuilds a cluster on the surviving voter that has the most complete log.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use api::{
    refusal,
    v1::{self, ClusterRecoverResponse, HoldsResponse, deployinator_client::DeployinatorClient},
};
use model::{ClusterId, HostId};
use tonic::Status;

use super::{
    Recovery, active_rollouts,
    evidence::{by_host, check_lost, names, survey_agents},
};
use crate::{
    grpc::public::{dispatch::Dispatcher, forwarded::Forwarded},
    membership::recovery::{backup::BackupHeader, survey, types::RecoveryRequest},
};

/// The agent that should rebuild the cluster.
pub(super) enum Survivor {
    Local(Box<(ClusterRecoverResponse, RecoveryRequest)>),
    /// Another agent, whose log is more complete.
    Remote(SocketAddr),
}

/// Plans a recovery from the logs of the surviving voters.
pub(super) async fn from_survivor(
    dispatcher: &Dispatcher,
    recovery: &Recovery,
    forwarded: Forwarded,
) -> Result<Survivor, Status> {
    let membership = dispatcher.membership()?;
    let cluster = membership.link.cluster().clone();
    let raft = membership.link.node().status().borrow().clone();
    let mut addresses: BTreeSet<SocketAddr> = membership.link.peers().all().into_iter().collect();
    addresses.extend(raft.members().into_values());
    let responses = survey_agents(dispatcher, Some(&membership), &cluster, addresses).await?;

    // An outdated voter counts as lost, unless the operator gives up the other log instead.
    let outdated = responses.iter().find(|(_, log)| {
        log.behind.is_some() && raft.voters.keys().any(|voter| voter.as_str() == log.node)
    });
    let kept_voter =
        outdated.filter(|(_, log)| recovery.lost.iter().map(HostId::as_str).eq([log.behind()]));
    let best = responses.iter().filter(|(_, log)| log.holds);
    let best = best.max_by_key(|(_, log)| (log.term, log.revision, &log.host));
    let Some((address, best)) = kept_voter.or(best) else {
        let text = format!("cannot rebuild {cluster}: no reachable agent has any of its log");
        let hint = "start the agents whose disks survived, or add --adopt: the new cluster then keeps what the hosts run. If you have a backup, restore it afterwards with --from";
        return Err(refusal::rejected(text, Some(hint)));
    };

    let mut voters = voters(best, &responses);
    check_majority(&cluster, &responses)?;
    if kept_voter.is_none() {
        check_lost(&cluster, &voters, &recovery.lost)?;
    }
    if let (Some((_, log)), [voter]) = (outdated, &mut voters[..]) {
        voter.answers = true;
        voter.revision = log.revision;
    }

    if *address != membership.link.own_address() {
        return match forwarded {
            Forwarded::Direct => Ok(Survivor::Remote(*address)),
            _ => Err(Status::unavailable(format!(
                "{} now has a more complete log; try again",
                best.host
            ))),
        };
    }
    let fleet = membership.link.node().state().borrow().clone();
    let acknowledged = responses.values().map(|log| log.acknowledged).max().unwrap_or_default();
    let response = ClusterRecoverResponse {
        lost_cluster: cluster.to_string(),
        host: membership.link.host().to_string(),
        address: membership.link.own_address().to_string(),
        revision: best.revision,
        acknowledged,
        voters,
        paused: active_rollouts(&fleet),
        paused_system: super::active_system_rollout(&fleet),
        ..ClusterRecoverResponse::default()
    };
    let by = recovery.by.clone();
    // A lost voter that answers as another node was reset. It can enrol only once its old record is
    // removed.
    let was_reset = |host: &&HostId| {
        let known =
            fleet.hosts.get(*host).and_then(|known| crate::node_id(host, &known.state).ok());
        let mut answers = responses.values().filter(|log| log.host == host.as_str());
        known.is_some_and(|known| answers.any(|log| log.node != known.as_str()))
    };
    let request = RecoveryRequest {
        from: cluster,
        backup: None,
        superseded: None,
        closes_superseded: false,
        replaced: None,
        prefers_log: kept_voter.is_some(),
        lost_hosts: recovery.lost.iter().filter(was_reset).cloned().collect(),
        by,
    };
    Ok(Survivor::Local(Box::new((response, request))))
}

/// Plans a recovery from this learner's copy of the log, if that is at least as new as the backup.
/// Up to release 0.4.0, a fleet of two hosts could only recover with `--from BACKUP`, so that form
/// of the command must keep working.
pub(super) async fn from_learner(
    dispatcher: &Dispatcher,
    recovery: &Recovery,
    backup: &BackupHeader,
) -> Result<Option<(ClusterRecoverResponse, RecoveryRequest)>, Status> {
    let Some(membership) = dispatcher.backend().handle.get() else { return Ok(None) };
    let log = survey::local_response(&membership);
    let voters = membership.link.voter_hosts();
    let is_newer = if *membership.link.cluster() == backup.cluster {
        log.revision >= backup.revision.0
    } else {
        membership.succession().predecessors.contains(&backup.cluster)
            && membership.link.node().state().borrow().has_history()
    };
    if !log.holds || !is_newer || voters.contains(membership.link.host()) {
        return Ok(None);
    }
    let lost: BTreeSet<HostId> = recovery.lost.intersection(&voters).cloned().collect();
    let without_backup = Recovery {
        lost: lost.clone(),
        by: recovery.by.clone(),
        dry_run: recovery.dry_run,
        backup: None,
        first_message: recovery.first_message.clone(),
    };
    let Survivor::Local(plan) =
        from_survivor(dispatcher, &without_backup, Forwarded::Direct).await?
    else {
        return Ok(None);
    };
    let (response, request) = *plan;
    Ok(Some((response, RecoveryRequest { lost_hosts: lost, prefers_log: true, ..request })))
}

/// The voting hosts, and whether each responds with its disk intact.
fn voters(
    best: &HoldsResponse,
    responses: &BTreeMap<SocketAddr, HoldsResponse>,
) -> Vec<v1::RecoveredVoter> {
    let voter = |voter: &v1::HeldVoter| {
        let host = crate::host_of(&voter.node)?.to_string();
        let log = responses.values().find(|log| log.holds && log.node == voter.node);
        // During a membership change the last set is the new one, which excludes removed nodes.
        let is_current = best.quorums.last().is_some_and(|set| set.nodes.contains(&voter.node));
        let row = v1::RecoveredVoter {
            address: voter.address.clone(),
            answers: log.is_some(),
            revision: log.map(|log| log.revision).unwrap_or_default(),
            host,
        };
        Some((is_current, row))
    };
    by_host(best.voters.iter().filter_map(voter))
}

/// Refuses the recovery if the responding voters can elect a leader, because then nothing is lost.
fn check_majority(
    cluster: &ClusterId,
    responses: &BTreeMap<SocketAddr, HoldsResponse>,
) -> Result<(), Status> {
    let all: Vec<HoldsResponse> = responses.values().cloned().collect();
    let Some(leader) = survey::electable(&all) else { return Ok(()) };
    let reachable = all.iter().filter(|log| log.holds).map(|log| log.host.as_str()).collect();
    let text = format!(
        "cannot rebuild {cluster}: a majority of its voters is reachable and can elect {} (reachable: {}); nothing is lost",
        leader.host,
        names(&reachable)
    );
    let hint = "wait for them to elect a leader; check with `deployinator cluster show`";
    Err(refusal::rejected(text, Some(hint)))
}

/// Forwards the recovery to the agent with the more complete log. A recovery from a backup is never
/// forwarded.
pub(super) async fn forward_to(
    dispatcher: &Dispatcher,
    recovery: &Recovery,
    to: SocketAddr,
) -> Result<ClusterRecoverResponse, Status> {
    let (first, warrant) = &recovery.first_message;
    let channel = dispatcher.context().connections.get(to);
    let request = Forwarded::ToMember.mark(tokio_stream::once(first.clone()), warrant.as_ref());
    Ok(DeployinatorClient::new(channel).cluster_recover(request).await?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node's address and survey response.
    fn survey_response(port: u16, node: &str, sets: &[&str]) -> (SocketAddr, HoldsResponse) {
        let set =
            |nodes: &&str| v1::VoterSet { nodes: nodes.split(' ').map(str::to_owned).collect() };
        let quorums: Vec<_> = sets.iter().map(set).collect();
        let nodes: BTreeSet<&str> = sets.iter().flat_map(|nodes| nodes.split(' ')).collect();
        let voters =
            nodes.into_iter().map(|node| v1::HeldVoter { node: node.into(), ..Default::default() });
        let voters = voters.collect();
        let log =
            HoldsResponse { node: node.into(), holds: true, quorums, voters, ..Default::default() };
        (SocketAddr::from(([127, 0, 0, 1], port)), log)
    }

    #[test]
    fn a_host_that_votes_as_two_nodes_counts_as_its_new_node() {
        let joint = ["a.1 b.1 c.1", "a.2 b.1 c.1"];
        let silent = |answers: &[&str]| {
            let responses: BTreeMap<_, _> = (1..)
                .zip(answers)
                .map(|(port, node)| survey_response(port, node, &joint))
                .collect();
            let rows = voters(&survey_response(9, "b.1", &joint).1, &responses);
            assert_eq!(rows.len(), 3, "a row for each host: {rows:?}");
            rows.into_iter().filter(|row| !row.answers).map(|row| row.host).collect::<Vec<_>>()
        };
        assert_eq!(silent(&["a.2", "b.1"]), ["c"]);
        // The removed machine is still running, but the host is now another node, which is silent.
        assert_eq!(silent(&["a.1", "b.1"]), ["a", "c"]);
        assert_eq!(silent(&["a.1", "a.2", "b.1"]), ["c"]);
    }
}
