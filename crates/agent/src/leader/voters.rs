//! Manages the cluster's voters: keeps enough of them, spreads them over zones, and never gives up
//! the majority.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{
    HostId,
    fleet::{Evidence, Fleet, Mutation},
    forming::{Candidate, replace_leaving_voters},
};
use ports::{Inventory, ListedState, fault::Chain};
use raft::{ChangeError, NodeId, RaftStatus};
use tracing::info;

use crate::{
    cluster::{
        leadership::Leadership,
        link::Link,
        votes::{departed, is_drained, voting_hosts},
    },
    node_id,
    tasks::Periodic,
};

/// A host becomes a voter only if it has reported within this time.
const MAX_REPORT_AGE: Duration = Duration::from_secs(3);
/// How long a host that failed to catch up is skipped, so that another one is chosen.
const SKIP_LAGGING_FOR: Duration = Duration::from_secs(120);
/// Timeout of one membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of a transfer of the leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The leader's task that adjusts the voters.
pub(super) struct Voters {
    link: Link,
    inventory: Arc<dyn Inventory>,
    leadership: Leadership,
    /// Nodes that did not catch up, and since when.
    lagging: BTreeMap<NodeId, Instant>,
}

impl Voters {
    pub(super) fn new(link: Link, inventory: Arc<dyn Inventory>, leadership: Leadership) -> Self {
        Self { link, inventory, leadership, lagging: BTreeMap::new() }
    }
}

impl Periodic for Voters {
    const NAME: &'static str = "voters";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run_once(&mut self) -> Result<(), String> {
        let Self { link, inventory, leadership, lagging } = self;
        record_terminated_hosts(link, &**inventory).await;
        let fleet = link.node().state().borrow().clone();
        let status = link.node().status().borrow().clone();
        link.peers().set_members(status.members().into_values().collect());
        lagging.retain(|_, since| since.elapsed() < SKIP_LAGGING_FOR);
        adjust(link, &fleet, &status, leadership, lagging).await.map_err(|error| {
            if let ChangeError::NotCaughtUp { node, .. } = &error {
                lagging.insert(node.clone(), Instant::now());
            }
            Chain(&error).to_string()
        })
    }
}

/// Records the departure of hosts that the inventory reports as terminated. No other state removes
/// a host, nor does absence from the list.
async fn record_terminated_hosts(link: &Link, inventory: &dyn Inventory) {
    let listed = match inventory.list().await {
        Ok(listed) => listed,
        Err(error) => {
            tracing::debug!(error = %Chain(&error), "cannot list the inventory");
            return;
        }
    };
    // Keep the addresses current: while a fleet switches to TLS, a new host without TLS is admitted
    // by its address.
    link.peers().record_inventory(ports::inventory::present(&listed));
    let fleet = link.node().state().borrow().clone();
    let known: BTreeSet<&HostId> = listed.iter().map(|listed| &listed.host).collect();
    let with_keys = fleet.keyring.keys.values().filter_map(|key| key.owner.host());
    let fleet_hosts: BTreeSet<&HostId> =
        fleet.present().map(|(host, _)| host).chain(with_keys).collect();
    let unlisted = fleet_hosts.iter().copied().filter(|host| !known.contains(host));
    // A terminated host may be missing from `listed`, although the inventory still knows its state
    // if asked by name.
    let unlisted = inventory.terminated(&unlisted.cloned().collect()).await.unwrap_or_else(|error| {
        tracing::debug!(error = %Chain(&error), "cannot query the inventory for unlisted hosts");
        BTreeSet::new()
    });
    let terminated = listed.into_iter().filter(|listed| listed.state == ListedState::Terminated);
    let terminated: BTreeSet<HostId> = terminated
        .map(|listed| listed.host)
        .chain(unlisted)
        .filter(|host| fleet_hosts.contains(host))
        .collect();
    if terminated.is_empty() {
        return;
    }
    let terminated = inventory.confirm_terminated(terminated).await.unwrap_or_else(|error| {
        tracing::debug!(error = %Chain(&error), "cannot confirm that hosts are terminated");
        BTreeSet::new()
    });
    for host in terminated {
        let command = link.command(Mutation::Depart { host, evidence: Evidence::Terminated });
        if let Err(redirect) = link.propose_locally(&command, CHANGE_TIMEOUT).await {
            tracing::debug!(why = redirect.why, "cannot record the departure of a host");
        }
    }
}

/// Nodes that failed to catch up when they were to become voters, and since when.
type LaggingNodes = BTreeMap<NodeId, Instant>;

async fn adjust(
    link: &Link,
    fleet: &Fleet,
    status: &RaftStatus,
    leadership: &Leadership,
    lagging: &LaggingNodes,
) -> Result<(), ChangeError> {
    let nodes: BTreeMap<NodeId, (&HostId, SocketAddr)> = fleet
        .present()
        .filter_map(|(host, record)| {
            Some((node_id(host, &record.state).ok()?, (host, record.address)))
        })
        .collect();
    let by_host: BTreeMap<&HostId, &NodeId> =
        nodes.iter().map(|(node, (host, _))| (*host, node)).collect();
    let current = voting_hosts(fleet, status.voters.keys());
    // A voter that the fleet does not know has not enrolled yet. That is no evidence that it is
    // gone, so it stays.
    let unenrolled: BTreeSet<NodeId> = status
        .voters
        .keys()
        .filter(|voter| !nodes.contains_key(*voter) && !departed(fleet, voter))
        .cloned()
        .collect();
    if nodes.is_empty() {
        return Ok(());
    }
    update_addresses(link, &nodes, status).await?;
    let responsive = leadership.reported_within(MAX_REPORT_AGE);
    let candidates: Vec<Candidate> = fleet
        .present()
        .filter(|(host, record)| {
            let is_reachable = responsive.contains(*host);
            let is_lagging = by_host.get(host).is_some_and(|node| lagging.contains_key(*node));
            current.contains(*host)
                || (is_reachable && !is_lagging && record.system_change().is_none())
        })
        .map(|(host, record)| Candidate {
            host: host.clone(),
            zone: record.zone.clone(),
            launched: record.enrolled.0,
        })
        .collect();
    let leaving: BTreeSet<HostId> = fleet
        .present()
        .filter(|(_, record)| is_drained(record))
        .map(|(host, _)| host.clone())
        .collect();
    let chosen = replace_leaving_voters(&candidates, &current, &leaving);
    let chosen =
        protect_majority(chosen, &leaving, |host| host == link.host() || responsive.contains(host));
    let mut wanted: BTreeSet<NodeId> =
        chosen.iter().filter_map(|host| by_host.get(host).map(|node| (*node).clone())).collect();
    wanted.extend(unenrolled);
    let voters: BTreeSet<NodeId> = status.voters.keys().cloned().collect();
    if wanted == voters && !status.changing {
        let is_candidate = |node: &NodeId, host: &HostId| {
            !voters.contains(node)
                && (status.learners.contains_key(node) || responsive.contains(host))
        };
        let others =
            nodes.iter().filter(|(node, (host, _))| voters.len() == 1 && is_candidate(node, host));
        let standby = others.max_by_key(|(node, (host, _))| {
            (responsive.contains(*host), status.learners.contains_key(*node))
        });
        return set_standby(link, status, standby.map(|(node, (_, address))| (node, *address)))
            .await;
    }
    // With TLS, members reject Raft messages from a host that has left, so a leader that removed
    // itself could not hand over leadership afterwards. Hand over first, and let the new leader
    // remove this node. This applies only if no other voter is leaving, because that voter
    // might become the new leader.
    if !status.changing && voters.difference(&wanted).eq([&status.node]) {
        match link.node().transfer_leadership(TRANSFER_TIMEOUT).await {
            Ok(_) => return Ok(()),
            Err(error) => info!(%error, "giving up the vote without handing over leadership"),
        }
    }
    for node in wanted.difference(&voters) {
        if let Some((host, address)) = nodes.get(node) {
            info!(%host, "adding a voter");
            link.node().add_learner(node.clone(), *address, CHANGE_TIMEOUT).await?;
            // This node may be about to leave, and must then know a member to follow.
            link.peers()
                .set_members(link.member_addresses().into_iter().chain([*address]).collect());
        }
    }
    link.node().set_voters(wanted, CHANGE_TIMEOUT).await?;
    // A system change may be waiting for a voter.
    leadership.replan.notify_one();
    Ok(())
}

/// Removes the leaving hosts from `chosen` if the staying voters alone would not be a majority of
/// it. Otherwise the cluster could commit nothing once the leaving hosts are gone. (`chosen` has
/// only those that lack a replacement.)
fn protect_majority(
    chosen: BTreeSet<HostId>,
    leaving: &BTreeSet<HostId>,
    is_reachable: impl Fn(&HostId) -> bool,
) -> BTreeSet<HostId> {
    let staying: BTreeSet<HostId> = chosen.difference(leaving).cloned().collect();
    let is_at_risk = staying.len() * 2 <= chosen.len();
    if is_at_risk && !staying.is_empty() && staying.iter().all(is_reachable) {
        staying
    } else {
        chosen
    }
}

/// Updates the Raft membership for members whose address has changed.
async fn update_addresses(
    link: &Link,
    nodes: &BTreeMap<NodeId, (&HostId, SocketAddr)>,
    status: &RaftStatus,
) -> Result<(), ChangeError> {
    for (node, (host, address)) in nodes {
        if status.address(node).is_some_and(|known| known != *address) {
            info!(%host, %address, "updating a member's address");
            link.node().add_learner(node.clone(), *address, CHANGE_TIMEOUT).await?;
        }
    }
    Ok(())
}

/// Makes `standby` the only learner. A cluster with one voter uses a standby to keep a second copy
/// of the log. Other learners exist only to become voters. Once removed, they get their updates
/// from a member, like any other host.
async fn set_standby(
    link: &Link,
    status: &RaftStatus,
    standby: Option<(&NodeId, SocketAddr)>,
) -> Result<(), ChangeError> {
    for node in
        status.learners.keys().filter(|node| standby.is_none_or(|(standby, _)| standby != *node))
    {
        link.node().remove_learner(node.clone(), CHANGE_TIMEOUT).await?;
    }
    if let Some((node, address)) = standby.filter(|(node, _)| !status.learners.contains_key(*node))
    {
        info!(%node, "adding a learner, which keeps a copy of the log");
        link.node().add_learner(node.clone(), address, CHANGE_TIMEOUT).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unenrolled_founder_stays_a_voter() {
        let founders: [NodeId; 3] =
            ["h1.a", "h2.b", "h3.example.c"].map(|node| node.parse().unwrap());
        let current = voting_hosts(&Fleet::default(), founders.iter());
        let candidates = ["h1", "h2", "h4"].map(|host| Candidate {
            host: host.parse().unwrap(),
            zone: None,
            launched: 0,
        });
        let chosen = replace_leaving_voters(&candidates, &current, &BTreeSet::new());
        assert_eq!(
            chosen.iter().map(HostId::as_str).collect::<Vec<_>>(),
            ["h1", "h2", "h3.example"]
        );
    }

    #[test]
    fn leaving_hosts_are_demoted_to_preserve_quorum() {
        let hosts = |names: &str| -> BTreeSet<HostId> {
            names.split_whitespace().map(|name| name.parse().unwrap()).collect()
        };
        for (chosen, leaving, silent, voters) in [
            ("h1 h2 h3", "h3", "", "h1 h2 h3"),
            ("h1 h2 h3", "h2 h3", "", "h1"),
            ("h1 h2", "h2", "", "h1"),
            ("h1 h2", "h2", "h1", "h1 h2"),
            ("h1 h2", "h1 h2", "", "h1 h2"),
            ("h1", "", "", "h1"),
        ] {
            let silent = hosts(silent);
            let actual =
                protect_majority(hosts(chosen), &hosts(leaving), |host| !silent.contains(host));
            assert_eq!(actual, hosts(voters), "{chosen} without {leaving}");
        }
    }
}
