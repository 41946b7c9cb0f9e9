//! Checks that the recorded logs notice changes to `Fleet::apply`.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::{Mutant, SWITCH};
use crate::{shell::Shell, sim};

/// The replay must pass without a bug, and fail with each one that is marked `replay`.
pub(super) fn check(shell: &Shell, binary: &Path, selected: &[&Mutant]) -> Result<()> {
    let passes = |bug: &str| {
        let output = sim::replay_command(shell, binary).env(SWITCH, bug).output();
        output.map(|output| output.status.success()).context("start the replay")
    };
    ensure!(passes("")?, "the replay fails without a planted bug: run `cargo test -p sim`");
    for mutant in selected.iter().filter(|mutant| mutant.replay) {
        ensure!(!passes(&mutant.name)?, "the replay does not notice {}", mutant.name);
    }
    Ok(())
}
