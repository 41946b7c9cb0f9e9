//! Spawns a keeper that outlives the agent.

use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::Path,
    process::Stdio,
    time::Instant,
};

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tokio::{
    net::UnixStream,
    process::{Child, Command},
};

use super::{KeeperClient, REQUEST_TIMEOUT, RETRY_INTERVAL, call};
use crate::{logs, processes::BOOT_ID_OVERRIDE};

/// A larger keeper log is truncated before the next keeper starts.
const KEEPER_LOG_LIMIT_BYTES: u64 = 1 << 20;
/// The maximum amount of keeper output to include in an error.
const ERROR_OUTPUT_BYTES: u64 = 2 << 10;
/// The environment variables passed to a keeper. Services do not inherit them.
const INHERITED_VARIABLES: [&str; 4] = ["PATH", "RUST_LOG", "RUST_BACKTRACE", BOOT_ID_OVERRIDE];

impl KeeperClient {
    /// Starts a keeper and connects to it, or to one that another client started meanwhile.
    pub(super) async fn spawn(&self) -> io::Result<UnixStream> {
        let _guard = self.starting.lock().await;
        let dir = &self.options.dir;
        if let Ok(stream) = call::connect(dir).await {
            return Ok(stream);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        let log = open_keeper_log(dir)?;
        let log_offset = log.metadata()?.len();
        let mut child = self.launch(&log)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut ended = None;
        loop {
            if let Ok(stream) = call::connect(dir).await {
                // Reap the keeper if it exits before the agent does.
                tokio::spawn(async move { child.wait().await });
                return Ok(stream);
            }
            if let Some(status) = ended {
                return Err(io::Error::other(format!(
                    "the supervisor exited ({status}){}",
                    startup_output(dir, log_offset)
                )));
            }
            if Instant::now() >= deadline {
                let problem = format!("the supervisor did not start within {REQUEST_TIMEOUT:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, problem));
            }
            // Try to connect once more after an exit: another client's keeper may have won the
            // race.
            ended = child.try_wait()?;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn launch(&self, log: &File) -> io::Result<Child> {
        let [program, arguments @ ..] = &self.options.keeper_command[..] else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the supervisor command is empty",
            ));
        };
        let gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        let mut executable = Path::new(program);
        let mut child = command(executable, arguments, log)?.spawn();
        if let Some(fallback) =
            self.options.fallback.as_deref().filter(|_| child.as_ref().is_err_and(gone))
        {
            tracing::warn!(gone = %executable.display(), instead = %fallback.display(), "the supervisor's executable is missing; using the fallback");
            executable = fallback;
            child = command(executable, arguments, log)?.spawn();
        }
        let child = child
            .map_err(|e| io::Error::new(e.kind(), format!("run {}: {e}", executable.display())))?;
        self.set_open_file_limit(&child);
        Ok(child)
    }

    /// Setting the limit after the spawn is early enough, because the keeper waits for a start
    /// request.
    fn set_open_file_limit(&self, child: &Child) {
        let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let Some((pid, files)) = pid.zip(self.options.open_files) else { return };
        let maximum = getrlimit(Resource::Nofile).maximum;
        if let Err(error) =
            prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(files), maximum })
        {
            tracing::warn!(%error, files, "failed to set the supervisor's open file limit");
        }
    }
}

/// The command for a keeper process, which inherits almost nothing from the agent.
pub(crate) fn isolated(program: &Path) -> Command {
    let inherited =
        INHERITED_VARIABLES.iter().filter_map(|key| Some((key, std::env::var_os(key)?)));
    let mut command = Command::new(program);
    command.env_clear().envs(inherited).current_dir("/");
    command
}

fn command(program: &Path, arguments: &[OsString], log: &File) -> io::Result<Command> {
    let mut command = isolated(program);
    command.args(arguments);
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log.try_clone()?)
        .kill_on_drop(false);
    Ok(command)
}

fn open_keeper_log(dir: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .mode(0o600)
        .open(dir.join(logs::KEEPER_LOG))?;
    if file.metadata()?.len() > KEEPER_LOG_LIMIT_BYTES {
        file.set_len(0)?;
    }
    Ok(file)
}

/// The keeper's output since it was spawned, as a one-line suffix for an error message.
fn startup_output(dir: &Path, log_offset: u64) -> String {
    let read = || {
        let mut file = File::open(dir.join(logs::KEEPER_LOG))?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(log_offset.max(length.saturating_sub(ERROR_OUTPUT_BYTES))))?;
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        io::Result::Ok(String::from_utf8_lossy(&text).trim().replace('\n', "; "))
    };
    match read() {
        Ok(output) if !output.is_empty() => format!(": {output}"),
        _ => format!(" and wrote nothing to {}", dir.join(logs::KEEPER_LOG).display()),
    }
}
