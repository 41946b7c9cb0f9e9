//! Sends requests to `host.sh` on a host, through the system's `ssh`. Host key checking is left as the user configured it.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    io::{self, IsTerminal as _, Write as _},
    path::PathBuf,
    process::{ChildStdin, Command, Output, Stdio},
    thread,
};

use api::Exit;
use model::StageProgress;

use crate::{args::Destination, failure::Failure, render::ProgressMeter};

const SCRIPT: &str = concat!(
    include_str!("scripts/remove.sh"),
    include_str!("scripts/programs.sh"),
    include_str!("scripts/caddy.sh"),
    include_str!("scripts/host.sh")
);
const REPORT_PREFIX: &str = "deployinator-setup ";
/// The exit code of `ssh` for its own errors.
const SSH_ERROR: i32 = 255;
const CHUNK_BYTES: usize = 64 * 1024;
/// Time limits, and overrides of settings that are meant for interactive logins.
const OPTIONS: [&str; 7] = [
    "ConnectTimeout=15",
    "ServerAliveInterval=10",
    "ServerAliveCountMax=6",
    "RequestTTY=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "ForwardAgent=no",
];

/// The requests of one connection.
#[derive(Default)]
pub(crate) struct Requests<'a>(Vec<Cow<'a, [u8]>>);

impl<'a> Requests<'a> {
    pub(crate) fn single(request: &str, argument: &str) -> Self {
        let mut requests = Self::default();
        requests.push(request, argument);
        requests
    }

    pub(crate) fn push(&mut self, request: &str, argument: &str) {
        // A line break would start another request.
        self.0.push(format!("{request} {}\n", argument.replace('\n', " ")).into_bytes().into());
    }

    pub(crate) fn push_file(&mut self, request: &str, path: &str, mode: u32, content: &'a [u8]) {
        self.push(request, path);
        self.0.extend([format!("{mode:o} {}\n", content.len()).into_bytes().into(), content.into()]);
    }

    /// Changes the files of `folder` from `from` to `to`. Both map a file's name to its text.
    pub(crate) fn replace_files(
        &mut self,
        folder: &str,
        mode: u32,
        from: &BTreeMap<String, String>,
        to: &'a BTreeMap<String, String>,
    ) {
        for (name, text) in to.iter().filter(|(name, text)| from.get(*name) != Some(text)) {
            self.push_file("write", &format!("{folder}/{name}"), mode, text.as_bytes());
        }
        for name in from.keys().filter(|name| !to.contains_key(*name)) {
            self.push("remove", &format!("{folder}/{name}"));
        }
    }
}

/// The keys and values that the script printed.
pub(crate) struct Report(pub(crate) String);

impl Report {
    pub(crate) fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0
            .lines()
            .filter_map(move |line| line.strip_prefix(REPORT_PREFIX)?.strip_prefix(key)?.strip_prefix(' '))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.all(key).next()
    }
}

pub(crate) struct Ssh {
    pub(crate) config: Option<PathBuf>,
}

impl Ssh {
    fn command(&self) -> Command {
        let mut command = Command::new("ssh");
        if let Some(config) = &self.config {
            command.arg("-F").arg(config);
        }
        command.args(OPTIONS.iter().flat_map(|option| ["-o", option]));
        if !io::stdin().is_terminal() {
            command.args(["-o", "BatchMode=yes"]);
        }
        command
    }

    /// Resolves an SSH alias to its DNS name or address.
    pub(crate) fn hostname(&self, host: &Destination) -> Option<String> {
        self.setting(host, &["hostname"])
    }

    /// Whether `ssh` reaches the host through a jump host or another proxy.
    pub(crate) fn uses_proxy(&self, host: &Destination) -> bool {
        self.setting(host, &["proxyjump", "proxycommand"]).is_some_and(|proxy| proxy != "none")
    }

    fn setting(&self, host: &Destination, keys: &[&str]) -> Option<String> {
        let output = self.command().args(["-G", "--", &host.to_string()]).output().ok()?;
        let settings = String::from_utf8_lossy(&output.stdout);
        let found =
            settings.lines().filter_map(|line| line.split_once(' ')).find(|(key, _)| keys.contains(key));
        found.map(|(_, value)| value.to_owned())
    }

    /// Runs the requests as root. `action` names them in an error.
    pub(crate) fn run(
        &self,
        host: &Destination,
        action: &str,
        requests: &Requests<'_>,
    ) -> Result<Report, Failure> {
        // With the braces, a script that is cut off is a syntax error, and no part of it runs.
        let script = format!("{{\n{SCRIPT}}}\n");
        let mut command = self.command();
        command.args(["--", &host.to_string(), &login_command(script.len())]);
        // `ssh` prints sign-in links there, and asks for the touch of a hardware key only if it is a terminal.
        command.stderr(if io::stderr().is_terminal() { Stdio::inherit() } else { Stdio::piped() });
        let output = exchange(command, &script, requests).map_err(|error| {
            Failure::new(Exit::Usage, format!("run ssh: {error}"), Some("install the OpenSSH client"))
        })?;
        let report = Report(String::from_utf8_lossy(&output.stdout).into_owned());
        // A forced command can exit with 0 without running the script.
        if output.status.success() && report.get("end").is_some() {
            Ok(report)
        } else {
            Err(failure(host, action, &output))
        }
    }
}

/// The remote command, which reads the script from standard input. It is one single-quoted line, so that any login
/// shell accepts it. Its errors go to standard output, apart from those of `ssh`.
fn login_command(script_bytes: usize) -> String {
    let load = format!(r#"eval \"\$(dd bs=1 count={script_bytes} 2>/dev/null)\""#);
    format!(
        r#"sh -c 'as=; [ "$(id -u)" = 0 ] || as="sudo -n"; exec $as sh -c "{load}" sh "$SSH_CONNECTION" 2>&1'"#
    )
}

fn exchange(mut command: Command, script: &str, requests: &Requests<'_>) -> io::Result<Output> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let input = child.stdin.take().expect("standard input is piped");
    thread::scope(|scope| {
        // Ignore write errors: they mean that `ssh` has exited, and its output then gives the cause.
        scope.spawn(|| drop(send(input, script, requests)));
        child.wait_with_output()
    })
}

fn send(mut input: ChildStdin, script: &str, requests: &Requests<'_>) -> io::Result<()> {
    input.write_all(script.as_bytes())?;
    let bytes = requests.0.iter().map(|part| part.len() as u64).sum();
    let (mut meter, mut bytes_done) = (ProgressMeter::begin(), 0);
    for chunk in requests.0.iter().flat_map(|part| part.chunks(CHUNK_BYTES)) {
        input.write_all(chunk)?;
        bytes_done += chunk.len() as u64;
        meter.show("copied", StageProgress { bytes_done, bytes, ..StageProgress::default() });
    }
    input.write_all(b"end\n")
}

fn failure(host: &Destination, action: &str, output: &Output) -> Failure {
    let (remote, own) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let is_own_error = output.status.code() == Some(SSH_ERROR);
    // Login scripts print before the marker.
    let remote = remote.rsplit(&format!("{REPORT_PREFIX}begin")).next().unwrap_or_default();
    let text = if is_own_error || remote.trim().is_empty() { &own } else { remote };
    // The output of an inspection may contain secrets from configuration files.
    let is_message = |line: &&str| !line.is_empty() && !line.starts_with(REPORT_PREFIX);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(is_message).collect();
    let cause = match &lines[lines.len().saturating_sub(5)..] {
        [] if is_own_error && io::stderr().is_terminal() => "ssh failed; see its message above".to_owned(),
        [] => format!("the command ended early ({})", output.status),
        last => last.join("; "),
    };
    if !is_own_error {
        let next = match lines.last().filter(|line| line.contains("sudo")) {
            Some(line) if line.contains("must have a tty") => {
                Some("log in as root, or add `Defaults:USER !requiretty` to its sudoers")
            }
            Some(_) => Some("log in as root, or give this user passwordless sudo"),
            None => None,
        };
        return Failure::new(Exit::Rejected, format!("{host}: {action}: {cause}"), next);
    }
    let next = if text.contains("IDENTIFICATION HAS CHANGED") {
        "find out why its host key changed; if it was reinstalled, remove the old key with `ssh-keygen -R HOST`".to_owned()
    } else if text.contains("Host key verification failed") {
        format!("connect once with `ssh {host}`, and verify the fingerprint of its host key")
    } else if text.contains("Permission denied") {
        format!("check the user name, and authorize your key: `ssh-copy-id {host}`")
    } else {
        format!(
            "check the host's name and network, until `ssh {host}` works, or pass your `--ssh-config FILE`"
        )
    };
    Failure::new(Exit::Unavailable, format!("{host}: {action}: {cause}"), Some(&next))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    fn run_locally(requests: &Requests<'_>) -> Output {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec 2>&1\n{SCRIPT}")]);
        exchange(command, "", requests).unwrap()
    }

    #[test]
    fn names_and_contents_of_files_arrive_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let large: Vec<u8> = (0..=255).cycle().take(200_001).collect();
        let files = [("a '$(echo b)\" *;\\", &b"end\n$HOME"[..]), ("empty", b""), ("new/large", &large)];
        let mut requests = Requests::default();
        for (name, content) in files {
            requests.push_file("write", dir.path().join(name).to_str().unwrap(), 0o640, content);
        }
        let output = run_locally(&requests);
        assert!(output.status.success(), "{output:?}");
        for (name, content) in files {
            let path = dir.path().join(name);
            assert_eq!(fs::read(&path).unwrap(), content);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o640);
        }
    }

    #[test]
    fn a_transfer_that_is_cut_off_leaves_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "old").unwrap();
        let mut requests = Requests::default();
        requests.push_file("write", path.to_str().unwrap(), 0o600, &[0; 100]);
        requests.0.pop();
        let failure = failure(&"h1".parse().unwrap(), "install", &run_locally(&requests));
        assert!(failure.text.ends_with("was cut off"), "{failure:?}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_package_removes_trees_as_setup_does() {
        let (_, functions) = include_str!("scripts/remove.sh").split_once("\n\n").unwrap();
        assert!(include_str!("../../../../../../packaging/debian/postrm").contains(functions));
    }
}
