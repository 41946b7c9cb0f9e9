//! Reference of the keys that control how a service's programs are run.

use ports::supervisor::{KillMode, StopSignal};

use super::{Key, key, quoted};
use crate::settings::DEFAULTS;

pub(super) fn keys() -> Vec<Key> {
    let stop_signal = StopSignal::ALL.iter().find(|(_, signal)| *signal == DEFAULTS.stop_signal);
    let stop_signal = stop_signal.map_or("", |(name, _)| *name);
    let kill_mode = KillMode::ALL.iter().find(|(_, mode)| *mode == KillMode::default());
    let kill_mode = kill_mode.map_or("", |(name, _)| *name);
    let mut keys = vec![
        key(
            "service.NAME.user",
            "user, by name or number",
            "the agent's",
            "User to run as, without supplementary groups.",
        ),
        key("service.NAME.group", "group, by name or number", "the user's", "Group to run as."),
        key(
            "service.NAME.metadata",
            "boolean",
            "`true`",
            "Whether `user` may reach the EC2 metadata service, and so the instance's credentials. `false` [adds a \
             firewall rule](guide/access.md#unsafe-defaults), and needs `nft`.",
        ),
        key(
            "service.NAME.readable_by",
            "list of service names",
            "none",
            "Services of [other applications](reference/services.md#several-applications) that may read this one's files.",
        ),
        key(
            "service.NAME.sources",
            "list of directories, URLs and `\"upload\"`",
            "any",
            "[Allowed locations](reference/access.md#sources-of-releases) of the service's releases.",
        ),
        key(
            "service.NAME.mounts",
            "list of `\"SOURCE[:TARGET][:rw]\"`",
            "none",
            "The host's files and folders that a [container image](guide/images.md#files-of-the-host) can see.",
        ),
        key("service.NAME.working_directory", "absolute path", "the release", "Working directory."),
        key(
            "service.NAME.stop_signal",
            "`\"SIGTERM\"`, `\"SIGINT\"`, `\"SIGQUIT\"`, `\"SIGHUP\"`, `\"SIGUSR1\"`, `\"SIGUSR2\"` or `\"SIGWINCH\"`",
            quoted(stop_signal),
            "Signal that stops `bin/serve`. Processes left after the policy's `stop_grace` get SIGKILL.",
        ),
        key(
            "service.NAME.kill_mode",
            "`\"control-group\"` or `\"mixed\"`",
            quoted(kill_mode),
            "Which processes get `stop_signal`. `control-group`: all at once. `mixed`: the main process first, so \
             that it can let its workers finish, and the rest when it exits.",
        ),
        key(
            "service.NAME.socket",
            "`\"own\"` or `\"held\"`",
            quoted("own"),
            "With `held`, the supervisor [listens for the service](reference/services.md#socket-activation) on `address` and `port`, so \
             clients wait during a restart. `bin/serve` gets the socket as with systemd socket activation.",
        ),
        key(
            "service.NAME.environment_files",
            "list of absolute paths",
            "none",
            "Files of `NAME=VALUE` lines in systemd's format, read at each start. They override `environment`, and \
             later files override earlier ones. Prefix a path with `-` to make it optional.",
        ),
        key(
            "service.NAME.secrets.VARIABLE",
            "`\"ssm:/NAME\"`, `\"secretsmanager:NAME\"`, or the ARN of either",
            "none",
            "Variable read from AWS before each start. Overrides the other sources. Append `#KEY` to a secret's name \
             to select one value of its JSON.",
        ),
    ];
    keys.extend(commands());
    keys.extend(limits());
    keys
}

fn commands() -> Vec<Key> {
    vec![
        key(
            "service.NAME.command",
            "list of strings",
            "`[\"bin/serve\"]`",
            "[Program to start](reference/services.md#another-program), relative to the release's root, and its arguments.",
        ),
        key(
            "service.NAME.before_migrate",
            "list of strings",
            "none",
            "Program to run before a migration, such as a backup: an absolute path, and its arguments.",
        ),
        key(
            "service.NAME.run",
            "boolean",
            "`true`; `false` with `signatures`",
            "Whether operators may [run commands](guide/operating.md#open-a-console) as this service.",
        ),
        key(
            "service.NAME.jobs",
            "boolean",
            "`true`",
            "Whether this host runs the service's [scheduled jobs](reference/jobs.md#hosts).",
        ),
    ]
}

fn limits() -> Vec<Key> {
    const AS_AGENT: &str = "the agent's";
    vec![
        key(
            "service.NAME.limits.open_files",
            "256 to 1073741824",
            AS_AGENT,
            "Maximum open files per process.",
        ),
        key(
            "service.NAME.limits.core_bytes",
            "0 to 1099511627776",
            AS_AGENT,
            "Maximum size of a core file; 0 disables core files.",
        ),
        key(
            "service.NAME.limits.processes",
            "1 to 4194304",
            AS_AGENT,
            "Maximum processes and threads. Without a cgroup it counts all processes of the user, and does not apply \
             to root.",
        ),
        key(
            "service.NAME.limits.memory_bytes",
            "1048576 to 1099511627776",
            "none",
            "Memory limit; above it the kernel kills one of the service's processes. Needs cgroup v2: `deployinatord \
             check` reports whether it is available.",
        ),
        key(
            "service.NAME.limits.cpu_weight",
            "1 to 10000",
            "`100`",
            "Relative CPU share under contention. Needs a cgroup.",
        ),
    ]
}
