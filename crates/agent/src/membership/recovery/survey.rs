//! Asks agents how much of a cluster's log they have. The call is named `Holds` ("does the agent
//! hold the log?"), and is unrelated to the holds of a rollout.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use api::v1::{HeldVoter, HoldsRequest, HoldsResponse, VoterSet, agent_client::AgentClient};
use futures_util::{StreamExt as _, stream};
use model::ClusterId;
use raft::Role;
use tokio::time::{Instant, sleep};
use tonic::{Status, transport::Channel};

use crate::{
    cluster::{
        link::{VERSION, with_timeout},
        successor::Successor,
    },
    context::Context,
    membership::handle::Membership,
};

const CALL_TIMEOUT: Duration = Duration::from_millis(1200);
const MAX_CONCURRENT_CALLS: usize = 64;
/// Maximum number of agents that a starting agent asks whether its cluster was recovered.
const MAX_PEERS_AT_START: usize = 16;
/// How long a restarted voter waits for its only peer before it goes on alone.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const PEER_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// An agent's answer to the survey.
#[derive(Debug, Clone)]
pub(crate) enum SurveyResponse {
    /// The state of the agent's log.
    Log { address: SocketAddr, log: HoldsResponse },
    /// The cluster has already been recovered.
    Replaced(Successor),
}

/// Surveys the agents at `addresses`, omitting those that do not answer or belong to another
/// cluster. Passes any reported recovery on to the forming driver.
pub(crate) async fn query_all(
    context: &Context,
    cluster: &ClusterId,
    addresses: BTreeSet<SocketAddr>,
) -> Vec<SurveyResponse> {
    let calls = stream::iter(addresses)
        .map(|address| query_one(context, cluster, address, context.connections.get(address)));
    let answers: Vec<SurveyResponse> =
        calls.buffer_unordered(MAX_CONCURRENT_CALLS).filter_map(std::future::ready).collect().await;
    for answer in &answers {
        if let SurveyResponse::Replaced(successor) = answer {
            (context.on_successor)(successor.clone());
        }
    }
    answers
}

/// Asks one agent without acting on the answer.
pub(crate) async fn query_one(
    context: &Context,
    cluster: &ClusterId,
    address: SocketAddr,
    channel: Channel,
) -> Option<SurveyResponse> {
    match ask(context, cluster, channel).await {
        Ok(log) => Some(SurveyResponse::Log { address, log }),
        Err(refusal) => Successor::from_status(&refusal).map(SurveyResponse::Replaced),
    }
}

pub(super) async fn ask(
    context: &Context,
    cluster: &ClusterId,
    channel: Channel,
) -> Result<HoldsResponse, Status> {
    let question = HoldsRequest {
        version: VERSION,
        cluster: cluster.to_string(),
        name: context.settings.cluster.name.to_string(),
    };
    Ok(with_timeout(CALL_TIMEOUT, AgentClient::new(channel).holds(question)).await?.into_inner())
}

/// Asks a few peers whether this agent's cluster was recovered while it was down.
pub(crate) async fn at_start(context: &Context, cluster: &ClusterId) {
    let me = context.settings.agent.advertise;
    let others =
        context.peers.all().into_iter().filter(|address| *address != me).take(MAX_PEERS_AT_START);
    query_all(context, cluster, others.collect()).await;
}

/// Asks the other members whether the cluster was replaced. If so, waits for the switch, which
/// restarts the agent.
pub(crate) async fn wait_if_replaced(context: Arc<Context>, cluster: ClusterId) {
    let mut others = context.peers.members();
    others.remove(&context.settings.agent.advertise);
    let deadline = Instant::now() + PEER_TIMEOUT;
    let mut is_replaced = false;
    while is_replaced || Instant::now() < deadline {
        match query_all(&context, &cluster, others.clone()).await.first() {
            Some(SurveyResponse::Log { .. }) => return,
            Some(SurveyResponse::Replaced(_)) => is_replaced = true,
            None => (),
        }
        sleep(PEER_RETRY_PAUSE).await;
    }
    tracing::info!(
        "the other host does not answer; assuming that it has not replaced this cluster"
    );
}

/// This agent's own answer to the survey.
pub(crate) fn local_response(membership: &Membership) -> HoldsResponse {
    let node = membership.link.node();
    let status = node.status().borrow().clone();
    let log_end = node
        .log_position()
        .filter(|_| status.role != Role::Stopped && membership.link.has_replica());
    let behind = membership.link.behind().borrow().as_ref().map(ToString::to_string);
    HoldsResponse {
        host: membership.link.host().to_string(),
        cluster: membership.link.cluster().to_string(),
        holds: log_end.is_some() && behind.is_none(),
        behind,
        data_hosts: serde_json::to_vec(&node.state().borrow().data_hosts()).unwrap_or_default(),
        term: log_end.map(|log_end| log_end.term).unwrap_or_default(),
        revision: log_end.map(|log_end| log_end.revision.0).unwrap_or_default(),
        acknowledged: status.last_applied.map(|revision| revision.0).unwrap_or_default(),
        voters: status
            .voters
            .iter()
            .map(|(node, address)| HeldVoter {
                node: node.to_string(),
                address: address.to_string(),
            })
            .collect(),
        node: status.node.to_string(),
        quorums: status
            .quorums
            .iter()
            .map(|set| VoterSet { nodes: set.iter().map(ToString::to_string).collect() })
            .collect(),
    }
}

/// The first node that the responding nodes could elect under Raft's rules: in each of the
/// candidate's voter sets, a majority must have a log no newer than the candidate's. Compares node
/// ids, not host names, because a host that lost its disk is a new node.
pub(crate) fn electable(responses: &[HoldsResponse]) -> Option<&HoldsResponse> {
    let log_end = |it: &HoldsResponse| (it.term, it.revision);
    let wins_majority = |candidate: &HoldsResponse, set: &VoterSet| {
        let would_vote = |node: &&String| {
            responses
                .iter()
                .any(|it| it.holds && it.node == **node && log_end(it) <= log_end(candidate))
        };
        set.nodes.len() < 2 * set.nodes.iter().filter(would_vote).count()
    };
    responses.iter().find(|it| {
        let is_voter = it.quorums.iter().any(|set| set.nodes.contains(&it.node));
        it.holds && is_voter && it.quorums.iter().all(|set| wins_majority(it, set))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer of a node with a log up to `revision` and these voter sets.
    fn response(node: &str, revision: u64, sets: &[&str]) -> HoldsResponse {
        let set = |nodes: &&str| VoterSet {
            nodes: nodes.split_whitespace().map(str::to_owned).collect(),
        };
        let quorums = sets.iter().map(set).collect();
        HoldsResponse { node: node.into(), holds: true, revision, quorums, ..Default::default() }
    }

    #[test]
    fn a_quorum_exists_if_the_responders_could_elect_a_leader() {
        let elected = |responses: &[HoldsResponse]| electable(responses).map(|it| it.node.clone());
        let three = ["a b c"];
        assert_eq!(
            elected(&[response("a", 5, &three), response("b", 4, &three)]).as_deref(),
            Some("a")
        );
        assert_eq!(elected(&[response("a", 5, &three)]), None);
        assert_eq!(elected(&[]), None);
        // During a membership change both sets count. Here, half of all nodes form a majority of
        // each set.
        let joint = ["a b c", "a b d"];
        assert_eq!(
            elected(&[response("a", 5, &joint), response("b", 5, &joint)]).as_deref(),
            Some("a")
        );
        // Here, most of the nodes answer, but they are not a majority of the second set.
        let diverged = ["a b c", "c d e"];
        assert_eq!(
            elected(&[
                response("a", 5, &diverged),
                response("b", 5, &diverged),
                response("d", 5, &diverged)
            ]),
            None
        );
        // A membership change that only one node has logged does not apply to the other nodes.
        let begun = ["a b c", "a d e"];
        let rest = [response("a", 6, &begun), response("b", 5, &three), response("c", 5, &three)];
        assert_eq!(elected(&rest).as_deref(), Some("b"));
        // A node that is far behind lists former voters. Their logs are newer, so they do not elect
        // it.
        let behind =
            [response("a", 1, &three), response("b", 9, &["b d e"]), response("c", 9, &["b d e"])];
        assert_eq!(elected(&behind), None);
        // A host with a new disk is a new node, and a node without a log cannot vote.
        let empty = HoldsResponse { holds: false, ..response("b", 0, &three) };
        assert_eq!(elected(&[response("a", 5, &three), empty]), None);
    }
}
