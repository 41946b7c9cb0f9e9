//! Checks that `cargo install` builds the tested configuration.
//!
//! `packaging` is a separate workspace, so it must repeat some settings and the locked versions of
//! this one.

use std::{collections::BTreeSet, fs, process::Command};

use anyhow::{Context, Result, ensure};
use toml::{Table, Value};

use crate::{
    shell::{Shell, describe},
    verify::{Problem, StepResult},
};

const MANIFEST: &str = "packaging/Cargo.toml";
const LOCK: &str = "packaging/Cargo.lock";
/// Keys that must be equal, as paths in the workspace manifest and in the package manifest.
const SHARED_KEYS: [(&[&str], &[&str]); 5] = [
    (&["workspace", "package", "version"], &["package", "version"]),
    (&["workspace", "package", "edition"], &["package", "edition"]),
    (&["workspace", "package", "rust-version"], &["package", "rust-version"]),
    (&["profile", "release"], &["profile", "release"]),
    (&["profile", "dist"], &["profile", "dist"]),
];

pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let result = shell.run(resolve(shell, true))?;
    if !result.succeeded {
        let text = format!(
            "does not match the manifests; `cargo xtask fix` regenerates it\n{}",
            result.output.trim_end()
        );
        return Ok(StepResult::from_problems(vec![Problem::in_file(LOCK, text)]));
    }
    let read = |path: &str| -> Result<Table> {
        let text =
            fs::read_to_string(shell.root().join(path)).with_context(|| format!("read {path}"))?;
        toml::from_str(&text).with_context(|| format!("parse {path}"))
    };
    let mut problems = compare_manifests(read("Cargo.toml")?, read(MANIFEST)?);
    problems.extend(compare_locks(&read("Cargo.lock")?, &read(LOCK)?));
    Ok(StepResult::from_problems(problems))
}

/// Regenerates the package's lock file from the workspace's.
pub(crate) fn regenerate_lock(shell: &Shell) -> Result<()> {
    let copied = fs::copy(shell.root().join("Cargo.lock"), shell.root().join(LOCK));
    copied.with_context(|| format!("copy Cargo.lock to {LOCK}"))?;
    let command = resolve(shell, false);
    let command_line = describe(&command);
    let result = shell.run(command)?;
    ensure!(result.succeeded, "{command_line}\n{}", result.unprinted_output);
    Ok(())
}

/// A command that resolves dependencies, which prunes unused entries from the lock file.
fn resolve(shell: &Shell, locked: bool) -> Command {
    let mut command = shell.cargo(["tree", "--quiet", "--depth", "0", "--manifest-path", MANIFEST]);
    if locked {
        command.arg("--locked");
    }
    command
}

fn compare_manifests(workspace: Table, package: Table) -> Vec<Problem> {
    let workspace = Value::Table(workspace);
    let package = Value::Table(package);
    let lookup = |value: &Value, keys: &[&str]| {
        keys.iter().try_fold(value.clone(), |value, key| value.get(*key).cloned())
    };
    let mismatched = SHARED_KEYS.iter().filter(|(workspace_key, package_key)| {
        lookup(&workspace, workspace_key) != lookup(&package, package_key)
    });
    let problem = |(workspace_key, package_key): &(&[&str], &[&str])| {
        Problem::in_file(
            MANIFEST,
            format!(
                "{} differs from {} in Cargo.toml",
                package_key.join("."),
                workspace_key.join(".")
            ),
        )
    };
    mismatched.map(problem).collect()
}

fn compare_locks(workspace: &Table, package: &Table) -> Option<Problem> {
    let tested = versions(workspace);
    let installed = versions(package);
    // Skip the package `deployinator` itself, which the workspace's lock file does not have.
    let mismatched =
        installed.difference(&tested).filter(|name| !name.starts_with("deployinator "));
    let mismatched: Vec<&str> = mismatched.map(String::as_str).collect();
    let text = format!(
        "{} not in Cargo.lock; `cargo xtask fix` regenerates the file",
        mismatched.join(", ")
    );
    (!mismatched.is_empty()).then(|| Problem::in_file(LOCK, text))
}

fn versions(lock: &Table) -> BTreeSet<String> {
    let packages = lock.get("package").and_then(Value::as_array).into_iter().flatten();
    let text = |package: &Value, key| {
        package.get(key).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    packages
        .map(|package| format!("{} {}", text(package, "name"), text(package, "version")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> Table {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn manifest_mismatch_names_both_keys() {
        let workspace =
            "[workspace.package]\nversion = \"0.2.0\"\n[profile.release]\nlto = \"fat\"\n";
        let same = "[package]\nversion = \"0.2.0\"\n[profile.release]\nlto = \"fat\"\n";
        assert!(compare_manifests(table(workspace), table(same)).is_empty());
        let found = compare_manifests(table(workspace), table(&same.replace("0.2.0", "0.1.0")));
        let messages: Vec<String> = found.iter().map(Problem::to_string).collect();
        let wanted = "packaging/Cargo.toml: package.version differs from workspace.package.version in Cargo.toml";
        assert_eq!(messages, [wanted]);
    }

    #[test]
    fn untested_dependency_version_is_reported() {
        let lock = |packages: &[(&str, &str)]| {
            let package = |(name, version): &(&str, &str)| {
                format!("[[package]]\nname = \"{name}\"\nversion = \"{version}\"\n")
            };
            table(&packages.iter().map(package).collect::<String>())
        };
        let tested = lock(&[("serde", "1.0.1"), ("toml", "1.2.1")]);
        assert_eq!(
            compare_locks(&tested, &lock(&[("deployinator", "0.1.0"), ("serde", "1.0.1")])),
            None
        );
        let problem =
            compare_locks(&tested, &lock(&[("deployinator", "0.1.0"), ("serde", "1.0.2")]))
                .unwrap();
        assert!(problem.to_string().contains("serde 1.0.2 not in Cargo.lock"), "{problem}");
    }
}
