//! Connects this process's standard streams to a remote command.

use std::io::{self, IsTerminal as _, Read as _, Write};

use api::{
    Exit, RunOutput,
    v1::{RunStatus, RunWindow, run_request::Item as Input, run_response::Item},
};
use model::ServiceName;
use rustix::termios::{self, OptionalActions, Termios};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
};

use crate::{failure::Failure, render};

const CHUNK_BYTES: usize = 32 << 10;

/// The terminal's size, or `None` if any standard stream is redirected.
pub(crate) fn window() -> Option<RunWindow> {
    let size = termios::tcgetwinsize(io::stdout()).ok()?;
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    is_interactive.then(|| RunWindow { rows: size.ws_row.into(), columns: size.ws_col.into() })
}

/// Prints the command's output unchanged, up to the next status.
pub(crate) async fn print_until_status(
    output: &mut RunOutput,
    service: &ServiceName,
) -> Result<RunStatus, Failure> {
    let reason = loop {
        let written = match output.next().await {
            Ok(Some(Item::Status(status))) => return Ok(status),
            Ok(Some(Item::Output(bytes))) => write(io::stdout(), bytes).await,
            Ok(Some(Item::Errors(bytes))) => write(io::stderr(), bytes).await,
            Ok(Some(Item::Gap(_))) => {
                render::warn("some output was discarded, because it exceeded log_limit_bytes");
                continue;
            }
            Ok(None) => break "the stream ended early".to_owned(),
            Err(reason) => break reason,
        };
        written.map_err(failed("write the command's output"))?;
    };
    let next = format!(
        "only a detached command keeps running; check its result: `deployinator runs list --service {service}`"
    );
    Err(Failure::new(Exit::Unavailable, format!("lost the connection to the command: {reason}"), Some(&next)))
}

/// Sends standard input and window sizes until `printing` ends.
pub(crate) async fn attach(
    printing: impl Future<Output = Result<RunStatus, Failure>>,
    input: mpsc::Sender<Input>,
    has_terminal: bool,
) -> Result<RunStatus, Failure> {
    let _raw = has_terminal.then(RawMode::enter).transpose().map_err(failed("set up the terminal"))?;
    let (done, read) = oneshot::channel();
    let sender = input.clone();
    // Use a plain thread: with a blocking task, the runtime would wait for the stdin read before exiting.
    std::thread::spawn(move || done.send(send_input(&sender)));
    tokio::select! {
        status = printing => status,
        Ok(Err(error)) = read => Err(failed("read standard input")(error)),
        watched = watch_terminal(&input), if has_terminal => {
            watched.map_err(failed("handle signals"))?;
            Err(Failure::new(Exit::Interrupted, "interrupted; the command is being stopped", None))
        }
    }
}

/// Sends each new window size. Returns on a signal that would otherwise leave the terminal in raw mode.
async fn watch_terminal(input: &mpsc::Sender<Input>) -> io::Result<()> {
    let mut resized = signal(SignalKind::window_change())?;
    let (mut terminated, mut interrupted) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    loop {
        let send_size = async {
            if let Some(size) = window() {
                // A closed connection is reported by the output stream.
                let _ = input.send(Input::Resize(size)).await;
            }
            resized.recv().await
        };
        tokio::select! {
            _ = send_size => (),
            _ = terminated.recv() => return Ok(()),
            _ = interrupted.recv() => return Ok(()),
        }
    }
}

fn send_input(input: &mpsc::Sender<Input>) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let length = match io::stdin().read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        let item = if length == 0 { Input::EndOfInput(true) } else { Input::Input(chunk[..length].to_vec()) };
        if input.blocking_send(item).is_err() || length == 0 {
            return Ok(());
        }
    }
}

/// Writes on another thread: while a pager blocks the write, the connection must still answer pings.
async fn write(mut to: impl Write + Send + 'static, bytes: Vec<u8>) -> io::Result<()> {
    tokio::task::spawn_blocking(move || to.write_all(&bytes).and_then(|()| to.flush())).await?
}

fn failed(attempted: &'static str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(Exit::Failed, format!("{attempted}: {error}"), None)
}

/// Restores the terminal's settings when dropped.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> io::Result<Self> {
        let before = termios::tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Fails only if the terminal is gone.
        let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// Returns 0 only if the command is known to have exited with 0 without being stopped.
pub(crate) fn exit_code(status: &RunStatus) -> Result<u8, Failure> {
    let failure =
        |exit, text, next| Err(Failure::new(exit, format!("run {} {text}", status.run), Some(next)));
    let check = "check what it has done before you run it again";
    match status.exit_code {
        _ if status.running => failure(Exit::GaveUp, "is still running", "add --follow to wait for it"),
        _ if status.stopped => failure(Exit::Interrupted, "was stopped", check),
        Some(code) => Ok(u8::try_from(code).unwrap_or(u8::MAX)),
        None => failure(
            Exit::Unavailable,
            "has no recorded result: the host rebooted, its disk was full, or the keeper was killed",
            check,
        ),
    }
}
