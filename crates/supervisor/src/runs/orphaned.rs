//! Finds and ends the processes of a run whose keeper has died, or has not recorded itself yet.

use std::{
    fs::{self, File, TryLockError},
    io,
};

use rustix::process::Signal;

use super::{Record, Run};
use crate::processes;

impl Run {
    /// Kills a command that has outlived both its timeout and its keeper.
    pub fn enforce_timeout(&self) -> io::Result<()> {
        let mut record = self.load()?;
        if !record.is_overdue() || record.is_alive(record.keeper)? || self.status()?.exit.is_some()
        {
            return Ok(());
        }
        record.timed_out = true;
        record.duration = record.elapsed();
        // A full disk must not keep the command alive.
        let saved = self.save(&record);
        self.kill(&record).and(saved)
    }

    /// Whether a job still has processes, even unrecorded ones. Tests the lock on its output file,
    /// which they all inherit.
    pub(super) fn has_job_processes(&self, record: &Record) -> io::Result<bool> {
        if record.about.job.is_none() || !self.output_file().try_exists()? {
            return Ok(false);
        }
        match File::open(self.output_file())?.try_lock_shared() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) fn kill(&self, record: &Record) -> io::Result<()> {
        if let Some(process) = record.process
            && record.is_alive(process)?
        {
            processes::signal_all(processes::stat(process.pid)?.as_slice(), process, Signal::KILL)?;
        }
        if self.has_job_processes(record)? {
            let output = self.output_file().canonicalize()?;
            for process in processes::all()? {
                let streams =
                    [1, 2].map(|fd| fs::read_link(format!("/proc/{}/fd/{fd}", process.pid)));
                if streams.iter().flatten().any(|target| *target == output) {
                    processes::signal(process.identity(), Signal::KILL)?;
                }
            }
        }
        Ok(())
    }
}
