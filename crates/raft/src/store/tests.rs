//! openraft's storage suite, the rejection of invalid files, and the on-disk format.

use std::{fmt::Debug, fs, path::Path};

use model::ClusterId;
use openraft::{
    Entry as RawEntry, EntryPayload, StorageError,
    storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt, Snapshot},
    testing::log::{StoreBuilder, Suite},
};
use redb::{Database, ReadableTable as _};
use tempfile::TempDir;
use tokio::sync::watch;

use super::{
    FILE_NAME, FORMAT, KEY_FORMAT, KEY_VOTE, LOG, META, OpenError, Store, StoredSnapshot, decode,
    encode,
};
use crate::{
    NodeId,
    applier::Applier,
    format::{
        Stored,
        golden::{self, Golden},
    },
    testing::{Tally, TallyCommand},
    types::{Entry, LogId, Proposal, SnapshotMeta, Types, Vote},
};

/// redb's page size. The first page holds the header.
const PAGE_BYTES: usize = 4096;

fn node() -> NodeId {
    "i-1_a".parse().unwrap()
}

fn cluster() -> ClusterId {
    "blue".parse().unwrap()
}

fn open(dir: &Path) -> Result<Store, OpenError> {
    Store::open::<Tally>(dir, &node(), &cluster())
}

fn log_id(index: u64) -> LogId<Tally> {
    let vote = Vote::<Tally>::new_committed(3, node());
    LogId::<Tally>::new(vote.leader_id().clone(), index)
}

fn entry(index: u64) -> Entry<Tally> {
    RawEntry {
        log_id: log_id(index),
        payload: EntryPayload::Normal(Proposal(TallyCommand::Add(index))),
    }
}

/// A closed file that holds the entries 0 to 199.
async fn populated_dir() -> TempDir {
    let dir = TempDir::new().unwrap();
    let mut store = open(dir.path()).unwrap();
    RaftLogStorageExt::<Types<Tally>>::blocking_append(&mut store, (0..200).map(entry))
        .await
        .unwrap();
    store.close();
    dir
}

async fn entries(store: &mut Store) -> Vec<Entry<Tally>> {
    RaftLogReader::<Types<Tally>>::try_get_log_entries(store, ..).await.unwrap()
}

struct Builder;

impl StoreBuilder<Types<Tally>, Store, Applier<Tally>, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, Store, Applier<Tally>), StorageError<Types<Tally>>> {
        let dir = TempDir::new().unwrap();
        let store = Store::open::<Tally>(dir.path(), &node(), &cluster()).unwrap();
        let (sender, _) = watch::channel(std::sync::Arc::default());
        let applier = Applier::new(store.clone(), sender, std::sync::Arc::default());
        Ok((dir, store, applier))
    }
}

#[tokio::test]
async fn store_passes_openraft_test_suite() {
    Suite::test_all(Builder).await.unwrap();
}

#[tokio::test]
async fn entries_survive_reopening() {
    let dir = populated_dir().await;
    assert!(entries(&mut open(dir.path()).unwrap()).await.into_iter().eq((0..200).map(entry)));
}

#[test]
fn large_snapshot_is_compressed_only_if_allowed() {
    for may_compress in [false, true] {
        let dir = TempDir::new().unwrap();
        let store = open(dir.path()).unwrap();
        let state = format!("7{}", " ".repeat(6 << 20));
        let snapshot = StoredSnapshot::<Tally> { meta: Default::default(), state: state.into() };
        store.save_snapshot(&snapshot, may_compress).unwrap();
        store.close();

        let store = open(dir.path()).unwrap();
        assert!(store.snapshot::<Tally>().unwrap().unwrap().state == snapshot.state);
        assert_eq!(store.path().metadata().unwrap().len() < 6 << 20, may_compress);
        let format =
            store.read(|it| Ok(it.open_table(META)?.get(KEY_FORMAT)?.unwrap().value().to_vec()));
        assert_eq!(format.unwrap(), if may_compress { b"2" } else { b"1" });
    }
}

#[tokio::test]
async fn open_rejects_wrong_node_or_cluster() {
    let dir = populated_dir().await;
    let other = Store::open::<Tally>(dir.path(), &"i-2_b".parse().unwrap(), &cluster());
    assert!(matches!(other, Err(OpenError::OtherNode { found, .. }) if found == node()));
    let other = Store::open::<Tally>(dir.path(), &node(), &"green".parse().unwrap());
    assert!(matches!(other, Err(OpenError::OtherCluster { found, .. }) if found == cluster()));
    open(dir.path()).unwrap();
}

#[tokio::test]
async fn file_is_locked_until_closed() {
    let dir = populated_dir().await;
    let first = open(dir.path()).unwrap();
    let task = first.clone();
    assert!(matches!(open(dir.path()), Err(OpenError::Locked { .. })));
    first.close();
    open(dir.path()).unwrap();
    drop(task);
}

#[tokio::test]
async fn newer_format_is_refused() {
    let dir = populated_dir().await;
    edit(dir.path(), |transaction| {
        let newer = serde_json::to_vec(&(FORMAT + 1)).unwrap();
        transaction.open_table(META).unwrap().insert(KEY_FORMAT, newer.as_slice()).unwrap();
    });
    assert!(matches!(open(dir.path()), Err(OpenError::NewerFormat { found: 3, supported: 2, .. })));
}

#[tokio::test]
async fn hole_in_the_log_is_refused() {
    let dir = populated_dir().await;
    edit(dir.path(), |transaction| {
        transaction.open_table(LOG).unwrap().remove(100).unwrap();
    });
    let error = open(dir.path()).err().expect("the hole was accepted").to_string();
    assert!(error.contains("log entry 101 is where entry 100 should be"), "{error}");
}

#[tokio::test]
async fn open_rejects_unknown_command() {
    let dir = populated_dir().await;
    edit(dir.path(), |transaction| {
        let mut log = transaction.open_table(LOG).unwrap();
        let known = String::from_utf8(log.get(7).unwrap().unwrap().value().to_vec()).unwrap();
        log.insert(7, known.replace("Add", "Multiply").as_bytes()).unwrap();
    });
    assert!(
        matches!(open(dir.path()), Err(OpenError::Unreadable { what, .. }) if what == "log entry 7")
    );
}

#[tokio::test]
async fn open_rejects_unusable_directory() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    assert!(matches!(open(&file.join("dir")), Err(OpenError::Unusable { .. })));
}

#[tokio::test]
async fn deleted_file_is_detected() {
    let dir = populated_dir().await;
    Store::check_exists(dir.path()).unwrap();
    fs::remove_file(dir.path().join(FILE_NAME)).unwrap();
    assert!(matches!(Store::check_exists(dir.path()), Err(OpenError::Gone { .. })));
}

#[tokio::test]
async fn open_rejects_truncated_file() {
    let original = populated_dir().await;
    let bytes = fs::read(original.path().join(FILE_NAME)).unwrap();
    for length in
        [0, 1, 100, 4096, bytes.len() / 4, bytes.len() / 2, bytes.len() - 4096, bytes.len() - 1]
    {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join(FILE_NAME), &bytes[..length]).unwrap();
        match open(dir.path()) {
            Err(OpenError::Damaged { .. }) => {}
            Err(other) => panic!("cut to {length} bytes, it was refused as {other:?}"),
            Ok(_) => panic!("cut to {length} of {} bytes, it was accepted", bytes.len()),
        }
    }
}

/// Corruption must either be detected on open or leave the entries intact.
#[tokio::test]
async fn flipped_byte_is_refused_or_harmless() {
    let original = populated_dir().await;
    let bytes = fs::read(original.path().join(FILE_NAME)).unwrap();
    let mut rejections = 0;
    for offset in (0..bytes.len()).step_by(bytes.len() / 97) {
        let dir = TempDir::new().unwrap();
        let mut damaged = bytes.clone();
        damaged[offset] ^= 0x5a;
        fs::write(dir.path().join(FILE_NAME), &damaged).unwrap();
        match open(dir.path()) {
            Ok(mut store) => {
                let is_intact = entries(&mut store).await.into_iter().eq((0..200).map(entry));
                assert!(is_intact, "corruption at {offset} lost or changed entries");
            }
            Err(_) => rejections += 1,
        }
    }
    assert!(rejections > 0, "no damage was found at all");
}

#[tokio::test]
async fn purged_log_requires_covering_snapshot() {
    let dir = populated_dir().await;
    let mut store = open(dir.path()).unwrap();
    RaftLogStorage::<Types<Tally>>::purge(&mut store, log_id(149)).await.unwrap();
    assert!(entries(&mut store).await.into_iter().eq((150..200).map(entry)));
    store.close();
    assert!(
        matches!(open(dir.path()), Err(OpenError::Damaged { .. })),
        "no snapshot covers the purge"
    );

    let dir = populated_dir().await;
    let mut store = open(dir.path()).unwrap();
    store.save_snapshot(&snapshot(160), true).unwrap();
    RaftLogStorage::<Types<Tally>>::purge(&mut store, log_id(149)).await.unwrap();
    store.close();
    open(dir.path()).unwrap();
}

#[tokio::test]
async fn late_snapshot_does_not_replace_a_newer_one() {
    let dir = populated_dir().await;
    let store = open(dir.path()).unwrap();
    store.save_snapshot(&snapshot(160), true).unwrap();
    store.save_snapshot(&snapshot(120), true).unwrap();
    let kept: StoredSnapshot<Tally> = store.snapshot().unwrap().unwrap();
    assert_eq!(kept.meta.last_log_id, Some(log_id(160)));
}

/// Simulates a crash by copying the open file after a vote, then corrupts the changed pages one at
/// a time.
#[tokio::test]
async fn damaged_last_flush_never_loses_a_vote() {
    let dir = populated_dir().await;
    let store = open(dir.path()).unwrap();
    let path = dir.path().join(FILE_NAME);
    let save_vote = |term| {
        let vote = Vote::<Tally>::new_committed(term, node());
        store.put(KEY_VOTE, vote.clone()).unwrap();
        (vote, fs::read(&path).unwrap())
    };
    let (_, before) = save_vote(4);
    let (vote, after) = save_vote(5);
    let mut rejections = 0;
    let copy = TempDir::new().unwrap();
    for (at, page) in after.chunks(PAGE_BYTES).enumerate().skip(1) {
        let from = at * PAGE_BYTES;
        let old = before.get(from..).unwrap_or_default();
        let Some(changed) = (0..page.len()).find(|&byte| old.get(byte) != Some(&page[byte])) else {
            continue;
        };
        let mut damaged = after.clone();
        damaged[from + changed] ^= 0xff;
        fs::write(copy.path().join(FILE_NAME), damaged).unwrap();
        match open(copy.path()) {
            Err(OpenError::Damaged { .. }) => rejections += 1,
            Err(other) => panic!("page {at}: refused as {other:?}"),
            Ok(store) => assert_eq!(store.get(KEY_VOTE).unwrap(), Some(vote.clone()), "page {at}"),
        }
    }
    assert!(rejections > 0, "no damage was found at all");
}

fn snapshot(upto: u64) -> StoredSnapshot<Tally> {
    let meta = SnapshotMeta::<Tally> {
        last_log_id: Some(log_id(upto)),
        ..SnapshotMeta::<Tally>::default()
    };
    let snapshot = Snapshot { meta, snapshot: bytes::Bytes::from_static(b"5") };
    StoredSnapshot { meta: snapshot.meta, state: snapshot.snapshot }
}

/// Newer releases must read existing files, so changing these bytes requires a new `FORMAT` and a
/// reader for the old one.
#[test]
fn stored_values_match_the_golden_file() {
    fn check<T: Stored + Clone + Debug + PartialEq + serde::Serialize>(golden: &str, value: T) {
        assert_eq!(serde_json::to_string(&value).unwrap(), golden, "openraft's own serialisation");
        assert_eq!(decode::<T>(golden.as_bytes()).unwrap(), value);
        assert_eq!(String::from_utf8(encode(value).unwrap()).unwrap(), golden);
    }
    let mut file = Golden::disk();
    check(file.take("vote.leader"), golden::leader_vote());
    check(file.take("vote.candidate"), golden::candidate_vote());
    check(file.take("log_id"), golden::log_id(7));
    let [blank, command, membership] = golden::entries();
    check(file.take("entry.blank"), blank);
    check(file.take("entry.command"), command);
    check(file.take("entry.membership"), membership);
    check(file.take("snapshot_meta"), golden::snapshot_meta());
    check(file.take("snapshot_meta.empty"), SnapshotMeta::<Tally>::default());
    file.assert_all_taken();
}

#[test]
fn voter_without_address_fails_to_decode() {
    let entry = Golden::disk().take("entry.membership").replace(r#"["b","c"]"#, r#"["b","x"]"#);
    let error = decode::<Entry<Tally>>(entry.as_bytes()).unwrap_err();
    assert!(error.to_string().contains("invalid membership"), "{error}");
}

fn edit(dir: &Path, change: impl FnOnce(&redb::WriteTransaction)) {
    let database = Database::open(dir.join(FILE_NAME)).unwrap();
    let transaction = database.begin_write().unwrap();
    change(&transaction);
    transaction.commit().unwrap();
}
