//! One host: its shipped state machine, its disk and its possible inputs.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    time::Duration,
};

use model::{
    ClusterId, HostId, Timestamp,
    forming::{
        Effect, Event, FormingMachine, FormingState, Identity, Listing, Options, Record, Refusal,
        RequestMessage, ResponseBody, ResponseMessage, Roster, StateUuid,
    },
};

use super::{HostIndex, scenario::Scenario, table::MessageId};

/// By this time, all of a host's timers have expired.
const ALL_EXPIRED: Timestamp = Timestamp(1000);
const RETRY: Duration = Duration::from_millis(5);
const HEAD_START: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) host: HostIndex,
    /// How often the host's state directory was emptied.
    pub(super) disk: u8,
    pub(super) machine: FormingMachine,
    pub(super) stored: Record,
    /// The Raft groups that were initialised on the host's current disk.
    pub(super) started: BTreeSet<Roster>,
    /// The Raft groups that were initialised on disks that the host has since lost.
    pub(super) lost: BTreeSet<Roster>,
    /// The group that is being started.
    pub(super) starting: Option<Roster>,
    pub(super) is_terminated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Message {
    pub(super) from: HostIndex,
    pub(super) to: HostIndex,
    pub(super) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Body {
    Request(RequestMessage),
    Answer(ResponseMessage),
    /// The first message of a group's Raft.
    Contact(ClusterId),
    /// The group has admitted the host.
    Joined(ClusterId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Input {
    Deliver(MessageId),
    /// All timers expire.
    Timeout,
    /// The inventory answers, with bit sets of the listed and the terminated hosts.
    Listed {
        listed: u8,
        dead: u8,
    },
    /// The group is on the disk.
    Started,
    StartFailed,
    Crash,
    DiskLost,
    Terminated,
    /// An operator bootstraps the cluster without this host.
    Exclude(HostIndex),
}

/// A host's state after an input, and the messages that it sent.
#[derive(Debug, Clone)]
pub(super) struct Outcome {
    pub(super) node: Node,
    pub(super) sent: Vec<Message>,
}

pub(super) fn name(host: HostIndex) -> HostId {
    let text = format!("h{}", host + 1);
    text.parse().unwrap_or_else(|_| panic!("invalid host id {text}"))
}

/// The index of the host with this name.
pub(super) fn host_index(host: &HostId) -> HostIndex {
    host.as_str().trim_start_matches('h').parse::<HostIndex>().map_or(0, |number| number - 1)
}

fn identity(host: HostIndex, disk: u8) -> Identity {
    Identity { host: name(host), state: StateUuid((host as u128 + 1) * 16 + u128::from(disk)) }
}

fn listing(host: HostIndex, terminated: bool) -> Listing {
    let last_octet = u8::try_from(host + 1).unwrap_or(u8::MAX);
    let address = ([10, 0, 0, last_octet], 7000).into();
    let launched = u64::from(last_octet);
    Listing { host: name(host), address, zone: None, launched, terminated }
}

pub(super) fn hosts_of(bits: u8) -> impl Iterator<Item = HostIndex> {
    (0..8).filter(move |host| bits & (1 << host) != 0)
}

impl Node {
    pub(super) fn new(scenario: &Scenario, host: HostIndex, disk: u8) -> Self {
        let stored = if disk == 0 { initial_record(scenario, host) } else { Record::default() };
        let machine = new_machine(scenario, host, disk, &stored);
        let group = if disk == 0 { initial_group(scenario, host) } else { None };
        let started = group
            .into_iter()
            .filter(|group| group.voters().any(|entry| entry.identity.host == name(host)));
        let is_terminated = scenario.absent & (1 << host) != 0;
        Self {
            host,
            disk,
            machine,
            stored,
            started: started.collect(),
            lost: BTreeSet::new(),
            starting: None,
            is_terminated,
        }
    }

    /// Restarts the agent from its stored record.
    pub(super) fn restarted(&self, scenario: &Scenario) -> Self {
        let machine = new_machine(scenario, self.host, self.disk, &self.stored);
        Self { machine, starting: None, ..self.clone() }.normalized(scenario)
    }

    /// Drops state that a host with a group no longer uses. Such a host only answers from its
    /// record, and finishes initialising its group.
    fn normalized(mut self, scenario: &Scenario) -> Self {
        if self.stored == *self.machine.record() && self.stored.cluster().is_some() {
            self.machine = new_machine(scenario, self.host, self.disk, &self.stored);
            self.starting = match &self.stored.state {
                FormingState::Initialising(roster) => Some(roster.clone()),
                _ => None,
            };
        }
        self
    }

    /// The groups that the host is a member of, or has initialised on its current disk.
    pub(super) fn groups(&self) -> BTreeSet<&ClusterId> {
        let member = match &self.stored.state {
            FormingState::Member { cluster } => Some(cluster),
            _ => None,
        };
        self.started.iter().map(|roster| &roster.cluster).chain(member).collect()
    }

    /// The groups in which the host was ever a voter.
    pub(super) fn voter_groups(&self) -> BTreeSet<&Roster> {
        let starting = match &self.stored.state {
            FormingState::Initialising(roster) => Some(roster),
            _ => None,
        };
        self.started.iter().chain(&self.lost).chain(starting).collect()
    }

    /// The possible outcomes of an input: first without a crash, then with a crash after each
    /// effect.
    pub(super) fn outcomes(
        &self,
        scenario: &Scenario,
        input: Input,
        message: Option<&Message>,
    ) -> Vec<Outcome> {
        let without_messages = |node| vec![Outcome { node, sent: Vec::new() }];
        let event = match input {
            Input::Crash => return without_messages(self.restarted(scenario)),
            Input::DiskLost => {
                let lost = self.lost.union(&self.started).cloned().collect();
                return without_messages(Self {
                    lost,
                    ..Self::new(scenario, self.host, self.disk + 1)
                });
            }
            Input::Terminated => {
                return without_messages(Self { is_terminated: true, ..self.restarted(scenario) });
            }
            Input::Deliver(_) => match message {
                Some(message) => event_for(message),
                None => return Vec::new(),
            },
            Input::Timeout => Event::DeadlinePassed,
            Input::Listed { listed, dead } => Event::Listed(
                hosts_of(listed).map(|host| listing(host, dead & (1 << host) != 0)).collect(),
            ),
            Input::Exclude(host) => {
                Event::Bootstrap { without: [name(host)].into(), reason: "dead".into() }
            }
            Input::StartFailed => Event::InitialiseFailed { problem: "disk is full".into() },
            Input::Started => return self.finish_start(scenario),
        };
        let now = if input == Input::Timeout { ALL_EXPIRED } else { Timestamp(0) };
        let mut node = self.clone();
        if input == Input::StartFailed {
            node.starting = None;
        }
        node.handle(scenario, event, now, message.map(|message| message.from), Vec::new())
    }

    /// The group is on disk. Its Raft contacts the other voters, and then the machine is notified.
    fn finish_start(&self, scenario: &Scenario) -> Vec<Outcome> {
        let mut node = self.clone();
        let Some(roster) = node.starting.take() else { return Vec::new() };
        let cluster = roster.cluster.clone();
        let voters = roster
            .voters()
            .map(|entry| host_index(&entry.identity.host))
            .filter(|to| *to != self.host);
        let body = Body::Contact(cluster.clone());
        let sent: Vec<Message> =
            voters.map(|to| Message { from: self.host, to, body: body.clone() }).collect();
        node.started.insert(roster);
        let crashed = Outcome { node: node.restarted(scenario), sent: sent.clone() };
        let mut outcomes =
            node.handle(scenario, Event::Initialised { cluster }, Timestamp(0), None, sent);
        outcomes.push(crashed);
        outcomes
    }

    fn handle(
        mut self,
        scenario: &Scenario,
        event: Event,
        now: Timestamp,
        requester: Option<HostIndex>,
        mut sent: Vec<Message>,
    ) -> Vec<Outcome> {
        let mut crashes = Vec::new();
        for effect in self.machine.handle(event, now) {
            self.perform(effect, requester, &mut sent);
            crashes.push(Outcome { node: self.restarted(scenario), sent: sent.clone() });
        }
        self.machine = self.machine.without_timestamps();
        let mut outcomes = vec![Outcome { node: self.normalized(scenario), sent }];
        outcomes.append(&mut crashes);
        outcomes
    }

    fn perform(&mut self, effect: Effect, requester: Option<HostIndex>, sent: &mut Vec<Message>) {
        let from = self.host;
        match effect {
            Effect::Persist(record) => self.stored = record,
            Effect::Reply(answer) => {
                sent.extend(requester.map(|to| Message {
                    from,
                    to,
                    body: Body::Answer(normalized(answer)),
                }));
            }
            Effect::Send { to, request, .. } => {
                sent.push(Message { from, to: host_index(&to), body: Body::Request(request) });
            }
            Effect::Initialise(roster) => self.starting = Some(roster),
            Effect::Join { cluster, via } => {
                let member = via.keys().next().map(host_index);
                let joined =
                    |member| Message { from: member, to: from, body: Body::Joined(cluster) };
                sent.extend(member.map(joined));
            }
            Effect::Refuse(_) => {}
        }
    }
}

/// The roster of round 1 for the hosts in the bit mask, as proposed by the host with the lowest
/// index.
fn proposed_roster(hosts: u8) -> Option<Roster> {
    let entries: Vec<_> =
        hosts_of(hosts).map(|host| (listing(host, false), identity(host, 0).state)).collect();
    Roster::new(entries.first()?.1, 1, &entries, BTreeMap::new())
}

/// The host's group at the start of the scenario.
fn initial_group(scenario: &Scenario, host: HostIndex) -> Option<Roster> {
    (scenario.formed & (1 << host) != 0).then(|| proposed_roster(scenario.formed)).flatten()
}

/// The host's record at the start of the scenario.
fn initial_record(scenario: &Scenario, host: HostIndex) -> Record {
    if let Some(Roster { cluster, .. }) = initial_group(scenario, host) {
        return Record { round: 1, state: FormingState::Member { cluster }, ..Record::default() };
    }
    let initial = scenario.initial_roster.filter(|(_, agreed)| agreed & (1 << host) != 0);
    match initial.and_then(|(hosts, _)| proposed_roster(hosts)) {
        Some(roster) => {
            Record { round: 1, state: FormingState::Agreed(roster), ..Record::default() }
        }
        None => Record::default(),
    }
}

/// Drops details that do not affect the receiver: the reason for a refusal, unless it names hosts,
/// and which other roster the sender has agreed to.
fn normalized(mut answer: ResponseMessage) -> ResponseMessage {
    match &mut answer.body {
        ResponseBody::Refused { why, .. } if !matches!(why, Refusal::LeavesOut(_)) => {
            *why = Refusal::Outdated { round: 0 }
        }
        ResponseBody::NoGroup { round, agreed: Some(cluster) } => {
            *round = 0;
            *cluster = "another".parse().unwrap_or_else(|_| panic!("invalid cluster id"));
        }
        _ => {}
    }
    answer
}

fn event_for(message: &Message) -> Event {
    let from = name(message.from);
    match message.body.clone() {
        Body::Request(request) => Event::Request(request),
        Body::Answer(answer) => Event::Response { to: from, response: answer },
        Body::Contact(cluster) => Event::RaftMessage { cluster, from },
        Body::Joined(cluster) => Event::Joined { cluster },
    }
}

fn new_machine(scenario: &Scenario, host: HostIndex, disk: u8, record: &Record) -> FormingMachine {
    let expected = NonZeroUsize::new(scenario.expected).unwrap_or(NonZeroUsize::MIN);
    let peer_timeout = (scenario.legacy_agents & (1 << host) == 0).then_some(HEAD_START);
    let options = Options {
        expected,
        retry: RETRY,
        head_start: HEAD_START,
        peer_timeout,
        launch_window: scenario.launch_window,
    };
    FormingMachine::new(identity(host, disk), options, record.clone(), Timestamp(0))
        .without_timestamps()
}
