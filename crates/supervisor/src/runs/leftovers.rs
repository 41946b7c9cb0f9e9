//! Detects the processes that a job leaves behind.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    thread::sleep,
    time::{Duration, Instant},
};

use super::Run;

/// Helpers such as `tee` exit by themselves, just after their command.
const GRACE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A container's init ends the job's output with this line, because the keeper sees the job exit
/// only after the container is gone.
pub(crate) const NOTICE: &str = "deployinator: killed the job's background processes\n";

/// Blocks until no process is left, or the grace period ends. Returns whether any is left.
pub(crate) fn outlast_grace(mut any_left: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + GRACE;
    while any_left() {
        if Instant::now() >= deadline {
            return true;
        }
        sleep(POLL_INTERVAL);
    }
    false
}

pub(crate) fn has_notice(run: &Run) -> io::Result<bool> {
    let output = File::open(run.output_file())?;
    let mut end = [0; NOTICE.len()];
    let offset = output.metadata()?.len().saturating_sub(NOTICE.len() as u64);
    output.read_exact_at(&mut end, offset)?;
    Ok(end == NOTICE.as_bytes())
}
