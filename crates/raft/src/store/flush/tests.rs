//! Durability and ordering of background flushes.

use std::{io, pin::Pin, time::Duration};

use openraft::{
    Entry as RawEntry, EntryPayload,
    storage::{IOFlushed, RaftLogReader, RaftLogStorage},
    type_config::TypeConfigExt as _,
};
use redb::Database;
use tokio::{sync::oneshot, time::timeout};

use crate::{
    NodeId,
    store::{Disk, KEY_COMMITTED, KEY_VOTE, Store, log::PENDING_LIMIT},
    testing::{Tally, TallyCommand},
    types::{Entry, LogId, Proposal, Types, Vote},
};

fn store(disk: &Disk) -> Store {
    let database = Database::builder().create_with_backend(disk.clone()).unwrap();
    let store = Store::new("a disk in memory".into(), database).unwrap();
    store.create_tables().unwrap();
    store
}

fn entry(index: u64) -> Entry<Tally> {
    let node: NodeId = "i-1_a".parse().unwrap();
    let leader = Vote::<Tally>::new_committed(3, node).leader_id().clone();
    let payload = EntryPayload::Normal(Proposal(TallyCommand::Add(index)));
    RawEntry { log_id: LogId::<Tally>::new(leader, index), payload }
}

/// Appends an entry, and returns a future that resolves when its flush is acknowledged.
async fn append(store: &mut Store, index: u64) -> Pin<Box<dyn Future<Output = io::Result<()>>>> {
    let (ack, flushed) = Types::<Tally>::oneshot();
    let signal = IOFlushed::<Types<Tally>>::signal(ack);
    RaftLogStorage::<Types<Tally>>::append(store, [entry(index)], signal).await.unwrap();
    Box::pin(async move { flushed.await.expect("missing response") })
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(30), future).await.expect("waited 30 s for a flush")
}

async fn indices(store: &mut Store) -> Vec<u64> {
    let entries = RaftLogReader::<Types<Tally>>::try_get_log_entries(store, ..).await.unwrap();
    entries.into_iter().map(|entry: Entry<Tally>| entry.log_id.index()).collect()
}

#[tokio::test]
async fn acknowledged_entries_survive_power_loss() {
    let disk = Disk::default();
    let mut live = store(&disk);
    let ack = append(&mut live, 0).await;
    with_timeout(ack).await.unwrap();
    assert_eq!(indices(&mut store(&disk.after_power_loss())).await, [0]);

    disk.hold_flushes(true);
    let mut ack = append(&mut live, 1).await;
    assert_eq!(indices(&mut live).await, [0, 1], "entries must be readable before the flush");
    disk.wait_for_blocked_flush();
    assert!(
        timeout(Duration::ZERO, &mut ack).await.is_err(),
        "entry was acknowledged before the flush finished"
    );
    assert_eq!(
        indices(&mut store(&disk.after_power_loss())).await,
        [0],
        "unflushed data must be lost"
    );
    disk.hold_flushes(false);
    with_timeout(ack).await.unwrap();
    assert_eq!(indices(&mut store(&disk.after_power_loss())).await, [0, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_during_flush_join_the_next_flush() {
    let disk = Disk::default();
    let mut live = store(&disk);
    disk.hold_flushes(true);
    drop(append(&mut live, 0).await);
    disk.wait_for_blocked_flush();
    let (ack, flushed) = Types::<Tally>::oneshot();
    let writes = in_background(&live, |mut store| {
        futures_util::FutureExt::now_or_never(async {
            let signal = IOFlushed::<Types<Tally>>::signal(ack);
            RaftLogStorage::<Types<Tally>>::append(&mut store, [entry(1), entry(2)], signal)
                .await
                .unwrap();
            RaftLogStorage::<Types<Tally>>::save_committed(&mut store, Some(entry(1).log_id))
                .await
                .unwrap();
            (indices(&mut store).await, store.last::<Tally>().unwrap())
        })
    });
    let result = timeout(Duration::from_secs(30), writes).await;
    disk.hold_flushes(false);
    assert_eq!(
        result.expect("writes should not wait for the flush").unwrap(),
        Some((vec![0, 1, 2], Some(entry(2).log_id)))
    );
    with_timeout(flushed).await.unwrap().unwrap();
    let mut reopened = store(&disk.after_power_loss());
    assert_eq!(indices(&mut reopened).await, [0, 1, 2]);
    assert_eq!(reopened.get(KEY_COMMITTED).unwrap(), Some(entry(1).log_id));
}

#[tokio::test]
async fn flush_after_close_fails() {
    let disk = Disk::default();
    let mut live = store(&disk);
    disk.hold_flushes(true);
    let first = append(&mut live, 0).await;
    disk.wait_for_blocked_flush();
    disk.hold_flushes(false);
    with_timeout(first).await.unwrap();
    live.close();
    let (ack, flushed) = oneshot::channel();
    live.flush(Box::new(|result| drop(ack.send(result))));
    let refused = with_timeout(flushed).await.unwrap();
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::NotConnected);
}

/// Runs a blocking store operation on another thread.
fn in_background<T: Send + 'static>(
    store: &Store,
    operation: impl FnOnce(Store) -> T + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    let store = store.clone();
    tokio::task::spawn_blocking(move || operation(store))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saving_vote_flushes_earlier_entries() {
    let disk = Disk::default();
    let mut live = store(&disk);
    disk.hold_flushes(true);
    let mut ack = append(&mut live, 0).await;
    disk.wait_for_blocked_flush();
    let vote = Vote::<Tally>::new_committed(4, "i-1_a".parse().unwrap());
    let voted = {
        let vote = vote.clone();
        in_background(&live, move |store| store.put(KEY_VOTE, vote))
    };
    assert!(timeout(Duration::ZERO, &mut ack).await.is_err());
    disk.hold_flushes(false);
    with_timeout(voted).await.unwrap().unwrap();
    let mut reopened = store(&disk.after_power_loss());
    assert_eq!(reopened.get::<Vote<Tally>>(KEY_VOTE).unwrap(), Some(vote));
    assert_eq!(indices(&mut reopened).await, [0]);
    with_timeout(ack).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncate_and_purge_during_flush_persist() {
    let disk = Disk::default();
    let mut live = store(&disk);
    for index in 0..3 {
        let ack = append(&mut live, index).await;
        with_timeout(ack).await.unwrap();
    }
    disk.hold_flushes(true);
    let ack = append(&mut live, 3).await;
    disk.wait_for_blocked_flush();
    let truncation = in_background(&live, |mut store| {
        futures_util::FutureExt::now_or_never(async {
            RaftLogStorage::<Types<Tally>>::truncate_after(&mut store, Some(entry(1).log_id))
                .await?;
            RaftLogStorage::<Types<Tally>>::purge(&mut store, entry(0).log_id).await
        })
    });
    disk.hold_flushes(false);
    with_timeout(ack).await.unwrap();
    with_timeout(truncation).await.unwrap().expect("future should be ready immediately").unwrap();
    assert_eq!(indices(&mut live).await, [1]);
    assert_eq!(indices(&mut store(&disk.after_power_loss())).await, [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn close_lets_running_flush_finish() {
    let disk = Disk::default();
    let mut live = store(&disk);
    disk.hold_flushes(true);
    let ack = append(&mut live, 0).await;
    disk.wait_for_blocked_flush();
    let closed = in_background(&live, |store| store.close());
    disk.hold_flushes(false);
    with_timeout(ack).await.unwrap();
    with_timeout(closed).await.unwrap();
    assert_eq!(indices(&mut store(&disk.after_power_loss())).await, [0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn disk_write_does_not_block_other_tasks() {
    let disk = Disk::default();
    let live = store(&disk);
    disk.hold_flushes(true);
    let vote = Vote::<Tally>::new_committed(4, "i-1_a".parse().unwrap());
    let voted = tokio::spawn(async move { live.put(KEY_VOTE, vote) });
    disk.wait_for_blocked_flush();
    let (done, other) = std::sync::mpsc::channel();
    tokio::spawn(async move { done.send(()) });
    // This thread is not a runtime worker, so it may block.
    let other = other.recv_timeout(Duration::from_secs(10));
    disk.hold_flushes(false);
    other.expect("the only worker is blocked");
    with_timeout(voted).await.unwrap().unwrap();
}

#[tokio::test]
async fn unflushed_entries_are_bounded() {
    let disk = Disk::default();
    let database = Database::builder().create_with_backend(disk.clone()).unwrap();
    let mut unflushed =
        Store::with_flusher("a disk in memory".into(), database, |_| Ok(Box::new(drop))).unwrap();
    for index in 0..=PENDING_LIMIT as u64 {
        drop(append(&mut unflushed, index).await);
    }
    assert_eq!(indices(&mut store(&disk.after_power_loss())).await.len(), PENDING_LIMIT);
}
