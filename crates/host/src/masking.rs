//! Masks the values of secrets and environment files in program output, before it leaves the host.
//!
//! Old output may contain a value that has since been rotated, so values are remembered while the agent runs. They are
//! never written to disk.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

use model::ServiceName;
use ports::supervisor::EnvironmentFile;

pub(crate) const MASK: &str = "[secret]";
/// Shorter values, such as `true` or a port, would match everywhere.
const MIN_VALUE_BYTES: usize = 8;
/// The shortest part of a value that is masked at either end of truncated text.
const EDGE_BYTES: usize = 4;
/// Shorter excerpts cannot have been truncated.
const UNCUT_BYTES: usize = 200;
const MAX_VALUES: usize = 4096;

/// The masks of each service. They are kept apart: a program could guess another service's secret from what is masked in its own output.
#[derive(Default)]
pub struct ServiceMasks(Mutex<BTreeMap<ServiceName, Masks>>);

impl ServiceMasks {
    /// The masks of one service.
    pub fn of(&self, service: &ServiceName) -> Masks {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(service.clone()).or_default().clone()
    }
}

/// The secret values of one service. Clones share them.
#[derive(Clone, Default)]
pub struct Masks(Arc<Mutex<Arc<Mask>>>);

/// A snapshot of the known values, oldest first.
#[derive(Clone, Default)]
pub struct Mask(VecDeque<String>);

impl Masks {
    /// The values seen so far.
    pub fn known(&self) -> Arc<Mask> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Adds the current values of these files, and returns all values seen so far.
    pub fn with(&self, files: &[EnvironmentFile]) -> Arc<Mask> {
        // Read each file separately: a value that a later file overrides is secret too, and a broken file must not
        // hide the others.
        let read = files.chunks(1).filter_map(|file| supervisor::environment::read(file).ok());
        let values: Vec<String> = read.flat_map(|variables| variables.into_values()).collect();
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for part in values.iter().flat_map(|value| parts(value)) {
            if !known.0.iter().any(|old| old == part) {
                let Mask(remembered) = Arc::make_mut(&mut known);
                remembered.push_back(part.to_owned());
                remembered.drain(..remembered.len().saturating_sub(MAX_VALUES));
            }
        }
        known.clone()
    }
}

impl std::fmt::Debug for Masks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Masks")
    }
}

/// The value, each of its lines, and the password if it is a URL.
fn parts(value: &str) -> impl Iterator<Item = &str> {
    let password = || Some(value.split_once("://")?.1.rsplit_once('@')?.0.split_once(':')?.1);
    [value]
        .into_iter()
        .chain(value.lines().map(str::trim))
        .chain(password())
        .filter(|part| MIN_VALUE_BYTES <= part.len())
}

impl Mask {
    /// Masks text that may have been truncated.
    pub fn excerpt(&self, text: &str) -> String {
        self.apply(text, UNCUT_BYTES <= text.len())
    }

    /// Masks text. If `is_cut` is set, also masks a partial value at either end.
    pub fn apply(&self, text: &str, is_cut: bool) -> String {
        let (mut masked, mut done) = (String::new(), 0);
        for range in self.find(text, is_cut) {
            masked.extend([&text[done..range.start], MASK]);
            done = range.end;
        }
        masked + &text[done..]
    }

    /// The values that `other` does not have, if there are any.
    pub(crate) fn without(&self, other: &Self) -> Option<Self> {
        let values: VecDeque<String> = self.0.iter().filter(|it| !other.0.contains(it)).cloned().collect();
        (!values.is_empty()).then_some(Self(values))
    }

    /// The ranges to mask, in order and without overlaps.
    pub(crate) fn find(&self, text: &str, is_cut: bool) -> Vec<Range<usize>> {
        let mut found: Vec<Range<usize>> = Vec::new();
        for value in &self.0 {
            found.extend(text.match_indices(value.as_str()).map(|(at, _)| at..at + value.len()));
            if is_cut {
                found.extend(edges(text, value));
            }
        }
        found.sort_unstable_by_key(|range| range.start);
        found.dedup_by(|next, last| {
            let overlaps = next.start < last.end;
            if overlaps {
                last.end = last.end.max(next.end);
            }
            overlaps
        });
        found
    }
}

/// The ranges where `text` begins with a suffix of `value`, or ends with a prefix of it.
fn edges(text: &str, value: &str) -> impl Iterator<Item = Range<usize>> {
    let lengths = || (EDGE_BYTES..value.len().min(text.len() + 1)).rev();
    let head =
        lengths().find(|length| value.get(value.len() - length..).is_some_and(|end| text.starts_with(end)));
    let tail = lengths().find(|length| value.get(..*length).is_some_and(|start| text.ends_with(start)));
    head.map(|length| 0..length).into_iter().chain(tail.map(|length| text.len() - length..text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_masked_whole_by_line_at_a_cut_and_after_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let files = [EnvironmentFile { path: dir.path().join("env"), optional: false }];
        let all = ServiceMasks::default();
        let masks = all.of(&"web".parse().unwrap());
        std::fs::write(&files[0].path, "OLD=rotated-away\n").unwrap();
        masks.with(&files);
        let text = "URL=pg://shop:pässword1@db/x\nKEY='first-line\nsecond-line'\nSHORT=1234567\nA=abcdefgh\nB=efghijkl\n";
        std::fs::write(&files[0].path, text).unwrap();
        let mask = masks.with(&files);
        assert_eq!(all.of(&"api".parse().unwrap()).known().apply("pg://shop:p", true), "pg://shop:p");
        for (text, is_cut, masked) in [
            ("to pg://shop:pässword1@db/x: no", false, "to [secret]: no"),
            ("bad pässword1", false, "bad [secret]"),
            ("> second-line 1234567 rotated-away", false, "> [secret] 1234567 [secret]"),
            ("abcdefghijkl", false, "[secret]"),
            ("d-away and pg://shop:pä", true, "[secret] and [secret]"),
            ("d-away and pg://", false, "d-away and pg://"),
        ] {
            assert_eq!(mask.apply(text, is_cut), masked);
        }
    }
}
