//! Operators' commands and jobs. Each run has a directory, and a [keeper](crate::keeper::command)
//! that outlives the agent.
//!
//! A run is never restarted or retried, so it needs no fence. Its state is read from its directory.

pub(crate) mod leftovers;
mod orphaned;
mod start;
mod streams;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use model::{ReleaseId, fleet::JobRun};
use ports::supervisor::{Exit, Launch};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

pub use ttymodes::Modes;

pub use self::streams::{Attachment, Stream};
use crate::{
    logs,
    processes::{self, Identity},
};

const CHUNK_BYTES: usize = 32 << 10;

/// How a command's standard streams are connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// No input, and output to a file.
    Detached,
    /// Three pipes to the agent.
    Pipes,
    /// A pseudo-terminal.
    Terminal(Window),
}

/// The size of a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub rows: u16,
    pub columns: u16,
}

/// The instructions for a run's keeper.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// The program to start.
    pub launch: Launch,
    pub mode: Mode,
    /// The log size limit of a detached run.
    pub log_limit_bytes: u64,
    /// The default limit of open files, if the agent has raised its own.
    pub open_files: Option<u64>,
}

/// The metadata of a run, fixed when it starts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunInfo {
    /// The release that the command runs in.
    pub release: ReleaseId,
    /// The program and its arguments, as the operator entered them.
    pub command: Vec<String>,
    /// The authenticated caller.
    pub by: String,
    /// The start time, in Unix milliseconds.
    pub began_ms: u64,
    /// Whether the command keeps running after its caller disconnects.
    pub detached: bool,
    /// The version of the secrets that the command was given.
    #[serde(default)]
    pub secrets: Option<model::Fence>,
    /// The grant, if the run is a job.
    #[serde(default)]
    pub job: Option<JobRun>,
    #[serde(default)]
    pub timeout: Option<Duration>,
}

/// A run's current state.
#[derive(Debug, Clone)]
pub struct Status {
    pub about: RunInfo,
    /// `None` while the command is running.
    pub exit: Option<Exit>,
    /// An operator or a lost connection interrupted the command.
    pub stopped: bool,
    pub timed_out: bool,
    /// Why the job could not start, with secrets masked.
    pub not_started: Option<String>,
    /// The job left processes behind, which were killed.
    pub left_processes: bool,
    /// The host has rebooted since the start.
    pub has_rebooted: bool,
    /// Zero until the command has ended, and if its end was not observed.
    pub duration: Duration,
}

/// Agents of other releases read this file, so new fields need defaults.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) about: RunInfo,
    boot: String,
    /// The keeper's process, or the agent's until the keeper has started.
    pub(crate) keeper: Identity,
    pub(crate) process: Option<Identity>,
    /// The error message, if the command could not be started.
    pub(crate) not_started: Option<String>,
    pub(crate) exit: Option<Exit>,
    pub(crate) stopped: bool,
    #[serde(default)]
    pub(crate) timed_out: bool,
    #[serde(default)]
    pub(crate) left_processes: bool,
    /// The start, in clock ticks since the boot.
    #[serde(default)]
    began_ticks: u64,
    #[serde(default)]
    pub(crate) duration: Duration,
}

impl Record {
    pub(crate) fn elapsed(&self) -> Duration {
        let ticks = processes::ticks().saturating_sub(self.began_ticks);
        Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.about.timeout.is_some_and(|timeout| self.elapsed() >= timeout)
    }

    fn is_alive(&self, process: Identity) -> io::Result<bool> {
        Ok(self.boot == processes::boot_id()? && processes::is_alive(process)?)
    }
}

/// A handle to a run's directory.
#[derive(Debug, Clone)]
pub struct Run {
    dir: PathBuf,
}

/// The runs below `parent`, oldest first. Those without a valid record are skipped.
///
/// # Errors
/// The directory or a record cannot be read.
pub fn list(parent: &Path) -> io::Result<Vec<(Run, Status)>> {
    use io::ErrorKind::{InvalidData, NotADirectory, NotFound, UnexpectedEof};
    let is_absent = |error: &io::Error| {
        matches!(error.kind(), NotFound | NotADirectory | InvalidData | UnexpectedEof)
    };
    let entries = match fs::read_dir(parent) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut runs = Vec::new();
    for entry in entries {
        let run = Run::at(entry?.path());
        match run.status() {
            Err(error) if is_absent(&error) => (),
            status => runs.push((run, status?)),
        }
    }
    runs.sort_by_key(|(_, status)| status.about.began_ms);
    Ok(runs)
}

impl Run {
    /// The run in this directory, which need not exist yet.
    #[must_use]
    pub fn at(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// The name of the run's directory.
    #[must_use]
    pub fn id(&self) -> String {
        self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Reads the run's status. The exit is unknown if the keeper died first, or the host rebooted.
    pub fn status(&self) -> io::Result<Status> {
        let mut record = self.load()?;
        if record.exit.is_none()
            && !record.is_alive(record.keeper)?
            && !self.has_job_processes(&record)?
        {
            // The keeper may have written the result since the first read.
            record = self.load()?;
            if !record.process.map_or(Ok(false), |process| record.is_alive(process))? {
                record.exit.get_or_insert(Exit::Unknown);
            }
        }
        let has_rebooted = record.boot != processes::boot_id()?;
        // A reason without this exit code is the keeper's, which is not masked.
        let not_started = record.not_started.filter(|_| record.exit == Some(start::NOT_STARTED));
        let Record { about, exit, stopped, timed_out, left_processes, duration, .. } = record;
        Ok(Status {
            about,
            exit,
            stopped,
            timed_out,
            not_started,
            left_processes,
            has_rebooted,
            duration,
        })
    }

    /// Whether the keeper has started the command.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.load().is_ok_and(|record| record.process.is_some())
    }

    /// Asks the command to stop, without waiting. Kills the command immediately if its keeper has
    /// died.
    pub fn stop(&self) -> io::Result<()> {
        let record = self.load()?;
        if !record.is_alive(record.keeper)? {
            return self.kill(&record);
        }
        record.process.map_or(Ok(()), |_| processes::signal(record.keeper, Signal::TERM))
    }

    /// Allows the command to see EOF on its input once the agent has closed the pipe.
    pub fn confirm_end_of_input(&self) -> io::Result<()> {
        let record = self.load()?;
        record.process.map_or(Ok(()), |_| processes::signal(record.keeper, Signal::USR1))
    }

    /// Reads a chunk of a detached run's output. Also returns the chunk's offset, which differs
    /// from `offset` if the log was trimmed.
    pub fn read_output(&self, offset: u64) -> io::Result<(u64, Vec<u8>)> {
        let file = File::open(self.output_file())?;
        let length = file.metadata()?.len();
        // On a file system without holes, trimming shortens the file, so `offset` may be past its
        // end.
        let offset = logs::data_start(&file, length)?.max(if length < offset { 0 } else { offset });
        let mut chunk = vec![0; CHUNK_BYTES];
        let read = file.read_at(&mut chunk, offset)?;
        chunk.truncate(read);
        Ok((offset, chunk))
    }

    /// The disk space that the output takes. A trimmed log is sparse, so its length is no measure.
    #[must_use]
    pub fn output_bytes(&self) -> u64 {
        fs::metadata(self.output_file()).map_or(0, |file| file.blocks() * 512)
    }

    /// Deletes the run's record and output.
    pub fn remove(&self) -> io::Result<()> {
        atomicfile::remove_tree(&self.dir)
    }

    pub(crate) fn request_file(&self) -> PathBuf {
        self.dir.join("request.json")
    }

    pub(crate) fn output_file(&self) -> PathBuf {
        self.dir.join("output.log")
    }

    pub(crate) fn load(&self) -> io::Result<Record> {
        Ok(serde_json::from_slice(&fs::read(self.dir.join("run.json"))?)?)
    }

    pub(crate) fn save(&self, record: &Record) -> io::Result<()> {
        atomicfile::replace(
            &self.dir.join("run.json"),
            &serde_json::to_vec(record)?,
            atomicfile::PRIVATE,
        )
    }
}
