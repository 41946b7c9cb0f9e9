//! Timestamps for log lines, stored in a `.times` file next to the log.
//!
//! Programs write directly to their logs, so the keeper never sees a line. Instead it records
//! marks, each a time and the log's length. A line gets the time of the first mark past its first
//! byte. The cost is independent of the line count.
//!
//! Marks are ordered by length, but not by time: the clock can be set back. Missing or damaged
//! marks make times less precise, and never make a log unreadable.

mod marks;
mod recorder;

use std::{
    fs::{self, File},
    io,
    ops::Range,
    path::Path,
};

use self::marks::{Mark, MarkFile, Precision};
pub(crate) use self::recorder::Recorder;
use super::Line;

/// Replaces the `log` extension, so that neither `*.log` nor `*.log*` matches a timestamp file.
const EXTENSION: &str = "times";
/// The extension of a file that is being rewritten.
const DRAFT_EXTENSION: &str = "times-new";

/// An inclusive range of times, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeRange {
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
}

/// The bytes between two marks.
#[derive(Debug)]
struct Span {
    previous: Mark,
    mark: Mark,
}

impl Span {
    /// Whether any byte of the span may have been written within `range`.
    fn overlaps(&self, range: TimeRange) -> bool {
        let earliest_ms = match self.mark.precision {
            Precision::Exact => self.mark.at_ms,
            Precision::Estimated => self.previous.at_ms.min(self.mark.at_ms),
            Precision::Unknown => 0,
        };
        range.since_ms.is_none_or(|since| since <= self.mark.at_ms)
            && range.until_ms.is_none_or(|until| earliest_ms <= until)
    }
}

/// A snapshot of one log's timestamps.
#[derive(Debug)]
pub(super) struct Times {
    recorded: Option<MarkFile>,
    /// Covers the bytes for which no mark has been recorded yet.
    last: Mark,
}

impl Times {
    /// Loads the timestamps for `log`, which was opened from `path`.
    pub(super) fn open(path: &Path, log: &File) -> io::Result<Self> {
        let current = Mark::sample(log)?;
        let recorded = File::open(path.with_extension(EXTENSION)).and_then(MarkFile::new).ok();
        let last = current.unobserved_since(recorded.as_ref().and_then(MarkFile::last));
        Ok(Self { recorded, last })
    }

    /// The span that contains `offset`, and all later ones.
    fn spans(&self, offset: u64) -> impl Iterator<Item = Span> {
        let recorded =
            self.recorded.iter().flat_map(move |file| file.read_from(file.index_before(offset)));
        let mut previous = Mark::default();
        recorded.chain([self.last]).filter_map(move |mark| {
            let mark = Mark { end: mark.end.min(self.last.end).max(previous.end), ..mark };
            let previous = std::mem::replace(&mut previous, mark);
            (previous.end.max(offset) < mark.end).then_some(Span { previous, mark })
        })
    }

    /// The first byte at or after `offset` that may have been written within `range`.
    pub(super) fn next_match(&self, offset: u64, range: TimeRange) -> Option<u64> {
        if range == TimeRange::default() {
            return Some(offset);
        }
        self.spans(offset)
            .find(|span| span.overlaps(range))
            .map(|span| span.previous.end.max(offset))
    }

    /// The byte ranges that may have been written within `range`. Timestamped ones are returned
    /// only with `includes_timed`.
    pub(super) fn matching(&self, range: TimeRange, includes_timed: bool) -> Vec<Range<u64>> {
        if includes_timed && range == TimeRange::default() {
            return std::iter::once(0..self.last.end).collect();
        }
        let is_included = |span: &Span| includes_timed || span.mark.precision == Precision::Unknown;
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for Span { previous, mark } in
            self.spans(0).filter(|span| is_included(span) && span.overlaps(range))
        {
            match ranges.last_mut() {
                Some(last) if last.end == previous.end => last.end = mark.end,
                _ => ranges.push(previous.end..mark.end),
            }
        }
        ranges
    }

    /// Adds timestamps to consecutive lines, and removes the lines that are out of range.
    pub(super) fn stamp_and_filter(&self, lines: &mut Vec<Line>, range: TimeRange) {
        let Some(first) = lines.first() else { return };
        let mut spans = self.spans(first.offset).peekable();
        lines.retain_mut(|line| {
            while spans.next_if(|span| span.mark.end <= line.offset).is_some() {}
            let Some(span) = spans.peek() else { return true };
            line.at_ms = (span.mark.precision != Precision::Unknown).then_some(span.mark.at_ms);
            line.estimated = span.mark.precision == Precision::Estimated;
            span.overlaps(range)
        });
    }
}

/// Removes the `.times` files of deleted logs, including logs that an older keeper without
/// timestamp support deleted.
pub(super) fn remove_orphans(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let is_times_file = path
            .extension()
            .is_some_and(|extension| extension == EXTENSION || extension == DRAFT_EXTENSION);
        if is_times_file && !path.with_extension("log").try_exists()? {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
