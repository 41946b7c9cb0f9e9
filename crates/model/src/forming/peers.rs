//! Tracks the state of peers, from inventory lists and from their responses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Answer, Former, FormingState, Gone, Listing, Refusal, Refused, Said, StateUuid};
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
    Stranger { was: StateUuid, now: StateUuid },
    /// A different host responded at the peer's address.
    Misnamed { answered: HostId },
}

impl Former {
    /// Merges an inventory list. A host is never removed just because the list omits it.
    pub(super) fn handle_inventory(&mut self, listings: Vec<Listing>, now: Timestamp) {
        if self.cluster().is_some() {
            return;
        }
        let (terminated, present): (Vec<_>, Vec<_>) = listings.into_iter().partition(|l| l.terminated);
        self.set_gone(terminated.into_iter().map(|l| (l.host, Gone::Terminated)).collect(), now);
        let mut seen: BTreeMap<HostId, Listing> = BTreeMap::new();
        if !present.is_empty() {
            self.doubled.clear();
        }
        for listing in present {
            if let Some(other) = seen.get(&listing.host).filter(|other| other.address != listing.address) {
                self.doubled.insert(listing.host.clone(), [other.address, listing.address]);
            } else {
                seen.insert(listing.host.clone(), listing);
            }
        }
        for (host, known) in &mut self.known {
            if let Some(listing) = seen.remove(host) {
                *known = listing;
            }
        }
        self.add_hosts(seen.into_values(), now);
    }

    /// Adds unknown hosts that are not gone, and schedules an immediate poll. Existing entries are kept, because this
    /// host's inventory is more reliable than a peer's.
    pub(super) fn add_hosts(&mut self, listings: impl Iterator<Item = Listing>, now: Timestamp) {
        for listing in listings {
            if !self.record.gone.contains_key(&listing.host) && !self.known.contains_key(&listing.host) {
                self.known.insert(listing.host.clone(), listing);
                self.ready = None;
                self.due = now;
            }
        }
    }

    /// Permanently removes hosts from forming. Discards the withdrawals received so far, because a peer that did not
    /// know of the removal may since have accepted a message from a removed host.
    pub(super) fn set_gone(&mut self, gone: BTreeMap<HostId, Gone>, now: Timestamp) {
        for (host, why) in gone {
            if self.record.gone.contains_key(&host) {
                continue;
            }
            self.known.remove(&host);
            self.silent.remove(&host);
            self.heard.remove(&host);
            self.heard.retain(|_, heard| *heard != PeerState::Withdrawn);
            self.record.gone.insert(host, why);
            self.ready = None;
            self.due = now;
        }
    }

    pub(super) fn handle_response(
        &mut self,
        to: &HostId,
        answer: Answer,
        now: Timestamp,
    ) -> Result<(), Refused> {
        if self.cluster().is_some() {
            return Ok(());
        }
        self.check_not_gone(to)?;
        self.set_gone(answer.gone.clone(), now);
        self.check_not_gone(to)?;
        self.silent.remove(to);
        if answer.from.host != *to {
            self.heard.insert(to.clone(), PeerState::Misnamed { answered: answer.from.host });
            return Ok(());
        }
        if self.detect_changed_state_dir(to, answer.from.state) {
            return Ok(());
        }
        self.record_response(to, answer, now);
        Ok(())
    }

    /// Refuses messages from a host that is gone.
    pub(super) fn check_not_gone(&self, host: &HostId) -> Result<(), Refused> {
        match self.record.gone.get(host) {
            Some(why) => Err(Refused::IsGone { host: host.clone(), why: why.clone() }),
            None => Ok(()),
        }
    }

    /// Detects and records a state directory that differs from the one in the roster or in the host's last response.
    pub(super) fn detect_changed_state_dir(&mut self, host: &HostId, now: StateUuid) -> bool {
        let seated = self.record.bound().and_then(|roster| roster.seat(host)).map(|seat| seat.identity.state);
        let was = match (seated, self.heard.get(host)) {
            (Some(state), _) => Some(state),
            (None, Some(PeerState::NoGroup { state, .. } | PeerState::Stranger { now: state, .. })) => {
                Some(*state)
            }
            (None, _) => None,
        };
        let Some(was) = was.filter(|was| *was != now) else { return false };
        self.heard.insert(host.clone(), PeerState::Stranger { was, now });
        true
    }

    /// Records a response that matches the current state, and drops stale ones.
    fn record_response(&mut self, from: &HostId, answer: Answer, now: Timestamp) {
        let knows_gone = self.record.bound().is_none_or(|roster| {
            self.record.gone_from(roster).iter().all(|host| answer.gone.contains_key(*host))
        });
        let heard = match (&self.record.standing, answer.said) {
            (_, Said::Group { cluster }) => {
                let heard = PeerState::Group { cluster };
                if self.heard.get(from) != Some(&heard) {
                    self.due = now;
                }
                heard
            }
            (FormingState::Free, Said::NoGroup { round, agreed }) => {
                PeerState::NoGroup { state: answer.from.state, round, agreed }
            }
            (FormingState::Agreed(mine), Said::Agreed { cluster }) if mine.cluster == cluster => {
                PeerState::Agreed
            }
            (FormingState::Agreed(mine), Said::Refused { cluster, why }) if mine.cluster == cluster => {
                if let Refusal::LeavesOut(hosts) = &why {
                    // Restart the timeout of the omitted hosts, because the peer would refuse an immediate retry too.
                    for host in hosts {
                        self.silent.entry(host.host.clone()).and_modify(|since| *since = now);
                    }
                    self.add_hosts(hosts.clone().into_iter(), now);
                }
                self.disagreed = Some((from.clone(), why.clone()));
                PeerState::Refused(why)
            }
            (FormingState::Withdrawn(mine), Said::Withdrawn { cluster })
                if mine.cluster == cluster && knows_gone =>
            {
                PeerState::Withdrawn
            }
            _ => return,
        };
        self.heard.insert(from.clone(), heard);
    }

    /// The clusters that peers have reported.
    pub(super) fn groups(&self) -> impl Iterator<Item = (&HostId, &ClusterId)> {
        self.heard.iter().filter_map(|(host, heard)| match heard {
            PeerState::Group { cluster } => Some((host, cluster)),
            _ => None,
        })
    }
}
