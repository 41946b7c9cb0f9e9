//! Repository rules that the compiler cannot check. Each rule has its own file, and is a pure
//! function of the tree.
//!
//! Guarantees: each problem names the file, the line and the fix.
//!
//! Out of scope: local suppressions. If a rule gives a false positive, change the rule.

mod agent_layers;
mod crates;
mod lengths;
mod links;
mod markdown;
mod portable;
mod protos;
mod tree;

use anyhow::Result;

pub(crate) use self::{links::linked_paths, tree::Tree};
use crate::{metadata::Metadata, shell::Shell, verify::StepResult};

/// Checks the tree against every rule.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let metadata = Metadata::of_workspace(shell)?;
    let tree = Tree::read(shell.root())?;
    let rules = [lengths::check, links::check, protos::check, agent_layers::check];
    let mut problems = crates::check(&metadata, &tree);
    problems.extend(rules.iter().flat_map(|rule| rule(&tree)));
    problems.extend(portable::check(shell, &tree)?);
    Ok(StepResult::from_problems(problems))
}
