//! A breadth-first search of all reachable states.

use std::collections::{HashMap, HashSet, VecDeque};

use super::{
    HostIndex, liveness,
    node::{Input, Node},
    report::{Counterexample, Exploration, StopReason},
    scenario::{Lists, Scenario},
    table::{MessageId, NodeId, Table, Transition},
    trace,
};

pub(super) const MAX_HOSTS: usize = 5;

/// The state of all hosts, and every sent message that can still affect its receiver.
#[derive(Debug, Clone)]
pub(super) struct State {
    pub(super) nodes: [NodeId; MAX_HOSTS],
    pub(super) messages: Vec<MessageId>,
    pub(super) budget: FaultBudget,
}

/// The remaining faults.
#[derive(Debug, Clone, Copy)]
pub(super) struct FaultBudget {
    crashes: u8,
    disk_losses: u8,
    terminated: u8,
    failures: u8,
    exclusions: u8,
}

/// An input at a host. `crash_point` indexes its possible outcomes, where 0 means no crash.
#[derive(Debug, Clone, Copy)]
pub(super) struct Action {
    pub(super) host: u8,
    pub(super) input: Input,
    pub(super) crash_point: u8,
}

pub(super) struct Search {
    pub(super) table: Table,
    visited: HashSet<u128>,
    /// How each state was reached first.
    parents: Vec<(u32, Action)>,
    /// Host states whose liveness has been checked.
    liveness_checked: HashSet<[NodeId; MAX_HOSTS]>,
    lists: HashMap<HostIndex, Vec<u8>>,
}

impl Search {
    pub(super) fn new(scenario: Scenario) -> Self {
        let table = Table::new(scenario);
        let lists = (0..scenario.hosts).map(|host| (host, lists(&scenario, host))).collect();
        Self {
            table,
            visited: HashSet::new(),
            parents: Vec::new(),
            liveness_checked: HashSet::new(),
            lists,
        }
    }

    pub(super) fn initial_state(&mut self) -> State {
        let scenario = self.table.scenario;
        let mut nodes = [0; MAX_HOSTS];
        for (host, id) in nodes.iter_mut().enumerate().take(scenario.hosts) {
            *id = self.table.intern(Node::new(&scenario, host, 0));
        }
        let budget = FaultBudget {
            crashes: scenario.crashes.count,
            disk_losses: scenario.disk_losses.count,
            terminated: scenario.terminated.count,
            failures: scenario.failures.count,
            exclusions: scenario.exclusions.count,
        };
        let mut state = State { nodes, messages: Vec::new(), budget };
        for host in 0..scenario.hosts {
            self.saturate(&mut state, host);
        }
        for host in super::node::hosts_of(scenario.dead) {
            let termination =
                Action { host: to_u8(host), input: Input::Terminated, crash_point: 0 };
            state = self.successor(&state, termination).unwrap_or(state);
        }
        state
    }

    pub(super) fn run(mut self) -> Exploration {
        let initial_state = self.initial_state();
        let mut queue = VecDeque::from([(0_u32, 0_usize, initial_state.clone())]);
        let root = Action { host: 0, input: Input::Timeout, crash_point: 0 };
        self.visited.insert(fingerprint(&initial_state));
        self.parents.push((0, root));
        let mut depth = 0;
        let mut stop_reason = StopReason::Exhausted;
        while let Some((index, events, state)) = queue.pop_front() {
            depth = events;
            if self.exceeds_rounds(&state) {
                stop_reason = StopReason::RoundLimit;
                continue;
            }
            for action in self.actions(&state) {
                let Some(successor) = self.successor(&state, action) else { continue };
                if !self.visited.insert(fingerprint(&successor)) {
                    continue;
                }
                self.parents.push((index, action));
                let state_index = u32::try_from(self.parents.len() - 1).unwrap_or(u32::MAX);
                if let Some(text) = self.find_violation(&successor) {
                    let path = self.path(state_index);
                    let steps = trace::describe(&mut self, &path);
                    let states = self.visited.len();
                    let counterexample = Some(Counterexample { text, steps });
                    return Exploration { states, depth: events + 1, stop_reason, counterexample };
                }
                if self.table.scenario.max_states <= self.visited.len() {
                    return Exploration {
                        states: self.visited.len(),
                        depth,
                        stop_reason: StopReason::StateLimit,
                        counterexample: None,
                    };
                }
                queue.push_back((state_index, events + 1, successor));
            }
        }
        Exploration { states: self.visited.len(), depth, stop_reason, counterexample: None }
    }

    fn path(&self, mut state_index: u32) -> Vec<Action> {
        let mut path = Vec::new();
        while state_index != 0 {
            let (parent, action) = self.parents[state_index as usize];
            path.push(action);
            state_index = parent;
        }
        path.reverse();
        path
    }

    pub(super) fn exceeds_rounds(&self, state: &State) -> bool {
        let rounds = self.table.scenario.max_rounds;
        state.nodes[..self.table.scenario.hosts]
            .iter()
            .any(|id| rounds < self.table.summary(*id).round)
    }

    /// Checks safety (at most one group exists) and liveness (a group can still form).
    pub(super) fn find_violation(&mut self, state: &State) -> Option<String> {
        let scenario = self.table.scenario;
        let hosts = scenario.hosts;
        let mut group: Option<u32> = None;
        for id in &state.nodes[..hosts] {
            let summary = self.table.summary(*id);
            let is_other_group =
                summary.group.is_some() && group.is_some() && summary.group != group;
            if summary.is_in_two_groups || is_other_group {
                return Some("two groups".to_owned());
            }
            group = group.or(summary.group);
        }
        if scenario.is_mutant
            || scenario.expects_split
            || !self.liveness_checked.insert(state.nodes)
        {
            return None;
        }
        liveness::check(&mut self.table, &state.nodes).err()
    }

    /// The enabled actions that change a host.
    pub(super) fn actions(&mut self, state: &State) -> Vec<Action> {
        let scenario = self.table.scenario;
        let mut actions = Vec::new();
        let dead = self.dead(state);
        for host in 0..scenario.hosts {
            let summary = self.table.summary(state.nodes[host]).clone();
            if summary.is_terminated {
                continue;
            }
            let arriving = state.messages.iter().filter(|message| {
                self.table.receiver(**message) == host
                    && self
                        .table
                        .joins(**message)
                        .is_none_or(|group| self.has_majority(state, group))
            });
            let mut inputs: Vec<Input> = arriving.map(|message| Input::Deliver(*message)).collect();
            inputs.push(Input::Timeout);
            inputs.extend(self.listings(host, dead));
            if summary.is_starting {
                inputs.push(Input::Started);
                inputs.extend((state.budget.failures > 0).then_some(Input::StartFailed));
            }
            for input in inputs {
                self.add_actions(state, host, input, &mut actions);
            }
            for (fault, budget, index, input) in [
                (scenario.crashes, state.budget.crashes, host, Input::Crash),
                (scenario.disk_losses, state.budget.disk_losses, host, Input::DiskLost),
                (scenario.terminated, state.budget.terminated, host, Input::Terminated),
            ] {
                if budget > 0 && fault.at & (1 << index) != 0 {
                    actions.push(Action { host: to_u8(host), input, crash_point: 0 });
                }
            }
            if state.budget.exclusions > 0 && scenario.exclusions.at & (1 << host) != 0 {
                let exclusions =
                    super::node::hosts_of(dead).map(Input::Exclude).collect::<Vec<_>>();
                exclusions
                    .into_iter()
                    .for_each(|input| self.add_actions(state, host, input, &mut actions));
            }
        }
        actions
    }

    /// A group can admit a host only after a majority of its voters have initialised it.
    fn has_majority(&self, state: &State, group: u32) -> bool {
        let hosts = &state.nodes[..self.table.scenario.hosts];
        let voted = hosts
            .iter()
            .flat_map(|id| &self.table.summary(*id).voter_groups)
            .filter(|(id, _)| *id == group);
        let mut initialised = 0;
        let mut voters = 0;
        voted.for_each(|(_, count)| (initialised, voters) = (initialised + 1, *count));
        voters < 2 * initialised
    }

    /// Adds the input's actions if it changes the host. `saturate` has already applied the other
    /// inputs.
    fn add_actions(
        &mut self,
        state: &State,
        host: HostIndex,
        input: Input,
        actions: &mut Vec<Action>,
    ) {
        let transitions = self.table.transitions(state.nodes[host], input);
        if is_self_loop(&transitions, state.nodes[host]) && input != Input::Started {
            return;
        }
        let may_crash =
            state.budget.crashes > 0 && self.table.scenario.crashes.at & (1 << host) != 0;
        let count = if may_crash { transitions.len() } else { transitions.len().min(1) };
        actions.extend((0..count).map(|crash_point| Action {
            host: to_u8(host),
            input,
            crash_point: to_u8(crash_point),
        }));
    }

    fn listings(&self, host: HostIndex, dead: u8) -> Vec<Input> {
        let lists = &self.lists[&host];
        let inputs_with =
            |dead| lists.iter().map(move |listed| Input::Listed { listed: *listed, dead });
        if dead == 0 {
            inputs_with(0).collect()
        } else {
            inputs_with(0).chain(inputs_with(dead)).collect()
        }
    }

    fn dead(&self, state: &State) -> u8 {
        let is_absent = |host: usize| self.table.scenario.absent & (1 << host) != 0;
        let is_dead = |host: &usize| {
            self.table.summary(state.nodes[*host]).is_terminated && !is_absent(*host)
        };
        (0..self.table.scenario.hosts).filter(is_dead).fold(0, |bits, host| bits | (1 << host))
    }

    /// The state after an action, or `None` if it is not enabled.
    pub(super) fn successor(&mut self, state: &State, action: Action) -> Option<State> {
        let host = usize::from(action.host);
        let transitions = self.table.transitions(state.nodes[host], action.input);
        let transition = transitions.get(usize::from(action.crash_point))?;
        let mut successor = state.clone();
        successor.budget = state.budget.spend(action);
        successor.nodes[host] = transition.node;
        for message in &transition.sent {
            insert_sorted(&mut successor.messages, *message);
        }
        if action.input == Input::Terminated {
            for other in 0..self.table.scenario.hosts {
                self.saturate(&mut successor, other);
            }
        } else {
            self.saturate(&mut successor, host);
            for message in &transition.sent {
                self.saturate_message(&mut successor, *message);
            }
        }
        self.prune(&mut successor, host);
        Some(successor)
    }

    /// Applies every input that makes the host send messages without changing its state. The search
    /// need not branch on such inputs, because a sent message stays available and disables no
    /// action.
    fn saturate(&mut self, state: &mut State, host: HostIndex) {
        let node = state.nodes[host];
        let mut inputs = vec![Input::Timeout];
        inputs.extend(self.listings(host, self.dead(state)));
        for input in inputs {
            let transitions = self.table.transitions(node, input);
            self.send_if_self_loop(state, node, &transitions);
        }
        let arriving: Vec<MessageId> = state
            .messages
            .iter()
            .copied()
            .filter(|message| self.table.receiver(*message) == host)
            .collect();
        for message in arriving {
            self.saturate_message(state, message);
        }
    }

    fn saturate_message(&mut self, state: &mut State, message: MessageId) {
        let node = state.nodes[self.table.receiver(message)];
        let transitions = self.table.transitions(node, Input::Deliver(message));
        self.send_if_self_loop(state, node, &transitions);
    }

    fn send_if_self_loop(&mut self, state: &mut State, node: NodeId, transitions: &[Transition]) {
        if !is_self_loop(transitions, node) {
            return;
        }
        let new: Vec<MessageId> = transitions[0]
            .sent
            .iter()
            .copied()
            .filter(|message| insert_sorted(&mut state.messages, *message))
            .collect();
        for message in new {
            self.saturate_message(state, message);
        }
    }

    /// Drops messages that can no longer affect their receiver.
    fn prune(&mut self, state: &mut State, changed: HostIndex) {
        let budget = state.budget;
        let node = state.nodes[changed];
        let table = &mut self.table;
        state.messages.retain(|message| {
            table.receiver(*message) != changed || !table.is_stale(node, *message)
        });
        let is_done = |host: HostIndex| {
            let summary = table.summary(state.nodes[host]);
            let may_lose_disk =
                budget.disk_losses > 0 && table.scenario.disk_losses.at & (1 << host) != 0;
            summary.is_terminated || (summary.is_member && !may_lose_disk)
        };
        let done: Vec<bool> = (0..table.scenario.hosts).map(is_done).collect();
        state.messages.retain(|message| !done[table.receiver(*message)]);
    }
}

impl FaultBudget {
    fn spend(mut self, action: Action) -> Self {
        let fault = match action.input {
            Input::Crash => &mut self.crashes,
            Input::DiskLost => &mut self.disk_losses,
            Input::Terminated => &mut self.terminated,
            Input::StartFailed => &mut self.failures,
            Input::Exclude(_) => &mut self.exclusions,
            Input::Deliver(_) | Input::Timeout | Input::Listed { .. } | Input::Started => {
                if action.crash_point > 0 {
                    self.crashes = self.crashes.saturating_sub(1);
                }
                return self;
            }
        };
        *fault = fault.saturating_sub(1);
        if action.crash_point > 0 {
            self.crashes = self.crashes.saturating_sub(1);
        }
        self
    }
}

fn is_self_loop(transitions: &[Transition], node: NodeId) -> bool {
    transitions.first().is_some_and(|transition| transition.node == node)
}

fn insert_sorted(messages: &mut Vec<MessageId>, message: MessageId) -> bool {
    match messages.binary_search(&message) {
        Ok(_) => false,
        Err(index) => {
            messages.insert(index, message);
            true
        }
    }
}

fn to_u8(number: usize) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}

fn lists(scenario: &Scenario, host: HostIndex) -> Vec<u8> {
    let all_hosts = (1_u8 << scenario.hosts) - 1;
    match scenario.lists {
        Lists::Complete => vec![all_hosts],
        Lists::Any => (1..=all_hosts).filter(|list| list & (1 << host) != 0).collect(),
        Lists::PerHost(lists) => lists[host].to_vec(),
    }
}

/// States with equal fingerprints count as one. At 128 bits, collisions are negligible.
fn fingerprint(state: &State) -> u128 {
    let mut low = 0x9e37_79b9_7f4a_7c15_u64;
    let mut high = 0xd1b5_4a32_d192_ed03_u64;
    let mut mix = |number: u64| {
        low = (low ^ number).wrapping_mul(0xff51_afd7_ed55_8ccd);
        low ^= low >> 32;
        high = (high.rotate_left(29) ^ number).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        high ^= high >> 29;
    };
    state.nodes.iter().chain(&state.messages).for_each(|id| mix(u64::from(*id)));
    let FaultBudget { crashes, disk_losses, terminated, failures, exclusions } = state.budget;
    mix(u64::from_le_bytes([crashes, disk_losses, terminated, failures, exclusions, 1, 0, 0]));
    (u128::from(high) << 64) | u128::from(low)
}
