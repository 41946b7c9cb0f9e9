//! Masks the values of secrets and environment files in program output, before it leaves the host.
//!
//! Old output may contain a value that has since been rotated, so values are remembered while the
//! agent runs. They are never written to disk.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use model::ServiceName;
use ports::supervisor::EnvironmentFile;

pub(crate) const MASK: &str = "[secret]";
/// Shorter values, such as `true` or a port, would match everywhere.
const MIN_VALUE_BYTES: usize = 8;
/// The shortest part of a value that is masked at either end of truncated text.
const EDGE_BYTES: usize = 4;
/// Shorter excerpts cannot have been truncated.
const UNCUT_BYTES: usize = 200;
/// The limit on the total size of remembered values that are no longer in any file. Current values
/// are not limited.
const MAX_ROTATED_BYTES: usize = 1 << 20;

/// The masks of each service. They are kept apart: a program could guess another service's secret
/// from what is masked in its own output.
#[derive(Default)]
pub struct ServiceMasks(Mutex<BTreeMap<ServiceName, Masks>>);

impl ServiceMasks {
    /// The masks of one service.
    pub fn of(&self, service: &ServiceName) -> Masks {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(service.clone())
            .or_default()
            .clone()
    }
}

/// The secret values of one service. Clones share them.
#[derive(Clone, Default)]
pub struct Masks(Arc<Mutex<MaskState>>);

#[derive(Default)]
struct MaskState {
    current: BTreeMap<PathBuf, Vec<String>>,
    /// Newest first.
    rotated: VecDeque<String>,
    mask: Arc<Mask>,
}

/// A snapshot of the texts to mask.
#[derive(Default)]
pub struct Mask {
    parts: BTreeSet<String>,
    searcher: OnceLock<Option<AhoCorasick>>,
}

impl Masks {
    /// The values seen so far.
    pub fn known(&self) -> Arc<Mask> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).mask.clone()
    }

    /// Adds the current values of these files, and returns all values seen so far.
    pub fn add_files(&self, files: &[EnvironmentFile]) -> Arc<Mask> {
        // Read each file separately: a value that a later file overrides is secret too, and a
        // broken file must not hide the others.
        for file in files {
            let variables =
                supervisor::environment::read(std::slice::from_ref(file)).unwrap_or_default();
            let values: Vec<String> = variables.into_values().collect();
            let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if !values.is_empty() && known.current.get(&file.path) != Some(&values) {
                known.update(file.path.clone(), values);
            }
        }
        self.known()
    }
}

impl MaskState {
    fn update(&mut self, file: PathBuf, values: Vec<String>) {
        for (_, old) in self.current.extract_if(.., |path, _| *path == file || !path.exists()) {
            old.into_iter().for_each(|value| self.rotated.push_front(value));
        }
        self.current.insert(file, values);
        let mut all: BTreeSet<String> = self.current.values().flatten().cloned().collect();
        let mut bytes = 0;
        self.rotated.retain(|value| {
            let is_kept = bytes < MAX_ROTATED_BYTES && all.insert(value.clone());
            bytes += if is_kept { value.len() } else { 0 };
            is_kept
        });
        self.mask = Arc::new(Mask::of(all.iter().flat_map(|value| parts(value))));
    }
}

impl std::fmt::Debug for Masks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Masks")
    }
}

/// The value, each of its lines, and the password if it is a URL.
fn parts(value: &str) -> impl Iterator<Item = String> {
    let password = || Some(value.split_once("://")?.1.rsplit_once('@')?.0.split_once(':')?.1);
    let lines = value.lines().map(str::trim);
    // The keeper replaces the control characters in `STATUS=`.
    let as_status = lines.clone().map(|line| line.replace(char::is_control, " ").trim().to_owned());
    let exact = [value].into_iter().chain(lines).chain(password()).map(str::to_owned);
    exact.chain(as_status).filter(|part| part.len() >= MIN_VALUE_BYTES)
}

impl Mask {
    fn of(parts: impl Iterator<Item = String>) -> Self {
        Self { parts: parts.collect(), searcher: OnceLock::new() }
    }

    /// Masks text that may have been truncated.
    pub fn excerpt(&self, text: &str) -> String {
        self.apply(text, text.len() >= UNCUT_BYTES)
    }

    /// Masks text. If `is_cut` is set, also masks a partial value at either end.
    pub fn apply(&self, text: &str, is_cut: bool) -> String {
        let mut masked = String::new();
        let mut offset = 0;
        for range in self.find(text, is_cut) {
            masked.extend([&text[offset..range.start], MASK]);
            offset = range.end;
        }
        masked + &text[offset..]
    }

    /// The values that `other` does not have, if there are any.
    pub(crate) fn without(&self, other: &Self) -> Option<Self> {
        Some(Self::of(self.parts.difference(&other.parts).cloned()))
            .filter(|rest| !rest.parts.is_empty())
    }

    /// The ranges to mask, in order and without overlaps.
    pub(crate) fn find(&self, text: &str, is_cut: bool) -> Vec<Range<usize>> {
        // A DFA would need hundreds of bytes for each byte of a value.
        let build = || {
            AhoCorasick::builder()
                .kind(Some(AhoCorasickKind::ContiguousNFA))
                .build(&self.parts)
                .ok()
        };
        let mut found: Vec<Range<usize>> = match self.searcher.get_or_init(build) {
            Some(searcher) => {
                searcher.find_overlapping_iter(text).map(|found| found.range()).collect()
            }
            None => std::iter::once(0..text.len()).collect(),
        };
        if is_cut {
            // A cut within a character leaves replacement characters.
            let is_cut_artifact = |letter| letter == char::REPLACEMENT_CHARACTER || letter == '\n';
            let start = text.len() - text.trim_start_matches(is_cut_artifact).len();
            let edges = self
                .parts
                .iter()
                .flat_map(|value| edges(text.trim_matches(is_cut_artifact), value));
            found.extend(edges.map(|range| start + range.start..start + range.end));
        }
        merge(found)
    }
}

/// Sorts ranges, and joins those that overlap.
pub(crate) fn merge(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let overlaps = next.start < last.end;
        if overlaps {
            last.end = last.end.max(next.end);
        }
        overlaps
    });
    ranges
}

/// The ranges where `text` begins with a suffix of `value`, ends with a prefix of it, or is from
/// its middle.
fn edges(text: &str, value: &str) -> impl Iterator<Item = Range<usize>> {
    let lengths = || (EDGE_BYTES..value.len().min(text.len() + 1)).rev();
    let middle = (text.len() >= EDGE_BYTES && value.contains(text)).then_some(text.len());
    let head = middle.or_else(|| {
        lengths().find(|length| {
            value.get(value.len() - length..).is_some_and(|end| text.starts_with(end))
        })
    });
    let tail =
        lengths().find(|length| value.get(..*length).is_some_and(|start| text.ends_with(start)));
    head.map(|length| 0..length)
        .into_iter()
        .chain(tail.map(|length| text.len() - length..text.len()))
}

#[cfg(test)]
mod tests;
