//! `cargo xtask terraform`: checks the modules in `terraform/` with real Terraform and its AWS
//! provider.
//!
//! AWS is never contacted: module tests use a mock provider, and the examples are applied to moto,
//! an AWS mock. Everything runs in a copy in the target directory, because Terraform writes next to
//! its sources.

mod apply;
mod tools;
mod try_on_aws;

use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    thread,
};

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::tools::Terraform;
use crate::{
    metadata::Metadata,
    shell::{Shell, describe},
    verify::StepResult,
};

/// The paths that the modules and their tests read.
const INPUTS: [&str; 3] = ["terraform", "nixos", "docs/guide/aws.md"];
const EXAMPLES: [&str; 2] = ["terraform/examples/complete", "terraform/examples/nixos"];

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Only apply the examples to moto.
    #[arg(long)]
    apply: bool,
    /// Show Terraform's output.
    #[arg(long, short)]
    pub(crate) verbose: bool,
}

/// Checks the modules, or applies the examples.
pub(crate) fn terraform(shell: &Shell, options: &Options) -> Result<ExitCode> {
    prepare(shell)?;
    let verdict = match options.apply {
        true => {
            let workspace = Workspace::new(shell)?;
            verdict(&workspace, apply::apply(shell, &workspace)?)
        }
        false => check(shell)?,
    };
    Ok(verdict.print())
}

/// Installs Terraform, the provider, the AWS CLI and Python if they are missing.
pub(crate) fn prepare(shell: &Shell) -> Result<()> {
    Terraform::find_or_install(shell, &folder(shell)?)?;
    crate::setup::ensure("terraform")?;
    apply::prepare(shell)
}

/// Installs Terraform if it is missing, and returns a `PATH` that includes it.
pub(crate) fn path(shell: &Shell) -> Result<OsString> {
    let terraform = Terraform::find_or_install(shell, &folder(shell)?)?;
    let path = env::var_os("PATH").unwrap_or_default();
    let search_dirs =
        terraform.dir().map(Path::to_owned).into_iter().chain(env::split_paths(&path));
    env::join_paths(search_dirs).context("add Terraform to PATH")
}

/// Runs all checks. The examples are applied in parallel, because an apply mostly waits.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let workspace = Workspace::new(shell)?;
    thread::scope(|scope| {
        let applied = scope.spawn(|| apply::apply(shell, &workspace));
        let outcomes =
            workspace.modules.iter().map(|module| check_module(shell, &workspace, module));
        let mut outcomes = outcomes.collect::<Result<Vec<_>>>()?;
        outcomes.push(check_format(shell, &workspace)?);
        outcomes.extend(applied.join().expect("apply thread panicked")?);
        outcomes.push(try_on_aws::test(shell, &workspace)?);
        Ok(verdict(&workspace, outcomes))
    })
}

/// The outcome of one check.
enum Outcome {
    Passed(String),
    Failed(String),
}

fn verdict(workspace: &Workspace, outcomes: Vec<Outcome>) -> StepResult {
    let mut notes = vec![format!("with {}", workspace.terraform)];
    let mut problems = Vec::new();
    for outcome in outcomes {
        match outcome {
            Outcome::Passed(note) => notes.push(note),
            Outcome::Failed(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() {
        return StepResult::Passed { notes };
    }
    problems.push(notes.remove(0));
    StepResult::Failed { report: problems.join("\n") }
}

/// A copy of the modules, and the Terraform that checks them.
struct Workspace {
    terraform: Terraform,
    /// The working directory.
    folder: PathBuf,
    /// The copy of the repository's root.
    root: PathBuf,
    /// Modules and examples, relative to `root`.
    modules: BTreeSet<PathBuf>,
}

impl Workspace {
    fn new(shell: &Shell) -> Result<Self> {
        let folder = folder(shell)?;
        let terraform = Terraform::find_or_install(shell, &folder)?;
        let root = folder.join("checked");
        let files = copy(shell, &root)?;
        let modules = files
            .iter()
            .filter(|file| file.ends_with("versions.tf"))
            .filter_map(|file| file.parent());
        let modules = modules.map(Path::to_owned).collect();
        Ok(Self { terraform, folder, root, modules })
    }
}

fn folder(shell: &Shell) -> Result<PathBuf> {
    Ok(Metadata::of_workspace(shell)?.target_directory.join("terraform"))
}

/// Copies the input files and returns their paths. Skips ignored files, such as a user's Terraform
/// state.
fn copy(shell: &Shell, to: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut command = Command::new("git");
    command
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"])
        .args(INPUTS);
    let command_line = describe(&command);
    let output = command
        .current_dir(shell.root())
        .output()
        .with_context(|| format!("start {command_line}"))?;
    ensure!(
        output.status.success(),
        "{command_line}: {}",
        String::from_utf8_lossy(&output.stderr).trim_end()
    );
    if to.exists() {
        fs::remove_dir_all(to).with_context(|| format!("remove {}", to.display()))?;
    }
    let listed = String::from_utf8_lossy(&output.stdout);
    let files = listed.split_terminator('\0').map(PathBuf::from);
    // Git also lists files whose deletion is not committed yet.
    let files: BTreeSet<PathBuf> = files.filter(|file| shell.root().join(file).is_file()).collect();
    for file in &files {
        let from = shell.root().join(file);
        let to = to.join(file);
        let folder = to.parent().context("find the parent folder")?;
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        fs::copy(&from, &to)
            .with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
    }
    Ok(files)
}

fn check_format(shell: &Shell, workspace: &Workspace) -> Result<Outcome> {
    let mut command = workspace.terraform.command(&workspace.root);
    command.args(["fmt", "-check", "-diff", "-recursive", "terraform"]);
    let result = shell.run(command)?;
    Ok(match result.succeeded {
        true => Outcome::Passed("all files are formatted".into()),
        false => Outcome::Failed(format!(
            "not formatted: run terraform fmt -recursive terraform\n{}",
            result.unprinted_output
        )),
    })
}

/// Validates a module and runs its tests.
fn check_module(shell: &Shell, workspace: &Workspace, module: &Path) -> Result<Outcome> {
    let folder = workspace.root.join(module);
    let mut steps = vec![
        vec!["init", "-backend=false", "-input=false", "-no-color"],
        vec!["validate", "-no-color"],
    ];
    if folder.join("tests").is_dir() {
        steps.push(vec!["test", "-no-color"]);
    }
    let mut last = String::new();
    for step in steps {
        let mut command = workspace.terraform.command(&folder);
        command.args(&step);
        let result = shell.run(command)?;
        if !result.succeeded {
            return Ok(Outcome::Failed(format!(
                "{}: terraform {}\n{}",
                module.display(),
                step[0],
                result.unprinted_output
            )));
        }
        last = result
            .output
            .lines()
            .rev()
            .find(|line| !line.trim().is_empty())
            .unwrap_or_default()
            .to_owned();
    }
    let last = last.trim_start_matches("Success! ");
    Ok(Outcome::Passed(format!("{}: {last}", module.display())))
}
