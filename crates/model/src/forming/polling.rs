//! Schedules outgoing forming requests: which peers to poll, and how often.
//!
//! In a small fleet, every host polls all others. In a large fleet only one does: first the oldest
//! reachable host, to propose a roster, then the first voter, to start the cluster. The others poll
//! a few peers to discover a cluster, and take over in turn if none forms. This only reduces
//! traffic, and does not affect how responses are handled.

use std::time::Duration;

use super::{Effect, FormingMachine, FormingState, Listing, PeerState, RequestBody, Roster};
use crate::{HostId, Timestamp};

/// With at most this many peers, every host polls all of them.
const SMALL_FLEET_PEERS: usize = 8;
/// In a larger fleet, the number of responses needed by a host that is not the proposer.
const SAMPLE_SIZE: usize = 3;
/// The maximum number of retry intervals between polls of a host that has no cluster.
const MAX_POLL_RETRIES: usize = 10;
/// The target number of hosts to poll again per retry interval.
const POLLS_PER_RETRY: usize = 32;
/// An older host counts as unreachable after this multiple of `Options::head_start` without a
/// response. The limit is generous, because busy machines respond slowly and competing rosters are
/// expensive.
const UNREACHABLE_HEAD_STARTS: usize = 10;
/// The length of a host's turn, as a multiple of `Options::head_start`. After it, the next host
/// also polls all peers.
const HEAD_STARTS_PER_TURN: usize = 40;

impl FormingMachine {
    /// The requests to send now. The roster's hosts are asked about the roster, and other hosts
    /// whether they have a cluster.
    pub(super) fn poll_peers(&mut self, now: Timestamp) -> Vec<Effect> {
        let others = match &self.record.state {
            FormingState::Free => self.peers_to_poll(now),
            FormingState::Agreed(roster) if !self.collects_agreements(roster, now) => {
                self.voters_to_poll(roster, now)
            }
            _ => self.peers().collect(),
        };
        let effects: Vec<Effect> = others
            .into_iter()
            .filter_map(|other| {
                let request = self.request_message(self.request_for(&other.host, now)?);
                Some(Effect::Send { to: other.host.clone(), address: other.address, request })
            })
            .collect();
        for effect in &effects {
            if let Effect::Send { to, .. } = effect {
                self.silent.entry(to.clone()).or_insert(now);
                self.last_request.insert(to.clone(), now);
            }
        }
        effects
    }

    fn peers(&self) -> impl Iterator<Item = &Listing> {
        self.known.values().filter(|other| other.host != self.me.host)
    }

    /// The peers that a host without a roster polls for an existing cluster.
    fn peers_to_poll(&self, now: Timestamp) -> Vec<&Listing> {
        let mut others: Vec<&Listing> = self.peers().collect();
        if others.len() > SMALL_FLEET_PEERS && !self.proposes_next(now) {
            others.sort_by_key(|other| (other.launched, &other.host));
            // Add one peer per retry, until enough have responded.
            others.truncate(SAMPLE_SIZE + self.elapsed_intervals(self.options.retry, now));
            let answered = |other: &&Listing| self.peer_states.contains_key(&other.host);
            let last =
                others.iter().enumerate().filter(|(_, other)| answered(other)).nth(SAMPLE_SIZE - 1);
            others.truncate(last.map_or(others.len(), |(rank, _)| rank + 1));
            others.sort_by_key(|other| &other.host);
        }
        let retries =
            (self.older_hosts() + 1).max(self.known.len() / POLLS_PER_RETRY).min(MAX_POLL_RETRIES);
        let pause = scaled(self.options.retry, retries);
        others.retain(|other| {
            let may_wait = match self.peer_states.get(&other.host) {
                Some(peer_state) => matches!(peer_state, PeerState::NoGroup { agreed: None, .. }),
                None => self.is_unreachable(&other.host, now),
            };
            !may_wait
                || self
                    .last_request
                    .get(&other.host)
                    .is_none_or(|asked_at| *asked_at + pause <= now)
        });
        others
    }

    /// Whether this host is the next proposer, and so polls all peers. Every older host must be
    /// unreachable or have had its turn.
    fn proposes_next(&self, now: Timestamp) -> bool {
        let Some(me) = self.known.get(&self.me.host).map(|me| (me.launched, &me.host)) else {
            return false;
        };
        let older = self.peers().filter(|other| (other.launched, &other.host) < me);
        let reachable = older.filter(|other| !self.is_unreachable(&other.host, now)).count();
        reachable
            <= self.elapsed_intervals(scaled(self.options.head_start, HEAD_STARTS_PER_TURN), now)
    }

    fn is_unreachable(&self, host: &HostId, now: Timestamp) -> bool {
        self.is_silent_for(scaled(self.options.head_start, UNREACHABLE_HEAD_STARTS), host, now)
    }

    /// Whether this host collects agreements from all peers. Every host does in a small fleet;
    /// otherwise the voters take turns.
    fn collects_agreements(&self, roster: &Roster, now: Timestamp) -> bool {
        let rank = roster.voters().position(|voter| voter.identity.host == self.me.host);
        let turn = scaled(self.options.head_start, HEAD_STARTS_PER_TURN);
        roster.members.len() <= SMALL_FLEET_PEERS + 1
            || rank.is_some_and(|rank| rank <= self.elapsed_intervals(turn, now))
    }

    /// The voters whose turn to start the cluster has come. The other hosts poll them to learn when
    /// it exists.
    fn voters_to_poll(&self, roster: &Roster, now: Timestamp) -> Vec<&Listing> {
        let pause = scaled(self.options.retry, MAX_POLL_RETRIES);
        let turns =
            1 + self.elapsed_intervals(scaled(self.options.head_start, HEAD_STARTS_PER_TURN), now);
        let voters = roster.voters().take(turns).map(|voter| &voter.identity.host);
        let voters = voters.filter(|host| **host != self.me.host);
        let is_due =
            |host: &&HostId| *self.last_request.get(*host).unwrap_or(&self.since) + pause <= now;
        voters.filter(is_due).filter_map(|host| self.known.get(host)).collect()
    }

    /// The number of whole intervals since this host's last state transition.
    fn elapsed_intervals(&self, interval: Duration, now: Timestamp) -> usize {
        let count = now.since(self.since).as_millis().checked_div(interval.as_millis());
        count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX / 2)
    }

    fn request_for(&self, host: &HostId, now: Timestamp) -> Option<RequestBody> {
        let peer_state = self.peer_states.get(host);
        match &self.record.state {
            FormingState::Agreed(roster) => match roster.member(host) {
                None => Some(RequestBody::Group),
                Some(_)
                    if peer_state == Some(&PeerState::Agreed)
                        && !self.collects_agreements(roster, now) =>
                {
                    Some(RequestBody::Group)
                }
                // A non-voter polls only the voters, and waits for them to start the cluster.
                Some(member) if !self.is_voter() => {
                    member.voter.then(|| RequestBody::Agree(roster.clone()))
                }
                Some(_) if peer_state == Some(&PeerState::Agreed) => None,
                Some(_) => Some(RequestBody::Agree(roster.clone())),
            },
            FormingState::Withdrawn(roster) => match roster.member(host) {
                None => Some(RequestBody::Group),
                Some(_) if peer_state == Some(&PeerState::Withdrawn) => None,
                Some(_) => Some(RequestBody::Withdraw {
                    cluster: roster.cluster.clone(),
                    round: roster.round,
                }),
            },
            FormingState::Free => Some(RequestBody::Group),
            FormingState::Initialising(_) | FormingState::Member { .. } => None,
        }
    }
}

fn scaled(interval: Duration, factor: usize) -> Duration {
    interval.saturating_mul(u32::try_from(factor).unwrap_or(u32::MAX))
}
