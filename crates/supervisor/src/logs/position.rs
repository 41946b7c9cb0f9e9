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
    pub const START: Self = Self::behind(0);

    /// The position after all output of `attempt`.
    #[must_use]
    pub const fn behind(attempt: u64) -> Self {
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
        let begins = |prefix: &String| {
            file.label().is_some_and(|label| label.release.as_str().starts_with(prefix.as_str()))
        };
        self.attempt.is_none_or(|attempt| attempt == file.number) && self.release.as_ref().is_none_or(begins)
    }
}

/// Returns a start position for each writer, such that their readers together return the last `tail` lines. Lines are
/// counted from the newest attempt backwards.
///
/// # Errors
/// A file cannot be read.
pub fn last_lines(
    keeper: &Path,
    writers: &[Writer],
    wanted: &Filter,
    tail: Tail,
) -> io::Result<Vec<(Writer, Position)>> {
    let mut files = files(&logs_dir(keeper))?;
    files.retain(|file| writers.contains(&file.writer) && wanted.matches(file));
    let mut places = Vec::new();
    for &writer in writers {
        let newest = files.iter().rev().find(|file| file.writer == writer);
        let place = match newest {
            Some(file) => Position { attempt: file.number, offset: length(file)? },
            None => Position::START,
        };
        places.push((writer, place));
    }
    let (Tail::Lines(mut left) | Tail::Untimed(mut left)) = tail;
    let counts_timed = matches!(tail, Tail::Lines(_));
    for file in files.iter().rev() {
        if left == 0 && counts_timed {
            break;
        }
        let open = match File::open(&file.path) {
            Ok(open) => open,
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            Err(e) => return Err(e),
        };
        let counted = Times::open(&file.path, &open)?.matching(wanted.range, counts_timed);
        let start = from_end(&open, &counted, &mut left)?;
        if let Some((_, place)) = places.iter_mut().find(|(writer, _)| *writer == file.writer) {
            *place = Position { attempt: file.number, offset: start.unwrap_or(0) };
        }
        if start.is_some() {
            break;
        }
    }
    Ok(places)
}

/// The file's length, or 0 if it has just been deleted.
fn length(file: &LogFile) -> io::Result<u64> {
    match std::fs::metadata(&file.path) {
        Ok(metadata) => Ok(metadata.len()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(e) => Err(e),
    }
}

/// Scans backwards, decrementing `left` for each line that starts in `spans`. Returns the offset at which it reaches
/// zero. `None` means reading from offset 0, so that the reader reports the trimmed part as a gap.
fn from_end(file: &File, spans: &[Range<u64>], left: &mut u64) -> io::Result<Option<u64>> {
    let first = trim::data_start(file, file.metadata()?.len())?;
    let mut bytes = Vec::new();
    for span in spans.iter().rev().filter(|span| first < span.end) {
        if *left == 0 {
            return Ok(Some(span.end));
        }
        // A line begins one byte after a newline.
        let (start, mut end) = (span.start.saturating_sub(1).max(first), span.end - 1);
        while start < end {
            let from = end.saturating_sub(STEP_BYTES).max(start);
            bytes.resize(usize::try_from(end - from).unwrap_or_default(), 0);
            let read = file.read_at(&mut bytes, from)?;
            for (at, _) in bytes[..read].iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                *left -= 1;
                if *left == 0 {
                    return Ok(Some(from + at as u64 + 1));
                }
            }
            end = from;
        }
        // The first line has no newline before it.
        *left -= u64::from(span.start <= first);
    }
    Ok(None)
}
