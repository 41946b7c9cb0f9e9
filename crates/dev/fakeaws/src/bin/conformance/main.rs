//! Sends the same requests to fakeaws and to moto, an independent AWS mock in Python, and compares
//! the responses. `cargo xtask conformance` installs moto and runs this program.
//!
//! Guarantees: the run fails on a difference that `conformance/differences.toml` does not list, and
//! on a listed one that no longer occurs. Each listed difference cites the AWS document that
//! defines the correct behaviour.
//!
//! Out of scope: real AWS, which this program must never contact.

mod facts;
mod steps;
mod worlds;

use std::{collections::BTreeMap, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result};
use clap::Parser;

use self::{
    facts::Mismatch,
    steps::{Difference, Step},
    worlds::Account,
};

/// Compares fakeaws with moto.
#[derive(Debug, Parser)]
#[command(name = "deployinator-conformance")]
struct Arguments {
    /// A Python interpreter with moto installed.
    #[arg(long, value_name = "FILE")]
    python: PathBuf,
    /// Print every comparison.
    #[arg(long)]
    verbose: bool,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("conformance: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the number of problems.
#[tokio::main]
async fn run(arguments: &Arguments) -> Result<usize> {
    let steps = steps::steps()?;
    let listed = steps::differences()?;
    let mut ours = Account::fakeaws().await.context("create an account in fakeaws")?;
    let mut theirs = Account::moto(&arguments.python).await.context("create an account in moto")?;
    let mut observed = Vec::new();
    let mut calls = 0;
    for step in &steps {
        match step {
            Step::Action(action) => {
                ours.apply_action(action).await.with_context(|| format!("{action} in fakeaws"))?;
                theirs.apply_action(action).await.with_context(|| format!("{action} in moto"))?;
            }
            Step::Call(call) => {
                let our_facts = ours
                    .fetch_facts(call)
                    .await
                    .with_context(|| format!("ask fakeaws: {}", call.name))?;
                let their_facts = theirs
                    .fetch_facts(call)
                    .await
                    .with_context(|| format!("ask moto: {}", call.name))?;
                if arguments.verbose {
                    println!("{}\n  fakeaws {our_facts:?}\n  moto    {their_facts:?}", call.name);
                }
                observed.extend(facts::compare(&call.name, &our_facts, &their_facts));
                calls += 1;
            }
        }
    }
    let problems = find_problems(&observed, &listed);
    for problem in &problems {
        println!("{problem}");
    }
    let verdict = if problems.is_empty() { "ok" } else { "FAILED" };
    let differences = listed.len();
    let count = problems.len();
    println!(
        "conformance: {verdict}, {calls} calls, {differences} differences listed, {count} problems"
    );
    Ok(count)
}

/// Reports unlisted differences, and listed ones that did not occur.
fn find_problems(observed: &[Mismatch], listed: &[Difference]) -> Vec<String> {
    let listed: Vec<Mismatch> = listed.iter().flat_map(Difference::facts).collect();
    let unlisted = observed
        .iter()
        .filter(|observed| !listed.contains(observed))
        .map(|observed| ("not listed", observed));
    let stale = listed.iter().filter(|listed| !observed.contains(listed));
    let problems = unlisted.chain(stale.map(|listed| ("listed but not observed", listed)));
    let describe = |(label, mismatch): (&str, &Mismatch)| {
        let Mismatch { call, fact, fakeaws, moto } = mismatch;
        format!("{label}: {call}: {fact}: fakeaws {fakeaws:?}, moto {moto:?}")
    };
    problems.map(describe).collect()
}

/// The values of the `$name` placeholders in requests and facts.
type Names = BTreeMap<String, String>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_and_stale_differences_are_reported() {
        let listed = steps::differences().unwrap();
        assert!(listed.iter().all(|difference| difference.document.len() > 20));
        let mismatch = |moto: &str| Mismatch {
            call: "a".to_owned(),
            fact: "status".to_owned(),
            fakeaws: "200".to_owned(),
            moto: moto.to_owned(),
        };
        let status = |text: &str| [("status".to_owned(), text.to_owned())].into();
        let entry = [Difference {
            call: "a".to_owned(),
            fakeaws: status("200"),
            moto: status("500"),
            document: String::new(),
        }];
        assert!(find_problems(&[mismatch("500")], &entry).is_empty());
        assert_eq!(find_problems(&[mismatch("501")], &entry).len(), 2);
        assert_eq!(find_problems(&[], &entry).len(), 1);
        assert_eq!(find_problems(&[mismatch("500")], &[]).len(), 1);
    }

    #[test]
    fn steps_parse_and_have_unique_names() {
        let steps = steps::steps().unwrap();
        let mut names: Vec<&str> = steps
            .iter()
            .filter_map(
                |step| if let Step::Call(call) = step { Some(call.name.as_str()) } else { None },
            )
            .collect();
        let total = names.len();
        names.sort_unstable();
        names.dedup();
        assert!(total > 40 && names.len() == total, "{total} calls, {} names", names.len());
        let facts = facts::Facts::default();
        assert!(facts::compare("a", &facts, &facts).is_empty());
    }
}
