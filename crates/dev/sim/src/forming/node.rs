//! One host: its shipped state machine, its disk and its possible inputs.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    time::Duration,
};

use model::{
    ClusterId, HostId, Timestamp,
    forming::{
        Answer, Ask, Effect, Event, Former, FormingState, Identity, Listing, Options, Record, Refusal,
        Roster, Said, StateUuid,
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
    /// How often its state directory was emptied.
    pub(super) disk: u8,
    pub(super) former: Former,
    pub(super) stored: Record,
    /// The groups that were started on its disk.
    pub(super) started: BTreeSet<Roster>,
    /// The groups that were started on disks that it lost.
    pub(super) lost: BTreeSet<Roster>,
    /// The group that is being started.
    pub(super) running: Option<Roster>,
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
    Ask(Ask),
    Answer(Answer),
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
        shown: u8,
        dead: u8,
    },
    /// The group is on the disk.
    Started,
    StartFailed,
    Crash,
    DiskLost,
    Terminated,
    /// An operator sets a host aside.
    SetAside(HostIndex),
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
pub(super) fn number(host: &HostId) -> HostIndex {
    host.as_str().trim_start_matches('h').parse::<HostIndex>().map_or(0, |number| number - 1)
}

fn identity(host: HostIndex, disk: u8) -> Identity {
    Identity { host: name(host), state: StateUuid((host as u128 + 1) * 16 + u128::from(disk)) }
}

fn listing(host: HostIndex, terminated: bool) -> Listing {
    let last = u8::try_from(host + 1).unwrap_or(u8::MAX);
    let address = ([10, 0, 0, last], 7000).into();
    let launched = u64::from(last);
    Listing { host: name(host), address, zone: None, launched, terminated }
}

pub(super) fn hosts_of(bits: u8) -> impl Iterator<Item = HostIndex> {
    (0..8).filter(move |host| bits & (1 << host) != 0)
}

impl Node {
    pub(super) fn new(scenario: &Scenario, host: HostIndex, disk: u8) -> Self {
        let stored = if disk == 0 { initial_record(scenario, host) } else { Record::default() };
        let former = former(scenario, host, disk, &stored);
        let group = if disk == 0 { formed(scenario, host) } else { None };
        let started =
            group.into_iter().filter(|group| group.voters().any(|seat| seat.identity.host == name(host)));
        let is_terminated = scenario.absent & (1 << host) != 0;
        Self {
            host,
            disk,
            former,
            stored,
            started: started.collect(),
            lost: BTreeSet::new(),
            running: None,
            is_terminated,
        }
    }

    /// Restarts the agent from its stored record.
    pub(super) fn restarted(&self, scenario: &Scenario) -> Self {
        let former = former(scenario, self.host, self.disk, &self.stored);
        Self { former, running: None, ..self.clone() }.normalized(scenario)
    }

    /// Drops state that a host with a group no longer uses. Such a host only answers from its record, and finishes
    /// initialising its group.
    fn normalized(mut self, scenario: &Scenario) -> Self {
        if self.stored == *self.former.record() && self.stored.cluster().is_some() {
            self.former = former(scenario, self.host, self.disk, &self.stored);
            self.running = match &self.stored.standing {
                FormingState::Initialising(roster) => Some(roster.clone()),
                _ => None,
            };
        }
        self
    }

    /// The groups that it is in, or that are on its disk.
    pub(super) fn groups(&self) -> BTreeSet<&ClusterId> {
        let member = match &self.stored.standing {
            FormingState::Member { cluster } => Some(cluster),
            _ => None,
        };
        self.started.iter().map(|roster| &roster.cluster).chain(member).collect()
    }

    /// The groups that it was ever a voter of.
    pub(super) fn voted(&self) -> BTreeSet<&Roster> {
        let starting = match &self.stored.standing {
            FormingState::Initialising(roster) => Some(roster),
            _ => None,
        };
        self.started.iter().chain(&self.lost).chain(starting).collect()
    }

    /// The possible outcomes of an input: first without a crash, then with a crash after each effect.
    pub(super) fn after(&self, scenario: &Scenario, input: Input, message: Option<&Message>) -> Vec<Outcome> {
        let without_messages = |node| vec![Outcome { node, sent: Vec::new() }];
        let event = match input {
            Input::Crash => return without_messages(self.restarted(scenario)),
            Input::DiskLost => {
                let lost = self.lost.union(&self.started).cloned().collect();
                return without_messages(Self { lost, ..Self::new(scenario, self.host, self.disk + 1) });
            }
            Input::Terminated => {
                return without_messages(Self { is_terminated: true, ..self.restarted(scenario) });
            }
            Input::Deliver(_) => match message {
                Some(message) => arrival(message),
                None => return Vec::new(),
            },
            Input::Timeout => Event::DeadlinePassed,
            Input::Listed { shown, dead } => {
                Event::Listed(hosts_of(shown).map(|host| listing(host, dead & (1 << host) != 0)).collect())
            }
            Input::SetAside(host) => Event::Bootstrap { without: [name(host)].into(), reason: "dead".into() },
            Input::StartFailed => Event::InitialiseFailed { problem: "disk is full".into() },
            Input::Started => return self.finish_start(scenario),
        };
        let now = if input == Input::Timeout { ALL_EXPIRED } else { Timestamp(0) };
        let mut node = self.clone();
        if input == Input::StartFailed {
            node.running = None;
        }
        node.handle(scenario, event, now, message.map(|message| message.from), Vec::new())
    }

    /// The group is on disk. Its Raft contacts the other voters, and then the machine is notified.
    fn finish_start(&self, scenario: &Scenario) -> Vec<Outcome> {
        let mut node = self.clone();
        let Some(roster) = node.running.take() else { return Vec::new() };
        let cluster = roster.cluster.clone();
        let voters = roster.voters().map(|seat| number(&seat.identity.host)).filter(|to| *to != self.host);
        let body = Body::Contact(cluster.clone());
        let sent: Vec<Message> =
            voters.map(|to| Message { from: self.host, to, body: body.clone() }).collect();
        node.started.insert(roster);
        let crashed = Outcome { node: node.restarted(scenario), sent: sent.clone() };
        let mut outcomes = node.handle(scenario, Event::Initialised { cluster }, Timestamp(0), None, sent);
        outcomes.push(crashed);
        outcomes
    }

    fn handle(
        mut self,
        scenario: &Scenario,
        event: Event,
        now: Timestamp,
        asker: Option<HostIndex>,
        mut sent: Vec<Message>,
    ) -> Vec<Outcome> {
        let mut crashes = Vec::new();
        for effect in self.former.handle(event, now) {
            self.perform(effect, asker, &mut sent);
            crashes.push(Outcome { node: self.restarted(scenario), sent: sent.clone() });
        }
        self.former = self.former.timeless();
        let mut outcomes = vec![Outcome { node: self.normalized(scenario), sent }];
        outcomes.append(&mut crashes);
        outcomes
    }

    fn perform(&mut self, effect: Effect, asker: Option<HostIndex>, sent: &mut Vec<Message>) {
        let from = self.host;
        match effect {
            Effect::Persist(record) => self.stored = record,
            Effect::Reply(answer) => {
                sent.extend(asker.map(|to| Message { from, to, body: Body::Answer(normalized(answer)) }));
            }
            Effect::Ask { to, ask, .. } => {
                sent.push(Message { from, to: number(&to), body: Body::Ask(ask) });
            }
            Effect::Initialise(roster) => self.running = Some(roster),
            Effect::Join { cluster, via } => {
                let member = via.keys().next().map(number);
                let joined = |member| Message { from: member, to: from, body: Body::Joined(cluster) };
                sent.extend(member.map(joined));
            }
            Effect::Refuse(_) => {}
        }
    }
}

/// The first roster that the first of these hosts proposes for them.
fn proposed(hosts: u8) -> Option<Roster> {
    let seats: Vec<_> = hosts_of(hosts).map(|host| (listing(host, false), identity(host, 0).state)).collect();
    Roster::new(seats.first()?.1, 1, &seats, BTreeMap::new())
}

/// The host's group at the start of the scenario.
fn formed(scenario: &Scenario, host: HostIndex) -> Option<Roster> {
    (scenario.formed & (1 << host) != 0).then(|| proposed(scenario.formed)).flatten()
}

/// The host's record at the start of the scenario.
fn initial_record(scenario: &Scenario, host: HostIndex) -> Record {
    if let Some(Roster { cluster, .. }) = formed(scenario, host) {
        return Record { round: 1, standing: FormingState::Member { cluster }, ..Record::default() };
    }
    let begun = scenario.begun.filter(|(_, agreed)| agreed & (1 << host) != 0);
    match begun.and_then(|(hosts, _)| proposed(hosts)) {
        Some(roster) => Record { round: 1, standing: FormingState::Agreed(roster), ..Record::default() },
        None => Record::default(),
    }
}

/// Drops details that do not affect the receiver: the reason for a refusal, unless it names hosts, and which other
/// roster the sender has agreed to.
fn normalized(mut answer: Answer) -> Answer {
    match &mut answer.said {
        Said::Refused { why, .. } if !matches!(why, Refusal::LeavesOut(_)) => {
            *why = Refusal::Outdated { round: 0 }
        }
        Said::NoGroup { round, agreed: Some(cluster) } => {
            *round = 0;
            *cluster = "another".parse().unwrap_or_else(|_| panic!("invalid cluster id"));
        }
        _ => {}
    }
    answer
}

fn arrival(message: &Message) -> Event {
    let from = name(message.from);
    match message.body.clone() {
        Body::Ask(ask) => Event::Asked(ask),
        Body::Answer(answer) => Event::Answered { to: from, answer },
        Body::Contact(cluster) => Event::Contacted { cluster, from },
        Body::Joined(cluster) => Event::Joined { cluster },
    }
}

fn former(scenario: &Scenario, host: HostIndex, disk: u8, record: &Record) -> Former {
    let expected = NonZeroUsize::new(scenario.expected).unwrap_or(NonZeroUsize::MIN);
    let patience = (scenario.earlier & (1 << host) == 0).then_some(HEAD_START);
    let options =
        Options { expected, retry: RETRY, head_start: HEAD_START, patience, together: scenario.together };
    Former::new(identity(host, disk), options, record.clone(), Timestamp(0)).timeless()
}
