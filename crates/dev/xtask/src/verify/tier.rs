//! The tiers of `cargo verify`. The slow steps are split into shares, and CI (`--landing`) runs one
//! share per commit.

use std::{fmt, str::FromStr};

use anyhow::{Context, Result};

use super::changes::Changes;
use crate::shell::Shell;

const SHARE_COUNT: u8 = 8;

/// How much is checked.
#[derive(Debug)]
pub(crate) enum Tier {
    /// Formatting, lints and the tests of the changed crates.
    Quick(Changes),
    /// The steps that need only Rust, without the slow ones.
    Default,
    /// CI's steps after `cargo test`. They include one share of the slow steps and of the extended
    /// tests, and those that the changed files affect.
    Landing(Share, Changes),
    All,
}

/// One part of the slow steps, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Share(pub(super) u8);

impl Share {
    /// Derives the share from the hash of `HEAD`, so that a run is reproducible.
    pub(super) fn of_head(shell: &Shell) -> Result<Self> {
        let commit = shell.head().context("--landing needs a git clone")?;
        Self::of_commit(&commit)
    }

    fn of_commit(commit: &str) -> Result<Self> {
        let byte = commit.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        Ok(Self(byte.with_context(|| format!("{commit:?} is not a commit"))? % SHARE_COUNT + 1))
    }

    /// Whether the item at `index` of a list belongs to this share.
    pub(crate) fn has(self, index: usize) -> bool {
        index % usize::from(SHARE_COUNT) + 1 == usize::from(self.0)
    }

    #[cfg(test)]
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (1..=SHARE_COUNT).map(Self)
    }
}

impl FromStr for Share {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.parse().ok().filter(|number| (1..=SHARE_COUNT).contains(number));
        number.map(Self).ok_or_else(|| format!("must be a number from 1 to {SHARE_COUNT}"))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "share {} of {SHARE_COUNT}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_index_belongs_to_one_share() {
        for index in 0..20 {
            assert_eq!(Share::all().filter(|share| share.has(index)).count(), 1, "{index}");
        }
    }

    #[test]
    fn commits_are_distributed_evenly_over_shares() {
        let shares: Vec<Share> =
            (0..=255).map(|byte| Share::of_commit(&format!("{byte:02x}f1")).unwrap()).collect();
        for share in Share::all() {
            assert_eq!(
                shares.iter().filter(|it| **it == share).count(),
                256 / usize::from(SHARE_COUNT)
            );
        }
    }
}
