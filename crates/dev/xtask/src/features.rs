//! Checks that all builds give dependencies the same features.
//!
//! Cargo resolves features per command. If they differ, it rebuilds the dependency and all its
//! dependents.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::{
    build::WITH_AWS,
    shell::Shell,
    verify::{Problem, StepResult},
};

/// The crate that asks for all features.
pub(crate) const CRATE: &str = "features";
pub(crate) const MANIFEST: &str = "crates/dev/features/Cargo.toml";

/// Checks that dependencies get the same features in a build of [`CRATE`] alone as in the whole
/// workspace with AWS.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let tree = |packages: &[&str]| {
        let mut command =
            shell.cargo(["tree", "--locked", "--prefix", "none", "--format", "{p}|{f}"]);
        command.args(packages);
        shell.read(command)
    };
    let smallest = tree(&["-p", CRATE])?;
    let largest = tree(&["--workspace", "--features", WITH_AWS])?;
    Ok(StepResult::from_problems(differences(&smallest, &largest)))
}

fn differences(smallest: &str, largest: &str) -> Vec<Problem> {
    let smallest = dependencies(smallest);
    let largest = dependencies(largest);
    let is_shared = |name| smallest.iter().any(|(known, _)| *known == name);
    let differing = largest.difference(&smallest).filter(|(name, _)| is_shared(*name));
    let problem = |(name, features): &(&str, &str)| {
        Problem::in_file(
            MANIFEST,
            format!("some builds give {name} the features {features}: enable them here"),
        )
    };
    differing.map(problem).collect()
}

/// Parses third-party crates and their features from `cargo tree`. Workspace crates are those with
/// a path.
fn dependencies(tree: &str) -> BTreeSet<(&str, &str)> {
    let crates = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once('|'));
    crates.filter(|(name, _)| !name.contains(" (/")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_shared_dependency_with_different_features() {
        let smallest = "agent v1 (/r/agent)|\ntime v1|std\nsyn v3|full\nsyn v3|full (*)\n";
        let largest =
            "agent v1 (/r/agent)|aws\ntime v1|parsing,std (*)\nsyn v3|full\naws-config v1|rt\n";
        let found: Vec<String> =
            differences(smallest, largest).into_iter().map(|it| it.text).collect();
        assert_eq!(found, ["some builds give time v1 the features parsing,std: enable them here"]);
    }
}
