//! The entry point for programs that start a fleet. It cleans up all child processes before
//! returning.

use std::{
    fmt::Display,
    future::Future,
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

use tokio::signal::unix::{SignalKind, signal};

use crate::reaper;

/// Exit code of a program that was interrupted.
const EXIT_INTERRUPTED: u8 = 130;

/// Runs `work` until it finishes or is interrupted, then terminates all descendants. Returns the
/// exit code from `work`, or `failure_code` on an error. Error messages are prefixed with `name`.
pub fn with_cleanup<E: Display>(
    name: &str,
    failure_code: u8,
    work: impl Future<Output = Result<u8, E>>,
) -> ExitCode {
    if let Err(error) = reaper::adopt_orphans() {
        eprintln!("{name}: become the reaper of orphaned processes: {error}");
        return ExitCode::from(failure_code);
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("{name}: start: {error}");
            return ExitCode::from(failure_code);
        }
    };
    let outcome = runtime.block_on(async {
        tokio::select! {
            () = interrupted() => Err((EXIT_INTERRUPTED, "\ninterrupted: stopping all processes".to_owned())),
            result = work => result.map_err(|error| (failure_code, format!("{name}: {error:#}"))),
        }
    });
    let code = outcome.unwrap_or_else(|(code, message)| {
        // After a closed terminal or pipe, `eprintln!` would panic before the cleanup.
        let _ = writeln!(io::stderr(), "{message}");
        code
    });
    runtime.shutdown_timeout(Duration::from_secs(2));
    reaper::terminate_all();
    ExitCode::from(code)
}

async fn interrupted() {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let [Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)] = kinds.map(signal) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => (),
        _ = terminate.recv() => (),
        _ = hangup.recv() => (),
    }
}
