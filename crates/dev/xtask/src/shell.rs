//! Runs external commands from the repository root, without stdin.
//!
//! Children stay in our process group, so that Ctrl-C in a terminal reaches them as it reaches us.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

/// Where commands are run, and whether their output is shown while they run.
pub(crate) struct Shell {
    root: PathBuf,
    verbose: bool,
    /// Compile time since the last [`Self::take_compile_time`].
    compile_time_ms: AtomicU64,
    /// A build that a later step needs.
    scheduled_build: Mutex<Option<Command>>,
}

/// The result of a finished command.
pub(crate) struct CommandResult {
    pub(crate) succeeded: bool,
    /// Its stdout and stderr, in the order written. Empty if it was shown already.
    pub(crate) unprinted_output: String,
    /// All of its output, shown or not.
    pub(crate) output: String,
}

impl Shell {
    /// A shell at the root of the repository that this binary was built from.
    pub(crate) fn new(verbose: bool) -> Result<Self> {
        // Prefer the path that `cargo run` sets at run time. The compiled-in path may belong to
        // another checkout.
        let manifest = std::env::var_os("CARGO_MANIFEST_DIR")
            .unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
        let root = Path::new(&manifest).join("../../..");
        let root = root
            .canonicalize()
            .with_context(|| format!("find the repository at {}", root.display()))?;
        Ok(Self {
            root,
            verbose,
            compile_time_ms: AtomicU64::default(),
            scheduled_build: Mutex::default(),
        })
    }

    /// The root of the repository.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Whether output is shown while commands run.
    pub(crate) fn verbose(&self) -> bool {
        self.verbose
    }

    /// Creates a Cargo command without the variables that `cargo run` set for this crate. Build
    /// scripts that watch them would otherwise rerun every time.
    pub(crate) fn cargo<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Command {
        let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(is_crate_variable) {
                command.env_remove(name);
            }
        }
        command.args(args).current_dir(&self.root).stdin(Stdio::null());
        command
    }

    /// Runs `work`, and counts its duration as compile time.
    pub(crate) fn time_compile<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = work();
        let took = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.compile_time_ms.fetch_add(took, Ordering::Relaxed);
        result
    }

    /// Schedules `build` to run at the lowest priority during the next tests. Errors are ignored:
    /// the step that needs the build repeats it, and reports them.
    pub(crate) fn build_ahead(&self, build: &Command) {
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"])
            .arg(build.get_program())
            .args(build.get_args())
            .current_dir(&self.root);
        for (name, value) in build.get_envs() {
            match value {
                Some(value) => nice.env(name, value),
                None => nice.env_remove(name),
            };
        }
        *self.scheduled_build.lock().unwrap_or_else(PoisonError::into_inner) = Some(nice);
    }

    /// Runs tests alongside the [scheduled build](Self::build_ahead), and waits for both.
    pub(crate) fn with_scheduled_build<T>(&self, tests: impl FnOnce() -> T) -> T {
        let scheduled_build =
            self.scheduled_build.lock().unwrap_or_else(PoisonError::into_inner).take();
        let build = scheduled_build.map(|mut build| std::thread::spawn(move || build.output()));
        let result = tests();
        if let Some(build) = build {
            let _ = self.time_compile(|| build.join());
        }
        result
    }

    /// Returns the accumulated compile time, and resets it.
    pub(crate) fn take_compile_time(&self) -> Duration {
        Duration::from_millis(self.compile_time_ms.swap(0, Ordering::Relaxed))
    }

    /// Runs a command, and counts its duration as compile time.
    pub(crate) fn compile(&self, command: Command) -> Result<CommandResult> {
        self.time_compile(|| self.run(command))
    }

    /// Runs a command to its end and collects its output.
    pub(crate) fn run(&self, mut command: Command) -> Result<CommandResult> {
        let command_line = describe(&command);
        let (reader, writer) =
            io::pipe().with_context(|| format!("make a pipe for {command_line}"))?;
        command
            .stdout(writer.try_clone().with_context(|| format!("make a pipe for {command_line}"))?)
            .stderr(writer);
        let mut child = command.spawn().with_context(|| format!("start {command_line}"))?;
        drop(command); // Closes our write ends, so that the reader sees EOF.
        let output =
            self.collect(reader).with_context(|| format!("read the output of {command_line}"))?;
        let status = child.wait().with_context(|| format!("wait for {command_line}"))?;
        let unprinted_output = if self.verbose { String::new() } else { output.clone() };
        Ok(CommandResult { succeeded: status.success(), unprinted_output, output })
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(crate) fn read(&self, mut command: Command) -> Result<String> {
        let command_line = describe(&command);
        let output = command.output().with_context(|| format!("start {command_line}"))?;
        ensure!(
            output.status.success(),
            "{command_line}: {}",
            String::from_utf8_lossy(&output.stderr).trim_end()
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The output of a git command in the repository.
    pub(crate) fn git<const N: usize>(&self, args: [&str; N]) -> Result<String> {
        let mut command = Command::new("git");
        command.args(args).current_dir(&self.root);
        self.read(command)
    }

    /// The commit that is checked out.
    pub(crate) fn head(&self) -> Result<String> {
        Ok(self.git(["rev-parse", "HEAD"])?.trim_end().to_owned())
    }

    fn collect(&self, reader: io::PipeReader) -> io::Result<String> {
        let mut reader = BufReader::new(reader);
        let mut output = Vec::new();
        loop {
            let from = output.len();
            if reader.read_until(b'\n', &mut output)? == 0 {
                return Ok(String::from_utf8_lossy(&output).into_owned());
            }
            if self.verbose {
                let mut stdout = io::stdout().lock();
                stdout.write_all(&output[from..])?;
                stdout.flush()?;
            }
        }
    }
}

/// Runs a command and captures its output in a file. A leftover child process would keep a pipe
/// open.
pub(crate) fn run_to_file(mut command: Command) -> Result<(ExitStatus, String)> {
    let command_line = describe(&command);
    let mut run = || -> io::Result<_> {
        let file = tempfile::NamedTempFile::new()?;
        let writer = File::options().append(true).open(&file)?;
        let status = command.stdout(writer.try_clone()?).stderr(writer).status()?;
        Ok((status, String::from_utf8_lossy(&fs::read(&file)?).into_owned()))
    };
    run().with_context(|| format!("run {command_line}"))
}

fn is_crate_variable(name: &str) -> bool {
    ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// Formats a command for messages.
pub(crate) fn describe(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or(command.get_program());
    let argv = std::iter::once(program).chain(command.get_args());
    argv.map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn build_ahead_runs_once_at_lowest_priority() {
        let shell = Shell::new(false).unwrap();
        let file = std::env::temp_dir().join(format!("xtask-ahead-{}", std::process::id()));
        shell.build_ahead(Command::new("sh").args(["-c", r#"nice >> "$FILE""#]).env("FILE", &file));
        assert_eq!([shell.with_scheduled_build(|| 1), shell.with_scheduled_build(|| 2)], [1, 2]);
        let niceness = std::fs::read_to_string(&file).unwrap();
        std::fs::remove_file(file).unwrap();
        assert_eq!(niceness, "19\n");
    }

    #[test]
    fn run_captures_both_streams_and_status() {
        let shell = Shell::new(false).unwrap();
        let result = shell.run(sh("echo one; echo two >&2; echo three; exit 4")).unwrap();
        assert!(!result.succeeded);
        assert_eq!(result.unprinted_output, "one\ntwo\nthree\n");
        assert!(shell.run(sh("exit 0")).unwrap().succeeded);
    }

    #[test]
    fn only_compile_time_is_counted() {
        let shell = Shell::new(false).unwrap();
        shell.run(sh("sleep 0.01")).unwrap();
        assert_eq!(shell.take_compile_time(), Duration::ZERO);
        shell.compile(sh("sleep 0.01")).unwrap();
        assert!(shell.take_compile_time() >= Duration::from_millis(10));
        assert_eq!(shell.take_compile_time(), Duration::ZERO);
    }

    #[test]
    fn spawn_error_includes_the_program_name() {
        let shell = Shell::new(false).unwrap();
        let error = shell.run(Command::new("no-such-program")).err().expect("spawn should fail");
        assert!(error.to_string().contains("no-such-program"), "{error}");
    }

    #[test]
    fn only_crate_variables_are_removed() {
        assert!(is_crate_variable("CARGO_MANIFEST_DIR") && is_crate_variable("CARGO_PKG_NAME"));
        assert!(!is_crate_variable("CARGO_TARGET_DIR") && !is_crate_variable("CARGO_HOME"));
    }
}
