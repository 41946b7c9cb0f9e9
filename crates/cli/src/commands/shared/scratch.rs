//! Temporary directories that are removed even if a signal ends the command.

use std::{
    fs::Permissions,
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use tokio::signal::unix::{SignalKind, signal};

/// A directory of this name is never part of a release, in case `TMPDIR` is inside the pushed
/// folder.
const PREFIX: &str = ".deployinator-scratch-";
/// Removal is retried, because it fails while another thread is still adding files. That thread
/// cannot add any once their directory is gone.
const MAX_REMOVE_ATTEMPTS: usize = 100;

/// A private temporary directory that is removed on drop. Use it within [`with_cleanup`].
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn new() -> io::Result<Self> {
        Self::inside(&std::env::temp_dir())
    }

    pub(crate) fn inside(parent: &Path) -> io::Result<Self> {
        let private = Permissions::from_mode(0o700);
        Ok(Self(
            tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?.keep(),
        ))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        (0..MAX_REMOVE_ATTEMPTS).find(|_| atomicfile::remove_tree(&self.0).is_ok());
    }
}

pub(crate) fn is_scratch(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// Runs `work`. On SIGINT, SIGTERM or SIGHUP, drops it, and then ends the process by that signal.
/// `work` must not block its thread, and may handle a signal itself by returning at once.
pub(crate) async fn with_cleanup<T>(work: impl Future<Output = T>) -> T {
    let [interrupt, terminate, hangup] =
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(on_signal);
    let number = tokio::select! {
        biased;
        done = work => return done,
        number = interrupt => number,
        number = terminate => number,
        number = hangup => number,
    };
    // Returning would wait for the blocking threads, which may be reading gigabytes.
    let _ = signal_hook::low_level::emulate_default_handler(number);
    std::process::exit(128 + number)
}

/// Handles the signal from now on, unless it is ignored, as under `nohup`. The future returns its
/// number.
pub(crate) fn on_signal(kind: SignalKind) -> impl Future<Output = i32> {
    let stream = if is_ignored(kind.as_raw_value()) { None } else { signal(kind).ok() };
    async move {
        match stream {
            Some(mut stream) => stream.recv().await,
            None => std::future::pending().await,
        };
        kind.as_raw_value()
    }
}

/// Installs the Ctrl-C handler immediately. `tokio::signal::ctrl_c` does so only when first polled,
/// which may be after the first output.
pub(crate) fn interrupted() -> impl Future<Output = ()> {
    let stream = signal(SignalKind::interrupt());
    async move {
        match stream {
            Ok(mut stream) => stream.recv().await,
            Err(_) => std::future::pending().await,
        };
    }
}

/// Whether this process ignores the signal. A child inherits ignored signals, so this starts a
/// shell that signals itself, and checks whether it survives. `sigaction` would need unsafe code,
/// and macOS has no procfs.
fn is_ignored(number: i32) -> bool {
    let mut child = Command::new("/bin/sh");
    child.args(["-c", &format!("kill -{number} $$")]).stdin(Stdio::null());
    child.output().is_ok_and(|ended| ended.status.success())
}

/// Runs work on a blocking thread, so that the command can still handle signals.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
