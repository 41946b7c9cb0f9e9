//! Flushes appended entries on a dedicated thread, in parallel with replication. One flush covers
//! all entries that were pending when it started.
//!
//! Guarantees: an entry is reported as durable only by a flush that started after it was appended.
//! Every callback is invoked, even if the store is closed.
//!
//! Appends, commits and reads do not wait for a flush unless the disk is far behind. Votes,
//! truncations, purges and snapshots always wait.

use std::{
    io,
    sync::{Weak, mpsc},
    thread,
};

use super::{Inner, Store};

/// A callback that receives the result of a flush.
pub(super) type FlushCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Queues a callback for the next flush.
pub(super) type Flusher = Box<dyn Fn(FlushCallback) + Send + Sync>;

/// Starts the flush thread, which exits when the last handle to the store is dropped.
pub(super) fn start(store: Weak<Inner>) -> io::Result<Flusher> {
    let (sender, waiting) = mpsc::channel();
    thread::Builder::new().name("raft-flush".to_owned()).spawn(move || run(&store, &waiting))?;
    Ok(Box::new(move |done| {
        if let Err(mpsc::SendError(done)) = sender.send(done) {
            done(Err(io::Error::other("the flush thread has exited")));
        }
    }))
}

fn run(store: &Weak<Inner>, waiting: &mpsc::Receiver<FlushCallback>) {
    while let Ok(first) = waiting.recv() {
        // The entries of all these callbacks were appended before this flush begins.
        let batch: Vec<FlushCallback> = std::iter::once(first).chain(waiting.try_iter()).collect();
        let flushed = match store.upgrade() {
            Some(inner) => Store { inner }.sync(),
            // The store was dropped, so no caller is waiting.
            None => return,
        };
        for done in batch {
            done(match &flushed {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
    }
}

#[cfg(test)]
mod tests;
