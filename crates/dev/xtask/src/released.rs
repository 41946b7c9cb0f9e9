//! `cargo xtask released`: builds earlier releases for the upgrade tests.
//!
//! Each release is built once, from its own commit and lock file. The builds share the workspace's
//! target directory, so dependencies with the same version and features are reused.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use toml::{Table, Value};

use crate::{
    features,
    metadata::Metadata,
    setup,
    shell::{Shell, describe},
};

/// The commits of the releases that can be upgraded, oldest first. `demo::programs::Released` finds
/// their binaries.
pub(crate) const RELEASES: [&str; 7] =
    ["3e30d76", "bce44f1", "1e7fb97c", "bc1453d0", "aaa284c1", "00653f6b", "e3706def"];
pub(crate) const OLDER: &[&str] = RELEASES.split_at(RELEASES.len() - 1).0;
pub(crate) const LAST: &[&str] = RELEASES.split_at(RELEASES.len() - 1).1;
const PROGRAMS: [&str; 3] = ["deployinatord", "deployinatord-keeper", "deployinator"];
/// The patched dependency of openraft. An old release must use the same relative path for it as the
/// current workspace, or openraft would be compiled again.
const PATCHED: &str = "base2histogram";
/// The crate that gives the dependencies of a release the features that they have today.
const FEATURES: &str = "todays-features";

fn check_prerequisites(root: &Path, target: &Path, releases: &[&str]) -> Result<()> {
    for release in releases.iter().filter(|release| !is_built(&release_dir(target, release))) {
        let missing = setup::missing(&["git", "tar"]);
        ensure!(missing.is_empty(), "{} not found\n{}", missing.join(" and "), advice(release));
        let mut git = Command::new("git");
        git.args(["cat-file", "-e", &format!("{release}^{{commit}}")]).current_dir(root);
        git_output(&mut git, release)?;
    }
    Ok(())
}

fn release_dir(target: &Path, release: &str) -> PathBuf {
    target.join("released").join(release)
}

fn is_built(release_dir: &Path) -> bool {
    PROGRAMS.iter().all(|program| release_dir.join("debug").join(program).is_file())
}

/// Builds the releases that are missing.
pub(crate) fn build(shell: &Shell, releases: &[&str]) -> Result<()> {
    let target = Metadata::of_workspace(shell)?.target_directory;
    check_prerequisites(shell.root(), &target, releases)?;
    // Newest first, because most tests need only the newest release.
    for release in releases.iter().rev() {
        let to = release_dir(&target, release);
        if is_built(&to) {
            continue;
        }
        eprintln!("released: building the programs of {release}, once");
        let source = to.join("source");
        if source.exists() {
            fs::remove_dir_all(&source).with_context(|| format!("remove {}", source.display()))?;
        }
        unpack(shell, release, &source.join(release))?;
        create_workspace(shell.root(), &source, release)?;
        let mut command = shell.cargo(["build", "--workspace"]);
        command.args(PROGRAMS.iter().flat_map(|program| ["--bin", program])).current_dir(&source);
        // Share intermediate artifacts, but not the binaries, whose names would collide with the
        // current ones.
        command.env("CARGO_BUILD_BUILD_DIR", &target).env("CARGO_TARGET_DIR", &to);
        let command_line = describe(&command);
        let built = shell.compile(command)?;
        ensure!(
            built.succeeded,
            "{command_line}, in {}\n{}",
            source.display(),
            built.unprinted_output
        );
    }
    Ok(())
}

/// Extracts a commit into `to` with the commit's timestamps, because Cargo treats newer files as
/// changed.
pub(crate) fn unpack(shell: &Shell, release: &str, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("create {}", to.display()))?;
    let mut archive = Command::new("git");
    archive.args(["archive", "--format=tar", release]).current_dir(shell.root());
    let files = git_output(&mut archive, release)?;
    let file = to.join("source.tar");
    fs::write(&file, files).with_context(|| format!("write {}", file.display()))?;
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(&file).arg("-C").arg(to);
    let status = tar.status().with_context(|| format!("start {}", describe(&tar)))?;
    ensure!(status.success(), "{} failed with {status}", describe(&tar));
    fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))
}

/// Runs a git command that needs a release's commit, and returns its output.
fn git_output(git: &mut Command, release: &str) -> Result<Vec<u8>> {
    let output =
        git.stdin(Stdio::null()).output().with_context(|| format!("start {}", describe(git)))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{}: {}\n{}",
        describe(git),
        stderr.trim_end(),
        advice(release)
    );
    Ok(output.stdout)
}

fn advice(release: &str) -> String {
    format!(
        "Upgrade tests build {release} from the repository's history, which needs git, tar and a full clone. \
         In a shallow clone, run `git fetch --unshallow`. `cargo verify --only STEP` runs other steps without it."
    )
}

/// Creates a workspace whose members are nested one folder deeper than the current ones. Cargo
/// identifies crates by their path from the workspace root, and would otherwise confuse the two
/// versions.
fn create_workspace(root: &Path, source: &Path, release: &str) -> Result<()> {
    let manifest = |path: PathBuf| -> Result<Table> {
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        toml::from_str(&text).with_context(|| format!("parse {}", path.display()))
    };
    let old = source.join(release);
    let released = manifest(old.join("Cargo.toml"))?;
    let current = manifest(root.join("Cargo.toml"))?;
    let nested = toml::to_string(&nested_manifest(released.clone(), &current, release)?)
        .context("write a Cargo.toml")?;
    let features = source.join(FEATURES);
    let patch = patch_path(&current)?;
    for folder in [&source.join(patch), &features.join("src")] {
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    }
    let features_manifest =
        toml::to_string(&third_party_features(manifest(root.join(features::MANIFEST))?))?;
    let files = [
        (source.join("Cargo.toml"), nested),
        (features.join("Cargo.toml"), features_manifest),
        (features.join("src/lib.rs"), String::new()),
        (features.join("build.rs"), "fn main() {}".to_owned()),
    ];
    for (path, text) in files {
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    for (from, to) in [("Cargo.lock", "Cargo.lock"), (patch_path(&released)?, patch)] {
        fs::rename(old.join(from), source.join(to)).with_context(|| format!("move {from}"))?;
    }
    fs::remove_file(old.join("Cargo.toml")).context("remove the release's own manifest")
}

/// The folder of [`PATCHED`], relative to the workspace's root.
fn patch_path(manifest: &Table) -> Result<&str> {
    let path = || manifest.get("patch")?.get("crates-io")?.get(PATCHED)?.get("path")?.as_str();
    path().with_context(|| format!("Cargo.toml has no path for {PATCHED} in [patch.crates-io]"))
}

/// The current `features` crate without its workspace dependencies. It is renamed, because a
/// release may have its own.
fn third_party_features(mut manifest: Table) -> Table {
    let package = [("name", FEATURES), ("version", "0.0.0"), ("edition", "2024")];
    manifest.insert(
        "package".to_owned(),
        Table::from_iter(package.map(|(k, v)| (k.into(), v.into()))).into(),
    );
    if let Some(dependencies) = manifest.get_mut("dependencies").and_then(Value::as_table_mut) {
        dependencies.retain(|_, dependency| dependency.get("version").is_some());
    }
    manifest
}

/// Rewrites a release's manifest for members in `folder`. Dependencies get the current profile and
/// features, so that they are not compiled twice. The additional features do not change behaviour.
fn nested_manifest(mut old: Table, current: &Table, folder: &str) -> Result<Table> {
    let patch = patch_path(current)?;
    old.insert("patch".to_owned(), current["patch"].clone());
    let dependencies =
        |manifest: &Table| manifest.get("workspace")?.get("dependencies")?.as_table().cloned();
    let profiles = current.get("profile").cloned();
    let current = dependencies(current);
    let current = current.context("the current Cargo.toml has no [workspace.dependencies]")?;
    if let Some(mut profiles) = profiles {
        // Only dependencies are shared. The release's own crates run too little to be worth
        // optimising.
        let packages =
            profiles.get_mut("dev").and_then(|dev| dev.get_mut("package")?.as_table_mut());
        if let Some(packages) = packages {
            packages.retain(|name, _| current.get(name).is_none_or(|it| it.get("path").is_none()));
        }
        old.insert("profile".to_owned(), profiles);
    }
    let mut old_dependencies =
        dependencies(&old).context("the release's Cargo.toml has no [workspace.dependencies]")?;
    for (name, dependency) in &mut old_dependencies {
        if let Some(Value::String(path)) = dependency.get_mut("path") {
            *path = format!("{folder}/{path}");
            continue;
        }
        let features = |entry: &Value| {
            entry.get("features").and_then(Value::as_array).cloned().unwrap_or_default()
        };
        let mut all = features(dependency);
        all.extend(current.get(name).map(features).unwrap_or_default());
        all.sort_by_key(ToString::to_string);
        all.dedup();
        if let Value::String(version) = dependency {
            *dependency =
                Table::from_iter([("version".to_owned(), Value::from(version.as_str()))]).into();
        }
        let table = dependency.as_table_mut().with_context(|| format!("{name} is not a table"))?;
        table.insert("features".to_owned(), all.into());
    }
    let workspace =
        old.get_mut("workspace").and_then(Value::as_table_mut).context("find [workspace]")?;
    workspace.insert("dependencies".to_owned(), old_dependencies.into());
    for key in ["members", "default-members", "exclude"] {
        for path in workspace.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten() {
            *path =
                format!("{folder}/{}", path.as_str().context("a workspace path is not a string")?)
                    .into();
        }
    }
    let members = workspace.get_mut("members").and_then(Value::as_array_mut);
    members
        .context("the release's workspace has no members")?
        .extend([patch.into(), FEATURES.into()]);
    Ok(old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_needed_only_for_unbuilt_releases() {
        let folder =
            std::env::temp_dir().join(format!("deployinator-released-{}", std::process::id()));
        let error = check_prerequisites(&std::env::temp_dir(), &folder, &RELEASES).unwrap_err();
        assert!(error.to_string().contains("`git fetch --unshallow`"), "{error}");
        for release in RELEASES {
            let programs = release_dir(&folder, release).join("debug");
            fs::create_dir_all(&programs).unwrap();
            PROGRAMS.iter().for_each(|program| fs::write(programs.join(program), "").unwrap());
        }
        let built = check_prerequisites(&std::env::temp_dir(), &folder, &RELEASES);
        fs::remove_dir_all(&folder).unwrap();
        built.unwrap();
    }

    #[test]
    fn release_keeps_versions_and_gets_current_features() {
        let old = r#"
            patch.crates-io.base2histogram.path = "crates/base2histogram"
            profile.dev.debug = 1
            [workspace]
            members = ["crates/*", "crates/dev/demo"]
            exclude = ["crates/dev"]
            [workspace.dependencies]
            model.path = "crates/model"
            bytes = "1.1"
            tokio = { version = "1.5", features = ["fs", "net"] }
        "#;
        let current = r#"
            patch.crates-io.base2histogram.path = "crates/util/base2histogram"
            profile.dev.package = { model.opt-level = 1, sha2.opt-level = 3 }
            [workspace.dependencies]
            model.path = "crates/model"
            bytes = "1.2"
            tokio = { version = "2", features = ["net", "time"] }
        "#;
        let expected = r#"
            patch.crates-io.base2histogram.path = "crates/util/base2histogram"
            profile.dev.package.sha2.opt-level = 3
            [workspace]
            members = ["1a2b/crates/*", "1a2b/crates/dev/demo", "crates/util/base2histogram", "todays-features"]
            exclude = ["1a2b/crates/dev"]
            [workspace.dependencies]
            model.path = "1a2b/crates/model"
            bytes = { version = "1.1", features = [] }
            tokio = { version = "1.5", features = ["fs", "net", "time"] }
        "#;
        let nested = nested_manifest(
            toml::from_str(old).unwrap(),
            &toml::from_str(current).unwrap(),
            "1a2b",
        )
        .unwrap();
        assert_eq!(nested, toml::from_str(expected).unwrap());
    }
}
