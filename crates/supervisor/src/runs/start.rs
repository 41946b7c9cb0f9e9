//! Starts a run's keeper.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    time::Duration,
};

use ports::supervisor::Exit;
use tokio::{process::Child, time::timeout};

use super::{Attachment, Modes, Record, Request, Run, RunInfo, streams};
use crate::{client::spawn::isolated, processes};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The exit code that a shell gives a command that it cannot find.
pub(super) const NOT_STARTED: Exit = Exit::Code(127);

impl Record {
    fn new(about: RunInfo) -> io::Result<Self> {
        let agent = processes::identify(std::process::id())?;
        Ok(Self {
            about,
            boot: processes::boot_id()?,
            keeper: agent,
            process: None,
            not_started: None,
            exit: None,
            stopped: false,
            timed_out: false,
            left_processes: false,
            began_ticks: processes::ticks(),
            duration: Duration::ZERO,
        })
    }
}

impl Run {
    /// Spawns the `keeper` executable to run the command. Returns the command's streams, unless it
    /// is detached. `modes` apply only to a terminal.
    ///
    /// # Errors
    /// The command was definitely not started. If the outcome is uncertain, [`Self::status`]
    /// reports an unknown exit instead.
    pub async fn start(
        &self,
        keeper: &Path,
        about: RunInfo,
        request: &Request,
        modes: &Modes,
    ) -> io::Result<Option<Attachment>> {
        let record = Record::new(about)?;
        let agent = record.keeper;
        let discard = |error| {
            // Ignore cleanup errors, and report the original error.
            let _ = self.remove();
            error
        };
        let (mut child, attachment) =
            self.spawn(keeper, &record, request, modes).map_err(discard)?;
        loop {
            let exited = timeout(POLL_INTERVAL, child.wait()).await.is_ok();
            match self.load() {
                Ok(Record { not_started: Some(why), .. }) => {
                    return Err(discard(io::Error::other(why)));
                }
                Ok(Record { process: Some(_), .. }) => break,
                Ok(record) if exited && record.keeper == agent => {
                    let text = format!(
                        "{} exited early; check that it has the agent's version, and that the disk is not full",
                        keeper.display()
                    );
                    return Err(discard(io::Error::other(text)));
                }
                _ if exited => break,
                _ => (),
            }
        }
        // Reap the keeper when it exits.
        tokio::spawn(async move { child.wait().await });
        Ok(attachment)
    }

    /// Records a detached run that could not start. The reason becomes its output.
    pub fn record_not_started(&self, about: RunInfo, reason: &str) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        fs::write(self.output_file(), format!("{reason}\n"))?;
        self.save(&Record {
            not_started: Some(reason.to_owned()),
            exit: Some(NOT_STARTED),
            ..Record::new(about)?
        })
    }

    fn spawn(
        &self,
        keeper: &Path,
        record: &Record,
        request: &Request,
        modes: &Modes,
    ) -> io::Result<(Child, Option<Attachment>)> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        self.save(record)?;
        fs::write(self.request_file(), serde_json::to_vec(request)?)?;
        let ([input, output, errors], attachment) =
            streams::open(request.mode, modes, &self.output_file())?;
        let mut command = isolated(keeper);
        command
            .args(["command", "--dir"])
            .arg(&self.dir)
            .stdin(input)
            .stdout(output)
            .stderr(errors);
        Ok((command.spawn()?, attachment))
    }
}
