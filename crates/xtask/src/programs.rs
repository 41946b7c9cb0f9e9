//! Builds test programs, and runs them one after another with the time that each of their tests took.
//!
//! Not by `cargo test`, which measures nothing and may build once more than the binaries that the tests start.

use std::{
    collections::BTreeSet,
    num::NonZeroUsize,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::{
    shell::{Ran, Shell, describe},
    verify::StepResult,
};

/// So many more tests than processors at the same time: those of clusters wait now and then, for timers and for each other.
const TESTS_BESIDE: usize = 2;
/// The lab has a runner of its own.
const LAB: &str = "lab";
/// So many tests of a program may fail beside others and pass alone. More are no matter of a busy machine.
const SECOND_TRIES: usize = 12;
/// So much is told of why such a test failed.
const WHY_WORDS: usize = 80;
/// Tests of clusters that take all processors. Beside others they fail, and slow those down.
const ALONE: [&str; 2] = ["a_thousand_watchers", "two_hundred_pushes"];
/// So many of the slowest tests are named.
const SLOWEST: usize = 10;

/// A program with tests in it.
#[derive(Debug, PartialEq, Eq)]
struct Program {
    name: String,
    executable: PathBuf,
    /// Its crate's folder, where it is run.
    folder: PathBuf,
}

/// A test that has ended, and how long it took.
type Timed = (Duration, String);

/// Builds what `build` says, and runs all tests in it. Where one fails, the others are run all the same, and then it alone: whole fleets share a
/// machine here, and one that got too little of it has shown nothing. What passes only then is named.
pub(crate) fn check(shell: &Shell, build: Command, surroundings: fn(&mut Command)) -> Result<StepResult> {
    let programs = match shell.compiling(|| built(shell, build))? {
        Ok(programs) => programs,
        Err(report) => return Ok(StepResult::Failed { report }),
    };
    let run = |program: &Program, arguments: &[&str]| {
        let mut command = program.command();
        surroundings(&mut command);
        command.args(arguments);
        shell.run(command)
    };
    let turns =
        programs.iter().flat_map(|program| program.turns().into_iter().map(move |which| (program, which)));
    let first_tries: Result<Vec<_>> =
        shell.testing(|| turns.map(|(program, which)| Ok((program, run(program, &which)?))).collect());
    let (mut notes, mut timed, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (program, ran) in first_tries? {
        timed.extend(ran.output.lines().filter_map(ended).map(|(took, test)| (took, program.of(&test))));
        if ran.succeeded {
            notes.extend(closing_line(&ran.output));
            continue;
        }
        match alone(&failed(&ran.output), |arguments| run(program, arguments))? {
            None => failures.push(format!("{}:\n{}", program.name, ran.unseen.trim_end())),
            Some(Err(report)) => failures.push(format!("{}:\n{}", program.name, report.trim_end())),
            Some(Ok(passed)) => {
                for test in passed {
                    let why = why(&ran.output, test);
                    notes.push(format!("passed only alone: {}; at first: {why}", program.of(test)));
                }
            }
        }
    }
    if !failures.is_empty() {
        return Ok(StepResult::Failed { report: failures.join("\n") });
    }
    notes.extend(slowest(timed));
    Ok(StepResult::Passed { notes })
}

/// Runs tests that have failed beside others once more, one by one; nothing where they are too many. The inner error is what the first said that
/// fails again.
fn alone(
    failed: &[String],
    run: impl Fn(&[&str]) -> Result<Ran>,
) -> Result<Option<Result<&[String], String>>> {
    if !(1..=SECOND_TRIES).contains(&failed.len()) {
        return Ok(None);
    }
    for test in failed {
        let ran = run(&["--exact", test])?;
        if !ran.succeeded {
            return Ok(Some(Err(ran.unseen)));
        }
    }
    Ok(Some(Ok(failed)))
}

impl Program {
    /// The arguments of each of its runs. Together they pick every test once.
    fn turns(&self) -> Vec<Vec<&'static str>> {
        if self.name != "tests/cluster" {
            return vec![Vec::new()];
        }
        let others = ALONE.into_iter().flat_map(|name| ["--skip", name]).collect();
        [others].into_iter().chain(ALONE.map(|name| vec![name])).collect()
    }

    fn of(&self, test: &str) -> String {
        format!("{} {test}", self.name)
    }

    /// As cargo would start it. Its own measuring is not stable yet, which it is told to do without.
    fn command(&self) -> Command {
        let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get) + TESTS_BESIDE;
        let mut command = Command::new(&self.executable);
        command.args(["-Zunstable-options", "--report-time"]).env("RUSTC_BOOTSTRAP", "1");
        command.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder).stdin(Stdio::null());
        if std::env::var_os("RUST_TEST_THREADS").is_none() {
            command.env("RUST_TEST_THREADS", threads.to_string());
        }
        command
    }
}

/// One line of cargo's account of a build.
#[derive(Deserialize)]
struct Message {
    target: Option<Target>,
    profile: Option<Profile>,
    manifest_path: Option<PathBuf>,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Runs the build. The inner error is what the compiler said.
fn built(shell: &Shell, mut build: Command) -> Result<Result<Vec<Program>, String>> {
    let errors = if shell.verbose() { Stdio::inherit() } else { Stdio::piped() };
    build.arg("--message-format=json-render-diagnostics").stderr(errors);
    let what = describe(&build);
    let output = build.output().with_context(|| format!("start {what}"))?;
    Ok(match output.status.success() {
        true => Ok(programs(&String::from_utf8_lossy(&output.stdout))),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    })
}

fn programs(messages: &str) -> Vec<Program> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Message>(line).ok());
    let program = |message: Message| {
        message.profile.filter(|profile| profile.test)?;
        let target = message.target.map(|target| target.name).filter(|target| target != LAB)?;
        let folder = message.manifest_path?.parent()?.to_owned();
        let of = folder.file_name()?.to_string_lossy().into_owned();
        let name = if of == target { of } else { format!("{of}/{target}") };
        Some(Program { name, executable: message.executable?, folder })
    };
    messages.filter_map(program).collect()
}

/// Reads `test ids::names ... ok <1.204s>`.
fn ended(line: &str) -> Option<Timed> {
    let (test, rest) = line.strip_prefix("test ")?.split_once(" ... ")?;
    let took = rest.strip_suffix("s>")?.rsplit_once('<')?.1.parse().ok()?;
    Some((Duration::try_from_secs_f64(took).ok()?, test.to_owned()))
}

/// The tests that have failed. Some start themselves once more in namespaces of their own, and are named twice.
fn failed(output: &str) -> Vec<String> {
    let lines = output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... FAILED"));
    lines.map(|(test, _)| test.to_owned()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// What a test that has failed said of it, in one line. Logs of its agents may come before that.
fn why(output: &str, test: &str) -> String {
    let head = format!("---- {test} stdout ----");
    let own = output.lines().skip_while(|line| *line != head).skip(1);
    let own = own.take_while(|line| !line.starts_with("---- ") && *line != "failures:");
    let said = own.skip_while(|line| !line.starts_with("Error: ") && !line.contains(" panicked at "));
    let words: Vec<&str> = said.flat_map(str::split_whitespace).take(WHY_WORDS).collect();
    if words.is_empty() { "no reason given".to_owned() } else { words.join(" ") }
}

/// The line in which a program sums up, word for word; none where it ran no test.
fn closing_line(output: &str) -> Option<String> {
    let line = output.lines().rfind(|line| line.starts_with("test result: "))?;
    (!line.contains(" 0 passed; 0 failed; 0 ignored;")).then(|| line.to_owned())
}

fn slowest(mut timed: Vec<Timed>) -> impl Iterator<Item = String> {
    timed.sort_by(|one, other| other.cmp(one));
    let lines = timed.into_iter().take(SLOWEST);
    lines.map(|(took, test)| format!("slow: {:.1} s {test}", took.as_secs_f64()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_programs_are_found_where_cargo_says_they_are() {
        let messages = r#"
            {"reason":"compiler-artifact","manifest_path":"/r/crates/agent/Cargo.toml","target":{"name":"deployinatord"},"profile":{"test":false},"executable":"/t/deployinatord"}
            {"reason":"compiler-artifact","manifest_path":"/r/crates/agent/Cargo.toml","target":{"name":"agent"},"profile":{"test":true},"executable":"/t/deps/agent-1"}
            {"reason":"compiler-artifact","manifest_path":"/r/crates/raft/Cargo.toml","target":{"name":"nodes"},"profile":{"test":true},"executable":"/t/deps/nodes-1"}
            {"reason":"compiler-artifact","manifest_path":"/r/tests/Cargo.toml","target":{"name":"lab"},"profile":{"test":true},"executable":"/t/deps/lab-1"}
            {"reason":"build-finished","success":true}"#;
        let found = programs(messages);
        assert_eq!(
            found.iter().map(|found| found.name.as_str()).collect::<Vec<_>>(),
            ["agent", "raft/nodes"]
        );
        assert_eq!(
            (&*found[1].executable, &*found[1].folder),
            ("/t/deps/nodes-1".as_ref(), "/r/crates/raft".as_ref())
        );
    }

    #[test]
    fn times_are_read_and_the_slowest_come_first() {
        let output = "running 3 tests\ntest a::fast ... ok <0.001s>\ntest a::slow ... ok <12.500s>\ntest b ... ignored\n";
        let timed: Vec<_> = output.lines().filter_map(ended).collect();
        assert_eq!(timed.len(), 2);
        assert_eq!(slowest(timed).next().as_deref(), Some("slow: 12.5 s a::slow"));
    }

    #[test]
    fn what_failed_is_named_once() {
        let output = "test b::two ... FAILED\ntest result: FAILED. 0 passed\ntest b::two ... FAILED <9.1s>\ntest a ... ok <1.0s>\n\
                      test a::one ... FAILED <0.2s>\n";
        assert_eq!(failed(output), ["a::one", "b::two"]);
    }

    #[test]
    fn a_failure_is_told_by_its_own_error_or_panic() {
        let output = "---- a stdout ----\n--- h1 ---\na log\nError: waited\n\nCaused by:\n    no leader\n\n---- b stdout ----\n\
                      thread 'b' panicked at b.rs:1:1:\n1 is not 2\n---- c stdout ----\n\nfailures:\nError: of none\n";
        assert_eq!(why(output, "a"), "Error: waited Caused by: no leader");
        assert_eq!(why(output, "b"), "thread 'b' panicked at b.rs:1:1: 1 is not 2");
        assert_eq!(why(output, "c"), "no reason given");
    }

    #[test]
    fn the_closing_line_is_kept_where_a_test_was_run() {
        let ran = "test a ... ok\n\ntest result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s\n\n";
        assert!(closing_line(ran).unwrap().starts_with("test result: ok. 12 passed;"));
        let none =
            "test result: ok. 0 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s";
        assert_eq!(closing_line(none), None);
    }
}
