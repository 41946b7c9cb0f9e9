//! `cargo xtask mutants`: plants bugs in a copy of `model`, and reports how many seeds it takes to
//! find each.
//!
//! The shipped code is never modified. All bugs are compiled into one copy in the target directory,
//! and an environment variable enables one at a time, so a full run needs only one build.

mod forming;
mod plant;
mod replay;
mod seeds;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Deserialize;

use crate::{build, metadata::Metadata, shell::Shell, sim, verify::StepResult};

/// The list of planted bugs.
const CATALOGUE: &str = "crates/dev/sim/mutants.toml";
const MODEL_SOURCES: &str = "crates/model/src";
/// The simulator and the crates that it needs.
const COPIED_CRATES: [&str; 3] = ["crates/model", "crates/dev/checksum", "crates/dev/sim"];
/// The workspace's lock file at the time of the last copy.
const LOCK: &str = "Cargo.lock.copied";
/// The environment variable that names the enabled bug.
const SWITCH: &str = "DEPLOYINATOR_PLANTED";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Plant only the bugs with this in their name; can be given more than once.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// The maximum number of seeds per bug.
    #[arg(long, value_name = "N", default_value_t = SEEDS)]
    seeds: u64,
    /// Write the seeds that find them into the catalogue.
    #[arg(long)]
    write: bool,
}

/// Each bug must be found within this many seeds.
const SEEDS: u64 = 20_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Catalogue {
    mutant: Vec<Mutant>,
}

/// A planted bug.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mutant {
    name: String,
    /// The main promise that it breaks.
    promise: String,
    /// A description of the bug.
    what: String,
    /// A seed that is known to find the bug, and is tried first. `None` for exhaustive searches.
    seed: Option<u64>,
    /// Run the simulator with `--basic`.
    #[serde(default)]
    basic: bool,
    /// Run the simulator with `--systems`.
    #[serde(default)]
    systems: bool,
    /// Run the simulator with `--gates`.
    #[serde(default)]
    gates: bool,
    /// Run the simulator with `--advice`.
    #[serde(default)]
    advice: bool,
    /// Run the simulator with `--fast`.
    #[serde(default)]
    fast: bool,
    /// Run the simulator with `--cron`.
    #[serde(default)]
    cron: bool,
    /// Run the simulator with `--probation`.
    #[serde(default)]
    probation: bool,
    /// Run the simulator with `--data`.
    #[serde(default)]
    data: bool,
    /// Run the simulator with `--recoveries`.
    #[serde(default)]
    recoveries: bool,
    /// The replay of the recorded logs must also detect the bug.
    #[serde(default)]
    replay: bool,
    edit: Vec<plant::Edit>,
}

/// How a bug was detected.
struct Detection {
    /// The search effort, such as `seed 7` or `9 events`.
    effort: String,
    promise: String,
    seed: Option<u64>,
    /// One line per event, if the simulator printed a trace.
    trace: String,
}

impl Mutant {
    /// Whether the exhaustive search of cluster formation finds this bug, instead of a seed.
    fn affects_forming(&self) -> bool {
        self.promise == forming::PROMISE
    }
}

/// Plants each bug, and prints the table.
pub(crate) fn mutants(shell: &Shell, options: &Options) -> Result<ExitCode> {
    let catalogue = read(shell.root())?;
    let is_selected =
        |name: &str| options.only.is_empty() || options.only.iter().any(|part| name.contains(part));
    let selected: Vec<&Mutant> =
        catalogue.mutant.iter().filter(|mutant| is_selected(&mutant.name)).collect();
    ensure!(!selected.is_empty(), "no bug has {} in its name", options.only.join(" or "));
    let Some(binary) = build_simulator(shell, &catalogue)? else { return Ok(ExitCode::FAILURE) };
    replay::check(shell, &binary, &selected)?;
    let detections = search(&binary, &selected, options.seeds)?;
    let table = table(&selected, &detections, options.seeds);
    println!("{table}");
    if !options.only.is_empty() {
        detections.iter().for_each(|(name, detection)| {
            println!("{name}: {}{}", detection.effort, detection.trace);
        });
    }
    if options.write {
        let path = shell.root().join(CATALOGUE);
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let seeds = detections
            .iter()
            .filter_map(|(name, detection)| Some((name.as_str(), detection.seed?)))
            .collect();
        fs::write(&path, with_seeds(&text, &seeds))
            .with_context(|| format!("write {}", path.display()))?;
    }
    let missed = missed(&selected, &detections);
    if missed.is_empty() {
        println!("mutants: {} planted, all caught", selected.len());
        return Ok(ExitCode::SUCCESS);
    }
    println!("mutants: NOT caught within {} seeds: {}", options.seeds, missed.join(", "));
    Ok(ExitCode::FAILURE)
}

/// Checks that the unmodified code never forms two clusters, and that every planted bug is found.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let catalogue = read(shell.root())?;
    let selected: Vec<&Mutant> = catalogue.mutant.iter().collect();
    let Some(binary) = build_simulator(shell, &catalogue)? else {
        return Ok(StepResult::Failed {
            report: "the copy with the planted bugs was not built".to_owned(),
        });
    };
    let mut forming = Command::new(&binary);
    forming.arg("--forming").env_remove(SWITCH);
    let result = shell.run(forming)?;
    if !result.succeeded {
        return Ok(StepResult::Failed { report: result.unprinted_output });
    }
    replay::check(shell, &binary, &selected)?;
    let missed = missed(&selected, &search(&binary, &selected, SEEDS)?);
    if missed.is_empty() {
        let mut notes: Vec<String> = sim::summary(&result.output).into_iter().collect();
        notes.push(format!("{} planted bugs, all caught", selected.len()));
        return Ok(StepResult::Passed { notes });
    }
    Ok(StepResult::Failed {
        report: format!("not caught within {SEEDS} seeds: {}", missed.join(", ")),
    })
}

fn read(root: &Path) -> Result<Catalogue> {
    let path = root.join(CATALOGUE);
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    toml::from_str(&text).with_context(|| format!("parse {}", path.display()))
}

/// Returns the modified source files, keyed by their paths in the repository.
fn planted_sources(root: &Path, catalogue: &Catalogue) -> Result<BTreeMap<PathBuf, String>> {
    let mut edits: BTreeMap<&str, Vec<(&str, &plant::Edit)>> = BTreeMap::new();
    for mutant in &catalogue.mutant {
        for edit in &mutant.edit {
            edits.entry(&edit.file).or_default().push((&mutant.name, edit));
        }
    }
    let mut files = BTreeMap::new();
    for (file, edits) in edits {
        let path = Path::new(MODEL_SOURCES).join(file);
        let full = root.join(&path);
        let text = fs::read_to_string(&full).with_context(|| format!("read {}", full.display()))?;
        files
            .insert(path, plant::plant(&text, &edits).with_context(|| format!("plant in {file}"))?);
    }
    let lib = Path::new(MODEL_SOURCES).join("lib.rs");
    let text =
        fs::read_to_string(root.join(&lib)).with_context(|| format!("read {}", lib.display()))?;
    files.insert(lib, format!("{text}\npub mod planted;\n"));
    files.insert(Path::new(MODEL_SOURCES).join("planted.rs"), plant::switch(SWITCH));
    Ok(files)
}

/// Builds the copy, and returns the path of its simulator.
fn build_simulator(shell: &Shell, catalogue: &Catalogue) -> Result<Option<PathBuf>> {
    let target = Metadata::of_workspace(shell)?.target_directory.join("mutants");
    let source = target.join("source");
    copy(shell.root(), &source, &planted_sources(shell.root(), catalogue)?)?;
    let mut command = shell.cargo(["build", "--quiet", "--profile", "sim", "-p", "sim"]);
    // Planted bugs may leave code unused.
    command
        .current_dir(&source)
        .env("CARGO_TARGET_DIR", target.join("build"))
        .env("RUSTFLAGS", "-Awarnings");
    build::build_binary(shell, command, sim::SIM)
}

/// Writes a workspace with only `model` and the simulator. Skips unchanged files, to avoid
/// rebuilds.
fn copy(root: &Path, to: &Path, planted: &BTreeMap<PathBuf, String>) -> Result<()> {
    let mut files = BTreeMap::from([("Cargo.toml".into(), manifest(root)?)]);
    let lock = fs::read_to_string(root.join("Cargo.lock")).context("read Cargo.lock")?;
    // Cargo prunes the copied lock file, so replace it only when the original has changed.
    if fs::read_to_string(to.join(LOCK)).ok().as_ref() != Some(&lock) {
        files.insert("Cargo.lock".into(), lock.clone());
        files.insert(LOCK.into(), lock);
    }
    for folder in COPIED_CRATES {
        read_sources(root, Path::new(folder), &mut files)?;
    }
    files.extend(planted.clone());
    let mut existing = BTreeMap::new();
    if to.join("crates").exists() {
        read_sources(to, Path::new("crates"), &mut existing)?;
    }
    for stale in existing.keys().filter(|path| !files.contains_key(*path)) {
        fs::remove_file(to.join(stale)).with_context(|| format!("remove {}", stale.display()))?;
    }
    for (path, text) in files {
        let path = to.join(path);
        if fs::read_to_string(&path).is_ok_and(|existing| existing == text) {
            continue;
        }
        let folder = path.parent().unwrap_or(to);
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

/// The workspace manifest, reduced to `model` and the simulator.
fn manifest(root: &Path) -> Result<String> {
    let text = fs::read_to_string(root.join("Cargo.toml")).context("read Cargo.toml")?;
    let mut manifest: toml::Table = toml::from_str(&text).context("parse Cargo.toml")?;
    manifest.remove("patch");
    let workspace = manifest.get_mut("workspace").and_then(toml::Value::as_table_mut);
    let workspace = workspace.context("Cargo.toml has no [workspace]")?;
    workspace.insert("members".to_owned(), COPIED_CRATES.to_vec().into());
    workspace.remove("default-members");
    toml::to_string(&manifest).context("write a Cargo.toml")
}

fn read_sources(root: &Path, folder: &Path, files: &mut BTreeMap<PathBuf, String>) -> Result<()> {
    let full = root.join(folder);
    for entry in fs::read_dir(&full).with_context(|| format!("read {}", full.display()))? {
        let entry = entry.with_context(|| format!("read {}", full.display()))?;
        let path = folder.join(entry.file_name());
        if entry.file_type().with_context(|| format!("stat {}", path.display()))?.is_dir() {
            read_sources(root, &path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "rs" || extension == "toml")
        {
            let text = fs::read_to_string(entry.path());
            files.insert(path, text.with_context(|| format!("read {}", entry.path().display()))?);
        }
    }
    Ok(())
}

/// Searches for each bug. A failure counts only if the same run passes with the bug disabled.
fn search(binary: &Path, selected: &[&Mutant], seeds: u64) -> Result<BTreeMap<String, Detection>> {
    let mut detections = BTreeMap::new();
    for (number, mutant) in selected.iter().enumerate() {
        let began = Instant::now();
        let detection = match mutant.affects_forming() {
            true => forming::run(binary, &mutant.name)?,
            false => seeds::search(binary, mutant, seeds)?,
        };
        let outcome = detection.as_ref().map_or("NOT caught", |detection| &detection.effort);
        let total = selected.len();
        let took = began.elapsed().as_secs_f32();
        eprintln!("mutants: {} of {total}, {}: {outcome}, {took:.1} s", number + 1, mutant.name);
        if let Some(detection) = detection {
            detections.insert(mutant.name.clone(), detection);
        }
    }
    Ok(detections)
}

fn missed(selected: &[&Mutant], detections: &BTreeMap<String, Detection>) -> Vec<String> {
    let missed = selected.iter().filter(|mutant| !detections.contains_key(&mutant.name));
    missed.map(|mutant| mutant.name.clone()).collect()
}

fn table(selected: &[&Mutant], detections: &BTreeMap<String, Detection>, seeds: u64) -> String {
    let mut lines = vec![
        "| planted bug | promise | found by | after | |".to_owned(),
        "|---|---|---|---|---|".to_owned(),
    ];
    for mutant in selected {
        let Mutant { name, promise, what, .. } = mutant;
        lines.push(match detections.get(name) {
            Some(Detection { effort, promise: violated, .. }) => {
                format!("| `{name}`: {what} | {promise} | {violated} | {effort} | caught |")
            }
            None if mutant.affects_forming() => {
                format!("| `{name}`: {what} | {promise} | | | **not caught** |")
            }
            None => format!("| `{name}`: {what} | {promise} | | {seeds} seeds | **not caught** |"),
        });
    }
    lines.join("\n")
}

/// Returns the catalogue's text with a new `seed` line for each bug in `seeds`.
fn with_seeds(text: &str, seeds: &BTreeMap<&str, u64>) -> String {
    let mut lines = Vec::new();
    let mut seed = None;
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("name = ") {
            seed = seeds.get(name.trim_matches('"'));
        }
        if seed.is_none() || !line.starts_with("seed = ") {
            lines.push(line.to_owned());
        }
        if let Some(seed) = seed.filter(|_| line.starts_with("what = ")) {
            lines.push(format!("seed = {seed}"));
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
    }

    #[test]
    fn all_catalogued_bugs_can_be_planted() {
        let catalogue = read(&root()).unwrap();
        planted_sources(&root(), &catalogue).unwrap();
        let mut names: Vec<_> = catalogue.mutant.iter().map(|mutant| &mutant.name).collect();
        assert!(names.len() >= 30, "{}", names.len());
        names.sort();
        names.dedup();
        assert_eq!(names.len(), catalogue.mutant.len(), "duplicate bug name");
    }

    #[test]
    fn with_seeds_replaces_only_given_seeds() {
        let text = "name = \"a\"\nwhat = \"x\"\nseed = 1\n\nname = \"b\"\nwhat = \"y\"\nseed = 2\n\nname = \"c\"\nwhat = \"z\"\n";
        let written = with_seeds(text, &BTreeMap::from([("a", 7), ("c", 8)]));
        let expected = text.replace("seed = 1", "seed = 7").replace("\"z\"\n", "\"z\"\nseed = 8\n");
        assert_eq!(written, expected);
    }
}
