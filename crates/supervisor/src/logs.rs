//! Program logs: one size-limited file per fence and attempt, to which the program or its
//! container's init appends.
//!
//! Guarantees: the keeper reads no pipe, so a slow or dead keeper never affects a writer. Trimming
//! preserves byte offsets. A file can exceed its limit only by the amount written between two
//! polls.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use atomicfile::reserve::retry;
use model::{Fence, Incarnation, ReleaseId, Revision};
use serde::{Deserialize, Serialize};

mod lines;
mod position;
mod reader;
mod reserve;
mod times;
mod trim;

pub use self::{
    position::{Filter, Position, Tail, last_lines},
    reader::{Gap, LINE_LIMIT_BYTES, Line, Read, Reader},
    times::TimeRange,
};
pub(crate) use self::{
    times::Recorder,
    trim::{data_start, trim},
};

/// The number of log files to keep for each [`Writer`].
const FILES_LIMIT: usize = 8;
const TAIL_LIMIT_BYTES: usize = 1 << 20;

/// Name of the keeper's own log in its directory.
pub(crate) const KEEPER_LOG: &str = "keeper.log";

/// The program that writes a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Writer {
    /// `bin/serve`.
    Service,
    /// `bin/migrate`.
    Migration,
}

impl Writer {
    pub const ALL: [Self; 2] = [Self::Service, Self::Migration];

    fn prefix(self) -> &'static str {
        match self {
            Self::Service => "serve",
            Self::Migration => "migrate",
        }
    }

    pub(crate) fn other(self) -> Self {
        match self {
            Self::Service => Self::Migration,
            Self::Migration => Self::Service,
        }
    }
}

/// One run of a program, whose output is one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// Increases with each run. Services and migrations share the counter.
    pub number: u64,
    pub writer: Writer,
    /// The fence of the grant that started the run.
    pub fence: Fence,
    /// `None` in logs from older keepers, which did not record the release.
    pub release: Option<ReleaseId>,
    /// Whether this run is a revert to the old release, under the grant that started the new one.
    pub restored: bool,
    /// `backup` or `contract`, if that ran in place of a migration.
    pub task: Option<String>,
}

/// Metadata stored in a JSON file next to the log.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Label {
    release: ReleaseId,
    #[serde(default)]
    restored: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    task: Option<String>,
}

/// A log file, with the fields parsed from its name.
#[derive(Debug, Clone)]
struct LogFile {
    writer: Writer,
    fence: Fence,
    number: u64,
    path: PathBuf,
}

impl LogFile {
    fn parse(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?.strip_suffix(".log")?;
        let (prefix, rest) = name.split_once('-')?;
        let writer = Writer::ALL.into_iter().find(|writer| writer.prefix() == prefix)?;
        let (fence, number) = rest.split_once('-')?;
        let (incarnation, revision) = fence.split_once('.')?;
        let fence = Fence {
            incarnation: Incarnation(incarnation.parse().ok()?),
            revision: Revision(revision.parse().ok()?),
        };
        Some(Self { writer, fence, number: number.parse().ok()?, path })
    }

    fn label_path(&self) -> PathBuf {
        self.path.with_extension("json")
    }

    /// Reads the metadata. Returns `None` if it is missing or corrupt.
    fn label(&self) -> Option<Label> {
        serde_json::from_slice(&fs::read(self.label_path()).ok()?).ok()
    }

    fn attempt(&self) -> Attempt {
        let label = self.label();
        Attempt {
            number: self.number,
            writer: self.writer,
            fence: self.fence,
            restored: label.as_ref().is_some_and(|label| label.restored),
            task: label.as_ref().and_then(|label| label.task.clone()),
            release: label.map(|label| label.release),
        }
    }
}

fn logs_dir(keeper_dir: &Path) -> PathBuf {
    keeper_dir.join("logs")
}

/// Lists the log files, oldest first. A missing directory counts as empty.
fn files(dir: &Path) -> io::Result<Vec<LogFile>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(e),
    };
    let mut found = Vec::new();
    for entry in entries {
        found.extend(LogFile::parse(entry?.path()));
    }
    found.sort_by_key(|file| file.number);
    Ok(found)
}

/// The keeper's handle to its log directory.
#[derive(Debug)]
pub(crate) struct Logs {
    dir: PathBuf,
}

impl Logs {
    pub(crate) fn open(keeper_dir: &Path) -> io::Result<Self> {
        let dir = logs_dir(keeper_dir);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        Ok(Self { dir })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The highest attempt number that has a log file, or 0.
    pub(crate) fn newest(&self) -> io::Result<u64> {
        Ok(files(&self.dir)?.last().map_or(0, |file| file.number))
    }

    /// Creates a log file in append mode. `number` must increase across all fences and both
    /// writers.
    pub(crate) fn create(
        &self,
        writer: Writer,
        fence: Fence,
        number: u64,
        release: &ReleaseId,
        task: Option<&str>,
    ) -> io::Result<File> {
        let restored = writer == Writer::Service && self.is_restored(fence, release)?;
        let path = self.dir.join(format!("{}-{fence}-{number:010}.log", writer.prefix()));
        let file = LogFile { writer, fence, number, path };
        // Write the label first, so that a reader never finds a log without one.
        let label = Label { release: release.clone(), restored, task: task.map(str::to_owned) };
        let label = serde_json::to_vec(&label)?;
        let label_file = retry(&file.path, || {
            OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(file.label_path())
        })?;
        retry(&file.path, || label_file.write_all_at(&label, 0))?;
        self.release_log_space(writer)?;
        let log = retry(&file.path, || {
            OpenOptions::new().append(true).create(true).mode(0o600).open(&file.path)
        })?;
        self.prune(writer)?;
        Ok(log)
    }

    /// Opens the log of the program's latest run.
    pub(crate) fn open_newest(&self, writer: Writer) -> Option<File> {
        File::open(self.newest_path(writer)?).ok()
    }

    /// The path of the log of the program's latest run.
    pub(crate) fn newest_path(&self, writer: Writer) -> Option<PathBuf> {
        Some(files(&self.dir).ok()?.into_iter().rfind(|file| file.writer == writer)?.path)
    }

    /// Whether `release` differs from the first one started under `fence`, which means that the
    /// host has reverted.
    fn is_restored(&self, fence: Fence, release: &ReleaseId) -> io::Result<bool> {
        let files = files(&self.dir)?;
        let latest =
            files.iter().rev().find(|file| file.writer == Writer::Service && file.fence == fence);
        // A fence has at most two releases, so `restored` flips whenever the release changes. The
        // latest label is therefore enough, even after older logs have been pruned.
        Ok(latest
            .and_then(LogFile::label)
            .is_some_and(|last| last.restored != (last.release != *release)))
    }

    /// Preallocates disk space for the program's latest log.
    pub(crate) fn reserve_log_space(&self, writer: Writer, limit_bytes: u64) -> io::Result<()> {
        let files = files(&self.dir)?;
        let newest = files.iter().rfind(|file| file.writer == writer);
        newest.map_or(Ok(()), |file| reserve::ensure(&file.path, limit_bytes))
    }

    /// Releases the space that was preallocated for the previous run.
    fn release_log_space(&self, writer: Writer) -> io::Result<()> {
        let files = files(&self.dir)?;
        let newest = files.iter().rfind(|file| file.writer == writer);
        newest.map_or(Ok(()), |file| reserve::release(&file.path))
    }

    fn prune(&self, writer: Writer) -> io::Result<()> {
        let mut files = files(&self.dir)?;
        files.retain(|file| file.writer == writer);
        let excess = files.len().saturating_sub(FILES_LIMIT);
        for file in &files[..excess] {
            fs::remove_file(&file.path)?;
            if let Err(e) = fs::remove_file(file.label_path())
                && e.kind() != io::ErrorKind::NotFound
            {
                return Err(e);
            }
        }
        if let Err(error) = times::remove_orphans(&self.dir) {
            tracing::warn!(%error, "failed to remove the times of old logs");
        }
        Ok(())
    }

    /// The last `limit` bytes that were written under `fence`, over all its attempts, from the
    /// start of a line.
    pub(crate) fn tail(&self, writer: Writer, fence: Fence, limit: usize) -> io::Result<String> {
        let limit = limit.min(TAIL_LIMIT_BYTES);
        let mut bytes = Vec::new();
        let files = files(&self.dir)?;
        for file in files.iter().rev().filter(|file| (file.writer, file.fence) == (writer, fence)) {
            // Read one extra byte to see whether the tail starts at a line boundary.
            let mut earlier = read_tail(&file.path, limit + 1 - bytes.len())?;
            earlier.append(&mut bytes);
            bytes = earlier;
            if bytes.len() > limit {
                break;
            }
        }
        Ok(decode_tail(&bytes, limit))
    }

    /// Trims every file to at most `limit_bytes`. Returns their total size.
    pub(crate) fn trim(&self, limit_bytes: u64) -> io::Result<u64> {
        files(&self.dir)?.iter().map(|file| trim(&file.path, limit_bytes)).sum()
    }
}

/// Reads up to `limit` bytes from the end of a file, excluding its trimmed part.
fn read_tail(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let from = data_start(&file, length)?.max(length.saturating_sub(limit as u64));
    let mut bytes = vec![0; usize::try_from(length - from).unwrap_or(limit)];
    file.read_exact_at(&mut bytes, from)?;
    Ok(bytes)
}

/// Decodes a tail. If it exceeds `limit`, the result starts at the first complete line, if there is
/// one.
fn decode_tail(bytes: &[u8], limit: usize) -> String {
    let from = if bytes.len() <= limit {
        0
    } else {
        let line = bytes.iter().position(|&byte| byte == b'\n').map(|at| at + 1);
        line.filter(|&at| at < bytes.len()).unwrap_or(1)
    };
    String::from_utf8_lossy(&bytes[from..]).into_owned()
}

#[cfg(test)]
mod tests;
