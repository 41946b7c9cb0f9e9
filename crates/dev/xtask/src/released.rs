//! `cargo xtask released`: builds the programs of earlier releases, for tests in which they meet today's.
//!
//! Promise: they come from the release's own commit, with its own lock file, and are built once. They share the target directory with everything
//! else, so that no crate of others is compiled again that is there already with the same version and features.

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

/// The commits of the releases that a fleet can be upgraded from, oldest first. `demo::programs::Released` finds their programs.
pub(crate) const RELEASES: [&str; 4] = ["3e30d76", "bce44f1", "1e7fb97c", "bc1453d0"];
pub(crate) const OLDER: &[&str] = RELEASES.split_at(RELEASES.len() - 1).0;
pub(crate) const LAST: &[&str] = RELEASES.split_at(RELEASES.len() - 1).1;
/// What is built of each.
const PROGRAMS: [&str; 3] = ["deployinatord", "deployinatord-keeper", "deployinator"];
/// The patched dependency. It must be at today's path, or openraft would be compiled again.
const PATCHED: &str = "base2histogram";
/// The crate that gives the dependencies of a release the features that they have today.
const FEATURES: &str = "todays-features";

fn can_be_built(root: &Path, target: &Path, releases: &[&str]) -> Result<()> {
    for release in releases.iter().filter(|release| !is_built(&place(target, release))) {
        let missing = setup::missing(&["git", "tar"]);
        ensure!(missing.is_empty(), "{} not found\n{}", missing.join(" and "), advice(release));
        let mut look = Command::new("git");
        look.args(["cat-file", "-e", &format!("{release}^{{commit}}")]).current_dir(root);
        succeeds(&mut look, release)?;
    }
    Ok(())
}

fn place(target: &Path, release: &str) -> PathBuf {
    target.join("released").join(release)
}

fn is_built(place: &Path) -> bool {
    PROGRAMS.iter().all(|program| place.join("debug").join(program).is_file())
}

/// Builds what is not there yet.
pub(crate) fn build(shell: &Shell, releases: &[&str]) -> Result<()> {
    let target = Metadata::of_workspace(shell)?.target_directory;
    can_be_built(shell.root(), &target, releases)?;
    // Newest first, because most tests need only that one.
    for release in releases.iter().rev() {
        let to = place(&target, release);
        if is_built(&to) {
            continue;
        }
        eprintln!("released: building the programs of {release}, once");
        let source = to.join("source");
        if source.exists() {
            fs::remove_dir_all(&source).with_context(|| format!("remove {}", source.display()))?;
        }
        unpack(shell, release, &source.join(release))?;
        lay_out(shell.root(), &source, release)?;
        let mut command = shell.cargo(["build", "--workspace"]);
        command.args(PROGRAMS.iter().flat_map(|program| ["--bin", program])).current_dir(&source);
        // What is shared is in the one, the programs come into the other: today's have the same names.
        command.env("CARGO_BUILD_BUILD_DIR", &target).env("CARGO_TARGET_DIR", &to);
        let what = describe(&command);
        let built = shell.compile(command)?;
        ensure!(built.succeeded, "{what}, in {}\n{}", source.display(), built.unseen);
    }
    Ok(())
}

/// Writes the files of a commit below `to`, with the times of the commit: cargo takes younger ones for changed.
fn unpack(shell: &Shell, release: &str, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("make {}", to.display()))?;
    let mut archive = Command::new("git");
    archive.args(["archive", "--format=tar", release]).current_dir(shell.root());
    let files = succeeds(&mut archive, release)?;
    let file = to.join("source.tar");
    fs::write(&file, files).with_context(|| format!("write {}", file.display()))?;
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(&file).arg("-C").arg(to);
    let status = tar.status().with_context(|| format!("start {}", describe(&tar)))?;
    ensure!(status.success(), "{} ended with {status}", describe(&tar));
    fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))
}

/// What a command about a release's commit has written.
fn succeeds(git: &mut Command, release: &str) -> Result<Vec<u8>> {
    let output = git.stdin(Stdio::null()).output().with_context(|| format!("start {}", describe(git)))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}\n{}", describe(git), said.trim_end(), advice(release));
    Ok(output.stdout)
}

fn advice(release: &str) -> String {
    format!(
        "Tests of upgrades need the programs of {release}, which are built from the repository's history, with git and tar. In a clone \
         without it, `git fetch --unshallow` brings it; in files without a repository there is none: clone it. \
         `cargo verify --only STEP` runs any other step without it."
    )
}

/// Makes a workspace whose members lie one folder deeper than today's. Cargo tells the crates of two workspaces apart by their path
/// from the root, and would otherwise take one for the other.
fn lay_out(root: &Path, source: &Path, release: &str) -> Result<()> {
    let manifest = |path: PathBuf| -> Result<Table> {
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        toml::from_str(&text).with_context(|| format!("understand {}", path.display()))
    };
    let old = source.join(release);
    let released = manifest(old.join("Cargo.toml"))?;
    let today = manifest(root.join("Cargo.toml"))?;
    let made = toml::to_string(&deeper(released.clone(), &today, release)?).context("write a Cargo.toml")?;
    let features = source.join(FEATURES);
    let patch = patch_path(&today)?;
    for folder in [&source.join(patch), &features.join("src")] {
        fs::create_dir_all(folder).with_context(|| format!("make {}", folder.display()))?;
    }
    let unifying = toml::to_string(&foreign_features(manifest(root.join(features::MANIFEST))?))?;
    let files = [
        (source.join("Cargo.toml"), made),
        (features.join("Cargo.toml"), unifying),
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

/// Today's crate `features`, without its dependencies on today's crates. A release may have a crate of that name itself.
fn foreign_features(mut manifest: Table) -> Table {
    let package = [("name", FEATURES), ("version", "0.0.0"), ("edition", "2024")];
    manifest
        .insert("package".to_owned(), Table::from_iter(package.map(|(k, v)| (k.into(), v.into()))).into());
    if let Some(dependencies) = manifest.get_mut("dependencies").and_then(Value::as_table_mut) {
        dependencies.retain(|_, dependency| dependency.get("version").is_some());
    }
    manifest
}

/// The release's manifest with its members in `folder`. Dependencies get the profile and the features that they have today: more than a program asks for
/// changes nothing in it, and fewer would have them compiled twice.
fn deeper(mut old: Table, today: &Table, folder: &str) -> Result<Table> {
    let patch = patch_path(today)?;
    old.insert("patch".to_owned(), today["patch"].clone());
    let dependencies = |manifest: &Table| manifest.get("workspace")?.get("dependencies")?.as_table().cloned();
    let profiles = today.get("profile").cloned();
    let today = dependencies(today);
    let today = today.context("today's Cargo.toml has no [workspace.dependencies]")?;
    if let Some(mut profiles) = profiles {
        // Only dependencies are shared. The release's own crates run too little to be worth optimising.
        let packages = profiles.get_mut("dev").and_then(|dev| dev.get_mut("package")?.as_table_mut());
        if let Some(packages) = packages {
            packages.retain(|name, _| today.get(name).is_none_or(|it| it.get("path").is_none()));
        }
        old.insert("profile".to_owned(), profiles);
    }
    let mut theirs =
        dependencies(&old).context("the release's Cargo.toml has no [workspace.dependencies]")?;
    for (name, dependency) in &mut theirs {
        if let Some(Value::String(path)) = dependency.get_mut("path") {
            *path = format!("{folder}/{path}");
            continue;
        }
        let features = |of: &Value| of.get("features").and_then(Value::as_array).cloned().unwrap_or_default();
        let mut all = features(dependency);
        all.extend(today.get(name).map(features).unwrap_or_default());
        all.sort_by_key(ToString::to_string);
        all.dedup();
        if let Value::String(version) = dependency {
            *dependency = Table::from_iter([("version".to_owned(), Value::from(version.as_str()))]).into();
        }
        let table = dependency.as_table_mut().with_context(|| format!("{name} is no table"))?;
        table.insert("features".to_owned(), all.into());
    }
    let workspace = old.get_mut("workspace").and_then(Value::as_table_mut).context("it is no workspace")?;
    workspace.insert("dependencies".to_owned(), theirs.into());
    for key in ["members", "exclude"] {
        for path in workspace.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten() {
            *path = format!("{folder}/{}", path.as_str().context("a workspace path is not a string")?).into();
        }
    }
    let members = workspace.get_mut("members").and_then(Value::as_array_mut);
    members.context("the release's workspace has no members")?.extend([patch.into(), FEATURES.into()]);
    Ok(old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_history_only_what_is_built_already_is_there() {
        let folder = std::env::temp_dir().join(format!("deployinator-released-{}", std::process::id()));
        let error = can_be_built(&std::env::temp_dir(), &folder, &RELEASES).expect_err("it has no history");
        assert!(error.to_string().contains("`git fetch --unshallow`"), "{error}");
        for release in RELEASES {
            let programs = place(&folder, release).join("debug");
            fs::create_dir_all(&programs).unwrap();
            PROGRAMS.iter().for_each(|program| fs::write(programs.join(program), "").unwrap());
        }
        let built = can_be_built(&std::env::temp_dir(), &folder, &RELEASES);
        fs::remove_dir_all(&folder).unwrap();
        built.unwrap();
    }

    #[test]
    fn a_release_keeps_its_versions_and_gets_the_features_of_today() {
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
        let today = r#"
            patch.crates-io.base2histogram.path = "crates/util/base2histogram"
            profile.dev.package = { model.opt-level = 1, sha2.opt-level = 3 }
            [workspace.dependencies]
            model.path = "crates/model"
            bytes = "1.2"
            tokio = { version = "2", features = ["net", "time"] }
        "#;
        let wanted = r#"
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
        let made = deeper(toml::from_str(old).unwrap(), &toml::from_str(today).unwrap(), "1a2b").unwrap();
        assert_eq!(made, toml::from_str(wanted).unwrap());
    }
}
