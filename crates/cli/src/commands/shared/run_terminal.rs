//! The local terminal of a console: its size and modes, and raw mode under the shell's job control.

use std::{
    env,
    io::{self, IsTerminal as _},
    time::Duration,
};

use api::v1::{RunWindow, run_request::Item as Input};
use rustix::{
    process::{self, Signal},
    termios::{self, OptionalActions, Termios},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::sleep,
};
use ttymodes::Modes;

/// How often to check for `fg`, which sends no signal to a job that is running.
pub(super) const FOREGROUND_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The terminal's size, or `None` if any standard stream is redirected.
pub(crate) fn window() -> Option<RunWindow> {
    let size = termios::tcgetwinsize(io::stdout()).ok()?;
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    is_interactive.then(|| RunWindow { rows: size.ws_row.into(), columns: size.ws_col.into() })
}

/// The modes to give the remote terminal.
pub(crate) fn modes() -> Modes {
    let mut modes =
        termios::tcgetattr(io::stdin()).map(|it| ttymodes::read(&it)).unwrap_or_default();
    if !is_foreground() {
        // The other modes are those of the program in the foreground, such as the shell's line
        // editor.
        modes.retain(|name, _| name == "IUTF8" || name == "VERASE");
    }
    modes
}

/// Whether the terminal uses UTF-8. The locale decides, or the terminal's modes if none is set.
pub(crate) fn is_utf8(modes: &Modes) -> bool {
    let locale =
        ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().flat_map(env::var).find(|it| !it.is_empty());
    match locale {
        Some(locale) => locale.to_lowercase().replace('-', "").contains("utf8"),
        None => modes.get("IUTF8") == Some(&1),
    }
}

/// Job control applies only to the controlling terminal, so any other one counts as foreground.
fn is_foreground() -> bool {
    termios::tcgetpgrp(io::stdin()).ok().is_none_or(|group| group == process::getpgrp())
}

/// Keeps the terminal raw while this process is in the foreground, and sends each new window size.
/// Returns on a signal that would otherwise leave the terminal in raw mode.
pub(super) async fn manage(input: &mpsc::Sender<Input>) -> io::Result<()> {
    let listen = |it: Signal| signal(SignalKind::from_raw(it.as_raw()));
    let mut terminated = listen(Signal::TERM)?;
    let mut interrupted = listen(Signal::INT)?;
    let mut suspended = listen(Signal::TSTP)?;
    let mut resumed = listen(Signal::CONT)?;
    let mut resized = listen(Signal::WINCH)?;
    let mut raw = RawMode::default();
    let mut sent_size = None;
    loop {
        raw.enter()?;
        // If the queue is full, the next round tries again.
        if let Some(size) = window().filter(|size| sent_size != Some(*size))
            && input.try_send(Input::Resize(size)).is_ok()
        {
            sent_size = Some(size);
        }
        tokio::select! {
            _ = terminated.recv() => return Ok(()),
            _ = interrupted.recv() => return Ok(()),
            _ = suspended.recv() => {
                raw.leave();
                process::kill_process(process::getpid(), Signal::STOP)?;
            }
            // After SIGSTOP, which cannot be handled, the shell has set its own modes.
            _ = resumed.recv() => raw.is_applied = false,
            _ = resized.recv() => (),
            () = sleep(FOREGROUND_POLL_INTERVAL) => (),
        }
    }
}

/// Restores the terminal's modes when dropped. Changes nothing while this process is in the
/// background, because the terminal then belongs to another job.
#[derive(Default)]
struct RawMode {
    before: Option<Termios>,
    is_applied: bool,
}

impl RawMode {
    fn enter(&mut self) -> io::Result<()> {
        if self.is_applied || !is_foreground() {
            return Ok(());
        }
        let mut raw = self.before.get_or_insert(termios::tcgetattr(io::stdin())?).clone();
        raw.make_raw();
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        self.is_applied = true;
        Ok(())
    }

    fn leave(&mut self) {
        self.is_applied = false;
        if let Some(before) = self.before.take().filter(|_| is_foreground()) {
            // Fails only if the terminal is gone.
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &before);
        }
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        self.leave();
    }
}
