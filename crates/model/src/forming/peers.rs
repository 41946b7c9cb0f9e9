//! Tracks the state of peers, from inventory lists and from their responses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    EventError, FormingMachine, FormingState, Gone, Listing, Refusal, ResponseBody,
    ResponseMessage, StateUuid,
};
use crate::{ClusterId, HostId, Timestamp};

/// A peer's state, according to its latest relevant response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PeerState {
    /// The peer has no cluster.
    NoGroup { state: StateUuid, round: u64, agreed: Option<ClusterId> },
    /// The peer belongs to this cluster.
    Group { cluster: ClusterId },
    /// The peer agrees to this host's roster.
    Agreed,
    /// The peer refuses this host's roster.
    Refused(Refusal),
    /// The peer will never start the roster that this host is withdrawing from.
    Withdrawn,
    /// The peer's state directory has changed.
    #[serde(rename = "stranger")]
    StateDirChanged {
        #[serde(rename = "was")]
        previous: StateUuid,
        #[serde(rename = "now")]
        current: StateUuid,
    },
    /// A different host responded at the peer's address.
    Misnamed { answered: HostId },
}

impl FormingMachine {
    /// Merges an inventory list. A host is never removed just because the list omits it.
    pub(super) fn handle_inventory(&mut self, listings: Vec<Listing>, now: Timestamp) {
        if self.cluster().is_some() {
            return;
        }
        let (terminated, present): (Vec<_>, Vec<_>) =
            listings.into_iter().partition(|l| l.terminated);
        self.set_gone(terminated.into_iter().map(|l| (l.host, Gone::Terminated)).collect(), now);
        let mut listed: BTreeMap<HostId, Listing> = BTreeMap::new();
        if !present.is_empty() {
            self.duplicates.clear();
        }
        for listing in present {
            if let Some(other) =
                listed.get(&listing.host).filter(|other| other.address != listing.address)
            {
                self.duplicates.insert(listing.host.clone(), [other.address, listing.address]);
            } else {
                listed.insert(listing.host.clone(), listing);
            }
        }
        for (host, known) in &mut self.known {
            if let Some(listing) = listed.remove(host) {
                *known = listing;
            }
        }
        self.add_hosts(listed.into_values(), now);
    }

    /// Adds unknown hosts that are not gone, and schedules an immediate poll. Existing entries are
    /// kept, because this host's inventory is more reliable than a peer's.
    pub(super) fn add_hosts(&mut self, listings: impl Iterator<Item = Listing>, now: Timestamp) {
        for listing in listings {
            if !self.record.gone.contains_key(&listing.host)
                && !self.known.contains_key(&listing.host)
            {
                self.known.insert(listing.host.clone(), listing);
                self.ready_at = None;
                self.due = now;
            }
        }
    }

    /// Permanently removes hosts from forming. Discards the withdrawals received so far, because a
    /// peer that did not know of the removal may since have accepted a message from a removed
    /// host.
    pub(super) fn set_gone(&mut self, gone: BTreeMap<HostId, Gone>, now: Timestamp) {
        for (host, why) in gone {
            if self.record.gone.contains_key(&host) {
                continue;
            }
            self.known.remove(&host);
            self.silent.remove(&host);
            self.peer_states.remove(&host);
            self.peer_states.retain(|_, peer_state| *peer_state != PeerState::Withdrawn);
            self.record.gone.insert(host, why);
            self.ready_at = None;
            self.due = now;
        }
    }

    pub(super) fn handle_response(
        &mut self,
        to: &HostId,
        response: ResponseMessage,
        now: Timestamp,
    ) -> Result<(), EventError> {
        if self.cluster().is_some() {
            return Ok(());
        }
        self.check_not_gone(to)?;
        self.set_gone(response.gone.clone(), now);
        self.check_not_gone(to)?;
        self.silent.remove(to);
        if response.from.host != *to {
            self.peer_states
                .insert(to.clone(), PeerState::Misnamed { answered: response.from.host });
            return Ok(());
        }
        if self.detect_changed_state_dir(to, response.from.state) {
            return Ok(());
        }
        self.record_response(to, response, now);
        Ok(())
    }

    /// Refuses messages from a host that is gone.
    pub(super) fn check_not_gone(&self, host: &HostId) -> Result<(), EventError> {
        match self.record.gone.get(host) {
            Some(why) => Err(EventError::IsGone { host: host.clone(), why: why.clone() }),
            None => Ok(()),
        }
    }

    /// Detects and records a state directory that differs from the one in the roster or in the
    /// host's last response.
    pub(super) fn detect_changed_state_dir(&mut self, host: &HostId, current: StateUuid) -> bool {
        let in_roster = self
            .record
            .bound_roster()
            .and_then(|roster| roster.member(host))
            .map(|member| member.identity.state);
        let previous = match (in_roster, self.peer_states.get(host)) {
            (Some(state), _) => Some(state),
            (
                None,
                Some(
                    PeerState::NoGroup { state, .. }
                    | PeerState::StateDirChanged { current: state, .. },
                ),
            ) => Some(*state),
            (None, _) => None,
        };
        let Some(previous) = previous.filter(|previous| *previous != current) else { return false };
        self.peer_states.insert(host.clone(), PeerState::StateDirChanged { previous, current });
        true
    }

    /// Records a response that matches the current state, and drops stale ones.
    fn record_response(&mut self, from: &HostId, response: ResponseMessage, now: Timestamp) {
        let knows_gone = self.record.bound_roster().is_none_or(|roster| {
            self.record.gone_from(roster).iter().all(|host| response.gone.contains_key(*host))
        });
        let peer_state = match (&self.record.state, response.body) {
            (_, ResponseBody::Group { cluster }) => {
                let peer_state = PeerState::Group { cluster };
                if self.peer_states.get(from) != Some(&peer_state) {
                    self.due = now;
                }
                peer_state
            }
            (FormingState::Free, ResponseBody::NoGroup { round, agreed }) => {
                PeerState::NoGroup { state: response.from.state, round, agreed }
            }
            (FormingState::Agreed(own_roster), ResponseBody::Agreed { cluster })
                if own_roster.cluster == cluster =>
            {
                PeerState::Agreed
            }
            (FormingState::Agreed(own_roster), ResponseBody::Refused { cluster, why })
                if own_roster.cluster == cluster =>
            {
                if let Refusal::LeavesOut(hosts) = &why {
                    // Restart the timeout of the omitted hosts, because the peer would refuse an
                    // immediate retry too.
                    for host in hosts {
                        self.silent.entry(host.host.clone()).and_modify(|since| *since = now);
                    }
                    self.add_hosts(hosts.clone().into_iter(), now);
                }
                self.last_refusal = Some((from.clone(), why.clone()));
                PeerState::Refused(why)
            }
            (FormingState::Withdrawn(own_roster), ResponseBody::Withdrawn { cluster })
                if own_roster.cluster == cluster && knows_gone =>
            {
                PeerState::Withdrawn
            }
            _ => return,
        };
        self.peer_states.insert(from.clone(), peer_state);
    }

    /// The clusters that peers have reported.
    pub(super) fn reported_clusters(&self) -> impl Iterator<Item = (&HostId, &ClusterId)> {
        self.peer_states.iter().filter_map(|(host, peer_state)| match peer_state {
            PeerState::Group { cluster } => Some((host, cluster)),
            _ => None,
        })
    }
}
