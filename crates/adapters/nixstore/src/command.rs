//! Runs Nix commands with a timeout and without stdin.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
    sync::OnceCell,
    time::timeout,
};

use crate::{Options, trouble::Trouble};

/// The oldest supported Nix version.
const OLDEST: (u32, u32) = (2, 8);
/// Directories searched for Nix after `PATH`.
const USUAL_PLACES: [&str; 4] =
    ["/run/current-system/sw/bin", "/nix/var/nix/profiles/default/bin", "/usr/local/bin", "/usr/bin"];
/// The number of trailing stderr lines to keep.
const LINES: usize = 40;
/// Longer stderr lines are truncated.
const LINE_BYTES: usize = 4096;

/// A failed Nix command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failed {
    /// The process could not be started, or I/O with it failed.
    #[error("run {}", program.display())]
    Run { program: PathBuf, source: std::io::Error },
    /// The process timed out and was killed.
    #[error("timed out after {} s", .0.as_secs())]
    TooLong(Duration),
    /// The process exited unsuccessfully.
    #[error("{}", self.complaint())]
    Ended {
        /// The formatted exit status.
        how: String,
        /// The last lines of stderr.
        said: Vec<String>,
    },
    #[error("its output cannot be parsed: {0}")]
    Unreadable(String),
}

impl Failed {
    /// The captured stderr lines.
    pub(crate) fn said(&self) -> &[String] {
        match self {
            Self::Ended { said, .. } => said,
            _ => &[],
        }
    }

    pub(crate) fn says(&self, words: &str) -> bool {
        self.said().iter().any(|line| line.contains(words))
    }

    /// The most informative line: the last error, preferably not a generic "build of" one, or else the last line.
    fn complaint(&self) -> String {
        let Self::Ended { how, said } = self else { return String::new() };
        let mut errors = said.iter().rev().filter_map(|line| line.strip_prefix("error: "));
        let error = errors.clone().find(|error| !error.starts_with("build of "));
        match error.or(errors.next()).or(said.last().map(String::as_str)) {
            Some(line) => line.to_owned(),
            None => how.clone(),
        }
    }
}

/// The host's Nix installation, located on first use.
#[derive(Debug)]
pub(crate) struct Nix {
    options: Options,
    known: OnceCell<PathBuf>,
}

/// A Nix command line and its timeout.
#[derive(Debug)]
pub(crate) struct Ask {
    program: &'static str,
    args: Vec<OsString>,
    limit: Duration,
}

impl Ask {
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
        Self { options, known: OnceCell::new() }
    }

    /// Runs the command and returns its stdout. `on_stderr` receives each stderr line, and returns the text to keep for
    /// error messages.
    pub(crate) async fn run(
        &self,
        ask: Ask,
        mut heard: impl FnMut(&str) -> Option<String> + Send,
    ) -> Result<String, Trouble> {
        let dir = self.known.get_or_try_init(|| self.find()).await?;
        let doing = format!("run {}", describe(&ask));
        self.run_in(dir, ask, &mut heard).await.map_err(Trouble::nix(doing))
    }

    /// Like [`Self::run`], keeping stderr unfiltered.
    pub(crate) async fn answer(&self, ask: Ask) -> Result<String, Trouble> {
        self.run(ask, |line| Some(line.to_owned())).await
    }

    /// Returns a blocking command that prints the NAR of the store path that is passed to it.
    pub(crate) async fn dumper(&self) -> Result<impl Fn(&str) -> std::process::Command + use<>, Trouble> {
        let program = self.known.get_or_try_init(|| self.find()).await?.join("nix-store");
        let nix = Self::new(self.options.clone());
        Ok(move |path: &str| {
            nix.command(&program, &Ask::store(Duration::MAX).args(["--dump", path])).into_std()
        })
    }

    /// Runs `nix path-info --json`, with the arguments that `with` adds.
    pub(crate) async fn path_info(
        &self,
        limit: Duration,
        with: impl Fn(Ask) -> Ask,
    ) -> Result<String, Trouble> {
        let ask = || Ask::nix(limit).args(["path-info", "--json"]);
        // Newer versions require `--json-format`. Older ones reject it and always use format 1.
        match self.answer(with(ask().args(["--json-format", "1"]))).await {
            Err(Trouble::Nix { source, .. }) if source.says("unrecognised flag") => {
                self.answer(with(ask())).await
            }
            answered => answered,
        }
    }

    async fn run_in(
        &self,
        dir: &Path,
        ask: Ask,
        heard: &mut (impl FnMut(&str) -> Option<String> + Send),
    ) -> Result<String, Failed> {
        let program = dir.join(ask.program);
        let limit = ask.limit;
        timeout(limit, self.run_for_ever(program, ask, heard)).await.unwrap_or(Err(Failed::TooLong(limit)))
    }

    async fn run_for_ever(
        &self,
        program: PathBuf,
        ask: Ask,
        heard: &mut (impl FnMut(&str) -> Option<String> + Send),
    ) -> Result<String, Failed> {
        let not_run = |source| Failed::Run { program: program.clone(), source };
        let mut child = self.command(&program, &ask).spawn().map_err(not_run)?;
        let (mut out, err) = (child.stdout.take().expect("piped"), child.stderr.take().expect("piped"));
        let mut printed = Vec::new();
        let (read, said) = tokio::join!(out.read_to_end(&mut printed), listen(BufReader::new(err), heard));
        read.map_err(not_run)?;
        let status = child.wait().await.map_err(not_run)?;
        if !status.success() {
            return Err(Failed::Ended { how: status.to_string(), said });
        }
        String::from_utf8(printed).map_err(|error| Failed::Unreadable(error.to_string()))
    }

    fn command(&self, program: &Path, ask: &Ask) -> Command {
        let mut command = Command::new(program);
        command.args(&ask.args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true).env("NO_COLOR", "1").env("XDG_CACHE_HOME", &self.options.cache_dir);
        // This variable would take precedence over `XDG_CACHE_HOME`.
        command.env_remove("NIX_CACHE_HOME");
        if let Some(around) = around(&self.options.store_dir) {
            command.env("NIX_STORE_DIR", &self.options.store_dir);
            command.env("NIX_STATE_DIR", around.join("var/nix"));
            command.env("NIX_LOG_DIR", around.join("var/log/nix"));
        }
        command
    }

    /// Locates Nix and checks its version.
    async fn find(&self) -> Result<PathBuf, Trouble> {
        let dir = place(self.options.nix_bin.as_deref())?;
        let ask = Ask::store(Duration::from_secs(20)).args(["--version"]);
        let said = self.run_in(&dir, ask, &mut |line| Some(line.to_owned())).await;
        judge(&dir, &said.map_err(Trouble::nix("ask Nix for its version"))?)?;
        Ok(dir)
    }
}

/// Finds the directory that contains `nix-store`.
fn place(nix_bin: Option<&Path>) -> Result<PathBuf, Trouble> {
    let places: Vec<PathBuf> = match nix_bin {
        Some(dir) => vec![dir.to_owned()],
        None => {
            let path = std::env::var_os("PATH").unwrap_or_default();
            std::env::split_paths(&path).chain(USUAL_PLACES.map(PathBuf::from)).collect()
        }
    };
    let found = places.iter().find(|dir| dir.join("nix-store").is_file()).cloned();
    found.ok_or_else(|| {
        let looked = places.iter().map(|dir| dir.display().to_string()).collect();
        Trouble::NixMissing { looked }
    })
}

/// Checks the output of `nix-store --version`.
fn judge(dir: &Path, said: &str) -> Result<(), Trouble> {
    match version(said) {
        Some(found) if found < OLDEST => {
            let found = said.split_whitespace().last().unwrap_or_default().to_owned();
            Err(Trouble::NixTooOld { program: dir.join("nix-store"), found })
        }
        // Assume that an unrecognized format comes from a newer version.
        _ => Ok(()),
    }
}

/// Returns an error message if Nix is missing, broken or too old. Uses the same search as the agent, and blocks on
/// `nix-store --version`.
#[must_use]
pub fn obstacle(nix_bin: Option<&Path>) -> Option<String> {
    let checked = place(nix_bin).and_then(|dir| {
        let program = dir.join("nix-store");
        let said = std::process::Command::new(&program).arg("--version").stdin(Stdio::null()).output();
        let said = said.map_err(|source| Failed::Run { program, source });
        let said = said.map_err(Trouble::nix("ask Nix for its version"))?;
        judge(&dir, &String::from_utf8_lossy(&said.stdout))
    });
    checked.err().map(|trouble| ports::fault::Chain(&trouble).to_string())
}

/// The parent directory of a non-default store.
fn around(store_dir: &Path) -> Option<&Path> {
    (store_dir != Path::new(crate::USUAL_STORE)).then(|| store_dir.parent()).flatten()
}

fn describe(ask: &Ask) -> String {
    let words = ask.args.iter().filter_map(|arg| arg.to_str());
    let verb = words.clone().find(|word| word.starts_with("--") && !word.starts_with("--extra"));
    let verb = match ask.program {
        "nix" => words.skip(2).find(|word| !word.starts_with("--")),
        _ => verb,
    };
    format!("{} {}", ask.program, verb.unwrap_or_default())
}

/// Parses the major and minor version from output such as `nix-store (Nix) 2.8.0`.
fn version(said: &str) -> Option<(u32, u32)> {
    let mut numbers = said.split_whitespace().last()?.split('.');
    let number = |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok();
    Some((number(numbers.next()?)?, number(numbers.next()?)?))
}

/// Reads stderr to EOF, and returns the last lines that `on_stderr` kept.
async fn listen(
    mut err: impl AsyncBufRead + Unpin,
    heard: &mut (impl FnMut(&str) -> Option<String> + Send),
) -> Vec<String> {
    let mut said = Vec::new();
    let mut line = Vec::new();
    loop {
        line.clear();
        match err.read_until(b'\n', &mut line).await {
            Ok(0) | Err(_) => return said,
            Ok(_) => (),
        }
        let text = String::from_utf8_lossy(&line);
        let text = text.trim_end();
        if !text.is_empty()
            && let Some(text) = heard(text)
        {
            let end = text.floor_char_boundary(LINE_BYTES);
            said.push(text[..end].to_owned());
            if said.len() > LINES {
                said.remove(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_from_all_that_call_themselves_nix() {
        for (said, expected) in [
            ("nix-store (Nix) 2.8.0\n", Some((2, 8))),
            ("nix-store (Nix) 2.34.8", Some((2, 34))),
            ("nix-store (Nix) 2.4pre20210601_5985b8b", Some((2, 4))),
            ("nix-store (Lix, like Nix) 2.93.0", Some((2, 93))),
            ("nix-store (Nix) 3.0", Some((3, 0))),
            ("something else", None),
            ("", None),
        ] {
            assert_eq!(version(said), expected, "{said}");
        }
    }

    #[test]
    fn a_failure_is_told_by_its_last_error() {
        let ended = |said: &[&str]| Failed::Ended {
            how: "exit status: 1".into(),
            said: said.iter().map(|line| (*line).to_owned()).collect(),
        };
        assert_eq!(ended(&[]).to_string(), "exit status: 1");
        assert_eq!(ended(&["error: why", "error: build of 'x' failed"]).to_string(), "why");
        assert_eq!(ended(&["error: build of 'x' failed"]).to_string(), "build of 'x' failed");
        assert_eq!(ended(&["warning: x", "error: one", "error: two", "       more"]).to_string(), "two");
        assert_eq!(
            ended(&["don't know how to build these paths:", "  /nix/store/x"]).to_string(),
            "  /nix/store/x"
        );
    }

    #[test]
    fn what_caches_said_is_remembered_by_this_agent_alone() {
        let nix = Nix::new(Options::of(Path::new("/state")));
        let command = nix.command(Path::new("nix"), &Ask::nix(Duration::ZERO));
        let set = |name: &str| command.as_std().get_envs().find(|(key, _)| *key == name);
        assert_eq!(set("XDG_CACHE_HOME").and_then(|(_, value)| value), Some("/state/cache".as_ref()));
        assert_eq!(set("NIX_CACHE_HOME"), Some(("NIX_CACHE_HOME".as_ref(), None)));
    }

    #[test]
    fn only_another_store_than_the_usual_is_told_where_it_is() {
        assert_eq!(around(Path::new("/nix/store")), None);
        assert_eq!(around(Path::new("/tmp/x/nix/store")), Some(Path::new("/tmp/x/nix")));
    }
}
