//! Process 1 in a container whose program must not be process 1. It only reaps orphans.
//!
//! runc has deprecated containers for which it creates neither a cgroup nor a pid namespace, and
//! the cgroup is the keeper's. So runc starts this executable in a new pid namespace, and the
//! program joins it with `runc exec`.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use nix::sys::signal::{SigSet, Signal};
use ports::supervisor::Mount;
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{self, DumpableBehavior, WaitOptions},
};
use serde_json::{Value, json};

use super::{SUBCOMMAND, Spec, bundle, configuration, mounts, runc::Runc};

/// Set in the reaper's environment.
pub(super) const VARIABLE: &str = "DEPLOYINATOR_CONTAINER_REAPER";
const LIBRARY_FOLDER: &str = "/dev/.deployinator";
const READY: &str = "ready";

/// The reaper's main function. It returns only on an error.
pub(super) fn run() -> io::Result<u8> {
    let _ = rustix::thread::set_name(c"deployinatord-1");
    process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    // Wait only for SIGCHLD. The kernel drops the signals that process 1 neither blocks nor
    // handles.
    let exits = SigSet::from(Signal::SIGCHLD);
    exits.thread_block()?;
    vary_pids();
    writeln!(io::stdout(), "{READY}")?;
    loop {
        exits.wait()?;
        while let Ok(Some(_)) = process::wait(WaitOptions::NOHANG) {}
    }
}

/// Randomizes the next pid. Otherwise the program would get the same pid at every start, and a
/// server that finds a stale pid file would conclude that it is already running.
fn vary_pids() {
    let micros = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().subsec_micros();
    if fs::write("/proc/sys/kernel/ns_last_pid", (100 + micros % 30_000).to_string()).is_err() {
        // Some kernels lack the file or the capability. Spawn threads instead, each of which uses
        // up a pid.
        for _ in 0..micros % 1000 {
            let _ = thread::Builder::new().spawn(|| ()).map(thread::JoinHandle::join);
        }
    }
}

/// The mounts of this executable's loader and libraries, which an image lacks. A static executable
/// has none.
pub(super) fn libraries() -> io::Result<Vec<Mount>> {
    let maps = fs::read("/proc/self/maps")?;
    let maps = String::from_utf8_lossy(&maps);
    let files: BTreeSet<&Path> =
        maps.lines().filter_map(|line| Some(Path::new(&line[line.find('/')?..]))).collect();
    let mount = |file: &Path| {
        let name = file.file_name()?.to_str().filter(|name| name.contains(".so"))?;
        Some(bundle::read_only(file, &Path::new(LIBRARY_FOLDER).join(name)))
    };
    Ok(files.into_iter().filter_map(mount).collect())
}

/// Starts the container, and waits until its reaper runs. `mounts` include those of the
/// `libraries`.
pub(super) fn start(
    runc: &Runc<'_>,
    spec: &Spec,
    mounts: &[Value],
    libraries: &[Mount],
) -> io::Result<()> {
    let configuration =
        configuration::container(&spec.container, mounts, &process_config(spec, libraries));
    let (reader, writer) = io::pipe()?;
    let mut command = runc.create(&["run", "--detach"], &configuration)?;
    command.stdin(executable()?).stdout(writer.try_clone()?).stderr(writer);
    Runc::check(runc.spawn(command)?.wait()?)?;
    let mut last_line = String::new();
    for line in BufReader::new(reader).lines() {
        last_line = line?;
        if last_line == READY {
            return Ok(());
        }
    }
    Err(io::Error::other(format!("its process 1 exited: {last_line}")))
}

/// Opens this executable, to pass it to the container as standard input. A bind mount would fail
/// once an upgrade has replaced the file.
fn executable() -> io::Result<File> {
    let mut file = File::open("/proc/self/exe")?;
    // Only the mode bits for "others" apply to the container's users. Unless those are r-x, pass a
    // copy in memory.
    if file.metadata()?.mode() & 0o007 == 0o005 {
        return Ok(file);
    }
    let mut copy = File::from(memfd_create("reaper", MemfdFlags::CLOEXEC)?);
    io::copy(&mut file, &mut copy)?;
    File::open(mounts::path_of(&copy))
}

fn process_config(spec: &Spec, libraries: &[Mount]) -> Value {
    let paths = libraries.iter().map(|library| library.target.display().to_string());
    let loader_prefix = format!("{LIBRARY_FOLDER}/ld-");
    let (mut argv, preloaded): (Vec<_>, Vec<_>) =
        paths.partition(|path| path.starts_with(&loader_prefix));
    argv.extend(["/proc/self/fd/0", SUBCOMMAND, "reaper"].map(String::from));
    // For `vary_pids`.
    let capabilities = ["CAP_CHECKPOINT_RESTORE"];
    json!({
        "args": argv,
        // Preload the libraries: `LD_LIBRARY_PATH` would miss one whose file name differs from its
        // soname.
        "env": [format!("{VARIABLE}=1"), format!("LD_PRELOAD={}", preloaded.join(":"))],
        // runc creates a missing working directory only for process 1.
        "cwd": spec.working_directory,
        "user": { "uid": 0, "gid": 0 },
        "capabilities": { "bounding": capabilities, "permitted": capabilities, "effective": capabilities },
        "noNewPrivileges": true,
    })
}
