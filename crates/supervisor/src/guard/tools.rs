//! Runs the host's programs, with a time limit.

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::{self, ErrorKind, Read as _, Seek as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::fs::{MemfdFlags, memfd_create};

use super::cannot;

const TIME_LIMIT: Duration = Duration::from_secs(60);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long to retry `systemctl`. systemd does not respond while it re-executes itself.
const SYSTEMD_RETRY_LIMIT: Duration = Duration::from_secs(10);
const SYSTEMD_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Additional directories to search, because a unit's `PATH` is minimal on NixOS.
const FALLBACK_DIRS: [&str; 4] =
    ["/run/booted-system/sw/bin", "/run/current-system/sw/bin", "/usr/bin", "/bin"];

/// The directories in which programs are looked up.
pub(super) struct Tools(Vec<PathBuf>);

/// Properties of a unit or of systemd.
pub(super) struct Properties(BTreeMap<String, String>);

impl Properties {
    pub(super) fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Self(pairs.map(|(name, value)| (name.into(), value.into())).collect())
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn main_pid(&self) -> Option<u32> {
        self.get("MainPID").parse().ok().filter(|pid| *pid != 0)
    }
}

impl Tools {
    /// Prefers the programs of `old` if it is a NixOS system, because the new system's may be
    /// broken.
    pub(super) fn new(old: Option<&Path>) -> Self {
        let path = env::var_os("PATH").unwrap_or_default();
        let dirs = old.map(|old| old.join("sw/bin")).into_iter().chain(env::split_paths(&path));
        Self(dirs.chain(FALLBACK_DIRS.map(PathBuf::from)).filter(|dir| dir.is_absolute()).collect())
    }

    /// Runs a program and returns its standard output.
    pub(super) fn run(&self, name: &str, arguments: &[&str]) -> io::Result<String> {
        self.run_within(TIME_LIMIT, name, arguments)
    }

    pub(super) fn run_within(
        &self,
        limit: Duration,
        name: &str,
        arguments: &[&str],
    ) -> io::Result<String> {
        let program = self.0.iter().map(|dir| dir.join(name)).find(|path| path.is_file());
        let program =
            program.ok_or_else(|| io::Error::other(format!("{name} is not installed")))?;
        let stdout = memory_file()?;
        let stderr = memory_file()?;
        let mut command = Command::new(&program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?);
        let mut child = command.spawn().map_err(cannot("run", &program))?;
        let started = Instant::now();
        let line = format!("`{name} {}`", arguments.join(" "));
        while started.elapsed() < limit {
            match child.try_wait()? {
                Some(status) if status.success() => return content(stdout),
                Some(status) => {
                    return Err(io::Error::other(format!(
                        "{line} failed ({status}): {}",
                        content(stderr)?
                    )));
                }
                None => thread::sleep(EXIT_POLL_INTERVAL),
            }
        }
        child.kill()?;
        // Reap in the background, because a process that is stuck in the kernel does not exit
        // immediately.
        thread::Builder::new().spawn(move || child.wait())?;
        Err(io::Error::new(ErrorKind::TimedOut, format!("{line} did not finish within {limit:?}")))
    }

    /// Runs `systemctl`, and retries failures. As root it uses systemd's private socket, and so
    /// needs no D-Bus daemon.
    pub(super) fn systemctl(&self, arguments: &[&str]) -> io::Result<String> {
        let started = Instant::now();
        loop {
            match self.run("systemctl", arguments) {
                Err(_) if started.elapsed() < SYSTEMD_RETRY_LIMIT => {
                    thread::sleep(SYSTEMD_RETRY_INTERVAL);
                }
                result => return result,
            }
        }
    }

    /// Reads properties of `unit`. `names` is a comma-separated list.
    pub(super) fn show(&self, unit: &str, names: &str) -> io::Result<Properties> {
        self.systemctl(&["show", "--property", names, "--", unit])
            .map(|text| Properties::parse(&text))
    }

    /// Stops and unloads the units that match a pattern, if there are any.
    pub(super) fn remove_units(&self, pattern: &str) -> io::Result<()> {
        self.systemctl(&["stop", pattern])?;
        self.systemctl(&["reset-failed", pattern]).map(drop)
    }
}

/// An in-memory file for output. Unlike a pipe it never blocks the writer, and unlike a temporary
/// file it needs no disk.
fn memory_file() -> io::Result<File> {
    Ok(memfd_create("output", MemfdFlags::CLOEXEC)?.into())
}

fn content(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
