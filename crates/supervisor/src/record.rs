//! The keeper's persistent state: one small file, rewritten before each action.
//!
//! Guarantees: writes are atomic, and a truncated or corrupt file is rejected.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use model::Fence;
use ports::supervisor::{Exit, KillMode, Launch};
use serde::{Deserialize, Serialize};

use crate::processes::Identity;

/// The format version of a record without exec options.
const PLAIN_VERSION: u32 = 1;
/// The format version of a record with exec options. Older keepers must reject it, or they would
/// restart the service without them.
const VERSION: u32 = 2;
/// The first word of the file.
const MAGIC: &str = "deployinator-keeper";
/// The number of most recent migrations to keep.
const MIGRATIONS_LIMIT: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The boot id for which the recorded pids are valid.
    pub(crate) boot: String,
    /// Incremented on each change.
    #[serde(rename = "change")]
    pub(crate) change_count: u64,
    /// The number of starts so far, used to number log files.
    pub(crate) attempts: u64,
    /// Newest fence of the service.
    pub(crate) fence: Option<Fence>,
    /// Newest fence of the migrations.
    pub(crate) migration_fence: Option<Fence>,
    pub(crate) service: Option<ServiceRecord>,
    /// One per release, oldest first.
    pub(crate) migrations: Vec<Run>,
}

/// A launch and its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) launch: Launch,
    pub(crate) stage: Stage,
}

/// The lifecycle stage of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// About to exec. The next keeper uses the session and the time to find the process, if it was
    /// started.
    #[serde(rename = "begun")]
    Spawning {
        session: u32,
        ticks: u64,
    },
    Running(Identity),
    Ended(Exit),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceRecord {
    pub(crate) run: Run,
    /// Whether to restart the service after an unexpected exit.
    #[serde(rename = "keep")]
    pub(crate) auto_restart: bool,
    pub(crate) restarts: u32,
    /// The state reported through `sd_notify` since the last start.
    #[serde(default)]
    #[serde(rename = "said")]
    pub(crate) notify: NotifyState,
    /// Details about the last exit.
    #[serde(default)]
    pub(crate) note: Option<String>,
    /// Stored outside the exec options, so that an older keeper can still load the record. Such a
    /// keeper signals all processes.
    #[serde(default)]
    pub(crate) kill_mode: KillMode,
}

/// The state that a service has reported through `sd_notify`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NotifyState {
    /// Always true for a service that does not use `sd_notify`.
    pub(crate) ready: bool,
    /// The latest `STATUS` text.
    pub(crate) status: Option<String>,
    /// The name of the notify socket.
    pub(crate) socket: Option<String>,
    /// Messages may have been lost while no keeper was running.
    #[serde(default)]
    #[serde(rename = "unheard")]
    pub(crate) readiness_unknown: bool,
}

impl Default for NotifyState {
    fn default() -> Self {
        Self { ready: true, status: None, socket: None, readiness_unknown: false }
    }
}

/// The name of the record in a keeper's directory.
pub const RECORD_FILE: &str = "record";

/// Returns the pid of the service recorded in `dir`, if it is alive. Does not start a keeper.
#[must_use]
pub fn running_service(dir: &Path) -> Option<u32> {
    let record = RecordFile::new(dir).load().ok()??;
    let Stage::Running(identity) = record.service?.run.stage else { return None };
    let is_alive = record.boot == crate::processes::boot_id().ok()?
        && crate::processes::is_alive(identity).ok()?;
    is_alive.then_some(identity.pid)
}

/// An error from loading or saving the record.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error("{attempted} {path}", path = path.display())]
    Io {
        /// "read" or "write".
        attempted: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The record is corrupt. The keeper refuses to start, because it cannot tell which processes
    /// are running.
    #[error("{path}: {problem}; stop any running processes of the service, then remove the file", path = path.display())]
    Damaged { path: PathBuf, problem: String },
}

impl Record {
    pub(crate) fn new(boot: String) -> Self {
        Self {
            boot,
            change_count: 0,
            attempts: 0,
            fence: None,
            migration_fence: None,
            service: None,
            migrations: Vec::new(),
        }
    }

    fn is_plain(&self) -> bool {
        let service = self.service.iter().map(|service| &service.run);
        service.chain(&self.migrations).all(|run| run.launch.options.is_plain())
    }

    /// Appends a migration, replacing any earlier one of the same release.
    pub(crate) fn push_migration(&mut self, run: Run) {
        self.migrations.retain(|old| old.launch.release != run.launch.release);
        self.migrations.push(run);
        let excess = self.migrations.len().saturating_sub(MIGRATIONS_LIMIT);
        self.migrations.drain(..excess);
    }

    /// Clears the environments of finished migrations, so that secrets are not stored longer than
    /// needed.
    pub(crate) fn clear_finished_environments(&mut self) {
        let ended = self.migrations.iter_mut().filter(|run| matches!(run.stage, Stage::Ended(_)));
        ended.for_each(|run| run.launch.environment.clear());
    }
}

#[derive(Debug)]
pub(crate) struct RecordFile {
    dir: PathBuf,
}

impl RecordFile {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(RECORD_FILE)
    }

    /// Reads the record. Returns `None` if the file does not exist.
    pub(crate) fn load(&self) -> Result<Option<Record>, RecordError> {
        let text = match fs::read(self.path()) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                return Err(RecordError::Io { attempted: "read", path: self.path(), source });
            }
        };
        parse(&text)
            .map(Some)
            .map_err(|problem| RecordError::Damaged { path: self.path(), problem })
    }

    /// Writes the record atomically and durably.
    pub(crate) fn save(&self, record: &Record) -> Result<(), RecordError> {
        self.write(record).map_err(|source| RecordError::Io {
            attempted: "write",
            path: self.path(),
            source,
        })
    }

    fn write(&self, record: &Record) -> io::Result<()> {
        let body = serde_json::to_string(record)?;
        let version = if record.is_plain() { PLAIN_VERSION } else { VERSION };
        let text =
            format!("{MAGIC} {version} {sum:016x}\n{body}\n", sum = checksum(body.as_bytes()));
        atomicfile::replace(&self.path(), text.as_bytes(), atomicfile::PRIVATE)
    }
}

fn parse(text: &[u8]) -> Result<Record, String> {
    let text = std::str::from_utf8(text).map_err(|_| "is not text")?;
    let (header, body) = text.split_once('\n').ok_or("has no header line")?;
    let fields: Vec<&str> = header.split(' ').collect();
    let [MAGIC, version, sum] = fields[..] else { return Err("has an invalid header".to_owned()) };
    if ![PLAIN_VERSION, VERSION].iter().any(|known| version == known.to_string()) {
        return Err(format!("has version {version}, but this supervisor reads version {VERSION}"));
    }
    let body = body.strip_suffix('\n').ok_or("is truncated")?;
    if sum != format!("{:016x}", checksum(body.as_bytes())) {
        return Err("does not match its checksum".to_owned());
    }
    serde_json::from_str(body).map_err(|e| format!("cannot be parsed: {e}"))
}

/// FNV-1a, which is sufficient to detect accidental corruption.
pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, &byte| {
        (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests;
