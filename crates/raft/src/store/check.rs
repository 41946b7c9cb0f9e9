//! Validates the whole store when it is opened.

use std::io;

use openraft::entry::RaftEntry as _;
use redb::ReadableTable as _;

use super::{KEY_COMMITTED, KEY_PURGED, KEY_VOTE, LOG, OpenError, Store, decode};
use crate::{
    Machine,
    types::{Entry, LogId, Vote},
};

/// Checks that every value can be decoded, and that the log has no gaps after the purge mark.
pub(super) fn check<M: Machine>(store: &Store) -> Result<(), OpenError> {
    let path = || store.path().to_owned();
    let unreadable = |subject: String| {
        let path = path();
        |source| OpenError::Unreadable { path, what: subject, source }
    };
    let damaged = |problem: String| OpenError::Damaged { path: path(), problem };

    store.get::<Vote<M>>(KEY_VOTE).map_err(unreadable("the vote".to_owned()))?;
    let committed: Option<LogId<M>> =
        store.get(KEY_COMMITTED).map_err(unreadable("the commit mark".to_owned()))?;
    let purged: Option<LogId<M>> =
        store.get(KEY_PURGED).map_err(unreadable("the purge mark".to_owned()))?;
    let snapshot = store.snapshot::<M>().map_err(unreadable("the snapshot".to_owned()))?;
    if let Some(snapshot) = &snapshot {
        let machine = serde_json::from_slice::<M>(&snapshot.state)
            .map_err(io::Error::from)
            .map_err(unreadable("the snapshot's state".to_owned()))?;
        if let Some(why) = machine.unsupported_reason() {
            return Err(OpenError::NewerState { path: path(), why });
        }
    }

    let covered = snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
    if purged > covered {
        return Err(damaged("log entries are missing that no snapshot covers".to_owned()));
    }
    let mut next = purged.map_or(0, |purged| purged.index() + 1);
    for entry in
        raw_entries(store).map_err(|source| OpenError::Unusable { path: path(), source })?
    {
        let (index, bytes) = entry;
        let entry: Entry<M> = decode(&bytes).map_err(unreadable(format!("log entry {index}")))?;
        if entry.index() != index || index != next {
            return Err(damaged(format!("log entry {index} is where entry {next} should be")));
        }
        next += 1;
    }
    if committed.as_ref().is_some_and(|committed| committed.index() >= next) && committed > covered
    {
        return Err(damaged("committed log entries are missing".to_owned()));
    }
    Ok(())
}

fn raw_entries(store: &Store) -> io::Result<Vec<(u64, Vec<u8>)>> {
    store.read(|transaction| {
        let table = transaction.open_table(LOG)?;
        let mut entries = Vec::new();
        for item in table.iter()? {
            let (index, bytes) = item?;
            entries.push((index.value(), bytes.value().to_vec()));
        }
        Ok(entries)
    })
}
