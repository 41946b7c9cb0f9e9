//! Sends requests to `host.sh` on a host, through the system's `ssh`. Host key checking is left as
//! the user configured it.

pub(crate) mod request;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs::Permissions,
    io::{self, IsTerminal as _, Write as _},
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{ChildStdin, Command, Output, Stdio},
    thread,
};

use api::{Exit, Failure};
use tempfile::TempDir;

use crate::{Meter, Request, options::Destination};

const SCRIPT: &str = concat!(
    include_str!("ssh/scripts/remove.sh"),
    include_str!("ssh/scripts/programs.sh"),
    include_str!("ssh/scripts/packages.sh"),
    include_str!("ssh/scripts/caddy.sh"),
    include_str!("ssh/scripts/network.sh"),
    include_str!("ssh/scripts/host.sh")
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

/// Why the requests of a connection have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    NoSshClient,
    HostKeyChanged,
    HostKeyUnknown,
    LoginDenied,
    Unreachable,
    SudoNeedsTerminal,
    SudoRefused,
    /// The disk is full or read-only.
    Write,
    ConfigurationRejected,
    /// Another program holds a lock of the package manager.
    PackagesLocked,
    /// Another request has failed on the host.
    Request,
}

/// A failed connection to a host.
#[derive(Debug)]
pub struct HostError {
    pub(crate) fault: Fault,
    pub(crate) host: Destination,
    pub(crate) text: String,
}

impl HostError {
    /// The failure, with `next` unless the fault has advice of its own.
    pub fn or_next(self, next: &str) -> Failure {
        let failure = Failure::from(self);
        Failure { next: failure.next.or_else(|| Some(next.to_owned())), ..failure }
    }
}

impl From<HostError> for Failure {
    fn from(HostError { fault, host, text }: HostError) -> Self {
        let (exit, next) = match fault {
            Fault::NoSshClient => (Exit::Usage, "install the OpenSSH client".to_owned()),
            Fault::HostKeyChanged => (
                Exit::Unavailable,
                "find out why its host key changed; if it was reinstalled, remove the old key with `ssh-keygen -R HOST`".to_owned(),
            ),
            Fault::HostKeyUnknown => (
                Exit::Unavailable,
                format!("connect once with `ssh {host}`, and verify the fingerprint of its host key"),
            ),
            Fault::LoginDenied => {
                (Exit::Unavailable, format!("check the user name, and authorize your key: `ssh-copy-id {host}`"))
            }
            Fault::Unreachable => (
                Exit::Unavailable,
                format!("check the host's name and network, until `ssh {host}` works, or pass your `--ssh-config FILE`"),
            ),
            Fault::SudoNeedsTerminal => {
                (Exit::Rejected, "log in as root, or add `Defaults:USER !requiretty` to its sudoers".to_owned())
            }
            Fault::SudoRefused => (Exit::Rejected, "log in as root, or give this user passwordless sudo".to_owned()),
            Fault::Write => (Exit::Rejected, "make sure that the folder is writable and has free space".to_owned()),
            Fault::PackagesLocked => (Exit::Rejected, "wait until that program has finished".to_owned()),
            Fault::ConfigurationRejected | Fault::Request => return Self::new(Exit::Rejected, text, None),
        };
        Self::new(exit, text, Some(&next))
    }
}

/// The keys and values that the script printed.
pub struct Report(pub(crate) String);

impl Report {
    pub fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(move |line| {
            line.strip_prefix(REPORT_PREFIX)?.strip_prefix(key)?.strip_prefix(' ')
        })
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.all(key).next()
    }

    pub(crate) fn lists(&self, key: &str, address: &SocketAddr) -> bool {
        self.all(key).any(|listed| listed == request::encode_address(address))
    }
}

/// The way to the hosts. Tests replace it with hosts in memory.
pub(crate) trait Transport {
    /// Resolves an SSH alias to its DNS name or address.
    fn hostname(&self, host: &Destination) -> Option<String>;
    /// Whether the host is reached through a jump host or another proxy.
    fn uses_proxy(&self, host: &Destination) -> bool;
    fn run(
        &self,
        host: &Destination,
        action: &str,
        requests: &[Request<'_>],
        meter: Meter,
    ) -> Result<Report, HostError>;
}

pub(crate) struct Ssh {
    config: Option<PathBuf>,
    /// The folder of the sockets of shared connections.
    sockets: Option<TempDir>,
    /// The options with which each host's connection is shared.
    sharing: RefCell<BTreeMap<String, Vec<String>>>,
}

impl Ssh {
    pub(crate) fn new(config: Option<PathBuf>) -> Self {
        // Use /tmp: on macOS, a socket's path is limited to 103 bytes, and `TMPDIR` is long.
        let mut builder = tempfile::Builder::new();
        let sockets = builder
            .prefix("deployinator-ssh-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in("/tmp")
            .ok();
        Self { config, sockets, sharing: RefCell::default() }
    }

    /// The `ssh` options that reuse one connection for each host, unless the user has configured
    /// that already. Without reuse, a `ufw limit` rule would refuse the sixth connection in 30
    /// s.
    fn sharing(&self, host: &Destination) -> Vec<String> {
        let mut known = self.sharing.borrow_mut();
        let number = known.len();
        let options = known.entry(host.to_string()).or_insert_with(|| {
            // With `ControlPersist`, `ssh` hides the messages of a proxy, which may be a request to
            // sign in.
            let may_share =
                self.setting(host, &["controlpath"]).is_none() && !self.uses_proxy(host);
            let Some(folder) = self.sockets.as_ref().filter(|_| may_share) else {
                return Vec::new();
            };
            let path = format!("-oControlPath={}/{number}", folder.path().display());
            vec!["-oControlMaster=auto".to_owned(), "-oControlPersist=30".to_owned(), path]
        });
        options.clone()
    }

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

    fn setting(&self, host: &Destination, keys: &[&str]) -> Option<String> {
        let output = self.command().args(["-G", "--", &host.to_string()]).output().ok()?;
        let settings = String::from_utf8_lossy(&output.stdout);
        let found = settings
            .lines()
            .filter_map(|line| line.split_once(' '))
            .find(|(key, _)| keys.contains(key));
        found.map(|(_, value)| value.to_owned())
    }
}

impl Transport for Ssh {
    fn hostname(&self, host: &Destination) -> Option<String> {
        self.setting(host, &["hostname"])
    }

    fn uses_proxy(&self, host: &Destination) -> bool {
        self.setting(host, &["proxyjump", "proxycommand"]).is_some_and(|proxy| proxy != "none")
    }

    fn run(
        &self,
        host: &Destination,
        action: &str,
        requests: &[Request<'_>],
        meter: Meter,
    ) -> Result<Report, HostError> {
        // With the braces, a script that is cut off is a syntax error, and no part of it runs.
        let script = format!("{{\n{SCRIPT}}}\n");
        let mut command = self.command();
        command.args(self.sharing(host));
        command.args(["--", &host.to_string(), &login_command(script.len())]);
        // `ssh` prints sign-in links to stderr, and prompts to touch a hardware key only if stderr
        // is a terminal.
        command.stderr(if io::stderr().is_terminal() { Stdio::inherit() } else { Stdio::piped() });
        let output = exchange(command, &script, requests, meter).map_err(|error| HostError {
            fault: Fault::NoSshClient,
            host: host.clone(),
            text: format!("run ssh: {error}"),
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

/// The remote command, which reads the script from standard input. It is one single-quoted line, so
/// that any login shell accepts it. Its errors go to standard output, which keeps them separate
/// from the errors of `ssh` itself.
fn login_command(script_bytes: usize) -> String {
    let load = format!(r#"eval \"\$(dd bs=1 count={script_bytes} 2>/dev/null)\""#);
    format!(
        r#"sh -c 'as=; [ "$(id -u)" = 0 ] || as="sudo -n"; exec $as sh -c "{load}" sh "$SSH_CONNECTION" 2>&1'"#
    )
}

fn exchange(
    mut command: Command,
    script: &str,
    requests: &[Request<'_>],
    meter: Meter,
) -> io::Result<Output> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let input = child.stdin.take().expect("standard input is piped");
    thread::scope(|scope| {
        // Ignore write errors: they mean that `ssh` has exited, and its output then gives the
        // cause.
        scope.spawn(|| drop(send(input, script, requests, meter)));
        child.wait_with_output()
    })
}

fn send(
    mut input: ChildStdin,
    script: &str,
    requests: &[Request<'_>],
    mut meter: Meter,
) -> io::Result<()> {
    input.write_all(script.as_bytes())?;
    let encoded: Vec<_> = requests.iter().map(Request::encode).collect();
    let total = encoded.iter().map(|(_, content)| content.len() as u64).sum();
    let mut sent = 0;
    for (text, content) in encoded {
        input.write_all(text.as_bytes())?;
        for chunk in content.chunks(CHUNK_BYTES) {
            input.write_all(chunk)?;
            sent += chunk.len() as u64;
            meter(sent, total);
        }
    }
    input.write_all(b"end\n")
}

fn failure(host: &Destination, action: &str, output: &Output) -> HostError {
    let remote = String::from_utf8_lossy(&output.stdout);
    let own = String::from_utf8_lossy(&output.stderr);
    let is_own_error = output.status.code() == Some(SSH_ERROR);
    let report = Report(remote.to_string());
    // Drop the output of login scripts, which precedes the `begin` marker.
    let remote = remote.rsplit(&format!("{REPORT_PREFIX}begin")).next().unwrap_or_default();
    let text = if is_own_error || remote.trim().is_empty() { &own } else { remote };
    // Omit report lines, because those of an inspection may contain secrets from configuration
    // files.
    let is_message = |line: &&str| !line.is_empty() && !line.starts_with(REPORT_PREFIX);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(is_message).collect();
    let cause = match &lines[lines.len().saturating_sub(5)..] {
        [] if is_own_error && io::stderr().is_terminal() => {
            "ssh failed; see its message above".to_owned()
        }
        [] => format!("the command ended early ({})", output.status),
        last => last.join("; "),
    };
    let fault = if is_own_error {
        ssh_fault(text)
    } else if report.get("begin").is_none() {
        login_fault(lines.last().copied().unwrap_or_default())
    } else {
        match report.get("fault") {
            Some("write") => Fault::Write,
            Some("configuration") => Fault::ConfigurationRejected,
            Some("locked") => Fault::PackagesLocked,
            _ => Fault::Request,
        }
    };
    HostError { fault, host: host.clone(), text: format!("{host}: {action}: {cause}") }
}

/// Classifies an error of `ssh` by its message, because they all have the same exit code.
fn ssh_fault(message: &str) -> Fault {
    if message.contains("IDENTIFICATION HAS CHANGED") {
        Fault::HostKeyChanged
    } else if message.contains("Host key verification failed") {
        Fault::HostKeyUnknown
    } else if message.contains("Permission denied") {
        Fault::LoginDenied
    } else {
        Fault::Unreachable
    }
}

fn login_fault(last_line: &str) -> Fault {
    if last_line.contains("must have a tty") {
        Fault::SudoNeedsTerminal
    } else if last_line.contains("sudo") {
        Fault::SudoRefused
    } else {
        Fault::Request
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use super::*;

    /// Runs the script without SSH, after the shell code `prelude`.
    fn run_locally(prelude: &str, requests: &[Request<'_>]) -> Output {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec 2>&1\n{prelude}\n{SCRIPT}")]);
        exchange(command, "", requests, Box::new(|_, _| ())).unwrap()
    }

    fn error(output: &Output) -> HostError {
        failure(&"h1".parse().unwrap(), "install", output)
    }

    #[test]
    fn names_and_contents_of_files_arrive_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let large: Vec<u8> = (0..=255).cycle().take(200_001).collect();
        let files =
            [("a '$(echo b)\" *;\\", &b"end\n$HOME"[..]), ("empty", b""), ("new/large", &large)];
        let requests = files.map(|(name, content)| Request::Write {
            path: dir.path().join(name).display().to_string(),
            mode: 0o640,
            content,
        });
        let output = run_locally("", &requests);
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
        let request =
            Request::Write { path: path.display().to_string(), mode: 0o600, content: &[0; 100] };
        let (header, _) = request.encode();
        let error = error(&run_locally(&format!("exec <<'END'\n{header}part\nEND"), &[]));
        assert!(error.text.ends_with("was cut off"), "{error:?}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn script_failures_are_classified() {
        let request =
            Request::Write { path: "/dev/null/folder/file".to_owned(), mode: 0o600, content: b"" };
        assert_eq!(error(&run_locally("", &[request])).fault, Fault::Write);
        let refused = run_locally("echo 'sudo: a password is required'; exit 1", &[]);
        assert_eq!(error(&refused).fault, Fault::SudoRefused);
    }

    /// The script runs below a temporary folder, and without systemd.
    #[test]
    fn host_in_memory_behaves_like_the_script() {
        use crate::{inspect::facts::Facts, ssh::request::Action, tests::machine::Machine};

        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("run")).unwrap();
        let script =
            SCRIPT.replace("/etc/", "./etc/").replace("/run/", "./run/").replace("/var/", "./var/");
        let run = |requests: &[Request<'_>]| {
            let mut command = Command::new("sh");
            command
                .current_dir(&dir)
                .args(["-c", &format!("exec 2>&1\nsystemctl() {{ :; }}\n{script}")]);
            exchange(command, "", requests, Box::new(|_, _| ())).unwrap()
        };
        let state = |report: String| {
            let it = Facts::parse(&Report(report)).unwrap();
            (
                it.files,
                it.record,
                it.claim,
                it.ca,
                it.is_refresh_due,
                it.caddy.files,
                it.caddy.is_reload_due,
            )
        };

        let record = crate::record::FleetRecord::default().encode();
        let write = |path: &str| Request::Write {
            path: path.into(),
            mode: 0o600,
            content: record.as_bytes(),
        };
        let mut machine = Machine::new(1);
        for requests in [
            [Request::ExpectClaim(""), Request::Claim("one")],
            [Request::ExpectClaim("two"), write("./etc/deployinator/never.toml")],
            [write("./etc/deployinator/a.toml"), write("./etc/deployinator/a.txt")],
            [write("./etc/deployinator/tls/ca.crt"), write("./var/lib/deployinator/record.json")],
            [Request::Schedule(Action::ReloadCaddy), write("./etc/caddy/deployinator/a.caddy")],
            [Request::Schedule(Action::ReloadAgent), Request::Remove("./missing".into())],
            [
                Request::Refresh { socket: None },
                Request::Remove("./etc/deployinator/a.toml".into()),
            ],
            [Request::CaddyReloaded, Request::Schedule(Action::RestartAgent)],
            [Request::ExpectClaim("one"), Request::Activate],
        ] {
            let is_done = requests.iter().all(|request| machine.run(request).is_some());
            assert_eq!(is_done, run(&requests).status.success(), "{requests:?}");
            let real = String::from_utf8(run(&[Request::Inspect]).stdout).unwrap();
            assert_eq!(state(machine.run(&Request::Inspect).unwrap()), state(real), "{requests:?}");
        }
    }

    #[test]
    fn debian_postrm_embeds_the_removal_script() {
        let (_, functions) = include_str!("ssh/scripts/remove.sh").split_once("\n\n").unwrap();
        assert!(include_str!("../../../packaging/debian/postrm").contains(functions));
    }
}
