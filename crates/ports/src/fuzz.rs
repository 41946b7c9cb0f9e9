//! A seeded mutation fuzzer for parser tests. Set `DEPLOYINATOR_FUZZ_FACTOR=1000` for a long run.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Bytes that have a special meaning in most formats.
const SPECIAL: &[u8] = b"\0\n\r\t \"'\\#;=/.:,[]{}07\x7f\x80\xc3\xff\xfe\xef\xbb\xbf";

/// A source of random mutations.
#[derive(Debug)]
pub struct Fuzzer(u64);

impl Fuzzer {
    /// Calls `check` with `runs` different fuzzers, and names the seed if it panics.
    pub fn run(runs: u64, mut check: impl FnMut(&mut Self)) {
        let factor = std::env::var("DEPLOYINATOR_FUZZ_FACTOR")
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(1);
        for seed in 1..=runs * factor {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| {
                check(&mut Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
            })) {
                eprintln!("the fuzzer's seed was {seed}");
                resume_unwind(panic);
            }
        }
    }

    /// A number from 0 to `limit`, exclusive.
    pub fn below(&mut self, limit: usize) -> usize {
        // Marsaglia's xorshift.
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).unwrap_or_default() % limit.max(1)
    }

    /// A random element of `all`.
    pub fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// A random byte, usually from `SPECIAL`.
    pub fn byte(&mut self) -> u8 {
        if self.below(4) == 0 { self.below(256).to_le_bytes()[0] } else { self.pick(SPECIAL) }
    }

    /// The input after a few insertions, deletions and repetitions.
    pub fn mutate(&mut self, input: &[u8]) -> Vec<u8> {
        let mut bytes = input.to_vec();
        for _ in 0..=self.below(4) {
            let from = self.below(bytes.len() + 1);
            let to = bytes.len().min(from + self.below(9));
            let new = match self.below(8) {
                0 => bytes[from..to].repeat(self.below(700)),
                1 => Vec::new(),
                2 => vec![self.byte()],
                _ => [&[self.byte()], &bytes[from..to]].concat(),
            };
            bytes.splice(from..to, new);
        }
        bytes
    }
}
