//! Keeps the group's voters right: enough of them, spread over zones, and never fewer than a majority needs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{
    HostId,
    fleet::{Act, Evidence, Fleet, Host},
    forming::{Candidate, relieve_voters},
};
use ports::{Inventory, ListedState, fault::Chain};
use raft::{ChangeError, NodeId, RaftStatus};
use tracing::info;

use super::Leadership;
use crate::{cluster::link::Link, node_id, tasks::Periodic};

/// Only who was heard of within this time becomes a voter.
const RESPONSIVE: Duration = Duration::from_secs(3);
/// How long a host that did not catch up is passed over, so that another one takes the place.
const PASSED_OVER: Duration = Duration::from_secs(120);
/// Longest wait for one change of the group.
const CHANGE: Duration = Duration::from_secs(20);

/// The leader's task that adjusts the voters.
pub(super) struct Voters {
    link: Link,
    inventory: Arc<dyn Inventory>,
    leadership: Leadership,
    /// Nodes that did not catch up, and since when.
    behind: BTreeMap<NodeId, Instant>,
}

impl Voters {
    pub(super) fn new(link: Link, inventory: Arc<dyn Inventory>, leadership: Leadership) -> Self {
        Self { link, inventory, leadership, behind: BTreeMap::new() }
    }
}

impl Periodic for Voters {
    const NAME: &'static str = "voters";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run_once(&mut self) -> Result<(), String> {
        let Self { link, inventory, leadership, behind } = self;
        record_terminated_hosts(link, &**inventory).await;
        let fleet = link.node().state().borrow().clone();
        let group = link.node().status().borrow().clone();
        link.peers().are(group.members().into_values().collect());
        behind.retain(|_, since| since.elapsed() < PASSED_OVER);
        adjust(link, &fleet, &group, leadership, behind).await.map_err(|error| {
            if let ChangeError::NotCaughtUp { node, .. } = &error {
                behind.insert(node.clone(), Instant::now());
            }
            Chain(&error).to_string()
        })
    }
}

/// Takes note of hosts that the inventory says are terminated. Whatever else it says, or does not say, removes nobody.
async fn record_terminated_hosts(link: &Link, inventory: &dyn Inventory) {
    let listed = match inventory.list().await {
        Ok(listed) => listed,
        Err(error) => {
            tracing::debug!(error = %Chain(&error), "list the inventory");
            return;
        }
    };
    // While a fleet goes over to TLS, a new host without it is let in by its address.
    link.peers().listed(ports::inventory::present(&listed));
    let fleet = link.node().state().borrow().clone();
    let known: BTreeSet<&HostId> = listed.iter().map(|listed| &listed.host).collect();
    let with_keys = fleet.keyring.keys.values().filter_map(|key| key.owner.host());
    let ours: BTreeSet<&HostId> = fleet.present().map(|(host, _)| host).chain(with_keys).collect();
    let unlisted = ours.iter().copied().filter(|host| !known.contains(host));
    // The inventory may forget whose host is gone before it forgets that it is.
    let unlisted = inventory.terminated(&unlisted.cloned().collect()).await.unwrap_or_else(|error| {
        tracing::debug!(error = %Chain(&error), "ask the inventory about hosts that it does not list");
        BTreeSet::new()
    });
    let gone = listed.into_iter().filter(|listed| listed.state == ListedState::Terminated);
    for host in gone.map(|listed| listed.host).chain(unlisted) {
        if ours.contains(&host) {
            let command = link.command(Act::Depart { host, evidence: Evidence::Terminated });
            if let Err(redirect) = link.offer_here(&command, CHANGE).await {
                tracing::debug!(why = redirect.why, "depart");
            }
        }
    }
}

/// Hosts that did not catch up when they were to vote, and since when.
type Behind = BTreeMap<NodeId, Instant>;

async fn adjust(
    link: &Link,
    fleet: &Fleet,
    group: &RaftStatus,
    leadership: &Leadership,
    behind: &Behind,
) -> Result<(), ChangeError> {
    let nodes: BTreeMap<NodeId, (&HostId, SocketAddr)> = fleet
        .present()
        .filter_map(|(host, record)| Some((node_id(host, &record.state).ok()?, (host, record.address))))
        .collect();
    let by_host: BTreeMap<&HostId, &NodeId> = nodes.iter().map(|(node, (host, _))| (*host, node)).collect();
    let current: BTreeSet<HostId> =
        group.voters.keys().filter_map(|voter| Some(nodes.get(voter)?.0.clone())).collect();
    // A voter that the fleet does not know has not enrolled yet, which is no evidence that it is gone: it stays.
    let strangers: BTreeSet<NodeId> = group
        .voters
        .keys()
        .filter(|voter| !nodes.contains_key(*voter) && !departed(fleet, voter))
        .cloned()
        .collect();
    if nodes.is_empty() {
        return Ok(());
    }
    readdress(link, &nodes, group).await?;
    let responsive = leadership.heard_within(RESPONSIVE);
    let candidates: Vec<Candidate> = fleet
        .present()
        .filter(|(host, _)| {
            let answers = responsive.contains(*host);
            let is_behind = by_host.get(host).is_some_and(|node| behind.contains_key(*node));
            current.contains(*host) || answers && !is_behind
        })
        .map(|(host, record)| Candidate {
            host: host.clone(),
            zone: record.zone.clone(),
            launched: record.enrolled.0,
        })
        .collect();
    let leaving: BTreeSet<HostId> =
        fleet.present().filter(|(_, record)| is_drained(record)).map(|(host, _)| host.clone()).collect();
    let chosen = relieve_voters(&candidates, &current, &leaving);
    let chosen = without_a_risk(chosen, &leaving, |host| host == link.host() || responsive.contains(host));
    let mut wanted: BTreeSet<NodeId> =
        chosen.iter().filter_map(|host| by_host.get(host).map(|node| (*node).clone())).collect();
    wanted.extend(strangers);
    let voters: BTreeSet<NodeId> = group.voters.keys().cloned().collect();
    if wanted == voters && !group.changing {
        return forget_learners(link, group).await;
    }
    for node in wanted.difference(&voters) {
        if let Some((host, address)) = nodes.get(node) {
            info!(%host, "joins the voters");
            link.node().add_learner(node.clone(), *address, CHANGE).await?;
        }
    }
    link.node().set_voters(wanted, CHANGE).await?;
    Ok(())
}

/// Leaves out hosts that are leaving where nobody can take their places and the others would be no majority without them: once their machines are gone,
/// nobody could change anything any more.
fn without_a_risk(
    chosen: BTreeSet<HostId>,
    leaving: &BTreeSet<HostId>,
    answers: impl Fn(&HostId) -> bool,
) -> BTreeSet<HostId> {
    let staying: BTreeSet<HostId> = chosen.difference(leaving).cloned().collect();
    let is_at_risk = staying.len() * 2 <= chosen.len();
    if is_at_risk && !staying.is_empty() && staying.iter().all(answers) { staying } else { chosen }
}

/// Whether an operator asked all that runs on the host out of service: then the machine is likely to go as well.
fn is_drained(host: &Host) -> bool {
    !host.services.is_empty() && host.services.values().all(|here| here.parked.is_some())
}

/// Whether the fleet knows that this node's host departed, or came back as another one.
fn departed(fleet: &Fleet, node: &NodeId) -> bool {
    fleet.hosts.iter().any(|(host, record)| {
        let same_host = node.as_str().rsplit_once('.').is_some_and(|(name, _)| name == host.as_str());
        let same_state = node_id(host, &record.state).ok().as_ref() == Some(node);
        same_host && (record.departed.is_some() || !same_state)
    })
}

/// Tells the group where a member listens now.
async fn readdress(
    link: &Link,
    nodes: &BTreeMap<NodeId, (&HostId, SocketAddr)>,
    group: &RaftStatus,
) -> Result<(), ChangeError> {
    for (node, (host, address)) in nodes {
        if group.address(node).is_some_and(|known| known != *address) {
            info!(%host, %address, "has moved");
            link.node().add_learner(node.clone(), *address, CHANGE).await?;
        }
    }
    Ok(())
}

/// A learner is a voter in the making. One that is not wanted any more is let go; it follows like every other host.
async fn forget_learners(link: &Link, group: &RaftStatus) -> Result<(), ChangeError> {
    for node in group.learners.keys() {
        link.node().remove_learner(node.clone(), CHANGE).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_that_leave_take_no_majority_with_them() {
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
            let found = without_a_risk(hosts(chosen), &hosts(leaving), |host| !silent.contains(host));
            assert_eq!(found, hosts(voters), "{chosen} without {leaving}");
        }
    }
}
