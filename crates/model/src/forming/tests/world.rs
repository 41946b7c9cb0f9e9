//! A seeded simulation of several hosts, with lost, delayed and duplicated messages, crashes
//! between any two effects, and partial inventory lists.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scenario {
    pub(super) hosts: usize,
    pub(super) expected: usize,
    /// Whether inventory lists may omit hosts.
    pub(super) partial: bool,
    /// Whether one host may be terminated and replaced.
    pub(super) terminates: bool,
}

#[derive(Debug, Clone)]
enum Body {
    Request(RequestMessage),
    Response(ResponseMessage),
    RaftMessage(ClusterId),
    Joined(ClusterId),
}

#[derive(Debug, Clone)]
struct Message {
    from: usize,
    to: usize,
    body: Body,
}

/// Event weights and fault rates. They are randomised per run, so that runs stress different
/// faults.
#[derive(Debug, Default)]
struct FaultRates {
    deliver: usize,
    list: usize,
    wake: usize,
    crash: usize,
    /// For each pair of hosts, the probability in tenths that the first host's inventory list
    /// omits the second.
    unlisted: Vec<usize>,
    /// The probability in percent of a crash before an effect.
    interrupted: usize,
    /// The probability in tenths that a message is duplicated.
    duplicated: usize,
    /// For each pair of hosts, the probability in tenths that a message is delayed.
    delayed: Vec<usize>,
}

struct Node {
    machine: FormingMachine,
    stored: Record,
    terminated: bool,
    /// The clusters that were initialised on this host's disk.
    started: BTreeSet<ClusterId>,
}

pub(super) struct World {
    scenario: Scenario,
    nodes: Vec<Node>,
    messages: Vec<Message>,
    rosters: BTreeMap<ClusterId, Roster>,
    now: u64,
    rng: u64,
    rates: FaultRates,
    faults_stopped: bool,
}

/// The acceptable outcomes of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Formed,
    /// The cluster lost its majority to a termination, which forming cannot prevent.
    Lost,
}

impl World {
    pub(super) fn new(scenario: Scenario, seed: u64) -> Self {
        let rng = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        let nodes = Vec::new();
        let messages = Vec::new();
        let rosters = BTreeMap::new();
        let rates = FaultRates::default();
        let mut world =
            Self { scenario, nodes, messages, rosters, now: 0, rng, rates, faults_stopped: false };
        world.rates = FaultRates {
            deliver: 5 + world.random_below(30),
            list: 1 + world.random_below(8),
            wake: 1 + world.random_below(10),
            crash: world.random_below(4),
            unlisted: (0..64).map(|_| [0, 3, 9][world.random_below(3)]).collect(),
            interrupted: world.random_below(10),
            duplicated: world.random_below(6),
            delayed: (0..64).map(|_| [0, 5, 9][world.random_below(3)]).collect(),
        };
        for _ in 0..scenario.hosts {
            world.launch();
        }
        world
    }

    fn launch(&mut self) {
        let machine = self.start(self.nodes.len(), Record::default());
        let stored = Record::default();
        self.nodes.push(Node { machine, stored, terminated: false, started: BTreeSet::new() });
    }

    fn start(&self, node: usize, record: Record) -> FormingMachine {
        let expected = NonZeroUsize::new(self.scenario.expected).unwrap();
        let options = Options {
            expected,
            retry: RETRY_INTERVAL,
            head_start: RETRY_INTERVAL * 5,
            peer_timeout: Some(RETRY_INTERVAL * 8),
            launch_window: None,
        };
        FormingMachine::new(identity(&name(node)), options, record, at(self.now))
    }

    fn random_below(&mut self, limit: usize) -> usize {
        self.rng = self
            .rng
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from((self.rng >> 33) % limit as u64).unwrap()
    }

    /// Runs `turns` steps with faults, then continues without faults until there is an outcome.
    pub(super) fn run(mut self, turns: usize) -> Result<Outcome, String> {
        for _ in 0..turns {
            self.step_with_faults();
            self.check()?;
        }
        self.faults_stopped = true;
        for _ in 0..600 {
            if let Some(outcome) = self.outcome() {
                return Ok(outcome);
            }
            self.step_without_faults();
            self.check()?;
        }
        let holds = self.nodes.iter().map(|n| (n.machine.record().clone(), n.machine.holds()));
        Err(format!("did not end: {:#?}", holds.collect::<Vec<_>>()))
    }

    fn step_with_faults(&mut self) {
        let node = self.random_below(self.nodes.len());
        let FaultRates { deliver, list, wake, crash, .. } = self.rates;
        let choice = self.random_below(deliver + list + wake + crash + 3);
        if choice < deliver {
            self.deliver_any();
        } else if choice < deliver + list {
            self.list(node);
        } else if choice < deliver + list + wake {
            self.now += self.random_below(80) as u64;
            self.wake(node);
        } else if choice < deliver + list + wake + crash {
            self.crash(node);
        } else if choice < deliver + list + wake + crash + 2 {
            self.send_vote_requests(node);
        } else if self.scenario.terminates
            && self.nodes.len() == self.scenario.hosts
            && self.random_below(4) == 0
        {
            self.nodes[node].terminated = true;
            self.launch();
        } else {
            self.now += 200;
        }
    }

    fn step_without_faults(&mut self) {
        self.now += 20;
        for node in 0..self.nodes.len() {
            self.list(node);
            self.send_vote_requests(node);
            self.wake(node);
        }
        for message in std::mem::take(&mut self.messages) {
            self.deliver(message);
        }
    }

    fn deliver_any(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let index = self.random_below(self.messages.len());
        let from = self.messages[index].from;
        let to = self.messages[index].to;
        if self.random_below(10) < self.rates.delayed[from * 8 + to] {
            return;
        }
        if self.random_below(10) < self.rates.duplicated {
            return self.deliver(self.messages[index].clone());
        }
        let message = self.messages.swap_remove(index);
        if self.random_below(10) > 0 {
            self.deliver(message);
        }
    }

    fn deliver(&mut self, message: Message) {
        let event = match message.body {
            Body::Request(request) => Event::Request(request),
            Body::Response(response) => Event::Response { to: id(&name(message.from)), response },
            Body::RaftMessage(cluster) => {
                Event::RaftMessage { cluster, from: id(&name(message.from)) }
            }
            Body::Joined(cluster) => Event::Joined { cluster },
        };
        self.handle(message.to, event, Some(message.from));
    }

    fn list(&mut self, node: usize) {
        let lists_all = self.faults_stopped || !self.scenario.partial;
        let unlisted = |world: &Self, other| world.rates.unlisted[node * 8 + other];
        let present: Vec<usize> = (0..self.nodes.len())
            .filter(|other| lists_all || self.random_below(10) >= unlisted(self, *other))
            .collect();
        let listings = present
            .into_iter()
            .map(|other| Listing {
                terminated: self.nodes[other].terminated,
                ..listing(&name(other))
            })
            .collect();
        self.handle(node, Event::Listed(listings), None);
    }

    fn wake(&mut self, node: usize) {
        if self.nodes[node].machine.deadline().is_some_and(|due| due <= at(self.now)) {
            self.handle(node, Event::DeadlinePassed, None);
        }
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node].machine = self.start(node, self.nodes[node].stored.clone());
    }

    /// Sends Raft vote requests to the other voters, if the host has started a cluster.
    fn send_vote_requests(&mut self, node: usize) {
        let Some(roster) = self.nodes[node].machine.cluster().and_then(|c| self.rosters.get(c))
        else {
            return;
        };
        if self.nodes[node].terminated {
            return;
        }
        let voters =
            roster.voters().map(|member| number(member.identity.host.as_str()) as usize - 1);
        let body = Body::RaftMessage(roster.cluster.clone());
        let messages = voters.filter(|to| *to != node).map(|to| Message {
            from: node,
            to,
            body: body.clone(),
        });
        self.messages.extend(messages.collect::<Vec<_>>());
    }

    fn handle(&mut self, node: usize, event: Event, requester: Option<usize>) {
        if self.nodes[node].terminated {
            return;
        }
        let effects = self.nodes[node].machine.handle(event, at(self.now));
        for effect in effects {
            if !self.faults_stopped && self.random_below(100) < self.rates.interrupted {
                return self.crash(node);
            }
            self.perform(node, effect, requester);
        }
    }

    fn perform(&mut self, node: usize, effect: Effect, requester: Option<usize>) {
        match effect {
            Effect::Persist(record) => self.nodes[node].stored = record,
            Effect::Reply(response) => {
                let to = requester.expect("a reply should follow a request");
                self.messages.push(Message { from: node, to, body: Body::Response(response) });
            }
            Effect::Send { to, request, .. } => {
                let to = number(to.as_str()) as usize - 1;
                self.messages.push(Message { from: node, to, body: Body::Request(request) });
            }
            Effect::Initialise(roster) => {
                let cluster = roster.cluster.clone();
                self.nodes[node].started.insert(cluster.clone());
                self.rosters.insert(cluster.clone(), roster);
                let event = match !self.faults_stopped && self.random_below(4) == 0 {
                    true => Event::InitialiseFailed { problem: "disk is full".into() },
                    false => Event::Initialised { cluster },
                };
                self.send_vote_requests(node);
                self.handle(node, event, None);
            }
            Effect::Join { cluster, via } if self.is_alive(&cluster) => {
                let member =
                    via.keys().map(|host| number(host.as_str()) as usize - 1).next().unwrap();
                self.messages.push(Message { from: member, to: node, body: Body::Joined(cluster) });
            }
            Effect::Join { .. } | Effect::Refuse(_) => {}
        }
    }

    fn serves(&self, node: &Node, cluster: &ClusterId) -> bool {
        !node.terminated && node.machine.cluster() == Some(cluster)
    }

    /// Whether a majority of the cluster's voters is running.
    fn is_alive(&self, cluster: &ClusterId) -> bool {
        let Some(roster) = self.rosters.get(cluster) else { return false };
        let voter =
            |member: &RosterMember| &self.nodes[number(member.identity.host.as_str()) as usize - 1];
        let present = roster.voters().filter(|member| self.serves(voter(member), cluster)).count();
        present > roster.voters().count() / 2
    }

    /// Checks the invariant that live hosts never belong to two different clusters.
    fn check(&self) -> Result<(), String> {
        let alive = self.nodes.iter().filter(|node| !node.terminated);
        let groups: BTreeSet<_> =
            alive.flat_map(|n| n.started.iter().chain(n.machine.cluster())).collect();
        if groups.len() > 1 {
            return Err(format!("two groups: {groups:?}"));
        }
        Ok(())
    }

    fn outcome(&self) -> Option<Outcome> {
        let mut alive = self.nodes.iter().filter(|node| !node.terminated);
        let first = alive.clone().find_map(|node| node.machine.cluster().cloned())?;
        if self.rosters.get(&first).is_some_and(|roster| {
            let gone = |s: &&RosterMember| {
                self.nodes[number(s.identity.host.as_str()) as usize - 1].terminated
            };
            roster.voters().filter(gone).count() * 2 >= roster.voters().count()
        }) {
            return Some(Outcome::Lost);
        }
        let is_member = |n: &Node| *n.stored.cluster().unwrap_or(&cluster("none")) == first;
        (alive.all(is_member) && self.is_alive(&first)).then_some(Outcome::Formed)
    }
}

fn name(node: usize) -> String {
    format!("h{}", node + 1)
}
