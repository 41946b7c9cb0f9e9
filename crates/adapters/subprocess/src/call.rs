//! Invocation and error handling shared by balancer, inventory and alarm programs.

use std::{env, io, path::Path, process::Command, time::Duration};

use ports::FaultKind;
use rustix::fs::{Access, access};

use crate::process::{self, Stdout};

/// `EX_TEMPFAIL` of sysexits.h.
const EXIT_THROTTLED: i32 = 75;
/// `EX_CONFIG` of sysexits.h.
const EXIT_PERMANENT: i32 = 78;
/// Enough for an inventory of 10,000 hosts.
const OUTPUT_LIMIT_BYTES: usize = 4 << 20;

/// A program from the configuration. It runs in `/`, as the agent's user, and inherits the agent's
/// environment.
#[derive(Debug, Clone)]
pub struct Program {
    /// The program and its first arguments.
    pub command: Vec<String>,
    /// The time limit of one call.
    pub timeout: Duration,
    /// The configuration table that defines the program, such as `inventory`.
    pub table: String,
}

/// A failed call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: FaultKind,
    /// The error message, with a suggested fix.
    pub(crate) text: String,
    pub(crate) timed_out: bool,
    /// Set if the program exited with a code other than 0.
    pub(crate) exit_code: Option<i32>,
}

impl Program {
    /// Returns an error message with a suggested fix if the program cannot be started. Does not run
    /// the program.
    #[must_use]
    pub fn start_problem(&self) -> Option<String> {
        let is_runnable = |path: &Path| {
            access(path, Access::EXEC_OK)?;
            if path.is_file() {
                Ok(())
            } else {
                Err(io::Error::from(io::ErrorKind::PermissionDenied))
            }
        };
        let name = self.name();
        let result = if name.contains('/') {
            is_runnable(&Path::new("/").join(name))
        } else {
            let search = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
            let is_found =
                env::split_paths(&search).any(|dir| is_runnable(&dir.join(name)).is_ok());
            if is_found { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
        };
        result.err().map(|error| self.not_started(&error).text)
    }

    /// Runs the program, and returns its standard output. `prepare` adds arguments and variables.
    pub(crate) async fn call(&self, prepare: impl FnOnce(&mut Command)) -> Result<String, Failure> {
        let mut command = Command::new(self.name());
        command.args(self.command.iter().skip(1)).current_dir("/");
        prepare(&mut command);
        let finished =
            process::run(command, Stdout::Data { limit_bytes: OUTPUT_LIMIT_BYTES }, self.timeout);
        let finished = finished.await.map_err(|error| self.not_started(&error))?;
        let Some(failure) = finished.failure() else {
            let data = finished.data.ok_or_else(|| self.invalid("printed more than 4 MiB"))?;
            return Ok(String::from_utf8_lossy(&data).into_owned());
        };
        let exit_code = finished.status.and_then(|status| status.code());
        let kind = match exit_code {
            Some(EXIT_THROTTLED) => FaultKind::Throttled,
            Some(EXIT_PERMANENT) => FaultKind::Permanent,
            _ => FaultKind::Transient,
        };
        let name = self.name();
        let table = &self.table;
        let timed_out = finished.status.is_none();
        let message = finished
            .message
            .as_deref()
            .map(|line| process::printable(&model::output::redact(line)));
        let text = match message {
            Some(message) if !timed_out => format!("{name} {failure}: {message}"),
            None if !timed_out => {
                format!("{name} {failure}, without a message; run {table}.command by hand")
            }
            _ => {
                let message = message.map(|message| format!(" ({message})")).unwrap_or_default();
                format!(
                    "{name} {failure}{message}; find out where it hangs, or raise {table}.timeout"
                )
            }
        };
        Err(Failure { kind, text, timed_out, exit_code })
    }

    /// The failure for a program that exited with 0 but printed invalid output. `problem` is
    /// appended to its name.
    pub(crate) fn invalid(&self, problem: &str) -> Failure {
        let name = self.name();
        let problem = model::output::redact(problem);
        let text = format!("{name} {problem}; correct the program, or {}.command", self.table);
        Failure { kind: FaultKind::Permanent, text, timed_out: false, exit_code: None }
    }

    fn not_started(&self, error: &io::Error) -> Failure {
        let (kind, fix) = match error.kind() {
            io::ErrorKind::NotFound => (FaultKind::Permanent, "install it and its interpreter"),
            io::ErrorKind::PermissionDenied => {
                (FaultKind::Permanent, "make it executable for the agent's user")
            }
            _ => (FaultKind::Transient, "check the file and the host's resources"),
        };
        let name = self.name();
        let reason = process::reason(error);
        let text = format!("run {name}: {reason}; {fix}, or correct {}.command", self.table);
        Failure { kind, text, timed_out: false, exit_code: None }
    }

    fn name(&self) -> &str {
        self.command.first().map_or("", String::as_str)
    }
}
