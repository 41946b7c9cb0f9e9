//! Seeded random numbers. The sequence for a seed must never change.

use std::{future::Future, ops::RangeInclusive, time::Duration};

use anyhow::{Context, Result};

/// The variable that selects a single seed.
const SEED: &str = "DEPLOYINATOR_SEED";

/// A SplitMix64 generator.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number in `range`.
    pub fn number(&mut self, range: RangeInclusive<u64>) -> u64 {
        let (first, last) = range.into_inner();
        first + self.next() % (last - first + 1)
    }

    /// A number below `count`.
    pub fn index(&mut self, count: usize) -> usize {
        usize::try_from(self.number(0..=u64::try_from(count).unwrap_or(u64::MAX) - 1))
            .unwrap_or_default()
    }

    /// True with a probability of `1 / n`.
    pub fn once_in(&mut self, n: u64) -> bool {
        self.number(1..=n) == 1
    }

    /// A duration in `range`, which is in milliseconds.
    pub fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.number(range))
    }

    /// A random element.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.index(items.len())].clone()
    }
}

/// Runs a scenario with each seed, or with the one that `cargo xtask soak` selects. A failure
/// reports the command that repeats it. The seed fixes the plan, but not the timing of the
/// processes.
pub async fn seeded<F: Future<Output = Result<()>>>(
    name: &str,
    seeds: RangeInclusive<u64>,
    scenario: impl Fn(Rng) -> F,
) -> Result<()> {
    let selected =
        std::env::var(SEED).ok().map(|seed| seed.parse().with_context(|| format!("{SEED}={seed}")));
    let seeds = selected.transpose()?.map_or(seeds, |seed| seed..=seed);
    for seed in seeds {
        eprintln!("seed {seed} of {name}");
        let result = scenario(Rng::new(seed)).await;
        result.with_context(|| {
            format!(
                "seed {seed}; `cargo xtask soak --only {name} --from {seed} --seeds 1` repeats it"
            )
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_for_a_seed_is_stable() {
        let mut rng = Rng::new(7);
        let numbers: Vec<u64> = (0..4).map(|_| rng.number(1..=100)).collect();
        assert_eq!(numbers, [88, 5, 47, 4]);
        assert!((0..1000).all(|_| (3..=5).contains(&rng.number(3..=5)) && rng.index(2) < 2));
    }
}
