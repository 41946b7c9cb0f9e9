//! Makes appended entries durable, on a thread of its own. While the disk works, the entries are already on their way
//! to the peers, and one flush serves all entries that waited when it began.
//!
//! Promise: an entry is reported as durable only after a flush has ended that began after the entry was appended. Every
//! waiting caller gets an answer, also when the store is closed.
//!
//! Appending, committing and reading do not wait for a flush, unless the disk is far behind. A vote, a truncation, a purge and a snapshot do.

use std::{
    io,
    sync::{Weak, mpsc},
    thread,
};

use super::{Inner, Store};

/// Told how the flush went. Never called twice.
pub(super) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Takes those who wait for a flush.
pub(super) type Flushes = Box<dyn Fn(Done) + Send + Sync>;

/// Starts the thread. It ends when all handles of the store are gone.
pub(super) fn start(store: Weak<Inner>) -> io::Result<Flushes> {
    let (sender, waiting) = mpsc::channel();
    thread::Builder::new().name("raft-flush".to_owned()).spawn(move || run(&store, &waiting))?;
    Ok(Box::new(move |done| {
        if let Err(mpsc::SendError(done)) = sender.send(done) {
            done(Err(io::Error::other("the flush thread has exited")));
        }
    }))
}

fn run(store: &Weak<Inner>, waiting: &mpsc::Receiver<Done>) {
    while let Ok(first) = waiting.recv() {
        // All of these were appended before this flush begins.
        let batch: Vec<Done> = std::iter::once(first).chain(waiting.try_iter()).collect();
        let flushed = match store.upgrade() {
            Some(inner) => Store { inner }.sync(),
            // The last handle was dropped, and with it whoever waited.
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
