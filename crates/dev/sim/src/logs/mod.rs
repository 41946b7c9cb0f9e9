//! Recorded logs, which pin the behaviour of `Fleet::apply` at each released fleet level.
//!
//! Every entry has a checksum of the state, reply and events that the released code produced. If
//! today's code produces a different checksum, voters that run the two releases would diverge.

mod probes;
mod record;
mod variants;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use flate2::read::GzDecoder;
use model::{
    Revision,
    fleet::{Command, Event, Fleet, Reply, SUPPORTED_LEVEL},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, clap::Args)]
#[group(id = "recorded")]
pub(crate) struct Options {
    /// Replays the recorded logs in this folder, and fails if any entry has a different result.
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// With --logs: first records the current fleet level, from --seeds seeds and the unit tests'
    /// logs in this folder.
    #[arg(long, value_name = "SCRIPTS", requires = "logs")]
    record: Option<PathBuf>,
}

#[derive(Serialize, Deserialize)]
struct Log {
    /// The seed or test that produced it.
    name: String,
    /// The fleet level before the first entry.
    level: u32,
    entries: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    /// A probe is an extra command that is applied to a copy of the state, so that later entries
    /// do not see it.
    is_probe: bool,
    command: Command,
    checksum: u32,
}

/// One entry with its effects.
struct AppliedEntry<'a> {
    entry: &'a Entry,
    before: &'a Fleet,
    after: &'a Fleet,
    reply: &'a Reply,
}

impl Log {
    /// Applies the entries in order, and yields the result of `inspect` for each.
    fn play<T>(&self, mut inspect: impl FnMut(&AppliedEntry<'_>) -> T) -> impl Iterator<Item = T> {
        let mut fleet = Fleet::default();
        fleet.level = self.level;
        self.entries.iter().map(move |entry| {
            let mut after = fleet.clone();
            let reply = after.apply(Revision(fleet.revision.0 + 1), &entry.command);
            let result =
                inspect(&AppliedEntry { entry, before: &fleet, after: &after, reply: &reply });
            if !entry.is_probe {
                fleet = after;
            }
            result
        })
    }
}

impl AppliedEntry<'_> {
    fn events(&self) -> Vec<&Event> {
        let events = self.after.events.iter().map(AsRef::as_ref);
        events.filter(|event| event.revision == self.after.revision).collect()
    }

    fn checksum(&self) -> u32 {
        checksum::of_entry(self.after, self.reply, &self.events())
    }

    fn check(&self) -> Result<()> {
        ensure!(
            self.checksum() == self.entry.checksum,
            "entry {} differs from the recording in its state, reply or events\ncommand: {}\nreply now: {}\nevents now: {}\n\
             A released fleet level must not change: see \"Changing what `apply` does\" in docs/ARCHITECTURE.md.",
            self.after.revision,
            json(&self.entry.command.mutation),
            json(self.reply),
            json(&self.events()),
        );
        Ok(())
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the value should serialize to JSON")
}

/// Returns `None` without `--logs`.
pub(crate) fn run(options: &Options, seeds: u64) -> Option<Result<()>> {
    let folder = options.logs.as_ref()?;
    let recorded = match &options.record {
        Some(scripts) => record::record(scripts, seeds, &current_file(folder)),
        None => Ok(()),
    };
    Some(recorded.and_then(|()| replay_all(folder)))
}

fn current_file(folder: &Path) -> PathBuf {
    folder.join(format!("level-{SUPPORTED_LEVEL}.json.gz"))
}

fn replay_all(folder: &Path) -> Result<()> {
    files(folder)?.iter().try_for_each(|file| {
        replay(file, *file == current_file(folder))
            .with_context(|| format!("replay {}", file.display()))
    })
}

fn files(folder: &Path) -> Result<BTreeSet<PathBuf>> {
    let entries = fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))?;
    let files: BTreeSet<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    ensure!(!files.is_empty(), "{} has no logs", folder.display());
    Ok(files)
}

/// Replays one file. The logs of the current level must contain an accepted command of every kind.
/// Older levels lack the newer kinds.
fn replay(file: &Path, is_current: bool) -> Result<()> {
    let logs: Vec<Log> =
        serde_json::from_str(&std::io::read_to_string(GzDecoder::new(File::open(file)?))?)?;
    let mut missing = if is_current { variants::all() } else { BTreeSet::new() };
    for log in &logs {
        let results = log.play(|applied| {
            for variant in variants::accepted(&applied.entry.command.mutation, applied.reply) {
                missing.remove(&variant);
            }
            applied.check()
        });
        results.collect::<Result<()>>().with_context(|| format!("log \"{}\"", log.name))?;
    }
    ensure!(
        missing.is_empty(),
        "no log accepts {missing:?}; a new command needs a new fleet level, and a unit test that sends it"
    );
    let entries: usize = logs.iter().map(|log| log.entries.len()).sum();
    println!("sim: {}: {} logs, {entries} entries, all as recorded", file.display(), logs.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_levels_replay_as_recorded() -> Result<()> {
        replay_all(&Path::new(env!("CARGO_MANIFEST_DIR")).join("logs"))
    }
}
