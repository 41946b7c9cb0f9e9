//! Reads logs while programs append to them and the keeper trims or deletes them.
//!
//! Guarantees: each line is returned once and in order, starting from any earlier position. Lost
//! output is reported as a gap.
//!
//! Out of scope: waiting for output. To follow a log, the caller polls; a position is enough to
//! resume.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

pub use super::lines::LINE_LIMIT_BYTES;
use super::{
    Attempt, Filter, LogFile, Position, Writer, files, lines, logs_dir, times::Times, trim,
};

/// The maximum size of one read. Must exceed [`LINE_LIMIT_BYTES`].
const BATCH_BYTES: u64 = 32 << 10;
/// An unterminated line is returned after this many polls without new output.
const PARTIAL_LINE_POLLS: u32 = 6;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Line {
    /// The byte offset of the line in its attempt's log.
    pub offset: u64,
    /// The offset at which to resume after this line.
    pub next: u64,
    /// The content, without the newline. Invalid UTF-8 is replaced.
    pub text: String,
    /// The line was truncated.
    pub truncated: bool,
    /// This continues a partial line that was returned earlier.
    pub continued: bool,
    /// The Unix time in milliseconds at which the first byte was written, if a keeper recorded it.
    pub at_ms: Option<u64>,
    /// The line may have been written considerably earlier than `at_ms`.
    pub estimated: bool,
}

/// A range of output that was trimmed or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    pub from: Position,
    /// The position at which reading resumes.
    pub to: Position,
    /// The size of the gap, if known.
    pub lost_bytes: Option<u64>,
}

/// The result of [`Reader::read`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Read {
    /// One or more consecutive lines of one attempt.
    Lines { attempt: Attempt, lines: Vec<Line> },
    /// Output is missing before the next lines.
    Gap(Gap),
    /// No more output is available yet.
    AtEnd,
}

/// Reads one writer's logs in a keeper directory, in order of attempts.
#[derive(Debug)]
pub struct Reader {
    dir: PathBuf,
    writer: Writer,
    filter: Filter,
    position: Position,
    /// The end position, or `None` when following.
    until: Option<Position>,
    open: Option<OpenLog>,
}

#[derive(Debug)]
struct OpenLog {
    file: File,
    path: PathBuf,
    attempt: Attempt,
    /// The number of bytes of the current line that were already returned.
    emitted_bytes: usize,
    /// A newer attempt has started, so this log is complete.
    is_complete: bool,
    /// The file length at the last poll that found a partial line, and the number of polls at that
    /// length.
    partial_polls: (u64, u32),
}

enum Step {
    Yield(Read),
    Continue,
}

impl Reader {
    /// Creates a reader that starts at `position`. Unless `follows` is set, it stops at the current
    /// end of the output.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn new(
        keeper_dir: &Path,
        writer: Writer,
        filter: Filter,
        position: Position,
        follows: bool,
    ) -> io::Result<Self> {
        let mut reader =
            Self { dir: logs_dir(keeper_dir), writer, filter, position, until: None, open: None };
        if !follows {
            let newest = reader.files()?.pop();
            reader.until = Some(match newest {
                Some(file) => {
                    let offset = std::fs::metadata(&file.path).map_or(0, |metadata| metadata.len());
                    Position { attempt: file.number, offset }
                }
                None => Position::START,
            });
        }
        Ok(reader)
    }

    #[must_use]
    pub fn writer(&self) -> Writer {
        self.writer
    }

    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// Reads the next batch. Blocks only on disk I/O.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn read(&mut self) -> io::Result<Read> {
        loop {
            if let Step::Yield(read) = self.step()? {
                return Ok(read);
            }
        }
    }

    fn step(&mut self) -> io::Result<Step> {
        let Some(open) = &mut self.open else { return self.open_next() };
        let length = open.file.metadata()?.len();
        if length < self.position.offset {
            // The file was truncated.
            let from = std::mem::replace(&mut self.position.offset, 0);
            open.emitted_bytes = 0;
            let gap = Gap {
                from: Position { offset: from, ..self.position },
                to: self.position,
                lost_bytes: None,
            };
            return Ok(Step::Yield(Read::Gap(gap)));
        }
        let length = match self.until {
            Some(until) if until.attempt == self.position.attempt => until.offset.min(length),
            _ => length,
        };
        if length <= self.position.offset {
            return self.at_end();
        }
        let times = Times::open(&open.path, &open.file)?;
        let next_match =
            times.next_match(self.position.offset, self.filter.range).unwrap_or(length).min(length);
        if self.position.offset < next_match {
            self.position.offset = next_match;
            // A line that began out of range is skipped to its end.
            open.emitted_bytes =
                if line_offset(&open.file, next_match)? == 0 { 0 } else { LINE_LIMIT_BYTES };
            return Ok(Step::Continue);
        }
        let data = trim::next_data(&open.file, self.position.offset)?.unwrap_or(length).min(length);
        if self.position.offset < data {
            let from = self.position;
            self.position.offset = data;
            // The hole may end mid-line, so skip to the next newline.
            open.emitted_bytes = LINE_LIMIT_BYTES;
            let lost_bytes = Some(data - from.offset);
            return Ok(Step::Yield(Read::Gap(Gap { from, to: self.position, lost_bytes })));
        }
        let end = trim::next_hole(&open.file, data, length)?.min(data + BATCH_BYTES);
        self.read_lines(end, length, &times)
    }

    /// Reads lines up to the offset `end`. `length` is the length of the file.
    fn read_lines(&mut self, end: u64, length: u64, times: &Times) -> io::Result<Step> {
        let Some(open) = &mut self.open else { return Ok(Step::Continue) };
        let from = self.position.offset;
        let mut bytes = vec![0; usize::try_from(end - from).unwrap_or_default()];
        let read = open.file.read_at(&mut bytes, from)?;
        bytes.truncate(read);
        if read == 0 || trim::next_data(&open.file, from)? != Some(from) {
            // The file was trimmed during the read. The next step reports the gap.
            return Ok(Step::Continue);
        }
        let mut batch = Vec::new();
        let mut consumed = lines::split(&bytes, &mut open.emitted_bytes, |line| {
            batch.push(Line {
                offset: from + line.from as u64,
                next: from + line.next as u64,
                text: String::from_utf8_lossy(line.text).into_owned(),
                truncated: line.truncated,
                continued: line.continued,
                ..Line::default()
            });
        });
        if consumed == 0 {
            open.partial_polls = if open.partial_polls.0 == length {
                (length, open.partial_polls.1 + 1)
            } else {
                (length, 1)
            };
            let follows = self.until.is_none();
            let may_grow = follows && !open.is_complete && end == length;
            if may_grow && open.partial_polls.1 < PARTIAL_LINE_POLLS {
                return self.at_end();
            }
            // Stop waiting for the newline, and return the partial line.
            consumed = bytes.len();
            batch.push(Line {
                offset: from,
                next: from + consumed as u64,
                text: String::from_utf8_lossy(&bytes).into_owned(),
                truncated: false,
                continued: open.emitted_bytes > 0,
                ..Line::default()
            });
            open.emitted_bytes += consumed;
        }
        self.position.offset += consumed as u64;
        times.stamp_and_filter(&mut batch, self.filter.range);
        if batch.is_empty() {
            return Ok(Step::Continue);
        }
        Ok(Step::Yield(Read::Lines { attempt: open.attempt.clone(), lines: batch }))
    }

    /// Handles the end of the current log, and moves on if a newer attempt exists.
    fn at_end(&mut self) -> io::Result<Step> {
        let newer = self.next()?;
        let Some(open) = &mut self.open else { return Ok(Step::Continue) };
        if newer.is_none() {
            return Ok(Step::Yield(Read::AtEnd));
        }
        if !open.is_complete {
            // Read once more: output may have arrived between the last read and the start of the
            // newer attempt.
            open.is_complete = true;
            return Ok(Step::Continue);
        }
        let removed = open.file.metadata()?.nlink() == 0;
        self.open = None;
        if !removed {
            self.position = Position::after(self.position.attempt);
        }
        // If this log was deleted, later ones may be gone too; `open_next` reports the gap.
        Ok(Step::Continue)
    }

    /// Opens the log that contains the current position, or else the next one.
    fn open_next(&mut self) -> io::Result<Step> {
        let Some(next) = self.next()? else { return Ok(Step::Yield(Read::AtEnd)) };
        let file = match File::open(&next.path) {
            Ok(file) => file,
            // The file was just deleted. The next step finds its successor.
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Step::Continue),
            Err(e) => return Err(e),
        };
        let from = self.position;
        let mut open = OpenLog {
            file,
            path: next.path.clone(),
            attempt: next.attempt(),
            emitted_bytes: 0,
            is_complete: false,
            partial_polls: (0, 0),
        };
        if from.attempt == next.number {
            open.emitted_bytes = line_offset(&open.file, from.offset)?;
        } else {
            self.position = Position { attempt: next.number, offset: 0 };
        }
        self.open = Some(open);
        if from.is_inside() && from.attempt != next.number {
            return Ok(Step::Yield(Read::Gap(Gap { from, to: self.position, lost_bytes: None })));
        }
        Ok(Step::Continue)
    }

    /// The log that contains the current position, unless it is already open; otherwise the next
    /// one.
    fn next(&self) -> io::Result<Option<LogFile>> {
        let include_current = self.open.is_none() && self.position.is_inside();
        let is_next = |file: &LogFile| {
            self.position.attempt < file.number
                || (include_current && file.number == self.position.attempt)
        };
        Ok(self.files()?.into_iter().find(is_next))
    }

    /// The matching log files, oldest first.
    fn files(&self) -> io::Result<Vec<LogFile>> {
        let mut files = files(&self.dir)?;
        let in_range = |file: &LogFile| self.until.is_none_or(|until| file.number <= until.attempt);
        files.retain(|file| {
            file.writer == self.writer && in_range(file) && self.filter.matches(file)
        });
        Ok(files)
    }
}

/// The number of bytes between the start of the line and `offset`.
fn line_offset(file: &File, offset: u64) -> io::Result<usize> {
    let from = offset.saturating_sub(LINE_LIMIT_BYTES as u64);
    let mut before = vec![0; usize::try_from(offset - from).unwrap_or_default()];
    let read = file.read_at(&mut before, from)?;
    before.truncate(read);
    Ok(lines::line_offset(&before))
}

#[cfg(test)]
mod tests;
