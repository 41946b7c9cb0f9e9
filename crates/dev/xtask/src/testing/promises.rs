//! Checks that `cargo test` runs a test for each promise.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, Result};

use super::{Group, Test};
use crate::verify::Problem;

const FILE: &str = "tests/promises.toml";
/// The page with the table of promises.
const PAGE: &str = "docs/ARCHITECTURE.md";

/// Prefixes of [test ids](Test::id), by promise.
type PromiseTests = BTreeMap<String, Vec<String>>;

pub(super) fn check(root: &Path, tests: &[Test]) -> Result<Vec<Problem>> {
    let read = |path| fs::read_to_string(root.join(path)).with_context(|| format!("read {path}"));
    let listed = toml::from_str(&read(FILE)?).with_context(|| format!("parse {FILE}"))?;
    let standard = tests.iter().filter(|test| test.group() == Group::Standard);
    let ids: Vec<String> = standard.map(Test::id).collect();
    Ok(problems(&listed, &read(PAGE)?, &ids)
        .into_iter()
        .map(|text| Problem::in_file(FILE, text))
        .collect())
}

fn problems(listed: &PromiseTests, page: &str, ids: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    for prefix in listed.values().flatten() {
        if !ids.iter().any(|id| id.starts_with(prefix)) {
            problems.push(format!("`cargo test` runs no test that begins with {prefix:?}"));
        }
    }
    let promises = promises(page);
    if promises.is_empty() {
        problems.push(format!("{PAGE} has no table of promises"));
    }
    for promise in promises {
        if listed.get(promise).is_none_or(Vec::is_empty) {
            problems.push(format!("{promise} has no test: list one"));
        }
    }
    problems
}

fn promises(page: &str) -> Vec<&str> {
    let first_cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    first_cells
        .filter(|cell| cell.strip_prefix('P').is_some_and(|rest| rest.parse::<u32>().is_ok()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_entries_and_untested_promises_are_reported() {
        let listed = toml::from_str("P1 = ['model a::']\nP2 = ['model gone']").unwrap();
        let page = "| P1 | one |\n| P2 | two |\n| P3 | three |\n| Page | other |";
        assert_eq!(
            problems(&listed, page, &["model a::b".to_owned()]),
            [
                "`cargo test` runs no test that begins with \"model gone\"",
                "P3 has no test: list one"
            ]
        );
    }
}
