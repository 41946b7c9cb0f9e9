//! Gives the program a pipe in place of its log file, because `> /dev/stderr` would truncate a
//! file.

use std::{
    fs::File,
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::{FileTypeExt as _, fchown},
    },
    process::Command,
};

use ports::supervisor::Container;
use rustix::fs::{Mode, fchmod};

/// The default capacity of a pipe.
const CHUNK_BYTES: usize = 64 << 10;
/// Lets every user open the pipe, because a program may change its user and then reopen its output.
const PIPE_MODE: Mode = Mode::from_raw_mode(0o666);

pub(super) struct LogPipe {
    reader: PipeReader,
    writer: PipeWriter,
    log: File,
    buffer: Vec<u8>,
}

impl LogPipe {
    /// Returns `None` if init's output is not a log file. The program then inherits it.
    pub(super) fn open(container: &Container) -> io::Result<Option<Self>> {
        let log = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let errors = File::from(io::stderr().as_fd().try_clone_to_owned()?);
        if !log.metadata()?.is_file() {
            for stream in [log, errors] {
                if stream.metadata()?.file_type().is_fifo() {
                    fchmod(stream, PIPE_MODE)?;
                }
            }
            return Ok(None);
        }
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        fchown(
            &writer,
            Some(container.first_id + container.uid),
            Some(container.first_id + container.gid),
        )?;
        fchmod(&writer, PIPE_MODE)?;
        Ok(Some(Self { reader, writer, log, buffer: vec![0; CHUNK_BYTES] }))
    }

    /// Both streams share the pipe, which keeps their lines in order.
    pub(super) fn connect(&self, command: &mut Command) -> io::Result<()> {
        command.stdout(self.writer.try_clone()?).stderr(self.writer.try_clone()?);
        Ok(())
    }

    /// Copies one chunk of output to the log, without waiting for output. Returns whether there was
    /// any.
    pub(super) fn copy(&mut self) -> bool {
        let length = self.reader.read(&mut self.buffer).unwrap_or(0);
        // On a full disk the output is dropped, so that the program keeps running.
        let _ = self.log.write_all(&self.buffer[..length]);
        length > 0
    }
}

impl AsFd for LogPipe {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }
}

impl Drop for LogPipe {
    fn drop(&mut self) {
        while self.copy() {}
    }
}
