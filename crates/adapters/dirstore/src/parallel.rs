//! Spreads the reading of many files over a few threads.

use std::{
    num::NonZeroUsize,
    sync::{Mutex, PoisonError},
    thread,
};

/// Leaves the other cores of a large host to its services.
const MAX_THREADS: usize = 4;
const BATCH_ITEMS: usize = 64;

pub(crate) fn threads() -> usize {
    thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_THREADS)
}

/// Applies `work` to all items, and returns the results in their order.
pub(crate) fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let mut results: Vec<Option<R>> = items.iter().map(|_| None).collect();
    let batches = Mutex::new(items.chunks(BATCH_ITEMS).zip(results.chunks_mut(BATCH_ITEMS)));
    let next = || batches.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run = || {
        while let Some((items, results)) = next() {
            results.iter_mut().zip(items).for_each(|(result, item)| *result = Some(work(item)));
        }
    };
    thread::scope(|scope| {
        for _ in 1..threads().min(items.len() / BATCH_ITEMS) {
            // If a thread cannot be started, the others do its share.
            drop(thread::Builder::new().spawn_scoped(scope, run));
        }
        run();
    });
    results.into_iter().flatten().collect()
}
