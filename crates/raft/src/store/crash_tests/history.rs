//! Runs a random openraft-like workload on a recording disk, and tracks the expected state after
//! each action.

use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
};

use model::{ClusterId, Revision};
use openraft::{
    Entry as RawEntry, EntryPayload,
    storage::{IOFlushed, RaftLogReader, RaftLogStorage},
    type_config::TypeConfigExt as _,
};
use rand::{Rng, RngExt as _, SeedableRng as _, rngs::StdRng};
use serde::{Deserialize, Serialize};

use super::disk::{CrashImages, Disk, Op};
use crate::{
    Machine, NodeId,
    store::{OpenError, Store, StoredSnapshot, open},
    types::{Entry, LogId, Proposal, SnapshotMeta, Types, Vote},
};

/// A machine that holds a text, so that entries and snapshots have many sizes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Note(String);

impl Machine for Note {
    type Command = String;
    type Reply = ();
    fn apply(&mut self, _: Revision, command: &String) {
        self.0.clone_from(command);
    }
}

/// The observable content of a store.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct State {
    pub(super) vote: Option<Vote<Note>>,
    pub(super) entries: BTreeMap<u64, Entry<Note>>,
    pub(super) purged: Option<LogId<Note>>,
    pub(super) committed: Option<LogId<Note>>,
    /// The snapshot's last log id and content.
    pub(super) snapshot: Option<(Option<LogId<Note>>, Vec<u8>)>,
}

impl State {
    fn last(&self) -> Option<LogId<Note>> {
        self.entries
            .values()
            .next_back()
            .map(|entry| entry.log_id.clone())
            .or_else(|| self.purged.clone())
    }

    fn next(&self) -> u64 {
        self.last().map_or(0, |last| last.index() + 1)
    }

    fn covered(&self) -> Option<LogId<Note>> {
        self.snapshot.as_ref().and_then(|(covered, _)| covered.clone())
    }

    fn term(&self) -> u64 {
        self.vote.as_ref().map_or(0, |vote| vote.leader_id().term)
    }
}

/// The disk operations of a workload, with the expected states. Positions are indexes into `ops`.
pub(super) struct History {
    pub(super) ops: Vec<Op>,
    /// The position at which the file's creation completed. From here on, it must open after any
    /// crash.
    pub(super) created_at: usize,
    /// The successive states, each with the position at which its action started.
    pub(super) states: Vec<(usize, State)>,
    /// The index of each state that was acknowledged as durable, and the position at that time.
    acknowledged: Vec<(usize, usize)>,
    /// The start position and name of each action.
    pub(super) actions: Vec<(usize, &'static str)>,
}

impl History {
    /// The valid states after a crash at `cut`: from the last acknowledged one to the last started
    /// one.
    pub(super) fn allowed(&self, cut: usize) -> RangeInclusive<usize> {
        let least = self
            .acknowledged
            .iter()
            .filter(|(_, position)| *position <= cut)
            .map(|(state, _)| *state)
            .max();
        let most = self.states.iter().rposition(|(begun, _)| *begun <= cut);
        least.unwrap_or(0)..=most.unwrap_or(0)
    }
}

fn node() -> NodeId {
    "i-1_a".parse().unwrap()
}

fn cluster() -> ClusterId {
    "blue".parse().unwrap()
}

fn log_id(term: u64, index: u64) -> LogId<Note> {
    LogId::<Note>::new(Vote::<Note>::new_committed(term, node()).leader_id().clone(), index)
}

/// Opens a store on `disk` through the production code path.
pub(super) fn open(disk: &Disk) -> Result<Store, OpenError> {
    let opened = || open::builder().create_with_backend(disk.clone());
    Store::load::<Note>("a disk in memory".as_ref(), opened, &node(), &cluster())
}

/// Reads the store's whole content through openraft's traits.
pub(super) async fn read(store: &mut Store) -> State {
    let entries = RaftLogReader::<Types<Note>>::try_get_log_entries(store, ..).await.unwrap();
    let snapshot = store.snapshot::<Note>().unwrap();
    let state = RaftLogStorage::<Types<Note>>::get_log_state(store).await.unwrap();
    let read = State {
        vote: RaftLogReader::<Types<Note>>::read_vote(store).await.unwrap(),
        entries: entries
            .into_iter()
            .map(|entry: Entry<Note>| (entry.log_id.index(), entry))
            .collect(),
        purged: state.last_purged_log_id,
        committed: RaftLogStorage::<Types<Note>>::read_committed(store).await.unwrap(),
        snapshot: snapshot.map(|snapshot| (snapshot.meta.last_log_id, snapshot.state.to_vec())),
    };
    assert_eq!(state.last_log_id, read.last(), "the reported last log id should match the entries");
    read
}

struct Workload {
    disk: Disk,
    store: Store,
    rng: StdRng,
    history: History,
}

/// Performs `actions` random actions on a new store.
pub(super) async fn run_workload(seed: u64, actions: usize) -> History {
    let disk = Disk::default();
    let database = open::builder().create_with_backend(disk.clone()).unwrap();
    open::initialize(&database, &node(), &cluster()).unwrap();
    drop(database);
    let created_at = disk.position();
    let store = open(&disk).unwrap();
    let history = History {
        ops: Vec::new(),
        created_at,
        states: vec![(0, State::default())],
        acknowledged: Vec::new(),
        actions: Vec::new(),
    };
    let mut workload = Workload { disk, store, rng: StdRng::seed_from_u64(seed), history };
    if workload.rng.random_bool(0.3) {
        workload.init_from_snapshot();
    }
    for _ in 0..actions {
        workload.action().await;
    }
    workload.store.close();
    workload.history.ops = workload.disk.ops();
    workload.history
}

impl Workload {
    fn expected_state(&self) -> State {
        self.history.states.last().expect("the history has an initial state").1.clone()
    }

    /// Records that `next` is a valid state after a crash from now on.
    fn begin(&mut self, action: &'static str, next: State) {
        let position = self.disk.position();
        self.history.actions.push((position, action));
        self.history.states.push((position, next));
    }

    /// Records that the latest state must survive a crash from now on.
    fn acknowledge(&mut self) {
        self.history.acknowledged.push((self.history.states.len() - 1, self.disk.position()));
    }

    async fn action(&mut self) {
        let expected = self.expected_state();
        match self.rng.random_range(0..100) {
            0..10 => self.vote(expected).await,
            10..25 => self.commit(expected).await,
            25..35 => self.truncate(expected).await,
            35..43 => self.build_snapshot(expected),
            43..47 => self.install(expected).await,
            47..57 => self.purge(expected).await,
            57..60 => self.build_stale_snapshot(expected),
            60..67 => self.interrupt(expected).await,
            _ => self.append(expected).await,
        }
    }

    fn text(&mut self) -> String {
        let longest = [40, 40, 400, 4000, 12_000][self.rng.random_range(0..5)];
        let length = self.rng.random_range(0..longest);
        (0..length).map(|_| char::from(self.rng.random_range(b'a'..=b'z'))).collect()
    }

    /// Appends while flushes are blocked, so that a premature acknowledgement is recorded before
    /// the sync.
    async fn append(&mut self, mut expected: State) {
        let term =
            expected.last().map_or(1, |last| last.committed_leader_id().term).max(expected.term());
        let entries: Vec<Entry<Note>> = (expected.next()..)
            .take(self.rng.random_range(1..5))
            .map(|index| RawEntry {
                log_id: log_id(term, index),
                payload: EntryPayload::Normal(Proposal(self.text())),
            })
            .collect();
        expected.entries.extend(entries.iter().map(|entry| (entry.log_id.index(), entry.clone())));
        self.begin("append", expected);
        self.disk.hold_flushes();
        let (sender, mut flushed) = Types::<Note>::oneshot();
        let signal = IOFlushed::<Types<Note>>::signal(sender);
        RaftLogStorage::<Types<Note>>::append(&mut self.store, entries, signal).await.unwrap();
        self.disk.wait_for_blocked_flush();
        let early = futures_util::FutureExt::now_or_never(&mut flushed).is_some();
        if early {
            self.acknowledge();
        }
        self.disk.release_flushes();
        if early {
            self.store.sync().unwrap();
        } else {
            flushed.await.expect("an answer").unwrap();
            self.acknowledge();
        }
    }

    async fn vote(&mut self, mut expected: State) {
        let term = expected.term() + self.rng.random_range(1..3);
        let vote = match expected.vote.take() {
            // The candidate wins the election.
            Some(vote) if !vote.is_committed() => {
                Vote::<Note>::new_committed(vote.leader_id().term, node())
            }
            Some(_) | None => Vote::<Note>::new(term, node()),
        };
        expected.vote = Some(vote.clone());
        self.begin("vote", expected);
        RaftLogStorage::<Types<Note>>::save_vote(&mut self.store, &vote).await.unwrap();
        self.acknowledge();
    }

    /// Picks a random log entry after `from`.
    fn pick(&mut self, expected: &State, from: Option<&LogId<Note>>) -> Option<LogId<Note>> {
        let from = from.map_or(0, |from| from.index() + 1);
        let candidates: Range<u64> =
            from.max(*expected.entries.first_key_value()?.0)..expected.next();
        let index =
            if candidates.is_empty() { return None } else { self.rng.random_range(candidates) };
        Some(expected.entries[&index].log_id.clone())
    }

    /// Never acknowledged, because the commit mark is allowed to lag.
    async fn commit(&mut self, mut expected: State) {
        let Some(committed) = self.pick(&expected, expected.committed.clone().as_ref()) else {
            return;
        };
        expected.committed = Some(committed.clone());
        self.begin("commit", expected);
        RaftLogStorage::<Types<Note>>::save_committed(&mut self.store, Some(committed))
            .await
            .unwrap();
    }

    async fn truncate(&mut self, mut expected: State) {
        let fixed = expected.committed.clone().max(expected.purged.clone()).max(expected.covered());
        let Some(first_gone) = self.pick(&expected, fixed.as_ref()).map(|gone| gone.index()) else {
            return;
        };
        expected.entries.split_off(&first_gone);
        let last = expected.last();
        self.begin("truncate", expected);
        RaftLogStorage::<Types<Note>>::truncate_after(&mut self.store, last).await.unwrap();
        self.acknowledge();
    }

    fn snapshot(&mut self, covered: &LogId<Note>) -> StoredSnapshot<Note> {
        let state = serde_json::to_vec(
            &(0..self.rng.random_range(1..6)).map(|_| self.text()).collect::<String>(),
        );
        let meta = SnapshotMeta::<Note> {
            last_log_id: Some(covered.clone()),
            ..SnapshotMeta::<Note>::default()
        };
        StoredSnapshot { meta, state: state.unwrap().into() }
    }

    fn save_snapshot(
        &mut self,
        action: &'static str,
        mut expected: State,
        snapshot: &StoredSnapshot<Note>,
    ) {
        if expected.covered() <= snapshot.meta.last_log_id {
            expected.snapshot = Some((snapshot.meta.last_log_id.clone(), snapshot.state.to_vec()));
        }
        self.begin(action, expected);
        self.store.save_snapshot(snapshot, true).unwrap();
        self.acknowledge();
    }

    fn build_snapshot(&mut self, expected: State) {
        let Some(committed) = expected.committed.clone().max(expected.covered()) else { return };
        let snapshot = self.snapshot(&committed);
        self.save_snapshot("build a snapshot", expected, &snapshot);
    }

    /// Saves a snapshot that is older than the stored one, which must be a no-op.
    fn build_stale_snapshot(&mut self, expected: State) {
        let Some(covered) = expected.covered().filter(|covered| covered.index() > 0) else {
            return;
        };
        let snapshot =
            self.snapshot(&log_id(covered.committed_leader_id().term, covered.index() - 1));
        self.save_snapshot("build a snapshot late", expected, &snapshot);
    }

    /// Installs a leader's snapshot that is ahead of the log, and purges the log.
    async fn install(&mut self, expected: State) {
        let term =
            expected.last().map_or(1, |last| last.committed_leader_id().term).max(expected.term());
        let covered = log_id(term, expected.next() + self.rng.random_range(0..20));
        let snapshot = self.snapshot(&covered);
        self.save_snapshot("install a snapshot", expected, &snapshot);
        let expected = self.expected_state();
        self.purge_up_to(expected, covered).await;
    }

    async fn purge(&mut self, expected: State) {
        let Some(covered) = expected.covered() else { return };
        let Some(upto) =
            self.pick(&expected, expected.purged.clone().as_ref()).filter(|upto| *upto <= covered)
        else {
            return;
        };
        self.purge_up_to(expected, upto).await;
    }

    async fn purge_up_to(&mut self, mut expected: State, upto: LogId<Note>) {
        expected.entries.retain(|index, _| upto.index() < *index);
        expected.purged = Some(upto.clone());
        self.begin("purge", expected);
        RaftLogStorage::<Types<Note>>::purge(&mut self.store, upto).await.unwrap();
        self.acknowledge();
    }

    /// Initializes the store as a cluster rebuild does.
    fn init_from_snapshot(&mut self) {
        let vote = Vote::<Note>::new(1, node());
        let last = log_id(1, self.rng.random_range(0..99));
        let snapshot = self.snapshot(&last);
        let expected = State {
            vote: Some(vote.clone()),
            purged: Some(last.clone()),
            committed: Some(last.clone()),
            snapshot: Some((Some(last.clone()), snapshot.state.to_vec())),
            ..State::default()
        };
        self.begin("initialize from a snapshot", expected);
        self.store.init_from_snapshot::<Note>(&snapshot, &vote, &last).unwrap();
        self.acknowledge();
    }

    /// Reopens the store after a clean stop, a kill or a power loss. The recovered state counts as
    /// acknowledged.
    async fn interrupt(&mut self, expected: State) {
        let kind = ["stop", "kill", "lose power"][self.rng.random_range(0..3)];
        let allowed = self.history.allowed(self.disk.position());
        if kind == "stop" {
            self.store.close();
        } else {
            // Simulate a kill by leaking the database, so that its destructor writes nothing.
            std::mem::forget(self.store.inner.database.write().unwrap().take());
        }
        if kind == "lose power" {
            let ops = self.disk.ops();
            let mut images = CrashImages::default();
            ops.iter().for_each(|op| images.push(op));
            let image = images.random_subset(&mut self.rng);
            self.disk.lose_power(image);
        }
        let position = self.disk.position();
        self.store = open(&self.disk).unwrap();
        let recovered = read(&mut self.store).await;
        if kind == "stop" {
            assert_eq!(recovered, expected, "after an orderly stop");
        }
        assert!(
            self.history.states[allowed].iter().any(|(_, state)| *state == recovered),
            "invalid state recovered after: {kind}"
        );
        self.history.actions.push((position, kind));
        self.history.states.push((position, recovered));
        self.acknowledge();
    }
}

pub(super) fn rng(seed: u64) -> impl Rng {
    StdRng::seed_from_u64(seed)
}
