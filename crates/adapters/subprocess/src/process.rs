//! Runs one process in its own process group, and collects its output.
//!
//! Guarantees: when a run ends or is cancelled, every process still in its process group is killed.
//! If the agent itself is killed, the program keeps running.

use std::{
    convert::Infallible,
    future::pending,
    io,
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::{net::unix::pipe, task, time};

const CHUNK_BYTES: usize = 4096;
/// Maximum captured length of a line. The longest secret must fit, because a truncated secret could
/// not be masked.
const LINE_BYTES: usize = 128 << 10;
/// Maximum number of characters of output to quote in an error.
const MESSAGE_LIMIT: usize = 500;
/// How long a killed program may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How a program's standard output is used.
#[derive(Debug, Clone, Copy)]
pub enum Stdout {
    /// Merged with standard error, for diagnostics.
    Messages,
    /// Captured separately, as the program's result.
    Data { limit_bytes: usize },
}

/// The result of a run.
#[derive(Debug)]
pub struct RunOutput {
    /// `None` if the program timed out and was killed.
    pub status: Option<ExitStatus>,
    /// The standard output captured with [`Stdout::Data`]. `None` if it exceeded the size limit.
    pub data: Option<Vec<u8>>,
    /// The last non-blank line of diagnostic output. It may be long, and contain control
    /// characters.
    pub message: Option<String>,
    timeout: Duration,
}

impl RunOutput {
    /// Describes the failure as a phrase to append to the program's name, such as "exited with code
    /// 3". `None` on success.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let Some(status) = self.status else {
            return Some(format!("did not exit within {}", format_timeout(self.timeout)));
        };
        match (status.code(), status.signal()) {
            (Some(0), _) => None,
            (Some(code), _) => Some(format!("exited with code {code}")),
            (None, Some(signal)) => Some(format!("was killed by signal {signal}")),
            (None, None) => Some("exited with an unknown status".to_owned()),
        }
    }
}

/// Runs `command` without input, for at most `timeout`.
///
/// # Errors
/// The program cannot be started or waited for. [`reason`] describes the error.
pub async fn run(mut command: Command, stdout: Stdout, timeout: Duration) -> io::Result<RunOutput> {
    let (mut messages, messages_end) = Output::open(Stdout::Messages)?;
    let (mut data, data_end) = match stdout {
        Stdout::Messages => (None, messages_end.try_clone()?),
        Stdout::Data { .. } => Output::open(stdout).map(|(data, end)| (Some(data), end))?,
    };
    let child = command
        .stdin(Stdio::null())
        .stdout(data_end)
        .stderr(messages_end)
        .process_group(0)
        .spawn()?;
    // Close this process's copies of the pipes' write ends, which `command` owns.
    drop(command);
    let mut group = Group::new(child)?;
    let read_data = async {
        match &mut data {
            Some(data) => data.read_forever().await,
            None => pending().await,
        }
    };
    let exited = tokio::select! {
        exited = time::timeout(timeout, group.exited()) => exited,
        never = messages.read_forever() => match never {},
        never = read_data => match never {},
    };
    // Kill before reaping the leader, so that the group id cannot have been reused.
    group.kill();
    let status = if let Ok(exited) = exited {
        Some(exited.and_then(|()| group.reap())?)
    } else {
        // Give the program time to exit before the caller starts the next one.
        let _ = time::timeout(KILL_TIMEOUT, group.exited()).await;
        None
    };
    let data = data.map(Output::finish).filter(|data| !data.overflowed).map(|data| data.captured);
    Ok(RunOutput { status, data, message: last_line(&messages.finish().captured), timeout })
}

/// Describes an error of [`run`].
#[must_use]
pub fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "there is no such program".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}

/// Formats a time limit: in whole seconds if possible, otherwise in milliseconds.
#[must_use]
pub fn format_timeout(duration: Duration) -> String {
    if duration.subsec_nanos() == 0 {
        format!("{} s", duration.as_secs())
    } else {
        format!("{} ms", duration.as_millis())
    }
}

/// Shortens a line of a program's output, and removes its control characters.
pub(crate) fn printable(line: &str) -> String {
    line.chars().filter(|letter| !letter.is_control()).take(MESSAGE_LIMIT).collect()
}

fn last_line(bytes: &[u8]) -> Option<String> {
    String::from_utf8_lossy(bytes)
        .lines()
        .rev()
        .map(str::trim)
        .find(|line| !line.is_empty())
        .map(Into::into)
}

/// The process group of a program. Dropping it kills the group.
struct Group {
    leader: Pid,
    /// The program, until it is reaped.
    child: Option<Child>,
}

impl Group {
    fn new(child: Child) -> io::Result<Self> {
        let leader = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let leader = leader.ok_or_else(|| io::Error::other("it has no process id"))?;
        Ok(Self { leader, child: Some(child) })
    }

    /// Waits until the program exits, without reaping it.
    async fn exited(&self) -> io::Result<()> {
        let leader = self.leader;
        let wait = move || {
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            rustix::io::retry_on_intr(|| waitid(WaitId::Pid(leader), options))
        };
        let waited = task::spawn_blocking(wait).await.map_err(io::Error::other)?;
        Ok(waited.map(drop)?)
    }

    fn kill(&self) {
        if self.child.is_some() {
            // This fails if the group is already empty.
            let _ = kill_process_group(self.leader, Signal::KILL);
        }
    }

    /// Takes the exit status of a program that has exited.
    fn reap(&mut self) -> io::Result<ExitStatus> {
        let mut child = self
            .child
            .take()
            .ok_or_else(|| io::Error::other("its exit status was already collected"))?;
        child.wait()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
        if let Some(mut child) = self.child.take()
            && !matches!(child.try_wait(), Ok(Some(_)))
        {
            // Reap in the background, because a killed process can take arbitrarily long to exit.
            std::thread::spawn(move || child.wait());
        }
    }
}

/// Buffers the output of one pipe. With [`Stdout::Messages`], it keeps only the last non-blank line
/// and the unfinished line after it, each truncated to `LINE_BYTES`.
struct Output {
    pipe: pipe::Receiver,
    captured: Vec<u8>,
    usage: Stdout,
    /// The start of the unfinished line in `captured`.
    line_start: usize,
    overflowed: bool,
}

impl Output {
    fn open(usage: Stdout) -> io::Result<(Self, io::PipeWriter)> {
        let (read, write) = io::pipe()?;
        let pipe = pipe::Receiver::from_owned_fd(read.into())?;
        Ok((Self { pipe, captured: Vec::new(), usage, line_start: 0, overflowed: false }, write))
    }

    async fn read_forever(&mut self) -> Infallible {
        let mut buffer = [0; CHUNK_BYTES];
        while self.pipe.readable().await.is_ok() {
            match self.pipe.try_read(&mut buffer) {
                Ok(count @ 1..) => self.capture(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => break,
            }
            // A pipe that is always readable must not starve the timeout.
            task::consume_budget().await;
        }
        pending().await
    }

    fn capture(&mut self, bytes: &[u8]) {
        match self.usage {
            Stdout::Messages => {
                bytes
                    .split_inclusive(|byte| *byte == b'\n')
                    .for_each(|part| self.add_to_line(part));
            }
            Stdout::Data { limit_bytes } if self.captured.len() + bytes.len() > limit_bytes => {
                self.overflowed = true;
            }
            Stdout::Data { .. } => self.captured.extend_from_slice(bytes),
        }
    }

    fn add_to_line(&mut self, part: &[u8]) {
        self.captured.extend_from_slice(part);
        self.captured.truncate(self.line_start + LINE_BYTES);
        if !part.ends_with(b"\n") {
            return;
        }
        if self.captured[self.line_start..].trim_ascii().is_empty() {
            self.captured.truncate(self.line_start);
        } else {
            self.captured.drain(..self.line_start);
            self.captured.push(b'\n');
            self.line_start = self.captured.len();
        }
    }

    /// Drains the pipe with direct reads, because the runtime may not have seen the data yet. Does
    /// not wait for EOF, because a process that has left the group can keep the pipe open
    /// indefinitely.
    fn finish(mut self) -> Self {
        let mut buffer = [0; CHUNK_BYTES];
        // Read at most 1 MiB, the default maximum capacity of a pipe.
        for _ in 0..256 {
            match rustix::io::retry_on_intr(|| rustix::io::read(&self.pipe, &mut buffer[..])) {
                Ok(0) | Err(_) => break,
                Ok(count) => self.capture(&buffer[..count]),
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_human_readable() {
        assert_eq!(format_timeout(Duration::from_secs(2)), "2 s");
        assert_eq!(format_timeout(Duration::from_millis(1500)), "1500 ms");
    }
}
