//! The guard process, which activates a system release and rolls it back on failure, and the
//! agent's interface to it.
//!
//! [`model::system::guard::Guard`] makes the decisions; this module persists its state and performs
//! its actions. The guard and the agent share only the files in `STATE_DIR/system`, called `dir`
//! here. All functions block.

mod actions;
pub mod boot;
pub mod debian;
mod failed_units;
mod files;
mod job;
pub mod nixos;
mod process;
mod profile;
mod script;
mod switch;
mod tools;
mod units;

use std::{
    fmt::Display,
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

pub use files::{is_running, read_trial, write_signal};
use model::Timestamp;
pub use process::run;
use rustix::time::{ClockId, clock_gettime};
pub use units::{check_host, create_trial, start};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The kernel's id of this boot.
///
/// # Errors
/// `/proc` cannot be read.
pub fn boot_id() -> io::Result<String> {
    crate::processes::boot_id().map_err(cannot("read", "/proc/sys/kernel/random/boot_id"))
}

fn now() -> Timestamp {
    Timestamp(0) + Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Unlike `eprintln!`, this does not panic if the new system has broken the journal.
fn log(message: impl Display) {
    let _ = io::stderr().write_all(format!("{message}\n").as_bytes());
}

/// Logs the failure of a best-effort step.
fn log_failure<T>(result: io::Result<T>) -> Option<T> {
    result.inspect_err(|error| log(error)).ok()
}

/// Adds the operation and the path to an error.
fn cannot(verb: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        io::Error::new(error.kind(), format!("cannot {verb} {}: {error}", path.as_ref().display()))
    }
}
