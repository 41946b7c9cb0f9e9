//! The entry point for programs that start a fleet. It cleans up all child processes before
//! returning.

use std::{fmt::Display, future::Future, process::ExitCode, time::Duration};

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
    let code = runtime.block_on(async {
        tokio::select! {
            () = interrupted() => { eprintln!("\ninterrupted: stopping all processes"); EXIT_INTERRUPTED }
            result = work => result.unwrap_or_else(|error| { eprintln!("{name}: {error:#}"); failure_code }),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(2));
    reaper::terminate_all();
    ExitCode::from(code)
}

async fn interrupted() {
    match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
        (Ok(mut interrupt), Ok(mut terminate)) => {
            tokio::select! { _ = interrupt.recv() => (), _ = terminate.recv() => () };
        }
        _ => std::future::pending().await,
    }
}
