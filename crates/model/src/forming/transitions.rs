//! The forming state transitions, which run after every event until none applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use super::{
    Effect, FormingMachine, FormingState, Listing, PeerState, Roster, RosterMember, StateUuid,
    machine::Attempt,
};
use crate::{ClusterId, HostId, Timestamp};

impl FormingMachine {
    /// Applies all possible transitions, then returns the effects that are due.
    pub(super) fn advance(&mut self, now: Timestamp) -> Vec<Effect> {
        while self.step(now) {}
        match &self.record.state {
            FormingState::Member { .. } => Vec::new(),
            FormingState::Initialising(roster) => {
                if self.attempt == Attempt::Running || now < self.due {
                    return Vec::new();
                }
                let effect = Effect::Initialise(roster.clone());
                self.attempt = Attempt::Running;
                vec![effect]
            }
            _ if now < self.due => Vec::new(),
            _ => {
                self.due = now + self.options.retry;
                let mut effects = self.poll_peers(now);
                effects.extend(self.joinable().map(|(cluster, via)| Effect::Join { cluster, via }));
                effects
            }
        }
    }

    /// Applies at most one transition. Returns whether the state changed.
    fn step(&mut self, now: Timestamp) -> bool {
        match self.record.state.clone() {
            FormingState::Member { .. } | FormingState::Initialising(_) => false,
            FormingState::Agreed(roster) | FormingState::Withdrawn(roster)
                if self.cluster_started(&roster) =>
            {
                self.initialise(roster, now)
            }
            FormingState::Agreed(roster) if self.has_failed(&roster) => self.withdraw(roster, now),
            FormingState::Agreed(roster) => {
                self.set_ready(self.is_unanimous(&roster), now);
                self.head_start_over(now) && self.initialise(roster, now)
            }
            FormingState::Withdrawn(roster) => self.all_withdrew(&roster) && self.unbind(now),
            FormingState::Free => {
                let roster = self.proposal(now);
                self.set_ready(roster.is_some(), now);
                let due = self.head_start_over(now);
                roster.filter(|_| due).is_some_and(|roster| self.agree(roster, now))
            }
        }
    }

    fn set_ready(&mut self, is_ready: bool, now: Timestamp) {
        self.ready_at = is_ready.then_some(self.ready_at.unwrap_or(now));
    }

    fn head_start_over(&self, now: Timestamp) -> bool {
        self.head_start_ends().is_some_and(|ends| ends <= now)
    }

    /// When this host may propose or initialise. The oldest host acts immediately and younger ones
    /// wait, to avoid conflicts.
    pub(super) fn head_start_ends(&self) -> Option<Timestamp> {
        let ready = self.ready_at?;
        let rank = match &self.record.state {
            FormingState::Agreed(roster) => {
                usize::from(roster.voters().next().is_some_and(|v| v.identity.host != self.me.host))
            }
            _ => self.older_hosts(),
        };
        Some(
            ready + self.options.head_start.saturating_mul(u32::try_from(rank).unwrap_or(u32::MAX)),
        )
    }

    /// The number of known hosts that are older than this one.
    pub(super) fn older_hosts(&self) -> usize {
        let mine = self.known.get(&self.me.host).map(|me| (me.launched, &me.host));
        self.known.values().filter(|other| Some((other.launched, &other.host)) < mine).count()
    }

    /// Whether this host is a voter, and a peer has started the roster's cluster. That required
    /// every host's agreement, so it is safe to initialise here too.
    fn cluster_started(&self, roster: &Roster) -> bool {
        self.is_voter() && self.reported_clusters().any(|(_, cluster)| *cluster == roster.cluster)
    }

    /// Whether a roster can no longer be started, because a host is gone, has refused, or has
    /// another cluster.
    fn has_failed(&self, roster: &Roster) -> bool {
        !self.record.gone_from(roster).is_empty()
            || self.reported_clusters().any(|(_, cluster)| *cluster != roster.cluster)
            || self
                .peer_states
                .values()
                .any(|peer_state| matches!(peer_state, PeerState::Refused(_)))
    }

    fn is_unanimous(&self, roster: &Roster) -> bool {
        let agrees = |member: &RosterMember| {
            self.peer_states.get(&member.identity.host) == Some(&PeerState::Agreed)
        };
        self.is_voter() && self.others(roster).all(agrees)
    }

    /// Whether no host can start the roster any more. A member of another cluster counts as
    /// withdrawn.
    fn all_withdrew(&self, roster: &Roster) -> bool {
        self.others(roster).all(|member| match self.peer_states.get(&member.identity.host) {
            Some(PeerState::Withdrawn) => true,
            Some(PeerState::Group { cluster }) => *cluster != roster.cluster,
            _ => self.record.gone.contains_key(&member.identity.host),
        })
    }

    /// The roster that this host could propose now. Every known host must have reported that it has
    /// neither a cluster nor a roster, unless it has timed out and may be omitted.
    fn proposal(&self, now: Timestamp) -> Option<Roster> {
        let mut hosts: Vec<(Listing, StateUuid)> = Vec::new();
        let mut omitted: BTreeMap<HostId, String> = BTreeMap::new();
        let mut highest_round = self.record.round;
        for listing in self.known.values() {
            match self.peer_states.get(&listing.host) {
                _ if listing.host == self.me.host => hosts.push((listing.clone(), self.me.state)),
                _ if self.has_timed_out(&listing.host, now) => {
                    omitted.insert(listing.host.clone(), "it has not answered".into());
                }
                _ if self.is_suspect(&listing.host, now) => return None,
                Some(PeerState::NoGroup { state, round, agreed: None }) => {
                    highest_round = highest_round.max(*round);
                    hosts.push((listing.clone(), *state));
                }
                _ => return None,
            }
        }
        let is_listed = self.known.contains_key(&self.me.host);
        let is_consistent =
            is_listed && self.duplicates.is_empty() && self.reported_clusters().next().is_none();
        if !is_consistent || hosts.len() < self.min_roster_size() {
            return None;
        }
        let is_complete = omitted.is_empty();
        omitted.extend(self.record.excluded());
        let roster = Roster::new(self.me.state, highest_round.checked_add(1)?, &hosts, omitted)?;
        (is_complete || self.may_omit_hosts(&roster)).then_some(roster)
    }

    /// The minimum size of a roster. Each host that an operator excluded lowers it by one.
    pub(super) fn min_roster_size(&self) -> usize {
        self.options.expected.get().saturating_sub(self.record.excluded().len()).max(1)
    }

    pub(super) fn agree(&mut self, roster: Roster, now: Timestamp) -> bool {
        self.record.round = self.record.round.max(roster.round);
        self.last_refusal = None;
        self.enter(FormingState::Agreed(roster), now)
    }

    pub(super) fn withdraw(&mut self, roster: Roster, now: Timestamp) -> bool {
        self.enter(FormingState::Withdrawn(roster), now)
    }

    fn initialise(&mut self, roster: Roster, now: Timestamp) -> bool {
        self.attempt = Attempt::NotBegun;
        self.enter(FormingState::Initialising(roster), now)
    }

    fn unbind(&mut self, now: Timestamp) -> bool {
        self.enter(FormingState::Free, now);
        if self.last_refusal.is_some() {
            // The peer may refuse again, so back off to avoid a busy loop.
            self.due = now + self.options.retry;
        }
        true
    }

    /// Enters a state, and discards the responses for the previous one. Reports of a cluster stay
    /// valid and are kept.
    fn enter(&mut self, state: FormingState, now: Timestamp) -> bool {
        self.record.state = state;
        self.peer_states.retain(|_, peer_state| matches!(peer_state, PeerState::Group { .. }));
        self.last_request.clear();
        self.ready_at = None;
        self.since = now;
        self.due = now;
        true
    }

    pub(super) fn become_member(&mut self, cluster: ClusterId) {
        self.record.state = FormingState::Member { cluster };
        self.peer_states.clear();
        self.silent.clear();
        self.last_request.clear();
        self.last_refusal = None;
        self.ready_at = None;
    }

    /// The cluster to join, and its known members. `None` if joining would conflict with this
    /// host's roster.
    pub(super) fn joinable(&self) -> Option<(ClusterId, BTreeMap<HostId, SocketAddr>)> {
        let clusters: BTreeSet<&ClusterId> =
            self.reported_clusters().map(|(_, cluster)| cluster).collect();
        let (Some(cluster), 1) = (clusters.first(), clusters.len()) else { return None };
        let fits_roster =
            self.record.bound_roster().is_none_or(|roster| roster.cluster == **cluster);
        let with_address = |host: &HostId| Some((host.clone(), self.known.get(host)?.address));
        let via: BTreeMap<_, _> =
            self.reported_clusters().filter_map(|(host, _)| with_address(host)).collect();
        (fits_roster && !via.is_empty()).then(|| ((*cluster).clone(), via))
    }

    /// Whether this host votes in the roster that it is bound to.
    pub(super) fn is_voter(&self) -> bool {
        let member = self.record.bound_roster().and_then(|roster| roster.member(&self.me.host));
        member.is_some_and(|member| member.voter)
    }

    fn others<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = &'a RosterMember> {
        roster.members.iter().filter(|member| member.identity.host != self.me.host)
    }
}
