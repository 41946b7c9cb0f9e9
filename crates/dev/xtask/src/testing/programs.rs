//! Builds test programs and lists their tests.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::{Group, Test};
use crate::{
    features,
    shell::{Shell, describe},
    verify::{Changes, Tier},
};

/// The program with the clusters of real processes.
pub(crate) const CLUSTER: &str = "tests/cluster";
/// Crates whose tests start the binaries of other crates.
const START_BINARIES: [&str; 2] = ["bench", "tests"];

/// A compiled test program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Program {
    /// The name of the crate's folder, followed by the target's name if that differs: `model`,
    /// `tests/cluster`.
    pub(crate) name: String,
    pub(crate) executable: PathBuf,
    /// The crate's folder, in which the program runs.
    pub(crate) folder: PathBuf,
    /// All tests, including the ignored ones.
    pub(crate) tests: Vec<String>,
    /// The reason of each ignored test.
    pub(crate) ignored: BTreeMap<String, String>,
}

/// The command that compiles a tier's crates.
pub(crate) fn build_command(shell: &Shell, tier: &Tier) -> Command {
    let mut command = shell.cargo(["build", "--locked", "--bins", "--tests"]);
    match partial_build(tier) {
        Some(changes) => {
            command.args(changes.packages().chain([features::CRATE]).flat_map(|name| ["-p", name]))
        }
        None => command.arg("--workspace"),
    };
    command
}

/// Returns the changes if only the changed crates need to be built, or `None` for the whole
/// workspace.
fn partial_build(tier: &Tier) -> Option<&Changes> {
    let Tier::Quick(changes) = tier else { return None };
    (!changes.packages().any(|name| START_BINARIES.contains(&name))).then_some(changes)
}

/// Runs a build, and returns the test programs in it.
pub(crate) fn build(shell: &Shell, mut build: Command) -> Result<Vec<Program>> {
    let errors = if shell.verbose() { Stdio::inherit() } else { Stdio::piped() };
    build.arg("--message-format=json-render-diagnostics").stderr(errors);
    let command_line = describe(&build);
    let output =
        shell.time_compile(|| build.output()).with_context(|| format!("start {command_line}"))?;
    ensure!(output.status.success(), "{command_line}\n{}", String::from_utf8_lossy(&output.stderr));
    let mut programs = parse(&String::from_utf8_lossy(&output.stdout));
    for program in &mut programs {
        program.tests = names(&program.executable, &[])?;
        program.ignored = ignore_reasons(&program.executable)?;
    }
    Ok(programs)
}

/// The tests of these programs. Clusters come first: they take longest, and the short tests fill
/// the gaps at the end.
pub(crate) fn list(programs: &[Program]) -> Vec<Test<'_>> {
    let tests =
        programs.iter().flat_map(|program| program.tests.iter().map(|name| Test { program, name }));
    let mut tests: Vec<Test> = tests.filter(|test| test.group() != Group::Helper).collect();
    tests.sort_by_key(|test| (test.program.name != CLUSTER, test.id()));
    tests
}

fn names(executable: &Path, filter: &[&str]) -> Result<Vec<String>> {
    let listed =
        output(Command::new(executable).args(["--list", "--format", "terse"]).args(filter))?;
    Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// The `#[ignore]` reason of each ignored test. `--list` omits the reasons, so this selects the
/// tests without `--ignored`: libtest then skips each test and prints its reason.
fn ignore_reasons(executable: &Path) -> Result<BTreeMap<String, String>> {
    let ignored = names(executable, &["--ignored"])?;
    if ignored.is_empty() {
        return Ok(BTreeMap::new());
    }
    let printed = output(Command::new(executable).arg("--exact").args(&ignored))?;
    let reason = |name: String| {
        let prefix = format!("test {name} ... ignored, ");
        let reason = printed.lines().find_map(|line| line.strip_prefix(&prefix));
        let reason =
            reason.with_context(|| format!("{name} is ignored without a reason: give one"))?;
        Ok((name, reason.to_owned()))
    };
    ignored.into_iter().map(reason).collect()
}

fn output(command: &mut Command) -> Result<String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("start {}", describe(command)))?;
    ensure!(output.status.success(), "{} failed with {}", describe(command), output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// One line of cargo's JSON output.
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

fn parse(messages: &str) -> Vec<Program> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Message>(line).ok());
    let program = |message: Message| {
        message.profile.filter(|profile| profile.test)?;
        let target = message.target?.name;
        let folder = message.manifest_path?.parent()?.to_owned();
        let package = folder.file_name()?.to_string_lossy().into_owned();
        let name = if package == target { package } else { format!("{package}/{target}") };
        Some(Program {
            name,
            executable: message.executable?,
            folder,
            tests: vec![],
            ignored: BTreeMap::new(),
        })
    };
    messages.filter_map(program).collect()
}

#[cfg(test)]
impl Program {
    /// A program that was never built.
    pub(crate) fn fake(name: &str, folder: &Path, tests: &[&str]) -> Self {
        let tests = tests.iter().map(|&test| test.to_owned()).collect();
        Self {
            name: name.into(),
            executable: PathBuf::new(),
            folder: folder.into(),
            tests,
            ignored: BTreeMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignore_reasons_are_read_from_a_real_test_program() {
        let reasons = ignore_reasons(&std::env::current_exe().unwrap()).unwrap();
        assert_eq!(
            reasons["verify::snapshot::tests::checkout_uses_head_and_preserves_local_edits"],
            "needs git"
        );
    }

    #[test]
    fn test_programs_are_read_from_cargo_output() {
        let messages = r#"
            {"reason":"compiler-artifact","manifest_path":"/r/crates/agent/Cargo.toml","target":{"name":"deployinatord"},"profile":{"test":false},"executable":"/t/deployinatord"}
            {"reason":"compiler-artifact","manifest_path":"/r/crates/agent/Cargo.toml","target":{"name":"agent"},"profile":{"test":true},"executable":"/t/deps/agent-1"}
            {"reason":"compiler-artifact","manifest_path":"/r/crates/raft/Cargo.toml","target":{"name":"nodes"},"profile":{"test":true},"executable":"/t/deps/nodes-1"}
            {"reason":"build-finished","success":true}"#;
        let found = parse(messages);
        let names: Vec<&str> = found.iter().map(|found| found.name.as_str()).collect();
        assert_eq!(names, ["agent", "raft/nodes"]);
        assert_eq!(
            (&*found[1].executable, &*found[1].folder),
            ("/t/deps/nodes-1".as_ref(), "/r/crates/raft".as_ref())
        );
    }
}
