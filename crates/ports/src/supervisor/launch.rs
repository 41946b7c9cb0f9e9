//! The description of a program to start: its environment, account and limits.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use model::{Fence, ReleaseId};
use serde::{Deserialize, Serialize};

/// A request to run a program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The grant that authorises the launch. A fence older than the newest seen is refused.
    pub fence: Fence,
    pub release: ReleaseId,
    /// The program: an absolute path, or a name to look up in the `PATH` of `environment`.
    pub program: PathBuf,
    /// The environment. Only the files in [`ExecOptions::environment_files`] add to it; nothing is
    /// inherited.
    pub environment: BTreeMap<String, String>,
    /// The working directory.
    pub working_directory: PathBuf,
    #[serde(default)]
    #[serde(rename = "manner")]
    pub options: ExecOptions,
}

/// Options for running a program. A keeper refuses a launch with an option that it does not know,
/// rather than ignore the option.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExecOptions {
    /// The program's arguments. They are among the options so that an older keeper refuses the
    /// launch instead of ignoring them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    /// When the program counts as ready. Services only.
    #[serde(default)]
    pub readiness: Readiness,
    /// The account to run as. `None` is the supervisor's own.
    #[serde(default)]
    pub account: Option<Account>,
    /// Files that add to the environment. Later files override earlier ones. They are read at
    /// every start.
    #[serde(default)]
    pub environment_files: Vec<EnvironmentFile>,
    /// The signal that asks the program to stop.
    #[serde(default)]
    pub stop_signal: StopSignal,
    /// Which processes get that signal. Services only. The default is not serialised, because an
    /// older keeper refuses an unknown option.
    #[serde(default, skip_serializing_if = "KillMode::is_default")]
    pub kill_mode: KillMode,
    /// Exit code 0 starts the program again at once, and is not reported. Services only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart_on_success: bool,
    /// The address of a socket that the supervisor keeps open across restarts. Services only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<SocketAddr>,
    /// Resource limits.
    #[serde(default)]
    pub limits: Limits,
    /// The parent of the program's own cgroup. `None` if cgroups are unavailable.
    #[serde(default)]
    pub cgroup: Option<PathBuf>,
    /// The container to run in. The program, the working directory and `PATH` then refer to its
    /// files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<Container>>,
}

/// A container on the host's network, with a user namespace. Its root is read-only, unless it has
/// `scratch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Container {
    /// The path of runc.
    pub runtime: PathBuf,
    /// The unpacked image.
    pub root: PathBuf,
    /// The id on the host to which the container's user 0 and group 0 are mapped. Higher ids are
    /// mapped consecutively.
    pub first_id: u32,
    /// The program's user, inside the container.
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    /// The mounts, with parents before the mounts nested in them.
    pub mounts: Vec<Mount>,
    /// If set, the container behaves as in Docker: a writable root, the program as process 1, and
    /// a seccomp filter. Each start keeps its changes to the root in a temporary folder below
    /// this path. An older keeper refuses the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch: Option<PathBuf>,
}

impl Container {
    /// The number of user and group ids in a container.
    pub const IDS: u32 = 1 << 16;
}

/// A file or folder of the host, inside a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mount {
    pub source: PathBuf,
    pub target: PathBuf,
    pub is_writable: bool,
}

impl ExecOptions {
    /// Whether a keeper that predates these options would run the program in the same way. `cgroup`
    /// is ignored here, because without limits it only helps the keeper to find the program's
    /// processes.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == Self { cgroup: self.cgroup.clone(), ..Self::default() }
    }
}

/// Resource limits for a program and its descendants. An unset limit is inherited from the
/// supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Open files per process (`RLIMIT_NOFILE`).
    #[serde(default)]
    pub open_files: Option<u64>,
    /// The largest core file, in bytes (`RLIMIT_CORE`). 0 disables core files.
    #[serde(default)]
    pub core_bytes: Option<u64>,
    /// Processes and threads: of the program if it has a cgroup, otherwise of its user
    /// (`RLIMIT_NPROC`).
    #[serde(default)]
    pub processes: Option<u64>,
    /// Memory, in bytes. Requires a cgroup.
    #[serde(default)]
    pub memory_bytes: Option<u64>,
    /// The relative share of CPU time under contention, where 100 is the default. Requires a
    /// cgroup.
    #[serde(default)]
    pub cpu_weight: Option<u64>,
}

/// When a service counts as ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Readiness {
    /// As soon as the process runs.
    #[default]
    Up,
    /// When the process has sent `READY=1` to `NOTIFY_SOCKET`, as `sd_notify` does.
    Notify,
}

/// The account that a program runs as. It has no supplementary groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The user name, for messages.
    pub user: String,
    /// The user id.
    pub uid: u32,
    /// The group id.
    pub gid: u32,
}

/// A file of `NAME=VALUE` lines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvironmentFile {
    /// The absolute path.
    pub path: PathBuf,
    /// Whether the file may be missing.
    pub optional: bool,
}

/// Which processes of a service get the stop signal. All that remain after the grace period get
/// SIGKILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KillMode {
    /// All processes at once.
    #[default]
    ControlGroup,
    /// The main process first, and the remaining ones after it has exited.
    Mixed,
}

impl KillMode {
    /// All modes, by their systemd names.
    pub const ALL: [(&str, Self); 2] =
        [("control-group", Self::ControlGroup), ("mixed", Self::Mixed)];

    /// Takes a reference, as serde requires.
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A signal that tells a service to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopSignal {
    Hup,
    Int,
    Quit,
    #[default]
    Term,
    Usr1,
    Usr2,
    Winch,
}

impl StopSignal {
    /// All signals, by name.
    pub const ALL: [(&str, Self); 7] = [
        ("SIGTERM", Self::Term),
        ("SIGINT", Self::Int),
        ("SIGQUIT", Self::Quit),
        ("SIGHUP", Self::Hup),
        ("SIGUSR1", Self::Usr1),
        ("SIGUSR2", Self::Usr2),
        ("SIGWINCH", Self::Winch),
    ];

    /// The signal with a name of [`Self::ALL`].
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find_map(|(known, signal)| (known == name).then_some(signal))
    }
}
