//! `cargo xtask terraform`: checks the modules below `terraform/`, with Terraform itself and the provider for AWS. Nothing of it asks AWS: the modules'
//! tests have a provider that invents its answers, and the examples are applied to moto, an independent stand-in for AWS.
//!
//! All is done in a copy below the target directory, because Terraform writes beside what it reads.

mod apply;
mod tools;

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

/// What the modules and their tests read.
const READ: [&str; 3] = ["terraform", "nixos", "docs/guide/aws.md"];
/// What is applied.
const EXAMPLES: [&str; 2] = ["terraform/examples/complete", "terraform/examples/nixos"];

/// What is done.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Only apply the examples to moto.
    #[arg(long)]
    apply: bool,
    /// Show what Terraform says while it runs.
    #[arg(long, short)]
    pub(crate) verbose: bool,
}

/// Checks the modules, or applies the examples.
pub(crate) fn terraform(shell: &Shell, options: &Options) -> Result<ExitCode> {
    prepare(shell)?;
    let verdict = match options.apply {
        true => {
            let work = Work::new(shell)?;
            verdict(&work, apply::apply(shell, &work)?)
        }
        false => check(shell)?,
    };
    Ok(verdict.print())
}

/// Sees to Terraform, the provider, and Python for moto.
pub(crate) fn prepare(shell: &Shell) -> Result<()> {
    Terraform::ready(shell, &folder(shell)?)?;
    apply::prepare(shell)
}

/// Where programs are found with Terraform among them: it is installed where it is missing.
pub(crate) fn path(shell: &Shell) -> Result<OsString> {
    let terraform = Terraform::ready(shell, &folder(shell)?)?;
    let path = env::var_os("PATH").unwrap_or_default();
    let places = terraform.place().map(Path::to_owned).into_iter().chain(env::split_paths(&path));
    env::join_paths(places).context("name the folder of Terraform")
}

/// All of it. Most of the time, an apply waits.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let work = Work::new(shell)?;
    thread::scope(|scope| {
        let applied = scope.spawn(|| apply::apply(shell, &work));
        let found = work.modules.iter().map(|module| try_out(shell, &work, module));
        let mut found = found.collect::<Result<Vec<_>>>()?;
        found.push(formatted(shell, &work)?);
        found.extend(applied.join().expect("it does not panic")?);
        Ok(verdict(&work, found))
    })
}

/// How one check went.
enum Found {
    Good(String),
    Bad(String),
}

fn verdict(work: &Work, found: Vec<Found>) -> StepResult {
    let mut notes = vec![format!("with {}", work.terraform)];
    let mut problems = Vec::new();
    for found in found {
        match found {
            Found::Good(note) => notes.push(note),
            Found::Bad(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() {
        return StepResult::Passed { notes };
    }
    problems.push(notes.remove(0));
    StepResult::Failed { report: problems.join("\n") }
}

/// A copy of the modules, and what they are checked with.
struct Work {
    terraform: Terraform,
    /// Everything is below it.
    folder: PathBuf,
    /// The copy of the repository's root.
    root: PathBuf,
    /// Modules and examples, as paths from there.
    modules: BTreeSet<PathBuf>,
}

impl Work {
    fn new(shell: &Shell) -> Result<Self> {
        let folder = folder(shell)?;
        let terraform = Terraform::ready(shell, &folder)?;
        let root = folder.join("checked");
        let files = copy(shell, &root)?;
        let modules =
            files.iter().filter(|file| file.ends_with("versions.tf")).filter_map(|file| file.parent());
        let modules = modules.map(Path::to_owned).collect();
        Ok(Self { terraform, folder, root, modules })
    }
}

/// Where all is kept.
fn folder(shell: &Shell) -> Result<PathBuf> {
    Ok(Metadata::of_workspace(shell)?.target_directory.join("terraform"))
}

/// Copies what is read of the repository, and says which files that are. What a user's own Terraform left there is none of it.
fn copy(shell: &Shell, to: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut command = Command::new("git");
    command.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"]).args(READ);
    let what = describe(&command);
    let output = command.current_dir(shell.root()).output().with_context(|| format!("start {what}"))?;
    ensure!(output.status.success(), "{what}: {}", String::from_utf8_lossy(&output.stderr).trim_end());
    if to.exists() {
        fs::remove_dir_all(to).with_context(|| format!("remove {}", to.display()))?;
    }
    let listed = String::from_utf8_lossy(&output.stdout);
    let files = listed.split_terminator('\0').map(PathBuf::from);
    // What was deleted and not committed yet is listed, too.
    let files: BTreeSet<PathBuf> = files.filter(|file| shell.root().join(file).is_file()).collect();
    for file in &files {
        let from = shell.root().join(file);
        let to = to.join(file);
        let folder = to.parent().context("a file is in a folder")?;
        fs::create_dir_all(folder).with_context(|| format!("make {}", folder.display()))?;
        fs::copy(&from, &to).with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
    }
    Ok(files)
}

fn formatted(shell: &Shell, work: &Work) -> Result<Found> {
    let mut command = work.terraform.command(&work.root);
    command.args(["fmt", "-check", "-diff", "-recursive", "terraform"]);
    let ran = shell.run(command)?;
    Ok(match ran.succeeded {
        true => Found::Good("all is formatted".into()),
        false => Found::Bad(format!("not formatted: run terraform fmt -recursive terraform\n{}", ran.unseen)),
    })
}

/// Whether a module is valid, and what its tests say.
fn try_out(shell: &Shell, work: &Work, module: &Path) -> Result<Found> {
    let folder = work.root.join(module);
    let mut steps =
        vec![vec!["init", "-backend=false", "-input=false", "-no-color"], vec!["validate", "-no-color"]];
    if folder.join("tests").is_dir() {
        steps.push(vec!["test", "-no-color"]);
    }
    let mut last = String::new();
    for step in steps {
        let mut command = work.terraform.command(&folder);
        command.args(&step);
        let ran = shell.run(command)?;
        if !ran.succeeded {
            return Ok(Found::Bad(format!("{}: terraform {}\n{}", module.display(), step[0], ran.unseen)));
        }
        last = ran.output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default().to_owned();
    }
    let last = last.trim_start_matches("Success! ");
    Ok(Found::Good(format!("{}: {last}", module.display())))
}
