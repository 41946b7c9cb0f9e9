//! Finds the tests in the source files, to compare them with those that were built.
//!
//! Otherwise a test behind a feature, or in a file that no `mod` names, would silently never run.

use std::{collections::BTreeMap, path::Path};

use anyhow::Result;

use super::programs::Program;
use crate::{
    house::Tree,
    verify::{Problem, Tier},
};

/// The tests that one step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suite {
    /// All tests outside the other suites. They need only Rust.
    Default,
    Nix,
    Aws,
    Lab,
    Proxies,
    Databases,
    Images,
    Monitoring,
}

/// The other suites, with the path prefixes of their sources.
const SUITES: [(Suite, &[&str]); 7] = [
    (
        Suite::Nix,
        &["crates/host/tests/real/", "crates/adapters/nixstore/tests/real/", "tests/tests/nix"],
    ),
    (
        Suite::Aws,
        &["crates/adapters/aws/src/sdk", "crates/adapters/aws/tests/sdk/", "tests/tests/aws"],
    ),
    (Suite::Lab, &["tests/lab/"]),
    (Suite::Proxies, &["tests/tests/proxies/"]),
    (Suite::Databases, &["tests/tests/databases/"]),
    (Suite::Images, &["tests/tests/images/"]),
    (Suite::Monitoring, &["tests/tests/monitoring/"]),
];

impl Suite {
    fn of_source(path: &Path) -> Self {
        let has = |sources: &[&str]| {
            sources.iter().any(|start| path.to_string_lossy().starts_with(start))
        };
        SUITES.iter().find(|(_, sources)| has(sources)).map_or(Self::Default, |it| it.0)
    }
}

/// The tests of a suite that are in none of these programs.
pub(crate) fn unbuilt_tests(
    root: &Path,
    suite: Suite,
    programs: &[Program],
    tier: &Tier,
) -> Result<Vec<Problem>> {
    let tree = Tree::read(root)?;
    let sources = tree.with_extension("rs").filter(|(path, _)| match tier {
        Tier::Quick(changes) => changes.has_crate_of(path),
        _ => true,
    });
    Ok(missing(root, sources.filter(|(path, _)| Suite::of_source(path) == suite), programs))
}

fn missing<'t>(
    root: &Path,
    sources: impl Iterator<Item = (&'t Path, &'t str)>,
    programs: &[Program],
) -> Vec<Problem> {
    // Modules of one crate can have tests of the same name, so match each built test with only one
    // test in the sources.
    let mut built: BTreeMap<&str, Vec<&Path>> = BTreeMap::new();
    for program in programs {
        for name in &program.tests {
            built
                .entry(name.rsplit("::").next().unwrap_or(name))
                .or_default()
                .push(&program.folder);
        }
    }
    let mut problems = Vec::new();
    for (path, text) in sources {
        for (line, name) in tests_in(text) {
            let folders = built.entry(name).or_default();
            match folders.iter().position(|folder| root.join(path).starts_with(folder)) {
                Some(index) => drop(folders.swap_remove(index)),
                None => {
                    let advice = "declare its module, or name its file in SUITES of crates/dev/xtask/src/testing/sources.rs";
                    problems.push(Problem::at(
                        path,
                        line,
                        format!("the test {name} was not built: {advice}"),
                    ));
                }
            }
        }
    }
    problems
}

/// The functions that have a test attribute, with their lines.
fn tests_in(text: &str) -> Vec<(usize, &str)> {
    let mut tests = Vec::new();
    let mut is_test = false;
    for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
        is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
        let function = line.trim_start_matches("async ").strip_prefix("fn ");
        if let Some((name, _)) = function.and_then(|rest| rest.split_once('(')).filter(|_| is_test)
        {
            is_test = false;
            // The names of a macro's tests are not in its source.
            if !name.starts_with('$') {
                tests.push((number, name));
            }
        }
    }
    tests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbuilt_test_is_reported() {
        let text = "#[test]\nfn one() {}\nfn helper() {}\n  #[tokio::test]\n  #[should_panic]\n  async fn two() {}\n";
        let sources =
            [(Path::new("crates/a/src/x.rs"), text), (Path::new("crates/a/src/y.rs"), text)];
        let programs = [
            Program::fake("a", "/r/crates/a".as_ref(), &["x::one", "x::two", "y::one"]),
            Program::fake("b", "/r/crates/b".as_ref(), &["y::two"]),
        ];
        let found = missing("/r".as_ref(), sources.into_iter(), &programs);
        let [only] = &found[..] else { panic!("{found:?}") };
        assert!(
            only.to_string().starts_with("crates/a/src/y.rs:6: the test two was not built"),
            "{only}"
        );
    }
}
