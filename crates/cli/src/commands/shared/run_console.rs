//! Connects this process's standard streams to a remote command.

use std::io::{self, IsTerminal as _, Read as _, Write};

use api::{
    Exit, RunOutput,
    v1::{RunStatus, run_request::Item as Input, run_response::Item},
};
use model::{
    ServiceName,
    output::{sanitize_lines, without_commands},
};
use nix::sys::signal::{SigSet, Signal};
use rustix::io::Errno;
use tokio::sync::{mpsc, oneshot};

use super::{confirm, reader, run_terminal};
use crate::{failure::Failure, render};

const CHUNK_BYTES: usize = 32 << 10;

/// Whether output is masked and escaped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Masking {
    Off,
    /// An older agent's output is only escaped.
    Preferred,
    Required,
}

impl Masking {
    /// Without the flag, pipes and files get the exact bytes, on which scripts rely.
    pub(crate) fn choose(has_flag: bool, is_job: bool) -> Self {
        if has_flag {
            return Self::Required;
        }
        if is_job && io::stdout().is_terminal() {
            return Self::Preferred;
        }
        if is_job && confirm::is_ci() {
            render::warn(
                "secrets in the job's output are not masked; add --mask to keep them out of the CI log",
            );
        }
        Self::Off
    }
}

/// Like [`print_until_status`], but also fails if standard output is closed while the remote
/// command writes nothing. Do not use this for an attached command: failing would stop that
/// command, even if it has no more output to write.
pub(crate) async fn print_until_closed(
    output: &mut RunOutput,
    service: &ServiceName,
    masking: Masking,
) -> Result<RunStatus, Failure> {
    tokio::select! {
        status = print_until_status(output, service, masking) => status,
        () = reader::closed_before_result() => Err(write_failed(&io::ErrorKind::BrokenPipe.into())),
    }
}

fn write_failed(error: &io::Error) -> Failure {
    let next =
        "only a command that was started with --detach keeps running when its output is closed";
    Failure::failed(format!("write the command's output: {error}"), next)
}

/// Prints the command's output, up to the next status.
pub(crate) async fn print_until_status(
    output: &mut RunOutput,
    service: &ServiceName,
    masking: Masking,
) -> Result<RunStatus, Failure> {
    let mut has_warned = false;
    let reason = loop {
        let written = match output.next().await {
            Ok(Some(Item::Status(status))) => return Ok(status),
            Ok(Some(Item::MaskedOutput(bytes))) => write(io::stdout(), escape(&bytes)).await,
            Ok(Some(Item::Output(bytes))) if masking != Masking::Off => {
                let text = "the host's agent is too old to mask secrets";
                if masking == Masking::Required {
                    let next = "upgrade it, or omit --mask";
                    return Err(Failure::rejected(text, next));
                }
                if !std::mem::replace(&mut has_warned, true) {
                    render::warn(text);
                }
                write(io::stdout(), escape(&bytes)).await
            }
            Ok(Some(Item::Output(bytes))) => write(io::stdout(), bytes).await,
            Ok(Some(Item::Errors(bytes))) => write(io::stderr(), bytes).await,
            Ok(Some(Item::Gap(_))) => {
                render::warn("some output was discarded, because it exceeded log_limit_bytes");
                continue;
            }
            Ok(None) => break "the stream ended early".to_owned(),
            Err(reason) => break reason,
        };
        written.map_err(|error| write_failed(&error))?;
    };
    let next = format!(
        "only a detached command keeps running; check its result: `deployinator runs list --service {service}`"
    );
    Err(Failure::unavailable(format!("lost the connection to the command: {reason}"), &next))
}

fn escape(bytes: &[u8]) -> Vec<u8> {
    without_commands(&sanitize_lines(&String::from_utf8_lossy(bytes))).as_bytes().to_vec()
}

/// Sends standard input and window sizes until `printing` ends.
pub(crate) async fn attach(
    printing: impl Future<Output = Result<RunStatus, Failure>>,
    input: mpsc::Sender<Input>,
    has_terminal: bool,
) -> Result<RunStatus, Failure> {
    let (done, read) = oneshot::channel();
    let sender = input.clone();
    // Use a plain thread: with a blocking task, the runtime would wait for the stdin read before
    // exiting.
    std::thread::spawn(move || done.send(send_input(&sender)));
    tokio::select! {
        // The terminal must be raw before the first output.
        biased;
        managed = run_terminal::manage(&input), if has_terminal => {
            managed.map_err(failed("set up the terminal"))?;
            Err(Failure::new(Exit::Interrupted, "interrupted; the command is being stopped", None))
        }
        status = printing => status,
        Ok(Err(error)) = read => Err(failed("read standard input")(error)),
    }
}

fn send_input(input: &mpsc::Sender<Input>) -> io::Result<()> {
    // With SIGTTIN blocked, reading the terminal in the background fails with EIO instead of
    // suspending this process.
    SigSet::from(Signal::SIGTTIN).thread_block()?;
    let is_terminal = io::stdin().is_terminal();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let length = match io::stdin().read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if is_terminal && Errno::from_io_error(&error) == Some(Errno::IO) => {
                std::thread::sleep(run_terminal::FOREGROUND_POLL_INTERVAL);
                continue;
            }
            read => read?,
        };
        let item = if length == 0 {
            Input::EndOfInput(true)
        } else {
            Input::Input(chunk[..length].to_vec())
        };
        if input.blocking_send(item).is_err() || length == 0 {
            return Ok(());
        }
    }
}

/// Writes on another thread: while a pager blocks the write, the connection must still answer
/// pings.
async fn write(mut to: impl Write + Send + 'static, bytes: Vec<u8>) -> io::Result<()> {
    tokio::task::spawn_blocking(move || to.write_all(&bytes).and_then(|()| to.flush())).await?
}

fn failed(attempted: &'static str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(Exit::Failed, format!("{attempted}: {error}"), None)
}

/// Returns 0 only if the command is known to have exited with 0 without being stopped.
pub(crate) fn exit_code(status: &RunStatus) -> Result<u8, Failure> {
    let failure = |exit, text, next| {
        Err(Failure::new(exit, format!("run {} {text}", status.run), Some(next)))
    };
    let check = "check what it has done before you run it again";
    match status.exit_code {
        _ if status.running => {
            failure(Exit::GaveUp, "is still running", "add --follow to wait for it")
        }
        _ if status.timed_out => failure(Exit::Failed, "exceeded the timeout of its job", check),
        _ if status.stopped => failure(Exit::Interrupted, "was stopped", check),
        Some(code) => Ok(u8::try_from(code).unwrap_or(u8::MAX)),
        None => failure(
            Exit::Unavailable,
            "has no recorded result: the host rebooted, its disk was full, or the supervisor was killed",
            check,
        ),
    }
}
