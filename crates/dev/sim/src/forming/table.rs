//! Interns host states and messages, and caches transitions so that the machine computes each only
//! once.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasherDefault, Hasher},
    rc::Rc,
};

use model::{
    ClusterId,
    forming::{FormingState, ResponseBody, ResponseMessage},
};

use super::{
    HostIndex,
    node::{Body, Input, Message, Node, Outcome},
    scenario::Scenario,
};

pub(super) type NodeId = u32;
pub(super) type MessageId = u32;

/// A host's state after an input, and the messages that it sent.
#[derive(Debug)]
pub(super) struct Transition {
    pub(super) node: NodeId,
    pub(super) sent: Vec<MessageId>,
}

/// Cached properties of a host state.
#[derive(Debug, Clone)]
pub(super) struct Summary {
    /// The group that the host is a member of, or has initialised on its disk.
    pub(super) group: Option<u32>,
    pub(super) is_in_two_groups: bool,
    /// The groups in which the host was ever a voter, each with its number of voters.
    pub(super) voter_groups: Vec<(u32, usize)>,
    pub(super) is_terminated: bool,
    /// The host is a member of a group. Only the loss of its disk changes that.
    pub(super) is_member: bool,
    /// A group is being started.
    pub(super) is_starting: bool,
    pub(super) round: u64,
}

/// A cheap hasher for integer keys, which one multiplication mixes well enough.
#[derive(Default)]
pub(super) struct FastHasher(u64);

impl Hasher for FastHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }
    fn write_u8(&mut self, number: u8) {
        self.write_u64(u64::from(number));
    }
    fn write_u32(&mut self, number: u32) {
        self.write_u64(u64::from(number));
    }
    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }
    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0.rotate_left(23) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }
}

type FastMap<K, V> = HashMap<K, V, BuildHasherDefault<FastHasher>>;

pub(super) struct Table {
    pub(super) scenario: Scenario,
    nodes: Vec<Rc<Node>>,
    summary: Vec<Summary>,
    node_ids: HashMap<Rc<Node>, NodeId>,
    messages: Vec<Rc<Message>>,
    receivers: Vec<HostIndex>,
    /// For each `Joined` message, the group that admitted its receiver.
    joins: Vec<Option<u32>>,
    message_ids: HashMap<Rc<Message>, MessageId>,
    clusters: Vec<ClusterId>,
    transitions: FastMap<(NodeId, Input), Rc<[Transition]>>,
    stale: FastMap<(NodeId, MessageId), bool>,
}

impl Table {
    pub(super) fn new(scenario: Scenario) -> Self {
        Self {
            scenario,
            nodes: Vec::new(),
            summary: Vec::new(),
            node_ids: HashMap::new(),
            messages: Vec::new(),
            receivers: Vec::new(),
            joins: Vec::new(),
            message_ids: HashMap::new(),
            clusters: Vec::new(),
            transitions: FastMap::default(),
            stale: FastMap::default(),
        }
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id as usize]
    }

    pub(super) fn summary(&self, id: NodeId) -> &Summary {
        &self.summary[id as usize]
    }

    pub(super) fn message(&self, id: MessageId) -> &Message {
        &self.messages[id as usize]
    }

    pub(super) fn receiver(&self, id: MessageId) -> HostIndex {
        self.receivers[id as usize]
    }

    /// For a `Joined` message, the group that admits its receiver.
    pub(super) fn joins(&self, id: MessageId) -> Option<u32> {
        self.joins[id as usize]
    }

    /// The possible outcomes of an input: first without a crash, then with a crash after each
    /// effect.
    pub(super) fn transitions(&mut self, id: NodeId, input: Input) -> Rc<[Transition]> {
        if let Some(cached) = self.transitions.get(&(id, input)) {
            return cached.clone();
        }
        let node = self.nodes[id as usize].clone();
        let message = match input {
            Input::Deliver(message) => Some(self.messages[message as usize].clone()),
            _ => None,
        };
        let outcomes = match node.is_terminated {
            true => Vec::new(),
            false => node.outcomes(&self.scenario, input, message.as_deref()),
        };
        let mut transitions: Vec<Transition> = Vec::new();
        for outcome in outcomes {
            let transition = self.intern_outcome(outcome);
            if !transitions
                .iter()
                .any(|other| other.node == transition.node && other.sent == transition.sent)
            {
                transitions.push(transition);
            }
        }
        let transitions: Rc<[Transition]> = transitions.into();
        self.transitions.insert((id, input), transitions.clone());
        transitions
    }

    /// Whether a message can no longer affect its receiver, because it concerns a roster that the
    /// host has left.
    pub(super) fn is_stale(&mut self, id: NodeId, message: MessageId) -> bool {
        if let Some(cached) = self.stale.get(&(id, message)) {
            return *cached;
        }
        let node = &self.nodes[id as usize];
        let body = &self.messages[message as usize].body;
        let is_stale = match body {
            _ if self.scenario.is_mutant
                || self.scenario.disk_losses.count > 0
                || node.stored != *node.machine.record() =>
            {
                false
            }
            Body::Answer(ResponseMessage { body: answer, gone, .. }) => match answer {
                ResponseBody::Agreed { cluster }
                | ResponseBody::Refused { cluster, .. }
                | ResponseBody::Withdrawn { cluster } => {
                    node.stored.bound_roster().is_none_or(|roster| roster.cluster != *cluster)
                        && gone.keys().all(|host| node.stored.gone.contains_key(host))
                }
                ResponseBody::NoGroup { .. } | ResponseBody::Group { .. } => false,
            },
            _ => false,
        };
        self.stale.insert((id, message), is_stale);
        is_stale
    }

    fn intern_outcome(&mut self, outcome: Outcome) -> Transition {
        let sent: BTreeSet<MessageId> =
            outcome.sent.into_iter().map(|message| self.intern_message(message)).collect();
        Transition { node: self.intern(outcome.node), sent: sent.into_iter().collect() }
    }

    pub(super) fn intern(&mut self, node: Node) -> NodeId {
        if let Some(id) = self.node_ids.get(&node) {
            return *id;
        }
        let id = NodeId::try_from(self.nodes.len()).unwrap_or(NodeId::MAX);
        let groups: Vec<ClusterId> = node.groups().into_iter().cloned().collect();
        let group = groups.first().map(|cluster| self.intern_cluster(cluster));
        let voter_groups: Vec<(ClusterId, usize)> = node
            .voter_groups()
            .into_iter()
            .map(|roster| (roster.cluster.clone(), roster.voters().count()))
            .collect();
        let voter_groups = voter_groups
            .into_iter()
            .map(|(cluster, voters)| (self.intern_cluster(&cluster), voters))
            .collect();
        self.summary.push(Summary {
            voter_groups,
            group: group.filter(|_| !node.is_terminated),
            is_in_two_groups: !node.is_terminated && groups.len() > 1,
            is_terminated: node.is_terminated,
            is_member: matches!(node.stored.state, FormingState::Member { .. })
                && node.stored == *node.machine.record(),
            is_starting: node.starting.is_some(),
            round: node.machine.record().round,
        });
        let node = Rc::new(node);
        self.nodes.push(node.clone());
        self.node_ids.insert(node, id);
        id
    }

    fn intern_cluster(&mut self, cluster: &ClusterId) -> u32 {
        let index = self.clusters.iter().position(|known| known == cluster).unwrap_or_else(|| {
            self.clusters.push(cluster.clone());
            self.clusters.len() - 1
        });
        u32::try_from(index).unwrap_or(u32::MAX)
    }

    fn intern_message(&mut self, message: Message) -> MessageId {
        if let Some(id) = self.message_ids.get(&message) {
            return *id;
        }
        let id = MessageId::try_from(self.messages.len()).unwrap_or(MessageId::MAX);
        let message = Rc::new(message);
        let joins = match &message.body {
            Body::Joined(cluster) => Some(self.intern_cluster(cluster)),
            _ => None,
        };
        self.joins.push(joins);
        self.receivers.push(message.to);
        self.messages.push(message.clone());
        self.message_ids.insert(message, id);
        id
    }
}
