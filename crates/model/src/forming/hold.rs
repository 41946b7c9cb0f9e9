//! The reasons why forming waits, and their remedies.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};

use super::{
    FormingMachine, FormingState, Gone, PeerState, Refusal, Roster, StateUuid, machine::Attempt,
};
use crate::{
    ClusterId, HostId, Timestamp,
    advice::{Advice, Remedy, advice},
};

/// A reason why the cluster has not formed yet. [`FormingHold::ends_when`] describes how it clears.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum FormingHold {
    /// The inventory has not listed this host.
    #[error("the inventory has not listed this host")]
    NotListed,
    /// Fewer hosts are listed than are needed.
    #[error("{listed} of {needed} hosts are listed")]
    WaitingForHosts { listed: usize, needed: usize },
    /// A host has not answered.
    #[error("{host} has not answered")]
    NoAnswer {
        host: HostId,
        /// The time of the first unanswered request.
        since: Timestamp,
    },
    /// The inventory lists one host at two addresses.
    #[error("{host} is listed twice, at {} and at {}", .addresses[0], .addresses[1])]
    ListedTwice {
        host: HostId,
        /// Two of its addresses.
        addresses: [SocketAddr; 2],
    },
    /// Two hosts use the same id, or one has lost its state directory.
    #[error("{host} has answered from two state directories, {previous} and {current}")]
    DuplicateHost {
        host: HostId,
        /// The state directory in the roster or in an earlier response.
        #[serde(rename = "was")]
        previous: StateUuid,
        /// The state directory in the latest message.
        #[serde(rename = "now")]
        current: StateUuid,
    },
    /// A different host responds at a listed host's address.
    #[error("{answered} answers at the address of {listed}")]
    Misnamed {
        /// The host as listed.
        listed: HostId,
        /// The host that answers.
        answered: HostId,
    },
    /// Two hosts run on copies of one state directory.
    #[error("{} and {} have the same state directory, {state}", .hosts[0], .hosts[1])]
    SharedState { hosts: [HostId; 2], state: StateUuid },
    /// A host is bound to another roster.
    #[error("{host} has agreed to the member list of {cluster}")]
    Bound { host: HostId, cluster: ClusterId },
    /// A host refused the last roster.
    #[error("{host} rejected the last member list: {why}")]
    Disagrees { host: HostId, why: Refusal },
    /// An older host has priority to propose the roster.
    #[error("waiting for an older host to propose a member list")]
    WaitingForProposal {
        /// When this host will propose instead.
        until: Timestamp,
    },
    /// All hosts agree, and the oldest voter has priority to start the cluster.
    #[error("waiting for {oldest} to start cluster {cluster}")]
    HeadStart {
        /// The oldest voter.
        oldest: HostId,
        cluster: ClusterId,
        /// When this host will start the cluster instead.
        until: Timestamp,
    },
    /// This host does not vote in the roster that it agreed to.
    #[error("the voters of {cluster} have not started it")]
    WaitingForVoters { cluster: ClusterId },
    /// A roster has failed, and not all its hosts have withdrawn from it.
    #[error("withdrawing from the member list of {cluster}")]
    Withdrawing { cluster: ClusterId },
    /// The cluster is being initialised.
    #[error("starting cluster {cluster}{}", problem.as_ref().map(|p| format!(": {p}")).unwrap_or_default())]
    Initialising {
        cluster: ClusterId,
        /// The error of the last attempt.
        problem: Option<String>,
    },
    /// This host is asking to join a cluster.
    #[error("joining cluster {cluster}")]
    Joining { cluster: ClusterId },
    /// Two peers belong to different clusters.
    #[error("{} is in cluster {}, but {} is in {}", .0[0].0, .0[0].1, .0[1].0, .0[1].1)]
    TwoGroups([(HostId, ClusterId); 2]),
    /// This host was excluded, or reported as terminated.
    #[error("this host is left out: {why}")]
    #[serde(rename = "set_aside")]
    Excluded { why: Gone },
}

impl FormingHold {
    /// Describes how the hold clears, including any remedies.
    #[must_use]
    pub fn ends_when(&self) -> Advice {
        let without = |host: &HostId| Remedy::FormWithout(host.clone());
        match self {
            Self::NotListed => advice!["the inventory lists this host"],
            Self::WaitingForHosts { needed, .. } => {
                advice![format!(
                    "{needed} hosts are listed, or bootstrap_expect is lowered on all hosts"
                )]
            }
            Self::NoAnswer { host, .. } => {
                let other_conditions = "the inventory reports it terminated, or enough other hosts time out waiting for it \
                     (for the oldest host, only if all were launched together)";
                advice![
                    format!(
                        "{host} answers, {other_conditions}. Start its agent; if it is permanently gone: "
                    ),
                    without(host)
                ]
            }
            Self::ListedTwice { host, .. } => advice![format!("the inventory lists {host} once")],
            Self::DuplicateHost { host, .. } => {
                advice![
                    format!("only the original host answers as {host}; or continue without it: "),
                    without(host)
                ]
            }
            Self::Misnamed { listed, .. } => {
                advice![
                    format!("{listed} answers at its address; or continue without it: "),
                    without(listed)
                ]
            }
            Self::SharedState { hosts, .. } => {
                advice![format!("you empty the state directory of {}", hosts[1])]
            }
            Self::Bound { host, .. } => advice![format!("{host} joins a cluster or withdraws")],
            Self::Disagrees { host, .. } => advice![format!("{host} accepts the next member list")],
            Self::WaitingForProposal { .. } => {
                advice!["one of them proposes, or its turn times out"]
            }
            Self::HeadStart { oldest, .. } => {
                advice![format!("{oldest} starts it, or its turn times out")]
            }
            Self::WaitingForVoters { .. } => {
                advice!["a voter starts the cluster, or a listed member is gone"]
            }
            Self::Withdrawing { .. } => {
                advice!["all remaining members withdraw, or one of them has a cluster"]
            }
            Self::Initialising { .. } => {
                advice!["the cluster's state is written to this host's disk"]
            }
            Self::Joining { .. } => advice!["the leader adds this host"],
            Self::TwoGroups([(_, _), (host, _)]) => {
                advice![
                    "you empty the state directories of one of the clusters; or continue without that \
                     host: ",
                    without(host)
                ]
            }
            Self::Excluded { .. } => {
                advice!["the other hosts form a cluster, which this host then joins"]
            }
        }
    }
}

/// The maximum number of host names in one message.
const MAX_NAMES: usize = 10;

/// Formats the holds, and pairs each line with its hold. A long list of unresponsive hosts is
/// merged into one line.
#[must_use]
pub fn format_holds(holds: &[FormingHold]) -> Vec<(String, &FormingHold)> {
    let silent: Vec<(&FormingHold, &str)> = holds
        .iter()
        .filter_map(|hold| match hold {
            FormingHold::NoAnswer { host, .. } => Some((hold, host.as_str())),
            _ => None,
        })
        .collect();
    if silent.len() <= MAX_NAMES {
        return holds.iter().map(|hold| (hold.to_string(), hold)).collect();
    }
    let others = holds.iter().filter(|hold| !matches!(hold, FormingHold::NoAnswer { .. }));
    let mut lines: Vec<(String, &FormingHold)> =
        others.map(|hold| (hold.to_string(), hold)).collect();
    let names = abbreviate_names(silent.iter().map(|(_, host)| *host));
    lines.push((format!("{} hosts have not answered: {names}", silent.len()), silent[0].0));
    lines
}

/// Joins the first few names, followed by a count of the rest.
#[must_use]
pub fn abbreviate_names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let shown: Vec<&str> = names.by_ref().take(MAX_NAMES).collect();
    let shown = shown.join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

impl FormingMachine {
    /// The current holds, most informative first. Empty once the host is a member.
    #[must_use]
    pub fn holds(&self) -> Vec<FormingHold> {
        let mut holds = match &self.record.state {
            FormingState::Member { .. } => return Vec::new(),
            FormingState::Initialising(roster) => {
                let problem = match &self.attempt {
                    Attempt::Failed { problem } => Some(problem.clone()),
                    Attempt::NotBegun | Attempt::Running => None,
                };
                return vec![FormingHold::Initialising {
                    cluster: roster.cluster.clone(),
                    problem,
                }];
            }
            FormingState::Agreed(roster) => self.agreed_holds(roster),
            FormingState::Withdrawn(roster) => {
                vec![FormingHold::Withdrawing { cluster: roster.cluster.clone() }]
            }
            FormingState::Free => self.free_holds(),
        };
        holds.extend(self.joinable().map(|(cluster, _)| FormingHold::Joining { cluster }));
        let to_owned = |(host, cluster): (&HostId, &ClusterId)| (host.clone(), cluster.clone());
        if let Some(first) = self.reported_clusters().next()
            && let Some(other) = self.reported_clusters().find(|(_, cluster)| *cluster != first.1)
        {
            holds.push(FormingHold::TwoGroups([to_owned(first), to_owned(other)]));
        }
        holds.extend(self.peer_states.iter().filter_map(|(host, peer)| peer.hold(host)));
        holds.extend(
            self.silent
                .iter()
                .map(|(host, since)| FormingHold::NoAnswer { host: host.clone(), since: *since }),
        );
        if let Some((host, why)) = &self.last_refusal {
            holds.push(FormingHold::Disagrees { host: host.clone(), why: why.clone() });
        }
        holds
    }

    fn agreed_holds(&self, roster: &Roster) -> Vec<FormingHold> {
        let cluster = roster.cluster.clone();
        if !self.is_voter() {
            return vec![FormingHold::WaitingForVoters { cluster }];
        }
        let oldest = roster.voters().next().map(|member| member.identity.host.clone());
        let head_start = |(until, oldest)| FormingHold::HeadStart { oldest, cluster, until };
        self.head_start_ends().zip(oldest).map(head_start).into_iter().collect()
    }

    fn free_holds(&self) -> Vec<FormingHold> {
        if let Some(why) = self.record.gone.get(&self.me.host) {
            return vec![FormingHold::Excluded { why: why.clone() }];
        }
        let mut holds = Vec::new();
        if !self.known.contains_key(&self.me.host) {
            holds.push(FormingHold::NotListed);
        }
        if self.known.len() < self.min_roster_size() {
            holds.push(FormingHold::WaitingForHosts {
                listed: self.known.len(),
                needed: self.min_roster_size(),
            });
        }
        let listed_twice = |(host, addresses): (&HostId, &[SocketAddr; 2])| {
            FormingHold::ListedTwice { host: host.clone(), addresses: *addresses }
        };
        holds.extend(self.duplicates.iter().map(listed_twice));
        holds.extend(self.shared_states());
        holds.extend(self.head_start_ends().map(|until| FormingHold::WaitingForProposal { until }));
        holds
    }

    fn shared_states(&self) -> Vec<FormingHold> {
        let mut owners = BTreeMap::from([(self.me.state, &self.me.host)]);
        let mut holds = Vec::new();
        for (host, peer) in &self.peer_states {
            let PeerState::NoGroup { state, .. } = peer else { continue };
            if let Some(other) = owners.insert(*state, host).filter(|other| *other != host) {
                holds.push(FormingHold::SharedState {
                    hosts: [other.clone(), host.clone()],
                    state: *state,
                });
            }
        }
        holds
    }
}

impl PeerState {
    fn hold(&self, host: &HostId) -> Option<FormingHold> {
        let host = host.clone();
        match self {
            Self::NoGroup { agreed: Some(cluster), .. } => {
                Some(FormingHold::Bound { host, cluster: cluster.clone() })
            }
            Self::StateDirChanged { previous, current } => {
                Some(FormingHold::DuplicateHost { host, previous: *previous, current: *current })
            }
            Self::Misnamed { answered } => {
                Some(FormingHold::Misnamed { listed: host, answered: answered.clone() })
            }
            Self::NoGroup { .. }
            | Self::Group { .. }
            | Self::Agreed
            | Self::Refused(_)
            | Self::Withdrawn => None,
        }
    }
}
