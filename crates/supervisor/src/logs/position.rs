//! Log positions and filters, and the search for the start of the last N lines.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt, path::Path};

use super::{LogFile, TimeRange, Writer, files, logs_dir, times::Times, trim};

/// The chunk size for scanning backwards.
const STEP_BYTES: u64 = 64 << 10;

/// A reader's position in one writer's output on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub attempt: u64,
    /// The byte offset in the attempt's log. `u64::MAX` means past its end.
    pub offset: u64,
}

impl Position {
    /// The position before the first attempt.
    pub const START: Self = Self::after(0);

    /// The position after all output of `attempt`.
    #[must_use]
    pub const fn after(attempt: u64) -> Self {
        Self { attempt, offset: u64::MAX }
    }

    /// Whether the position is within an attempt's output rather than past its end.
    pub(super) fn is_inside(self) -> bool {
        self.offset != u64::MAX
    }
}

/// Selects the lines to read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// A release id prefix. `None` matches all releases.
    pub release: Option<String>,
    /// An attempt number. `None` matches all attempts.
    pub attempt: Option<u64>,
    /// Lines that were, or may have been, written in this range.
    pub range: TimeRange,
}

/// The number of matching lines to read, counted from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tail {
    /// All lines count towards the limit.
    Lines(u64),
    /// Only lines without a timestamp count towards the limit.
    Untimed(u64),
}

impl Filter {
    pub(super) fn matches(&self, file: &LogFile) -> bool {
        let has_prefix = |prefix: &String| {
            file.label().is_some_and(|label| label.release.as_str().starts_with(prefix.as_str()))
        };
        self.attempt.is_none_or(|attempt| attempt == file.number)
            && self.release.as_ref().is_none_or(has_prefix)
    }
}

/// Returns a start position for each writer, such that their readers together return the last
/// `tail` lines. Lines are counted from the newest attempt backwards.
///
/// # Errors
/// A file cannot be read.
pub fn last_lines(
    keeper_dir: &Path,
    writers: &[Writer],
    filter: &Filter,
    tail: Tail,
) -> io::Result<Vec<(Writer, Position)>> {
    let mut files = files(&logs_dir(keeper_dir))?;
    files.retain(|file| writers.contains(&file.writer) && filter.matches(file));
    let mut positions = Vec::new();
    for &writer in writers {
        let newest = files.iter().rev().find(|file| file.writer == writer);
        let position = match newest {
            Some(file) => Position { attempt: file.number, offset: length(file)? },
            None => Position::START,
        };
        positions.push((writer, position));
    }
    let (Tail::Lines(mut remaining) | Tail::Untimed(mut remaining)) = tail;
    let counts_timed = matches!(tail, Tail::Lines(_));
    for file in files.iter().rev() {
        if remaining == 0 && counts_timed {
            break;
        }
        let log = match File::open(&file.path) {
            Ok(log) => log,
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            Err(e) => return Err(e),
        };
        let counted = Times::open(&file.path, &log)?.matching(filter.range, counts_timed);
        let start = scan_backwards(&log, &counted, &mut remaining)?;
        if let Some((_, position)) = positions.iter_mut().find(|(writer, _)| *writer == file.writer)
        {
            *position = Position { attempt: file.number, offset: start.unwrap_or(0) };
        }
        if start.is_some() {
            break;
        }
    }
    Ok(positions)
}

/// The file's length, or 0 if it has just been deleted.
fn length(file: &LogFile) -> io::Result<u64> {
    match std::fs::metadata(&file.path) {
        Ok(metadata) => Ok(metadata.len()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(e) => Err(e),
    }
}

/// Scans backwards, decrementing `remaining` for each line that starts in `spans`. Returns the
/// offset where it reaches zero. `None` means reading from offset 0, so that the reader reports the
/// trimmed part as a gap.
fn scan_backwards(
    file: &File,
    spans: &[Range<u64>],
    remaining: &mut u64,
) -> io::Result<Option<u64>> {
    let first = trim::data_start(file, file.metadata()?.len())?;
    let mut bytes = Vec::new();
    for span in spans.iter().rev().filter(|span| first < span.end) {
        if *remaining == 0 {
            return Ok(Some(span.end));
        }
        // A line begins one byte after a newline.
        let start = span.start.saturating_sub(1).max(first);
        let mut end = span.end - 1;
        while start < end {
            let from = end.saturating_sub(STEP_BYTES).max(start);
            bytes.resize(usize::try_from(end - from).unwrap_or_default(), 0);
            let read = file.read_at(&mut bytes, from)?;
            for (at, _) in
                bytes[..read].iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n')
            {
                *remaining -= 1;
                if *remaining == 0 {
                    return Ok(Some(from + at as u64 + 1));
                }
            }
            end = from;
        }
        // The first line has no newline before it.
        *remaining -= u64::from(span.start <= first);
    }
    Ok(None)
}
