//! Writes to standard output. An error is kept for the exit, so that it interrupts no change.

use std::{
    io::{self, ErrorKind, Write as _},
    sync::OnceLock,
};

static FIRST_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Returns whether all bytes were written.
pub(crate) fn write(bytes: &[u8]) -> bool {
    let mut stdout = io::stdout().lock();
    record(stdout.write_all(bytes).and_then(|()| stdout.flush()))
}

/// Records the result of a write, and returns whether it succeeded.
pub(crate) fn record(result: io::Result<()>) -> bool {
    let Err(error) = result else { return true };
    // A reader that closes its pipe has all that it wants.
    if error.kind() != ErrorKind::BrokenPipe {
        FIRST_ERROR.get_or_init(|| error);
    }
    false
}

/// The reason why output was lost.
pub(crate) fn error() -> Option<&'static io::Error> {
    FIRST_ERROR.get()
}
