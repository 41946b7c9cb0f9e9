//! The steps of `cargo verify`, cheap ones first. None writes to the tree: every cargo is told `--locked`.

use std::process::Command;

use anyhow::Result;

use super::report::StepResult;
use crate::{
    aws, conformance, dependencies, house, lab, layers, mutants, nix, package, programs, released, setup,
    shell::Shell, sim, survivors, terraform,
};

/// One check.
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) run: fn(&Shell) -> Result<StepResult>,
}

/// All checks, in the order in which they are run.
pub(super) const STEPS: [Step; 8] = [
    Step { name: "fmt", about: "the formatting is rustfmt's", run: fmt },
    Step { name: "layers", about: "crates depend on each other only as the design says", run: layers::check },
    Step { name: "house", about: "lengths, docs, words, links, protos", run: house::check },
    Step {
        name: "dependencies",
        about: "licences and sources of everything we build from",
        run: dependencies::check,
    },
    Step {
        name: "build",
        about: "everything compiles without a warning of rustc, clippy or rustdoc",
        run: build,
    },
    Step { name: "sim", about: "no promise is broken in 2000 simulated fleets", run: sim::check },
    Step {
        name: "mutants",
        about: "never two groups form, and the simulator finds every planted bug",
        run: mutants::check,
    },
    Step { name: "test", about: "all tests, and the slowest of them", run: test },
];

/// Checks that need more than Rust, or compile the clients of AWS: only `--all` runs them, or their names.
pub(super) const MORE: [Step; 5] = [
    Step { name: "nix", about: "stores, keys and caches of Nix itself; installs Nix", run: nix::check },
    Step {
        name: "conformance",
        about: "fakeaws says what moto says, or is right about it; needs Python",
        run: conformance::check,
    },
    Step {
        name: "terraform",
        about: "modules for AWS, tested and applied to moto; needs Python, and installs Terraform",
        run: terraform::check,
    },
    Step { name: "aws", about: "AWS's clients, and agents with them, on fakeaws", run: aws::check },
    Step {
        name: "lab",
        about: "fleets of separate hosts under load; needs root, installs tools",
        run: lab::check,
    },
];

/// Checks that take long and rarely fail: they are run when they are named.
pub(super) const BY_NAME: [Step; 2] = [
    Step {
        name: "survivors",
        about: "no place of what has changed in `model` can be changed unnoticed",
        run: survivors::check,
    },
    Step {
        name: "package",
        about: "a clean Debian takes the package, its upgrade and its removal; needs root, installs tools",
        run: package::check,
    },
];

impl Step {
    /// Sees to what it needs besides Rust, so that it is not found out after an hour that it cannot be run.
    pub(super) fn prepare(&self, shell: &Shell) -> Result<()> {
        match self.name {
            "nix" => setup::ensure(self.name),
            "conformance" => conformance::prepare(shell),
            "aws" => {
                aws::prepare(shell);
                Ok(())
            }
            "lab" => lab::prepare(),
            "terraform" => terraform::prepare(shell),
            "package" => package::prepare(),
            "test" => released::prepare(shell),
            _ => Ok(()),
        }
    }
}

fn fmt(shell: &Shell) -> Result<StepResult> {
    quiet(shell, shell.cargo(["fmt", "--all", "--check", "--", "--color", "never"]))
}

fn build(shell: &Shell) -> Result<StepResult> {
    quiet(shell, shell.strict_cargo(["build", "--locked", "--workspace", "--bins", "--tests", "--examples"]))
}

/// The cluster tests start our binaries, which no test depends on: they are built in one go with the tests, because two builds would choose
/// two sets of features and compile many crates twice. Some of them start the last release's, too.
fn test(shell: &Shell) -> Result<StepResult> {
    released::build(shell)?;
    let build = shell.strict_cargo(["build", "--locked", "--workspace", "--bins", "--tests"]);
    programs::check(shell, build, |_| ())
}

fn quiet(shell: &Shell, command: Command) -> Result<StepResult> {
    let ran = shell.compile(command)?;
    Ok(if ran.succeeded {
        StepResult::Passed { notes: Vec::new() }
    } else {
        StepResult::Failed { report: ran.unseen }
    })
}
