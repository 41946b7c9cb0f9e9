//! The forming state machine: its state, events and effects.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    num::NonZeroUsize,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    FormingState, Gone, Identity, Listing, PeerState, Record, Refusal, RequestBody, RequestMessage,
    ResponseMessage, Roster,
};
use crate::{ClusterId, HostId, Timestamp};

/// A host's settings for forming a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Options {
    /// The minimum number of hosts to form a cluster. Must be more than half of the fleet, so that
    /// any two sufficient host lists overlap.
    pub expected: NonZeroUsize,
    /// The interval between requests to a host that has not given the required response.
    pub retry: Duration,
    /// How long younger hosts wait for each older one to propose, and for the oldest voter to
    /// initialise.
    pub head_start: Duration,
    /// How long to wait for an unresponsive host if enough others respond. With `None`, this host
    /// waits indefinitely and refuses rosters that omit a host, as older agents do.
    #[serde(rename = "patience")]
    pub peer_timeout: Option<Duration>,
    /// The largest difference in [`Listing::launched`] between hosts that count as launched
    /// together. None of those hosts is assumed to have had time to form a cluster alone.
    /// `None` if `launched` is a rank rather than a time.
    #[serde(rename = "together")]
    pub launch_window: Option<u64>,
}

/// An input to the forming state machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The inventory returned a host list. Hosts missing from it do not count as gone.
    Listed(Vec<Listing>),
    /// A peer sent a request. Produces one [`Effect::Reply`].
    #[serde(rename = "asked")]
    Request(RequestMessage),
    /// A response arrived for a request to `to`.
    #[serde(rename = "answered")]
    Response {
        to: HostId,
        #[serde(rename = "answer")]
        response: ResponseMessage,
    },
    /// A Raft message arrived. The caller may deliver it only if [`FormingMachine::cluster`]
    /// returns that cluster after the effects have been performed.
    #[serde(rename = "contacted")]
    RaftMessage { cluster: ClusterId, from: HostId },
    /// [`FormingMachine::deadline`] has passed.
    DeadlinePassed,
    /// [`Effect::Initialise`] succeeded, now or earlier, so the cluster exists on this host's disk.
    Initialised { cluster: ClusterId },
    /// [`Effect::Initialise`] failed.
    InitialiseFailed { problem: String },
    /// The cluster has added this host.
    Joined { cluster: ClusterId },
    /// An operator asks to form without some hosts, and asserts that they neither have nor will
    /// form a cluster.
    Bootstrap { without: BTreeSet<HostId>, reason: String },
}

/// An action for the agent to perform, in order. An [`Effect::Persist`] must be durable before the
/// next effect starts. If it fails, the agent stops.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// Replace the stored record.
    Persist(Record),
    /// Respond to the request in the current event.
    Reply(ResponseMessage),
    /// Send a request to a peer. A timeout or an error produces no event.
    #[serde(rename = "ask")]
    Send {
        to: HostId,
        address: SocketAddr,
        #[serde(rename = "ask")]
        request: RequestMessage,
    },
    /// Initialise the cluster with exactly this roster's voters. Safe to repeat, here or on other
    /// voters. If the cluster already exists, the result is also [`Event::Initialised`].
    Initialise(Roster),
    /// Ask a cluster to add this host.
    Join {
        cluster: ClusterId,
        /// The members to contact.
        via: BTreeMap<HostId, SocketAddr>,
    },
    /// The event was refused and changed nothing.
    Refuse(EventError),
}

/// Why an event was refused.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum EventError {
    /// This host already has a cluster.
    #[error("this host is already in cluster {cluster}")]
    InGroup { cluster: ClusterId },
    /// A host cannot exclude itself.
    #[error("{host} cannot form a cluster without itself: use another host's agent")]
    ExcludesItself { host: HostId },
    /// The operator named an unknown host. Excluding it would only lower the required number of
    /// hosts.
    #[error("unknown host {host}: the inventory never listed it")]
    UnknownHost { host: HostId },
    /// The operator gave no reason.
    #[error("a reason is required to form a cluster without a host")]
    NoReason,
    /// This host is neither forming nor joining that cluster.
    #[error("this host has not started cluster {cluster}")]
    NotBegun { cluster: ClusterId },
    /// No initialisation was in progress.
    #[error("this host was not initialising a cluster")]
    NotInitialising,
    /// Messages from a terminated or excluded host are ignored.
    #[error("{host} is ignored: {why}")]
    IsGone { host: HostId, why: Gone },
}

/// One host's forming state machine. After a crash, it is rebuilt from its [`Record`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FormingMachine {
    pub(super) me: Identity,
    pub(super) options: Options,
    pub(super) record: Record,
    /// Every host that the inventory or a roster has listed since the agent started, including the
    /// stored roster. Hosts that are gone are removed.
    pub(super) known: BTreeMap<HostId, Listing>,
    /// Hosts that appear twice in the latest list, with two of their addresses.
    #[serde(rename = "doubled")]
    pub(super) duplicates: BTreeMap<HostId, [SocketAddr; 2]>,
    /// Each peer's latest response that is still relevant.
    #[serde(rename = "heard")]
    pub(super) peer_states: BTreeMap<HostId, PeerState>,
    /// The time of the first unanswered request to each peer.
    pub(super) silent: BTreeMap<HostId, Timestamp>,
    /// The time of the last request to each peer in the current state.
    #[serde(rename = "asked")]
    pub(super) last_request: BTreeMap<HostId, Timestamp>,
    /// The refusal that ended the last roster, for display as a hold.
    #[serde(rename = "disagreed")]
    pub(super) last_refusal: Option<(HostId, Refusal)>,
    /// When this host became ready to propose or initialise. Older hosts' head starts count from
    /// this time.
    #[serde(rename = "ready")]
    pub(super) ready_at: Option<Timestamp>,
    /// The time of the last state transition.
    pub(super) since: Timestamp,
    /// The time of the next poll or initialisation attempt.
    pub(super) due: Timestamp,
    pub(super) attempt: Attempt,
}

/// The progress of [`Effect::Initialise`] since the agent started.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Attempt {
    NotBegun,
    Running,
    /// The attempt failed and will be retried.
    Failed {
        problem: String,
    },
}

impl FormingMachine {
    /// Creates the machine from the stored record, or from [`Record::default`] on the first start.
    #[must_use]
    pub fn new(me: Identity, options: Options, record: Record, now: Timestamp) -> Self {
        let listings = record.bound_roster().into_iter().flat_map(Roster::listings);
        let known = listings.filter(|listing| !record.gone.contains_key(&listing.host));
        Self {
            known: known.map(|listing| (listing.host.clone(), listing)).collect(),
            me,
            options,
            record,
            duplicates: BTreeMap::new(),
            peer_states: BTreeMap::new(),
            silent: BTreeMap::new(),
            last_request: BTreeMap::new(),
            last_refusal: None,
            ready_at: None,
            since: now,
            due: now,
            attempt: Attempt::NotBegun,
        }
    }

    /// Normalises the state for a model checker that lets any time pass between events, so that
    /// equivalent states compare equal. Resets the clock to one retry before the next poll, and
    /// drops scheduling and diagnostic data.
    #[must_use]
    pub fn without_timestamps(mut self) -> Self {
        self.due = Timestamp(0) + self.options.retry;
        self.ready_at = self.ready_at.map(|_| Timestamp(0));
        self.since = Timestamp(0);
        self.last_request.clear();
        let tracks_silence = self.record.state == FormingState::Free;
        self.silent.retain(|host, _| tracks_silence && !self.peer_states.contains_key(host));
        self.silent.values_mut().for_each(|since| *since = Timestamp(0));
        self.last_refusal = None;
        self
    }

    /// The cluster that this host belongs to or is initialising. Only this cluster's Raft messages
    /// may be delivered. Never changes once set.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterId> {
        self.record.cluster()
    }

    /// The durable state.
    #[must_use]
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// When [`Event::DeadlinePassed`] is due. Always `None` once the host is a member.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        match (&self.record.state, &self.attempt) {
            (FormingState::Member { .. }, _)
            | (FormingState::Initialising(_), Attempt::Running) => None,
            (FormingState::Initialising(_), _) => Some(self.due),
            _ => Some(self.head_start_ends().map_or(self.due, |ends| ends.min(self.due))),
        }
    }

    /// Handles one event. Unexpected events are refused or ignored.
    #[must_use]
    pub fn handle(&mut self, event: Event, now: Timestamp) -> Vec<Effect> {
        let before = self.record.clone();
        let mut effects = self.dispatch(event, now);
        effects.extend(self.advance(now));
        if self.record != before {
            effects.insert(0, Effect::Persist(self.record.clone()));
        }
        effects
    }

    fn dispatch(&mut self, event: Event, now: Timestamp) -> Vec<Effect> {
        let result = match event {
            Event::Listed(listings) => {
                self.handle_inventory(listings, now);
                Ok(())
            }
            Event::Request(request) => {
                return vec![Effect::Reply(self.handle_request(request, now))];
            }
            Event::Response { to, response } => self.handle_response(&to, response, now),
            Event::RaftMessage { cluster, from } => self.handle_raft_message(&cluster, &from, now),
            Event::DeadlinePassed => Ok(()),
            Event::Initialised { cluster } => self.initialised(cluster),
            Event::InitialiseFailed { problem } => self.initialise_failed(problem, now),
            Event::Joined { cluster } => self.joined(cluster),
            Event::Bootstrap { without, reason } => self.bootstrap(&without, &reason, now),
        };
        result.err().map(Effect::Refuse).into_iter().collect()
    }

    fn initialised(&mut self, cluster: ClusterId) -> Result<(), EventError> {
        match &self.record.state {
            FormingState::Member { cluster: current } if *current == cluster => Ok(()),
            FormingState::Initialising(roster) if roster.cluster == cluster => {
                self.become_member(cluster);
                Ok(())
            }
            _ => Err(EventError::NotBegun { cluster }),
        }
    }

    fn initialise_failed(&mut self, problem: String, now: Timestamp) -> Result<(), EventError> {
        if !matches!(self.record.state, FormingState::Initialising(_)) {
            return Err(EventError::NotInitialising);
        }
        self.attempt = Attempt::Failed { problem };
        self.due = now + self.options.retry;
        Ok(())
    }

    fn joined(&mut self, cluster: ClusterId) -> Result<(), EventError> {
        if self.cluster() == Some(&cluster) {
            return Ok(());
        }
        match self.joinable() {
            Some((known, _)) if known == cluster => {
                self.become_member(cluster);
                Ok(())
            }
            _ => Err(EventError::NotBegun { cluster }),
        }
    }

    fn bootstrap(
        &mut self,
        without: &BTreeSet<HostId>,
        reason: &str,
        now: Timestamp,
    ) -> Result<(), EventError> {
        if let Some(cluster) = self.cluster() {
            return Err(EventError::InGroup { cluster: cluster.clone() });
        }
        if without.contains(&self.me.host) {
            return Err(EventError::ExcludesItself { host: self.me.host.clone() });
        }
        if !without.is_empty() && reason.trim().is_empty() {
            return Err(EventError::NoReason);
        }
        let is_known =
            |host: &HostId| self.known.contains_key(host) || self.record.gone.contains_key(host);
        if let Some(host) = without.iter().find(|host| !is_known(host)) {
            return Err(EventError::UnknownHost { host: host.clone() });
        }
        let excluded = Gone::Excluded { reason: reason.to_owned() };
        self.set_gone(without.iter().map(|host| (host.clone(), excluded.clone())).collect(), now);
        self.due = now;
        Ok(())
    }

    /// Builds a request with this host's identity and the hosts that it knows are gone.
    pub(super) fn request_message(&self, body: RequestBody) -> RequestMessage {
        RequestMessage { from: self.me.clone(), gone: self.record.gone.clone(), question: body }
    }
}
