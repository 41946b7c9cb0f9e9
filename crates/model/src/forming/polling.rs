//! Schedules outgoing forming requests: which peers to poll, and how often.
//!
//! In a small fleet, every host polls all others. In a large fleet only one does: first the oldest reachable host, to
//! propose a roster, then the first voter, to start the cluster. The others poll a few peers to discover a cluster, and
//! take over in turn if none forms. This only reduces traffic, and does not affect how responses are handled.

use std::time::Duration;

use super::{Effect, Former, FormingState, Listing, PeerState, Question, Roster};
use crate::{HostId, Timestamp};

/// With at most this many peers, every host polls all of them.
const SMALL_FLEET_PEERS: usize = 8;
/// In a larger fleet, the number of responses needed by a host that is not the proposer.
const SAMPLE_SIZE: usize = 3;
/// The maximum number of retry intervals between polls of a host that has no cluster.
const MAX_POLL_RETRIES: usize = 10;
/// The target number of hosts to poll again per retry interval.
const POLLS_PER_RETRY: usize = 32;
/// An older host counts as unreachable after this many head starts without a response. The limit is generous, because
/// busy machines respond slowly and competing rosters are expensive.
const UNREACHABLE_HEAD_STARTS: usize = 10;
/// The number of head starts that each host gets before the next one also polls all peers.
const HEAD_STARTS_PER_TURN: usize = 40;

impl Former {
    /// The requests to send now. The roster's hosts are asked about the roster, and other hosts whether they have a
    /// cluster.
    pub(super) fn poll_peers(&mut self, now: Timestamp) -> Vec<Effect> {
        let others = match &self.record.standing {
            FormingState::Free => self.peers_to_poll(now),
            FormingState::Agreed(roster) if !self.collects_agreements(roster, now) => {
                self.voters_to_poll(roster, now)
            }
            _ => self.peers().collect(),
        };
        let effects: Vec<Effect> = others
            .into_iter()
            .filter_map(|other| {
                let ask = self.question(self.question_for(&other.host, now)?);
                Some(Effect::Ask { to: other.host.clone(), address: other.address, ask })
            })
            .collect();
        for effect in &effects {
            if let Effect::Ask { to, .. } = effect {
                self.silent.entry(to.clone()).or_insert(now);
                self.asked.insert(to.clone(), now);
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
        if SMALL_FLEET_PEERS < others.len() && !self.proposes_next(now) {
            others.sort_by_key(|other| (other.launched, &other.host));
            // Add one peer per retry, until enough have responded.
            others.truncate(SAMPLE_SIZE + self.elapsed_intervals(self.options.retry, now));
            let answered = |other: &&Listing| self.heard.contains_key(&other.host);
            let last = others.iter().enumerate().filter(|(_, other)| answered(other)).nth(SAMPLE_SIZE - 1);
            others.truncate(last.map_or(others.len(), |(place, _)| place + 1));
            others.sort_by_key(|other| &other.host);
        }
        let retries = (self.older_hosts() + 1).max(self.known.len() / POLLS_PER_RETRY).min(MAX_POLL_RETRIES);
        let pause = scaled(self.options.retry, retries);
        others.retain(|other| {
            let may_wait = match self.heard.get(&other.host) {
                Some(heard) => matches!(heard, PeerState::NoGroup { agreed: None, .. }),
                None => self.is_unreachable(&other.host, now),
            };
            !may_wait || self.asked.get(&other.host).is_none_or(|asked| *asked + pause <= now)
        });
        others
    }

    /// Whether this host is the next proposer, and so polls all peers. Every older host must be unreachable or have had
    /// its turn.
    fn proposes_next(&self, now: Timestamp) -> bool {
        let Some(me) = self.known.get(&self.me.host).map(|me| (me.launched, &me.host)) else { return false };
        let before = self.peers().filter(|other| (other.launched, &other.host) < me);
        let reachable = before.filter(|other| !self.is_unreachable(&other.host, now)).count();
        reachable <= self.elapsed_intervals(scaled(self.options.head_start, HEAD_STARTS_PER_TURN), now)
    }

    fn is_unreachable(&self, host: &HostId, now: Timestamp) -> bool {
        self.is_silent_for(scaled(self.options.head_start, UNREACHABLE_HEAD_STARTS), host, now)
    }

    /// Whether this host collects agreements from all peers. Every host does in a small fleet; otherwise the voters
    /// take turns.
    fn collects_agreements(&self, roster: &Roster, now: Timestamp) -> bool {
        let place = roster.voters().position(|voter| voter.identity.host == self.me.host);
        let turn = scaled(self.options.head_start, HEAD_STARTS_PER_TURN);
        roster.seats.len() <= SMALL_FLEET_PEERS + 1
            || place.is_some_and(|place| place <= self.elapsed_intervals(turn, now))
    }

    /// The voters whose turn to start the cluster has come. The other hosts poll them to learn when it exists.
    fn voters_to_poll(&self, roster: &Roster, now: Timestamp) -> Vec<&Listing> {
        let pause = scaled(self.options.retry, MAX_POLL_RETRIES);
        let turns = 1 + self.elapsed_intervals(scaled(self.options.head_start, HEAD_STARTS_PER_TURN), now);
        let voters = roster.voters().take(turns).map(|voter| &voter.identity.host);
        let voters = voters.filter(|host| **host != self.me.host);
        let is_due = |host: &&HostId| *self.asked.get(*host).unwrap_or(&self.since) + pause <= now;
        voters.filter(is_due).filter_map(|host| self.known.get(host)).collect()
    }

    /// The number of whole intervals since this host's last state transition.
    fn elapsed_intervals(&self, time: Duration, now: Timestamp) -> usize {
        let times = now.since(self.since).as_millis().checked_div(time.as_millis());
        times.and_then(|times| usize::try_from(times).ok()).unwrap_or(usize::MAX / 2)
    }

    fn question_for(&self, host: &HostId, now: Timestamp) -> Option<Question> {
        let heard = self.heard.get(host);
        match &self.record.standing {
            FormingState::Agreed(roster) => match roster.seat(host) {
                None => Some(Question::Group),
                Some(_) if heard == Some(&PeerState::Agreed) && !self.collects_agreements(roster, now) => {
                    Some(Question::Group)
                }
                // A non-voter polls only the voters, and waits for them to start the cluster.
                Some(seat) if !self.is_voter() => seat.voter.then(|| Question::Agree(roster.clone())),
                Some(_) if heard == Some(&PeerState::Agreed) => None,
                Some(_) => Some(Question::Agree(roster.clone())),
            },
            FormingState::Withdrawn(roster) => match roster.seat(host) {
                None => Some(Question::Group),
                Some(_) if heard == Some(&PeerState::Withdrawn) => None,
                Some(_) => Some(Question::Withdraw { cluster: roster.cluster.clone(), round: roster.round }),
            },
            FormingState::Free => Some(Question::Group),
            FormingState::Initialising(_) | FormingState::Member { .. } => None,
        }
    }
}

fn scaled(time: Duration, times: usize) -> Duration {
    time.saturating_mul(u32::try_from(times).unwrap_or(u32::MAX))
}
