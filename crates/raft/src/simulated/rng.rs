//! A seeded random number generator. Tasks run in a deterministic order, so they can share one
//! generator.

use std::{
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// Clones share the generator's state.
#[derive(Clone)]
pub(super) struct SharedRng(Arc<Mutex<StdRng>>);

impl SharedRng {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    pub(super) fn number(&self, range: RangeInclusive<u64>) -> u64 {
        self.0.lock().unwrap().random_range(range)
    }

    /// Returns true with a probability of `number` percent.
    pub(super) fn percent(&self, number: u64) -> bool {
        self.number(0..=99) < number
    }

    pub(super) fn millis(&self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.number(range))
    }

    pub(super) fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[usize::try_from(self.number(0..=items.len() as u64 - 1)).unwrap()].clone()
    }

    /// Picks `count` random items, or all of them if there are fewer.
    pub(super) fn sample<T: Clone>(&self, items: &[T], count: usize) -> Vec<T> {
        let mut left = items.to_vec();
        while count < left.len() {
            left.remove(usize::try_from(self.number(0..=left.len() as u64 - 1)).unwrap());
        }
        left
    }
}
