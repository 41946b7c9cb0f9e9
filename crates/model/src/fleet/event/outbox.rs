//! Undelivered notifications, and the problems already reported to each target.
//!
//! The leader writes the messages. Every change is idempotent, so a new leader may repeat the work
//! of the old one. A target is known by its name only: its address and secret stay in the hosts'
//! files.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    ReleaseId, Revision, RolloutId, ServiceName,
    fleet::{EventKind, Fleet, Outcome, Reply, context::EventWriter},
    time::WallTime,
};

/// The limit for undelivered messages, and for ended rollouts without a message. The oldest are
/// dropped first.
pub const MESSAGES_KEPT: usize = 256;

/// The replicated state of notifications. It is empty while there is no target.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Outbox {
    /// The targets, by name.
    pub targets: BTreeMap<String, Target>,
    /// Ended rollouts that have no message yet, oldest first.
    pub endings: VecDeque<EndedRollout>,
    messages: VecDeque<Arc<QueuedMessage>>,
}

/// The state of one receiver.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Target {
    /// Replicated, so that a leader whose configuration lacks this target still queues the
    /// target's messages.
    pub subscription: Subscription,
    /// The reported problems that have not ended.
    pub open: BTreeSet<(ServiceName, Problem)>,
    /// The number of messages dropped because the outbox was full.
    pub dropped: u64,
    /// How many of those drops have been reported to the target.
    pub dropped_reported: u64,
    /// The log entry that last dropped a message.
    pub last_drop: Stamp,
    /// All messages up to this revision have been handled.
    cursor: Revision,
}

/// The kinds of message that a target subscribes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Subscription {
    /// Holds that need a person.
    pub needs_person: bool,
    /// Ended rollouts.
    pub ended: bool,
    /// Services that are down, and their recovery.
    pub down: bool,
    /// How long a problem must last before it is reported.
    pub after_ms: u64,
}

/// A state of a service that is reported once, however long it lasts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// No host is in service.
    Down,
    /// A hold that needs an operator. Holds with the same name on several hosts count as one
    /// problem.
    Hold {
        name: String,
        /// The rollout that waits.
        rollout: Option<RolloutId>,
    },
}

/// An ended rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedRollout {
    pub service: ServiceName,
    pub rollout: RolloutId,
    /// Copied, because the rollout may leave the history before its message is written.
    pub outcome: Outcome,
}

/// Identifies a log entry. The time distinguishes entries of different clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stamp {
    pub revision: Revision,
    pub at: WallTime,
}

/// A message that some target has not accepted yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedMessage {
    /// The log entry that queued the message. An entry queues at most one.
    pub stamp: Stamp,
    pub message: Message,
    to: BTreeSet<String>,
}

/// The content of a notification, independent of its format.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Message {
    /// The message type, such as `ended`. A string, so that a new type needs no new fleet level.
    pub kind: String,
    /// More than one for a joint push.
    pub services: Vec<ServiceName>,
    pub rollout: Option<RolloutId>,
    /// The rollout's release, or else the last completed one.
    pub release: Option<ReleaseId>,
    /// The outcome of an ended rollout.
    pub outcome: Option<String>,
    /// The names of the holds that need a person.
    pub holds: BTreeSet<String>,
    /// A one-line summary. Contains no user input except service names.
    pub title: String,
    pub details: Vec<String>,
    /// The next steps, with their commands.
    pub next: Vec<String>,
}

/// A change of the outbox. Only the leader proposes one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutboxChange {
    /// Adds a target, which gets no earlier messages, or changes its subscription.
    Subscribe(String, Subscription),
    /// Removes a target and its messages.
    Unsubscribe(String),
    /// Queues the message, and removes the pending endings of the rollout that it reports.
    Ended(Box<Message>),
    /// Marks problems as open, and queues the message for each target that was not yet notified of
    /// all of them.
    Open {
        to: BTreeSet<String>,
        service: ServiceName,
        problems: BTreeSet<Problem>,
        message: Box<Message>,
    },
    /// Closes a problem.
    Close {
        service: ServiceName,
        problem: Problem,
        /// Sent to the targets that were notified of the problem.
        message: Option<Box<Message>>,
    },
    /// Moves a target's cursor to this message.
    Advance(String, Revision),
    /// Records the total number of drops that has been reported to a target.
    DropsReported(String, u64),
}

impl Subscription {
    /// Whether the subscription includes this problem.
    #[must_use]
    pub fn covers(&self, problem: &Problem) -> bool {
        match problem {
            Problem::Down => self.down,
            Problem::Hold { .. } => self.needs_person,
        }
    }
}

impl Target {
    fn awaits(&self, name: &str, queued: &QueuedMessage) -> bool {
        self.cursor < queued.stamp.revision && queued.to.contains(name)
    }

    fn count_drop(&mut self, stamp: Stamp) {
        self.dropped += 1;
        self.last_drop = stamp;
    }
}

impl Outbox {
    /// The undelivered messages of a target, oldest first.
    pub fn pending<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a QueuedMessage> {
        let target = self.targets.get(name);
        self.messages
            .iter()
            .map(|it| &**it)
            .filter(move |it| target.is_some_and(|to| to.awaits(name, it)))
    }

    fn wants_endings(&self) -> bool {
        self.targets.values().any(|target| target.subscription.ended)
    }

    fn apply(&mut self, change: &OutboxChange, stamp: Stamp) {
        match change {
            OutboxChange::Subscribe(name, subscription) => {
                let new = Target { cursor: stamp.revision, ..Target::default() };
                let target = self.targets.entry(name.clone()).or_insert(new);
                target.subscription = *subscription;
                target.open.retain(|(_, problem)| subscription.covers(problem));
            }
            OutboxChange::Unsubscribe(name) => drop(self.targets.remove(name)),
            OutboxChange::Ended(message) => {
                let before = self.endings.len();
                self.endings.retain(|it| {
                    Some(it.rollout) != message.rollout || !message.services.contains(&it.service)
                });
                let is_new = self.endings.len() < before;
                self.queue(Some(message), stamp, |_, target| is_new && target.subscription.ended);
            }
            OutboxChange::Open { to, service, problems, message } => {
                self.queue(Some(message), stamp, |name, target| {
                    let before = target.open.len();
                    if to.contains(name) {
                        target.open.extend(
                            problems.iter().map(|problem| (service.clone(), problem.clone())),
                        );
                    }
                    before < target.open.len()
                });
            }
            OutboxChange::Close { service, problem, message } => {
                let key = (service.clone(), problem.clone());
                self.queue(message.as_deref(), stamp, |_, target| target.open.remove(&key));
            }
            OutboxChange::Advance(name, revision) => {
                if let Some(target) = self.targets.get_mut(name) {
                    target.cursor = target.cursor.max(*revision);
                }
            }
            OutboxChange::DropsReported(name, total) => {
                if let Some(target) = self.targets.get_mut(name) {
                    target.dropped_reported =
                        (*total).clamp(target.dropped_reported, target.dropped);
                }
            }
        }
        self.trim(stamp);
    }

    /// Calls `update` for every target, and queues the message for that target if `update` returns
    /// true.
    fn queue(
        &mut self,
        message: Option<&Message>,
        stamp: Stamp,
        update: impl Fn(&str, &mut Target) -> bool,
    ) {
        let to = self
            .targets
            .iter_mut()
            .filter_map(|(name, it)| update(name, it).then(|| name.clone()))
            .collect();
        self.messages.extend(
            message.map(|message| Arc::new(QueuedMessage { stamp, message: message.clone(), to })),
        );
    }

    fn trim(&mut self, stamp: Stamp) {
        if !self.wants_endings() {
            self.endings.clear();
        }
        let Self { targets, endings, messages } = self;
        messages.retain(|queued| targets.iter().any(|(name, target)| target.awaits(name, queued)));
        for oldest in messages.drain(..messages.len().saturating_sub(MESSAGES_KEPT)) {
            let waiting = targets.iter_mut().filter(|(name, target)| target.awaits(name, &oldest));
            waiting.for_each(|(_, target)| target.count_drop(stamp));
        }
        for _ in endings.drain(..endings.len().saturating_sub(MESSAGES_KEPT)) {
            targets
                .values_mut()
                .filter(|it| it.subscription.ended)
                .for_each(|it| it.count_drop(stamp));
        }
    }
}

impl Fleet {
    pub(in crate::fleet) fn change_outbox(
        &mut self,
        change: &OutboxChange,
        writer: &EventWriter,
    ) -> Reply {
        Arc::make_mut(&mut self.outbox)
            .apply(change, Stamp { revision: writer.revision, at: writer.at });
        Reply::Done
    }

    /// Records ended rollouts in the entry that ends them, so that no change of leader can lose
    /// one.
    pub(super) fn record_endings(&mut self, writer: &EventWriter) {
        for event in &writer.events {
            let (EventKind::RolloutEnded { outcome }, Some(service), Some(rollout)) =
                (&event.kind, &event.service, event.rollout)
            else {
                continue;
            };
            // An automatic rollback ends together with the push that caused it, whose outcome
            // covers both.
            let record = self.services.get(service).and_then(|it| it.rollouts().get(&rollout));
            if self.outbox.wants_endings() && !record.is_some_and(|it| it.is_undo()) {
                let outbox = Arc::make_mut(&mut self.outbox);
                outbox.endings.push_back(EndedRollout {
                    service: service.clone(),
                    rollout,
                    outcome: outcome.clone(),
                });
                outbox.trim(Stamp { revision: writer.revision, at: writer.at });
            }
        }
    }
}
