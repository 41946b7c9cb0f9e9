//! The standard streams of a run.

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, OwnedFd},
    path::Path,
    process::Stdio,
};

use nix::{fcntl::OFlag, pty};
use rustix::{
    fs::OFlags,
    io::Errno,
    termios::{OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize},
};
use tokio::io::{Interest, unix::AsyncFd};

use super::{CHUNK_BYTES, Mode, Modes, Window};
use crate::keeper::watch_fd;

/// The agent's ends of a command's streams. Dropping them stops the command.
#[derive(Debug)]
pub struct Attachment {
    pub input: Stream,
    pub output: Stream,
    /// Standard error; `None` with a terminal.
    pub errors: Option<Stream>,
}

/// One end of a pipe or pseudo-terminal.
#[derive(Debug)]
pub struct Stream(AsyncFd<OwnedFd>);

impl Stream {
    fn new(fd: impl Into<OwnedFd>) -> io::Result<Self> {
        let fd = fd.into();
        rustix::io::ioctl_fionbio(&fd, true)?;
        watch_fd(fd, Interest::READABLE | Interest::WRITABLE).map(Self)
    }

    /// Reads the next chunk, or `None` at the end.
    pub async fn read(&self) -> io::Result<Option<Vec<u8>>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let read =
            self.0.async_io(Interest::READABLE, |fd| match rustix::io::read(fd, &mut chunk[..]) {
                // A closed terminal returns `EIO` instead of EOF.
                Err(Errno::IO) => Ok(0),
                read => Ok(read?),
            });
        let length = read.await?;
        chunk.truncate(length);
        Ok((length > 0).then_some(chunk))
    }

    /// Writes all of `bytes`.
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let mut guard = self.0.writable().await?;
            // A closed terminal with a full buffer keeps polling as ready, but accepts no data.
            if guard.ready().is_write_closed() {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            if let Ok(written) = guard.try_io(|fd| Ok(rustix::io::write(fd, bytes)?)) {
                bytes = &bytes[written?..];
            }
        }
        Ok(())
    }

    /// Sets the size of a terminal.
    pub fn resize(&self, Window { rows, columns }: Window) -> io::Result<()> {
        Ok(tcsetwinsize(
            &self.0,
            Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 },
        )?)
    }
}

/// Returns the command's three streams, and the agent's ends.
pub(super) fn open(
    mode: Mode,
    modes: &Modes,
    log: &Path,
) -> io::Result<([Stdio; 3], Option<Attachment>)> {
    match mode {
        Mode::Detached => {
            let log = File::options().append(true).create_new(true).open(log)?;
            // The lock lasts until the last process that has inherited the file exits.
            log.lock()?;
            Ok(([Stdio::null(), log.try_clone()?.into(), log.into()], None))
        }
        Mode::Pipes => {
            let (stdin, input) = io::pipe()?;
            let (output, stdout) = io::pipe()?;
            let (errors, stderr) = io::pipe()?;
            let ends = Attachment {
                input: Stream::new(input)?,
                output: Stream::new(output)?,
                errors: Some(Stream::new(errors)?),
            };
            Ok(([stdin.into(), stdout.into(), stderr.into()], Some(ends)))
        }
        Mode::Terminal(window) => {
            // Avoid `openpty`, whose descriptors would leak into programs that other threads spawn.
            let master = pty::posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC)?;
            pty::grantpt(&master)?;
            pty::unlockpt(&master)?;
            let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
            let terminal =
                rustix::fs::open(pty::ptsname_r(&master)?, flags, rustix::fs::Mode::empty())?;
            let mut settings = tcgetattr(&terminal)?;
            ttymodes::apply(modes, &mut settings);
            tcsetattr(&terminal, OptionalActions::Now, &settings)?;
            let end = || Stream::new(master.as_fd().try_clone_to_owned()?);
            let ends = Attachment { input: end()?, output: end()?, errors: None };
            ends.input.resize(window)?;
            Ok((
                [terminal.try_clone()?.into(), terminal.try_clone()?.into(), terminal.into()],
                Some(ends),
            ))
        }
    }
}
