//! Selects the tests of a tier by `tests/tiers.toml`, and checks that file.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::Test;
use crate::verify::{Problem, SLOW_TEST_SHARES, Tier};

const FILE: &str = "tests/tiers.toml";
/// Has the table of promises.
const PROMISES: &str = "docs/ARCHITECTURE.md";

/// Lists of tests, each by the beginning of its [id](Test::id). The file explains them.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Tiers {
    slow: Vec<String>,
    full: Vec<String>,
    alone: Vec<String>,
    promises: BTreeMap<String, Vec<String>>,
}

/// The tests of one run.
pub(super) struct Selection<'p> {
    pub(super) tests: Vec<Test<'p>>,
    /// A line for each group of tests that does not run.
    pub(super) left_out: Vec<String>,
}

fn is_in(list: &[String], test: &Test) -> bool {
    let id = test.id();
    list.iter().any(|start| id.starts_with(start))
}

impl Tiers {
    pub(super) fn read(root: &Path) -> Result<Self> {
        let text = fs::read_to_string(root.join(FILE)).with_context(|| format!("read {FILE}"))?;
        toml::from_str(&text).with_context(|| format!("parse {FILE}"))
    }

    pub(super) fn runs_alone(&self, test: &Test) -> bool {
        is_in(&self.alone, test)
    }

    pub(super) fn select<'p>(&self, all: Vec<Test<'p>>, tier: &Tier) -> Selection<'p> {
        let (mut tests, mut slow_seen) = (Vec::new(), 0);
        let mut left_out: BTreeMap<&str, BTreeMap<String, usize>> = BTreeMap::new();
        for test in all {
            let reason = match tier {
                Tier::All => None,
                Tier::Quick(changes) if !changes.selects(&test) => Some("unchanged"),
                _ if is_in(&self.full, &test) => Some("only in --all"),
                _ if is_in(&self.slow, &test) => {
                    slow_seen += 1;
                    (!tier.has_part(SLOW_TEST_SHARES, slow_seen)).then_some("slow")
                }
                _ => None,
            };
            match reason {
                None => tests.push(test),
                Some(reason) => *left_out.entry(reason).or_default().entry(group(&test)).or_default() += 1,
            }
        }
        let line = |(reason, groups): (&str, BTreeMap<String, usize>)| {
            let names: Vec<String> = groups.iter().map(|(name, count)| format!("{name} {count}")).collect();
            format!("left out, {reason}: {}", names.join(", "))
        };
        Selection { tests, left_out: left_out.into_iter().map(line).collect() }
    }

    /// Every entry names a test, and every promise has one that each landing runs.
    pub(super) fn check(&self, root: &Path, tests: &[Test]) -> Result<Vec<Problem>> {
        let page = fs::read_to_string(root.join(PROMISES)).with_context(|| format!("read {PROMISES}"))?;
        Ok(self.problems(&page, tests).into_iter().map(|text| Problem::of(FILE, text)).collect())
    }

    fn problems(&self, page: &str, tests: &[Test]) -> Vec<String> {
        let ids: Vec<String> = tests.iter().map(Test::id).collect();
        let entries =
            [&self.slow, &self.full, &self.alone].into_iter().chain(self.promises.values()).flatten();
        let stale = entries.filter(|start| !ids.iter().any(|id| id.starts_with(*start)));
        let mut problems: Vec<String> = stale.map(|start| format!("no test begins with {start:?}")).collect();
        let always = self.select(tests.to_vec(), &Tier::Default).tests;
        let promises = promises(page);
        if promises.is_empty() {
            problems.push(format!("{PROMISES} has no table of promises"));
        }
        for promise in promises {
            let named = self.promises.get(promise).map(Vec::as_slice).unwrap_or_default();
            if !always.iter().any(|test| is_in(named, test)) {
                problems.push(format!(
                    "{promise} has no test that every landing runs: name one under [promises]"
                ));
            }
        }
        problems
    }
}

/// A test's program, or its file if it is a cluster test.
fn group(test: &Test) -> String {
    match test.name.split_once("::") {
        Some((module, _)) if test.program.name == super::programs::CLUSTER => format!("{module}.rs"),
        _ => test.program.name.clone(),
    }
}

/// The first cells of table rows such as `| P1 | … |`.
fn promises(page: &str) -> Vec<&str> {
    let cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(' ').next());
    cells.filter(|cell| cell.strip_prefix('P').is_some_and(|number| number.parse::<u32>().is_ok())).collect()
}

#[cfg(test)]
mod tests {
    use super::{
        super::programs::{self, Program},
        *,
    };
    use crate::verify::Share;

    const TIERS: &str = "slow = ['a slow']\nfull = ['a full']\nalone = []\n[promises]\nP1 = ['a core']\n";

    fn programs() -> [Program; 1] {
        [Program::of("a", "/r".as_ref(), &["core", "full", "slow1", "slow2", "slow3", "slow4", "slow5"])]
    }

    #[test]
    fn each_slow_test_is_in_one_share_and_the_full_tier_has_all() {
        let (tiers, programs) = (toml::from_str::<Tiers>(TIERS).unwrap(), programs());
        let select = |tier| tiers.select(programs::list(&programs), &tier);
        let names = |tier| select(tier).tests.iter().map(|test| test.name).collect::<Vec<_>>();
        assert_eq!(names(Tier::Default), ["core"]);
        assert_eq!(select(Tier::Default).left_out, ["left out, only in --all: a 1", "left out, slow: a 5"]);
        assert_eq!(names(Tier::All), programs[0].tests);
        let mut landed: Vec<&str> = Share::all().flat_map(|share| names(Tier::Landing(share))).collect();
        landed.sort_unstable();
        let (core, slow) = landed.split_at(Share::all().count());
        assert!(core.iter().all(|name| *name == "core"), "{core:?}");
        assert_eq!(slow, &programs[0].tests[2..]);
    }

    #[test]
    fn a_promise_needs_a_test_in_every_landing_and_an_entry_needs_a_test() {
        let text = format!("{TIERS}P2 = ['a slow1', 'a renamed']\n");
        let (tiers, programs) = (toml::from_str::<Tiers>(&text).unwrap(), programs());
        let found =
            tiers.problems("| P1 | a |\n| P2 | b |\n| P3 | c |\n| Plan | d |\n", &programs::list(&programs));
        let starts = ["no test begins with \"a renamed\"", "P2 has no test", "P3 has no test"];
        assert_eq!(found.len(), starts.len(), "{found:?}");
        assert!(found.iter().zip(starts).all(|(found, start)| found.starts_with(start)), "{found:?}");
    }
}
