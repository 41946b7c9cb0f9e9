//! Runs Nix commands with a timeout and without stdin.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
    sync::OnceCell,
    time::timeout,
};

use crate::{Options, error::StoreError, listing::Span};

/// The oldest supported Nix version.
const MIN_VERSION: (u32, u32) = (2, 8);
/// Directories searched for Nix after `PATH`.
const FALLBACK_DIRS: [&str; 4] = [
    "/run/current-system/sw/bin",
    "/nix/var/nix/profiles/default/bin",
    "/usr/local/bin",
    "/usr/bin",
];
/// The number of trailing stderr lines to keep.
const MAX_STDERR_LINES: usize = 40;
/// Longer stderr lines are truncated.
const MAX_LINE_BYTES: usize = 4096;

/// A failed Nix command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    /// The process could not be started, or I/O with it failed.
    #[error("run {}", program.display())]
    Run { program: PathBuf, source: std::io::Error },
    /// The process timed out and was killed.
    #[error("timed out after {} s", .0.as_secs())]
    Timeout(Duration),
    /// The process exited unsuccessfully.
    #[error("{}", self.summary())]
    Exited {
        /// The formatted exit status.
        status: String,
        /// The last lines of stderr.
        stderr: Vec<String>,
    },
    #[error("its output cannot be parsed: {0}")]
    Unreadable(String),
}

impl CommandError {
    /// The captured stderr lines.
    pub(crate) fn stderr(&self) -> &[String] {
        match self {
            Self::Exited { stderr, .. } => stderr,
            _ => &[],
        }
    }

    pub(crate) fn stderr_contains(&self, text: &str) -> bool {
        self.stderr().iter().any(|line| line.contains(text))
    }

    /// The most informative line: the last error, preferably not a generic "build of" one, or else
    /// the last line.
    fn summary(&self) -> String {
        let Self::Exited { status, stderr } = self else { return String::new() };
        let mut errors = stderr.iter().rev().filter_map(|line| line.strip_prefix("error: "));
        let error = errors.clone().find(|error| !error.starts_with("build of "));
        match error.or(errors.next()).or(stderr.last().map(String::as_str)) {
            Some(line) => line.to_owned(),
            None => status.clone(),
        }
    }
}

/// The host's Nix installation, located on first use.
#[derive(Debug)]
pub(crate) struct Nix {
    options: Options,
    bin_dir: OnceCell<PathBuf>,
    rejects_json_format: AtomicBool,
}

/// A Nix command line and its timeout.
#[derive(Debug)]
pub(crate) struct Invocation {
    program: &'static str,
    args: Vec<OsString>,
    limit: Duration,
}

impl Invocation {
    /// A `nix-store` command. Its interface has been stable for years.
    pub(crate) fn store(limit: Duration) -> Self {
        Self { program: "nix-store", args: Vec::new(), limit }
    }

    /// A `nix` command, for operations that `nix-store` lacks.
    pub(crate) fn nix(limit: Duration) -> Self {
        Self { program: "nix", args: Vec::new(), limit }
            .args(["--extra-experimental-features", "nix-command"])
    }

    pub(crate) fn args<T: Into<OsString>>(mut self, args: impl IntoIterator<Item = T>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    pub(crate) fn option(self, name: &str, value: impl AsRef<str>) -> Self {
        self.args(["--option", name, value.as_ref()])
    }
}

impl Nix {
    pub(crate) fn new(options: Options) -> Self {
        Self { options, bin_dir: OnceCell::new(), rejects_json_format: AtomicBool::new(false) }
    }

    /// Runs the command and returns its stdout. `on_stderr` receives each stderr line, and returns
    /// the text to keep for error messages.
    pub(crate) async fn run(
        &self,
        invocation: Invocation,
        mut on_stderr: impl FnMut(&str) -> Option<String> + Send,
    ) -> Result<String, StoreError> {
        let dir = self.bin_dir.get_or_try_init(|| self.find()).await?;
        let action = format!("run {}", describe(&invocation));
        self.run_in(dir, invocation, &mut on_stderr).await.map_err(StoreError::nix(action))
    }

    /// Like [`Self::run`], keeping stderr unfiltered.
    pub(crate) async fn output(&self, invocation: Invocation) -> Result<String, StoreError> {
        self.run(invocation, |line| Some(line.to_owned())).await
    }

    /// Runs a command that prints a NAR, and kills it after the file at `span`. Returns `None` if
    /// the command fails, or no text file is there.
    pub(crate) async fn file_in_nar(
        &self,
        invocation: Invocation,
        span: Span,
    ) -> Result<Option<String>, StoreError> {
        let program = self.bin_dir.get_or_try_init(|| self.find()).await?.join(invocation.program);
        let read = async {
            let mut child =
                self.command(&program, &invocation).stderr(Stdio::null()).spawn().ok()?;
            let mut nar = child.stdout.take()?;

            // The file's length precedes it. A different length means that the listing is stale.
            let mut before = (&mut nar).take(span.nar_offset.checked_sub(8)?);
            tokio::io::copy(&mut before, &mut tokio::io::sink()).await.ok()?;
            let size = nar.read_u64_le().await.ok().filter(|size| *size == span.size)?;

            let mut text = String::new();
            nar.take(size).read_to_string(&mut text).await.ok()?;
            (text.len() as u64 == size).then_some(text)
        };
        let result = timeout(invocation.limit, read).await;
        result.map_err(|_| {
            StoreError::nix("read from a cache")(CommandError::Timeout(invocation.limit))
        })
    }

    /// Returns a function that builds the blocking `nix-store --dump` command for a store path,
    /// which prints its NAR.
    pub(crate) async fn dumper(
        &self,
    ) -> Result<impl Fn(&str) -> std::process::Command + use<>, StoreError> {
        let program = self.bin_dir.get_or_try_init(|| self.find()).await?.join("nix-store");
        let nix = Self::new(self.options.clone());
        Ok(move |path: &str| {
            nix.command(&program, &Invocation::store(Duration::MAX).args(["--dump", path]))
                .into_std()
        })
    }

    /// Runs `nix path-info --json`, with the arguments that `add_args` adds.
    pub(crate) async fn path_info(
        &self,
        limit: Duration,
        add_args: impl Fn(Invocation) -> Invocation,
    ) -> Result<String, StoreError> {
        let invocation = || Invocation::nix(limit).args(["path-info", "--json"]);
        // Newer versions require `--json-format`. Older ones reject it and always use format 1.
        if !self.rejects_json_format.load(Ordering::Relaxed) {
            match self.output(add_args(invocation().args(["--json-format", "1"]))).await {
                Err(StoreError::Nix { source, .. })
                    if source.stderr_contains("unrecognised flag") => {}
                result => return result,
            }
        }
        let result = self.output(add_args(invocation())).await;
        // After a failure, try the flag again: Nix may have been upgraded.
        self.rejects_json_format.store(result.is_ok(), Ordering::Relaxed);
        result
    }

    async fn run_in(
        &self,
        dir: &Path,
        invocation: Invocation,
        on_stderr: &mut (impl FnMut(&str) -> Option<String> + Send),
    ) -> Result<String, CommandError> {
        let program = dir.join(invocation.program);
        let limit = invocation.limit;
        timeout(limit, self.run_to_exit(program, invocation, on_stderr))
            .await
            .unwrap_or(Err(CommandError::Timeout(limit)))
    }

    async fn run_to_exit(
        &self,
        program: PathBuf,
        invocation: Invocation,
        on_stderr: &mut (impl FnMut(&str) -> Option<String> + Send),
    ) -> Result<String, CommandError> {
        let run_error = |source| CommandError::Run { program: program.clone(), source };
        let mut child = self.command(&program, &invocation).spawn().map_err(run_error)?;
        let mut out = child.stdout.take().expect("piped");
        let err = child.stderr.take().expect("piped");
        let mut stdout = Vec::new();
        let (read, stderr) =
            tokio::join!(out.read_to_end(&mut stdout), read_stderr(BufReader::new(err), on_stderr));
        read.map_err(run_error)?;
        let status = child.wait().await.map_err(run_error)?;
        if !status.success() {
            return Err(CommandError::Exited { status: status.to_string(), stderr });
        }
        String::from_utf8(stdout).map_err(|error| CommandError::Unreadable(error.to_string()))
    }

    fn command(&self, program: &Path, invocation: &Invocation) -> Command {
        let mut command = Command::new(program);
        command
            .args(&invocation.args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
            .kill_on_drop(true)
            .env("NO_COLOR", "1")
            .env("XDG_CACHE_HOME", &self.options.cache_dir);
        // This variable would take precedence over `XDG_CACHE_HOME`.
        command.env_remove("NIX_CACHE_HOME");
        if let Some(prefix) = custom_prefix(&self.options.store_dir) {
            command.env("NIX_STORE_DIR", &self.options.store_dir);
            command.env("NIX_STATE_DIR", prefix.join("var/nix"));
            command.env("NIX_LOG_DIR", prefix.join("var/log/nix"));
        }
        command
    }

    /// Locates Nix and checks its version.
    async fn find(&self) -> Result<PathBuf, StoreError> {
        let dir = find_bin_dir(self.options.nix_bin.as_deref())?;
        let invocation = Invocation::store(Duration::from_secs(20)).args(["--version"]);
        let output = self.run_in(&dir, invocation, &mut |line| Some(line.to_owned())).await;
        check_version(&dir, &output.map_err(StoreError::nix("ask Nix for its version"))?)?;
        Ok(dir)
    }
}

/// Finds the directory that contains `nix-store`.
fn find_bin_dir(nix_bin: Option<&Path>) -> Result<PathBuf, StoreError> {
    let candidates: Vec<PathBuf> = match nix_bin {
        Some(dir) => vec![dir.to_owned()],
        None => {
            let path = std::env::var_os("PATH").unwrap_or_default();
            std::env::split_paths(&path).chain(FALLBACK_DIRS.map(PathBuf::from)).collect()
        }
    };
    let found = candidates.iter().find(|dir| dir.join("nix-store").is_file()).cloned();
    found.ok_or_else(|| {
        let searched = candidates.iter().map(|dir| dir.display().to_string()).collect();
        StoreError::NixMissing { searched }
    })
}

/// Checks the output of `nix-store --version`.
fn check_version(dir: &Path, output: &str) -> Result<(), StoreError> {
    match version(output) {
        Some(found) if found < MIN_VERSION => {
            let found = output.split_whitespace().last().unwrap_or_default().to_owned();
            Err(StoreError::NixTooOld { program: dir.join("nix-store"), found })
        }
        // Assume that an unrecognized format comes from a newer version.
        _ => Ok(()),
    }
}

/// Returns an error message if Nix is missing, broken or too old. Uses the same search as the
/// agent, and blocks on `nix-store --version`.
#[must_use]
pub fn installation_problem(nix_bin: Option<&Path>) -> Option<String> {
    let checked = find_bin_dir(nix_bin).and_then(|dir| {
        let program = dir.join("nix-store");
        let output =
            std::process::Command::new(&program).arg("--version").stdin(Stdio::null()).output();
        let output = output.map_err(|source| CommandError::Run { program, source });
        let output = output.map_err(StoreError::nix("ask Nix for its version"))?;
        check_version(&dir, &String::from_utf8_lossy(&output.stdout))
    });
    checked.err().map(|error| ports::fault::Chain(&error).to_string())
}

/// The parent directory of a non-default store.
fn custom_prefix(store_dir: &Path) -> Option<&Path> {
    (store_dir != Path::new(crate::DEFAULT_STORE_DIR)).then(|| store_dir.parent()).flatten()
}

fn describe(invocation: &Invocation) -> String {
    let args = invocation.args.iter().filter_map(|arg| arg.to_str());
    let verb = args.clone().find(|arg| arg.starts_with("--") && !arg.starts_with("--extra"));
    let verb = match invocation.program {
        "nix" => args.skip(2).find(|arg| !arg.starts_with("--")),
        _ => verb,
    };
    format!("{} {}", invocation.program, verb.unwrap_or_default())
}

/// Parses the major and minor version from output such as `nix-store (Nix) 2.8.0`.
fn version(output: &str) -> Option<(u32, u32)> {
    let mut numbers = output.split_whitespace().last()?.split('.');
    let number =
        |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok();
    Some((number(numbers.next()?)?, number(numbers.next()?)?))
}

/// Reads stderr to EOF, and returns the last lines that `on_stderr` kept.
async fn read_stderr(
    mut err: impl AsyncBufRead + Unpin,
    on_stderr: &mut (impl FnMut(&str) -> Option<String> + Send),
) -> Vec<String> {
    let mut stderr = Vec::new();
    let mut line = Vec::new();
    loop {
        line.clear();
        match err.read_until(b'\n', &mut line).await {
            Ok(0) | Err(_) => return stderr,
            Ok(_) => (),
        }
        let text = String::from_utf8_lossy(&line);
        let text = text.trim_end();
        if !text.is_empty()
            && let Some(text) = on_stderr(text)
        {
            let end = text.floor_char_boundary(MAX_LINE_BYTES);
            stderr.push(text[..end].to_owned());
            if stderr.len() > MAX_STDERR_LINES {
                stderr.remove(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nix_and_lix_versions() {
        for (output, expected) in [
            ("nix-store (Nix) 2.8.0\n", Some((2, 8))),
            ("nix-store (Nix) 2.34.8", Some((2, 34))),
            ("nix-store (Nix) 2.4pre20210601_5985b8b", Some((2, 4))),
            ("nix-store (Lix, like Nix) 2.93.0", Some((2, 93))),
            ("nix-store (Nix) 3.0", Some((3, 0))),
            ("something else", None),
            ("", None),
        ] {
            assert_eq!(version(output), expected, "{output}");
        }
    }

    #[test]
    fn failure_shows_last_relevant_error() {
        let exited = |stderr: &[&str]| CommandError::Exited {
            status: "exit status: 1".into(),
            stderr: stderr.iter().map(|line| (*line).to_owned()).collect(),
        };
        assert_eq!(exited(&[]).to_string(), "exit status: 1");
        assert_eq!(exited(&["error: why", "error: build of 'x' failed"]).to_string(), "why");
        assert_eq!(exited(&["error: build of 'x' failed"]).to_string(), "build of 'x' failed");
        assert_eq!(
            exited(&["warning: x", "error: one", "error: two", "       more"]).to_string(),
            "two"
        );
        assert_eq!(
            exited(&["don't know how to build these paths:", "  /nix/store/x"]).to_string(),
            "  /nix/store/x"
        );
    }

    #[test]
    fn nix_cache_directory_is_private_to_agent() {
        let nix = Nix::new(Options::in_folder(Path::new("/state")));
        let command = nix.command(Path::new("nix"), &Invocation::nix(Duration::ZERO));
        let set = |name: &str| command.as_std().get_envs().find(|(key, _)| *key == name);
        assert_eq!(
            set("XDG_CACHE_HOME").and_then(|(_, value)| value),
            Some("/state/cache".as_ref())
        );
        assert_eq!(set("NIX_CACHE_HOME"), Some(("NIX_CACHE_HOME".as_ref(), None)));
    }

    #[test]
    fn only_custom_store_has_a_prefix() {
        assert_eq!(custom_prefix(Path::new("/nix/store")), None);
        assert_eq!(custom_prefix(Path::new("/tmp/x/nix/store")), Some(Path::new("/tmp/x/nix")));
    }
}
