//! Runs runc in the bundle, and reads its results.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    process::{Child, Command, ExitStatus},
};

use nix::unistd::Pid;
use serde_json::Value;

use super::{bundle::BUNDLE, context};

const MAX_ERROR_CHARS: usize = 400;
const PID_FILE: &str = "pid";
const LOG_FILE: &str = "runc.log";
const PROCESS_FILE: &str = "process.json";

/// runc's commands for one container.
pub(super) struct Runc<'a> {
    pub(super) program: &'a Path,
    pub(super) container: &'a str,
}

impl Runc<'_> {
    /// A command that creates the container: `verb` is `create` or `run`, with its options.
    pub(super) fn create(&self, verb: &[&str], configuration: &Value) -> io::Result<Command> {
        write("config.json", configuration)?;
        Ok(self.command(&[verb, &["--no-new-keyring", "--pid-file", PID_FILE]].concat()))
    }

    /// A command that adds a process to the running container.
    pub(super) fn exec(&self, options: &[&str], process: &Value) -> io::Result<Command> {
        write(PROCESS_FILE, process)?;
        Ok(self.command(
            &[&["exec", "--process", PROCESS_FILE, "--pid-file", PID_FILE], options].concat(),
        ))
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.program);
        // With `--rootless`, runc accepts that it cannot create a cgroup.
        command.args([
            "--rootless=true",
            "--root",
            "state",
            "--log",
            LOG_FILE,
            "--log-format",
            "json",
        ]);
        command.args(arguments).arg(self.container).env_clear().current_dir(BUNDLE);
        command
    }

    /// Consumes the command, which closes our copies of its streams.
    pub(super) fn spawn(&self, mut command: Command) -> io::Result<Child> {
        command.spawn().map_err(context(&format!("run {}", self.program.display())))
    }

    /// Turns a command's failure into the error that it has logged.
    pub(super) fn check(status: ExitStatus) -> io::Result<()> {
        if status.success() {
            return Ok(());
        }
        let problem = fs::read_to_string(Path::new(BUNDLE).join(LOG_FILE))
            .ok()
            .and_then(|log| last_error(&log));
        Err(io::Error::other(problem.unwrap_or_else(|| format!("runc ended with {status}"))))
    }

    /// The process that the last command has created.
    pub(super) fn pid() -> io::Result<Pid> {
        let text = fs::read_to_string(Path::new(BUNDLE).join(PID_FILE))?;
        text.trim().parse().map(Pid::from_raw).map_err(io::Error::other)
    }
}

fn write(name: &str, content: &Value) -> io::Result<()> {
    let path = Path::new(BUNDLE).join(name);
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(&serde_json::to_vec(content)?)
}

fn last_error(log: &str) -> Option<String> {
    let mut entries = log.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let entry = entries.find(|entry| entry["level"] == "error")?;
    Some(entry["msg"].as_str()?.chars().take(MAX_ERROR_CHARS).collect())
}
