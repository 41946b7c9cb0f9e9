//! Evidence against a recovery: the logs of the reachable agents, and the voters that do not
//! respond.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use api::{
    refusal,
    v1::{self, HoldsResponse},
};
use model::{
    ClusterId, HostId,
    advice::RemoveHost,
    forming::{Lineage, Succession},
};
use tonic::Status;

use crate::{
    cluster::successor::Successor,
    grpc::public::dispatch::Dispatcher,
    membership::{
        handle::Membership,
        recovery::survey::{self, SurveyResponse},
    },
};

/// Asks the agents, including this one, how much of a cluster's log they have.
pub(super) async fn survey_agents(
    dispatcher: &Dispatcher,
    membership: Option<&Membership>,
    cluster: &ClusterId,
    mut addresses: BTreeSet<SocketAddr>,
) -> Result<BTreeMap<SocketAddr, HoldsResponse>, Status> {
    let context = dispatcher.context();
    let me = context.settings.agent.advertise;
    let own = membership.map(Membership::succession);
    addresses.remove(&me);
    let mut responses = BTreeMap::new();
    for response in survey::query_all(context, cluster, addresses).await {
        match response {
            SurveyResponse::Log { address, log } => {
                responses.insert(address, log);
            }
            // This agent's own cluster is checked separately.
            SurveyResponse::Replaced(successor) if is_own(&successor, own.as_ref()) => {}
            SurveyResponse::Replaced(Successor { succession, .. }) => {
                let text = format!(
                    "cannot rebuild {cluster}: it was already rebuilt as {}",
                    succession.cluster
                );
                let hint = "this agent switches to it automatically; check with `deployinator cluster show`";
                return Err(refusal::rejected(text, Some(hint)));
            }
        }
    }
    if let Some(membership) = membership.filter(|membership| membership.link.cluster() == cluster) {
        responses.insert(me, survey::local_response(membership));
    }
    Ok(responses)
}

/// Whether this agent is in the successor cluster, or in one that superseded it.
fn is_own(successor: &Successor, own: Option<&Succession>) -> bool {
    own.is_some_and(|own| {
        matches!(successor.succession.lineage(own), Lineage::Same | Lineage::Predecessor)
    })
}

/// Merges one row per Raft node into one row per host. Each row's flag says whether it is the
/// host's current node.
///
/// If a host was removed and rejoined as another node, both nodes vote during the membership
/// change. Only the host's current node counts, even if the removed machine is still running. If
/// the current node is unknown, a response from either node makes the host reachable, so that it
/// cannot be named with `--lost`.
pub(super) fn by_host(
    rows: impl IntoIterator<Item = (bool, v1::RecoveredVoter)>,
) -> Vec<v1::RecoveredVoter> {
    let mut hosts: BTreeMap<String, (bool, v1::RecoveredVoter)> = BTreeMap::new();
    for (is_current, row) in rows {
        let known = hosts.get(&row.host);
        if known.is_none_or(|(was_current, known)| {
            (*was_current, known.answers) < (is_current, row.answers)
        }) {
            hosts.insert(row.host.clone(), (is_current, row));
        }
    }
    hosts.into_values().map(|(_, row)| row).collect()
}

/// Checks that the voters named as lost are exactly those that do not respond. With one row per
/// host ([`by_host`]), no host is both reachable and silent.
pub(super) fn check_lost(
    cluster: &ClusterId,
    voters: &[v1::RecoveredVoter],
    lost: &BTreeSet<HostId>,
) -> Result<(), Status> {
    let hosts = |answers: bool| -> BTreeSet<&str> {
        voters
            .iter()
            .filter(|voter| voter.answers == answers)
            .map(|voter| voter.host.as_str())
            .collect()
    };
    let reachable = hosts(true);
    let silent = hosts(false);
    let lost: BTreeSet<&str> = lost.iter().map(HostId::as_str).collect();
    let alive: BTreeSet<&str> = lost.intersection(&reachable).copied().collect();
    if !alive.is_empty() {
        let text =
            format!("cannot rebuild {cluster}: {} named as lost, but reachable", names(&alive));
        return Err(refusal::rejected(text, Some("remove it from --lost")));
    }
    let non_voters: BTreeSet<&str> = lost.difference(&silent).copied().collect();
    if !non_voters.is_empty() {
        let text = format!("cannot rebuild {cluster}: {} did not vote in it", names(&non_voters));
        let unreachable = if silent.is_empty() { "none".to_owned() } else { names(&silent) };
        let hint = &format!(
            "name only its unreachable voters ({unreachable}); `{}` removes other lost hosts once there is a majority again",
            RemoveHost::ANY
        );
        return Err(refusal::rejected(text, Some(hint)));
    }
    let unnamed: BTreeSet<&str> = silent.difference(&lost).copied().collect();
    if !unnamed.is_empty() {
        let text = format!(
            "cannot rebuild {cluster}: no answer from {}, not named as lost",
            names(&unnamed)
        );
        let hint = "bring it back, or name it with --lost if it is permanently gone";
        return Err(refusal::rejected(text, Some(hint)));
    }
    Ok(())
}

pub(super) fn names(hosts: &BTreeSet<&str>) -> String {
    hosts.iter().copied().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(host: &str, answers: bool) -> v1::RecoveredVoter {
        v1::RecoveredVoter { host: host.into(), answers, ..Default::default() }
    }

    fn check(reachable: &str, silent: &str, lost: &str) -> Result<(), String> {
        let reachable = reachable.split_whitespace().map(|host| voter(host, true));
        let silent = silent.split_whitespace().map(|host| voter(host, false));
        let voters: Vec<_> = reachable.chain(silent).collect();
        let lost = lost.split_whitespace().map(|host| host.parse().unwrap()).collect();
        check_lost(&"c1-x".parse().unwrap(), &voters, &lost)
            .map_err(|status| status.message().to_owned())
    }

    #[test]
    fn lost_voters_must_match_unreachable_voters() {
        assert_eq!(check("a b", "c d e", "c d e"), Ok(()));
        assert_eq!(check("", "a b c", "a b c"), Ok(()));
        for (reachable, silent, lost, expected) in [
            ("a b", "c d e", "b c d e", "b named as lost, but reachable"),
            ("a b", "c d e", "c d e f", "f did not vote in it"),
            ("a b", "c d e", "c d", "no answer from e, not named as lost"),
        ] {
            let error = check(reachable, silent, lost).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn rejoined_host_uses_reachability_of_current_node() {
        // For each node: whether it is the host's current node, and whether it responds.
        let is_reachable = |nodes: [(bool, bool); 2]| {
            let rows =
                by_host(nodes.map(|(is_current, answers)| (is_current, voter("a", answers))));
            assert_eq!(rows.len(), 1, "{nodes:?}");
            rows[0].answers
        };
        for [one, other] in [[0, 1], [1, 0]] {
            let nodes = |nodes: [(bool, bool); 2]| [nodes[one], nodes[other]];
            assert!(
                is_reachable(nodes([(false, false), (true, true)])),
                "the old disk is known to be gone"
            );
            assert!(
                !is_reachable(nodes([(false, true), (true, false)])),
                "only the removed machine is running"
            );
            // The current node is unknown.
            assert!(is_reachable(nodes([(false, true), (false, false)])));
            assert!(!is_reachable(nodes([(false, false), (false, false)])));
        }
        let rows = by_host([(true, voter("b", true)), (true, voter("a", false))]);
        let rows: Vec<_> = rows.iter().map(|row| (row.host.as_str(), row.answers)).collect();
        assert_eq!(rows, [("a", false), ("b", true)]);
    }

    #[test]
    fn the_current_cluster_and_its_predecessors_are_recognised() {
        let succession = |cluster: &str, predecessors: &[&str]| Succession {
            cluster: cluster.parse().unwrap(),
            predecessors: predecessors.iter().map(|cluster| cluster.parse().unwrap()).collect(),
        };
        let successor = |succession| Successor { succession, members: Vec::new() };
        let own = succession("r3-z", &["c1-x", "r2-y"]);
        for (reported, known) in [
            (succession("r3-z", &["c1-x", "r2-y"]), true),
            (succession("r2-y", &["c1-x"]), true),
            (succession("r4-w", &["c1-x", "r2-y", "r3-z"]), false),
            (succession("r2-v", &["c1-x"]), false),
        ] {
            assert_eq!(is_own(&successor(reported.clone()), Some(&own)), known, "{reported:?}");
            assert!(!is_own(&successor(reported), None));
        }
    }
}
