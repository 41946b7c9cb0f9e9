//! Runs ShellCheck on the shell scripts, Flake8 and mypy on those in Python, and actionlint on the
//! workflows.

use std::{fs, path::Path, process::Command};

use anyhow::Result;

use crate::{
    conda::Conda, house::Tree, metadata::Metadata, setup, shell::Shell, verify::StepResult,
};

/// Scripts that are skipped because they do not pass ShellCheck. Do not add any.
const EXEMPT: [&str; 1] = ["crates/dev/bench/src/peers/ctl"];

pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let tree = Tree::read(shell.root())?;
    let scripts = tree.paths().filter(|path| {
        let text = || fs::read_to_string(shell.root().join(path)).unwrap_or_default();
        is_script(path, text) && !EXEMPT.iter().any(|exempt| path == exempt)
    });
    let python: Vec<_> =
        tree.paths().filter(|path| path.extension().is_some_and(|it| it == "py")).collect();
    let checks: [(&str, &[&str], Vec<_>); 3] = [
        (
            "shellcheck",
            &["--external-sources", "--source-path=SCRIPTDIR", "--color=never"],
            scripts.collect(),
        ),
        ("flake8", &[], python.clone()),
        ("mypy", &["--strict", "--ignore-missing-imports", "--cache-dir=/dev/null"], python),
    ];
    for (program, options, files) in checks {
        let mut command = Command::new(program);
        command.args(options).args(files).current_dir(shell.root());
        let result = shell.run(command)?;
        if !result.succeeded {
            return Ok(result.into());
        }
    }
    lint_workflows(shell)
}

fn lint_workflows(shell: &Shell) -> Result<StepResult> {
    let prefix = Metadata::of_workspace(shell)?.target_directory.join("actionlint");
    let is_on_path = setup::missing(&["actionlint"]).is_empty();
    let program = if is_on_path { "actionlint".into() } else { prefix.join("bin/actionlint") };
    if !is_on_path && !program.exists() {
        let Some(conda) = Conda::find() else {
            let note =
                "the workflows were not checked: install actionlint or micromamba".to_owned();
            return Ok(StepResult::Passed { notes: vec![note] });
        };
        conda.install(shell, &prefix, &["actionlint=1.7"], "12 MB")?;
    }
    let mut command = Command::new(program);
    command.arg("-no-color").current_dir(shell.root());
    for workflow in fs::read_dir(shell.root().join(".github/workflows"))? {
        command.arg(workflow?.path());
    }
    Ok(shell.run(command)?.into())
}

/// Whether a file ends in `.sh`, or has no extension and names a shell in its first line.
fn is_script(path: &Path, text: impl FnOnce() -> String) -> bool {
    let names_shell = |line: &str| {
        let mut words = line.split([' ', '/']);
        line.starts_with("#!") && words.any(|word| matches!(word, "sh" | "bash" | "dash"))
    };
    match path.extension() {
        Some(extension) => extension == "sh",
        None => text().lines().next().is_some_and(names_shell),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_found_by_extension_or_first_line() {
        let detects = |path: &str, text: &str| is_script(path.as_ref(), || text.to_owned());
        assert!(
            detects("a.sh", "")
                && detects("bin/serve", "#!/bin/sh -e\n")
                && detects(".ci/run", "#!/usr/bin/env bash\n")
        );
        assert!(
            !detects("a.sh.tftpl", "#!/bin/sh\n")
                && !detects("tool", "#!/usr/bin/python3\n")
                && !detects("LICENSE", "sh")
        );
    }
}
