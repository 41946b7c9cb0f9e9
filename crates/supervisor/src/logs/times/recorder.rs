//! Writes the marks of one log (each a time and the log's length), and limits the size of their
//! file. Uses constant memory; failures affect only timestamps.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use super::{
    DRAFT_EXTENSION, EXTENSION,
    marks::{MARK_BYTES, Mark, MarkFile, Precision, TOLERANCE_MS},
};
use crate::logs::{reserve, trim};

/// The maximum size of a `.times` file. This bounds how long a rewrite blocks the keeper.
const LIMIT_BYTES: u64 = 4 << 20;
/// Disk space is reserved for this many marks, so that the first lines on a full disk still get
/// times.
const RESERVED_MARKS: u64 = 1024;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Records when a log grows.
#[derive(Debug)]
pub(crate) struct Recorder {
    log: File,
    path: PathBuf,
    /// `None` until the first write, and after a failed one.
    marks: Option<MarkFile>,
    /// The length of the log at the last mark.
    end: u64,
    failed_at: Option<Instant>,
}

impl Recorder {
    /// Starts recording for a new log, or continues after another keeper. Fails only if the log
    /// cannot be opened.
    pub(crate) fn new(log: &Path) -> io::Result<Self> {
        let path = log.with_extension(EXTENSION);
        let mut recorder =
            Self { log: File::open(log)?, path, marks: None, end: 0, failed_at: None };
        recorder.try_write(Self::catch_up);
        Ok(recorder)
    }

    /// Records a mark if the log's length has changed.
    pub(crate) fn record(&mut self, log_limit_bytes: u64) {
        self.try_write(|this| {
            let Some(marks) = &mut this.marks else { return this.catch_up() };
            let mark = Mark::sample(&this.log)?;
            if mark.end == this.end {
                return Ok(());
            }
            append(marks, this.end, mark)?;
            this.end = mark.end;
            if capacity(log_limit_bytes) <= marks.count {
                this.rewrite(0, log_limit_bytes)
            } else {
                Ok(())
            }
        });
    }

    /// Shifts the marks if a trim has moved the log's tail to offset 0, which happens on file
    /// systems without holes.
    pub(crate) fn adjust_after_trim(&mut self, log_limit_bytes: u64) {
        if let Ok(metadata) = self.log.metadata()
            && metadata.len() < self.end
        {
            self.try_write(|this| this.rewrite(this.end - metadata.len(), log_limit_bytes));
        }
    }

    fn try_write(&mut self, write: impl FnOnce(&mut Self) -> io::Result<()>) {
        if self.failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return;
        }
        let error = write(self).err();
        if let Some(error) = &error {
            self.marks = None;
            if self.failed_at.is_none() {
                tracing::warn!(%error, path = %self.path.display(), "failed to record the times of a log; retrying");
            }
        }
        self.failed_at = error.map(|_| Instant::now());
    }

    /// Opens the file, and adds one mark for all output since the last mark.
    fn catch_up(&mut self) -> io::Result<()> {
        let mut marks = MarkFile::new(open(&self.path, false)?)?;
        let last = marks.last();
        let mark = Mark::sample(&self.log)?.unobserved_since(last);
        if last.is_none_or(|last| last.end != mark.end) {
            append(&mut marks, last.map_or(0, |last| last.end), mark)?;
        }
        (self.marks, self.end) = (Some(marks), mark.end);
        Ok(())
    }

    /// Rewrites the file to at most three quarters of its capacity, and subtracts `shift` from each
    /// offset.
    fn rewrite(&mut self, shift: u64, log_limit_bytes: u64) -> io::Result<()> {
        let Some(old) = &self.marks else { return Ok(()) };
        let front = shift + trim::data_start(&self.log, self.end - shift)?;
        let draft = self.path.with_extension(DRAFT_EXTENSION);
        let write = || {
            let mut new = BufWriter::new(open(&draft, true)?);
            for mark in downsample(old, front, capacity(log_limit_bytes) / 4 * 3) {
                new.write_all(&Mark { end: mark.end.saturating_sub(shift), ..mark }.encode())?;
            }
            let new = MarkFile::new(new.into_inner()?)?;
            fs::rename(&draft, &self.path).map(|()| new)
        };
        // Remove the temporary file on failure, because the log needs the space if the disk is
        // full.
        self.marks = Some(write().inspect_err(|_| drop(fs::remove_file(&draft)))?);
        self.end -= shift;
        Ok(())
    }
}

fn open(path: &Path, truncate: bool) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(truncate).mode(0o600).open(path)
}

/// The number of marks that may be kept for a log.
fn capacity(log_limit_bytes: u64) -> u64 {
    (log_limit_bytes / 4).min(LIMIT_BYTES) / MARK_BYTES
}

fn append(marks: &mut MarkFile, last_end: u64, mark: Mark) -> io::Result<()> {
    if mark.end < last_end {
        // The log was emptied, for example by logrotate's `copytruncate`.
        marks.file.set_len(0)?;
        marks.count = 0;
    }
    if marks.count.is_multiple_of(RESERVED_MARKS / 4) {
        reserve::preallocate(&marks.file, marks.count * MARK_BYTES, RESERVED_MARKS * MARK_BYTES)?;
    }
    marks.append(mark)
}

/// Reduces the marks to about `target`.
///
/// Marks before `front` describe trimmed bytes, so only the first and last are kept, to timestamp
/// the gap. If too many marks remain, time is divided into slots, and only each slot's last mark is
/// kept. Slots are aligned powers of two, so the error does not accumulate across rewrites.
fn downsample(file: &MarkFile, front: u64, target: u64) -> impl Iterator<Item = Mark> {
    // The exponent of the shortest slot that contains both marks.
    let distance = |a: &Mark, b: &Mark| (u64::BITS - (a.at_ms ^ b.at_ms).leading_zeros()) as usize;
    // `pairs[d]` counts the neighbouring marks at distance `d`.
    let mut pairs = [0_u64; u64::BITS as usize + 1];
    let mut previous = Mark::default();
    for mark in file.read_from(0).filter(|mark| front < mark.end) {
        pairs[distance(&previous, &mark)] += 1;
        previous = mark;
    }
    // The exponent of the shortest slot length that leaves at most `target` marks.
    let slot = (1..pairs.len()).take_while(|longer| target < pairs[*longer..].iter().sum()).count();

    let mut marks = file.read_from(0).peekable();
    marks.next().into_iter().chain(std::iter::from_fn(move || {
        let first = marks.next()?;
        let absorbs = |next: &Mark| {
            next.end <= front || (front < first.end && distance(&first, next) <= slot)
        };
        let mut merged = first;
        while let Some(next) = marks.next_if(absorbs) {
            let is_close = 1 << distance(&first, &next) <= TOLERANCE_MS;
            merged = next.cap_precision(merged.precision).cap_precision(if is_close {
                Precision::Exact
            } else {
                Precision::Estimated
            });
        }
        Some(merged)
    }))
}
