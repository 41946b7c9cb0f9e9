//! How other programs are run: from the root of the repository, without stdin.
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
    /// How long compilers have run since that was asked last.
    compiled_ms: AtomicU64,
    /// A build that a later step needs.
    ahead: Mutex<Option<Command>>,
}

/// What a finished command left behind.
pub(crate) struct Ran {
    pub(crate) succeeded: bool,
    /// Its stdout and stderr, in the order written. Empty if it was shown already.
    pub(crate) unseen: String,
    /// All of its output, shown or not.
    pub(crate) output: String,
}

impl Shell {
    /// A shell at the root of the repository that this binary was built from.
    pub(crate) fn new(verbose: bool) -> Result<Self> {
        // `cargo run` says where the manifest is now; the path from the build can be that of another checkout.
        let manifest =
            std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
        let root = Path::new(&manifest).join("../../..");
        let root =
            root.canonicalize().with_context(|| format!("find the repository at {}", root.display()))?;
        Ok(Self { root, verbose, compiled_ms: AtomicU64::default(), ahead: Mutex::default() })
    }

    /// The root of the repository.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Whether output is shown while commands run.
    pub(crate) fn verbose(&self) -> bool {
        self.verbose
    }

    /// A cargo command that sees the environment that we were started from. `cargo run` adds variables about
    /// this crate; build scripts that watch them would otherwise run again each time.
    pub(crate) fn cargo<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Command {
        let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(is_about_this_crate) {
                command.env_remove(name);
            }
        }
        command.args(args).current_dir(&self.root).stdin(Stdio::null());
        command
    }

    /// Does something that compiles and does not run what it has compiled.
    pub(crate) fn compiling<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = work();
        let took = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.compiled_ms.fetch_add(took, Ordering::Relaxed);
        done
    }

    /// Has `build` run beside the next tests, with the processor time that they leave. Its own step reports its errors.
    pub(crate) fn build_ahead(&self, build: &Command) {
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"]).arg(build.get_program()).args(build.get_args()).current_dir(&self.root);
        for (name, value) in build.get_envs() {
            match value {
                Some(value) => nice.env(name, value),
                None => nice.env_remove(name),
            };
        }
        *self.ahead.lock().unwrap_or_else(PoisonError::into_inner) = Some(nice);
    }

    /// Runs tests, and beside them what is [built ahead](Self::build_ahead). Returns when both have ended.
    pub(crate) fn testing<T>(&self, tests: impl FnOnce() -> T) -> T {
        let ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner).take();
        let build = ahead.map(|mut build| std::thread::spawn(move || build.output()));
        let done = tests();
        if let Some(build) = build {
            let _ = self.compiling(|| build.join());
        }
        done
    }

    /// How long was compiled since this was asked last.
    pub(crate) fn take_compiled(&self) -> Duration {
        Duration::from_millis(self.compiled_ms.swap(0, Ordering::Relaxed))
    }

    /// Runs a command that compiles and runs nothing of it.
    pub(crate) fn compile(&self, command: Command) -> Result<Ran> {
        self.compiling(|| self.run(command))
    }

    /// Runs a command to its end and collects its output.
    pub(crate) fn run(&self, mut command: Command) -> Result<Ran> {
        let what = describe(&command);
        let (reader, writer) = io::pipe().with_context(|| format!("make a pipe for {what}"))?;
        command.stdout(writer.try_clone().with_context(|| format!("make a pipe for {what}"))?).stderr(writer);
        let mut child = command.spawn().with_context(|| format!("start {what}"))?;
        drop(command); // holds the writing ends: with them open the pipe would never end
        let output = self.collect(reader).with_context(|| format!("read the output of {what}"))?;
        let status = child.wait().with_context(|| format!("wait for {what}"))?;
        let unseen = if self.verbose { String::new() } else { output.clone() };
        Ok(Ran { succeeded: status.success(), unseen, output })
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(crate) fn read(&self, mut command: Command) -> Result<String> {
        let what = describe(&command);
        let output = command.output().with_context(|| format!("start {what}"))?;
        ensure!(output.status.success(), "{what}: {}", String::from_utf8_lossy(&output.stderr).trim_end());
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

/// Runs a command and returns all its output. With a pipe, a process that the command leaves behind would keep us waiting.
pub(crate) fn run_to_file(mut command: Command) -> Result<(ExitStatus, String)> {
    let what = describe(&command);
    let mut run = || -> io::Result<_> {
        let file = tempfile::NamedTempFile::new()?;
        let writer = File::options().append(true).open(&file)?;
        let status = command.stdout(writer.try_clone()?).stderr(writer).status()?;
        Ok((status, String::from_utf8_lossy(&fs::read(&file)?).into_owned()))
    };
    run().with_context(|| format!("run {what}"))
}

fn is_about_this_crate(name: &str) -> bool {
    ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// A command as a person would type it.
pub(crate) fn describe(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or(command.get_program());
    let words = std::iter::once(program).chain(command.get_args());
    words.map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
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
    fn a_build_ahead_runs_once_with_its_environment_and_the_lowest_priority() {
        let shell = Shell::new(false).unwrap();
        let file = std::env::temp_dir().join(format!("xtask-ahead-{}", std::process::id()));
        shell.build_ahead(Command::new("sh").args(["-c", r#"nice >> "$FILE""#]).env("FILE", &file));
        assert_eq!([shell.testing(|| 1), shell.testing(|| 2)], [1, 2]);
        let said = std::fs::read_to_string(&file).unwrap();
        std::fs::remove_file(file).unwrap();
        assert_eq!(said, "19\n");
    }

    #[test]
    fn both_streams_are_collected_in_order_with_the_verdict() {
        let shell = Shell::new(false).unwrap();
        let ran = shell.run(sh("echo one; echo two >&2; echo three; exit 4")).unwrap();
        assert!(!ran.succeeded);
        assert_eq!(ran.unseen, "one\ntwo\nthree\n");
        assert!(shell.run(sh("exit 0")).unwrap().succeeded);
    }

    #[test]
    fn what_compiles_is_counted_until_it_is_asked_for_and_what_runs_is_not() {
        let shell = Shell::new(false).unwrap();
        shell.run(sh("sleep 0.01")).unwrap();
        assert_eq!(shell.take_compiled(), Duration::ZERO);
        shell.compile(sh("sleep 0.01")).unwrap();
        assert!(shell.take_compiled() >= Duration::from_millis(10));
        assert_eq!(shell.take_compiled(), Duration::ZERO);
    }

    #[test]
    fn a_program_that_is_not_there_is_named() {
        let shell = Shell::new(false).unwrap();
        let error = shell.run(Command::new("no-such-program")).err().expect("it ran");
        assert!(error.to_string().contains("no-such-program"), "{error}");
    }

    #[test]
    fn only_what_cargo_says_about_this_crate_is_kept_from_children() {
        assert!(is_about_this_crate("CARGO_MANIFEST_DIR") && is_about_this_crate("CARGO_PKG_NAME"));
        assert!(!is_about_this_crate("CARGO_TARGET_DIR") && !is_about_this_crate("CARGO_HOME"));
    }
}
