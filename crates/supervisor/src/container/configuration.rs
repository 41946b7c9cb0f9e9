//! Describes a container and its program in the format of the OCI runtime specification.

use std::collections::BTreeMap;

use ports::supervisor::{Container, Limits};
use serde_json::{Value, json};

use super::{Mode, Spec, seccomp};

/// Enough for an entry point that prepares files as root and then changes its user. They apply only
/// to the container's ids.
const CAPABILITIES: [&str; 8] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
];

/// The container, with `process` as its process 1.
pub(super) fn container(container: &Container, mounts: &[Value], process: &Value) -> Value {
    let ids = json!([{ "containerID": 0, "hostID": container.first_id, "size": Container::IDS }]);
    json!({
        "ociVersion": "1.0.2",
        "root": { "path": "root", "readonly": container.scratch.is_none() },
        "process": process,
        "mounts": mounts,
        "linux": {
            "namespaces": [{ "type": "user" }, { "type": "mount" }, { "type": "ipc" }, { "type": "pid" }],
            "uidMappings": ids,
            "gidMappings": ids,
            "seccomp": container.scratch.is_some().then(seccomp::filter),
        },
    })
}

pub(super) fn program(spec: &Spec, argv: &[String], variables: &BTreeMap<String, String>) -> Value {
    let Container { uid, gid, groups, scratch, .. } = &spec.container;
    let mut allowed = CAPABILITIES.to_vec();
    if scratch.is_some() {
        allowed.push("CAP_SYS_CHROOT");
    }
    let effective: &[&str] = if *uid == 0 { &allowed } else { &[] };
    let Limits { open_files, core_bytes, processes, .. } = spec.limits;
    let limits =
        [("RLIMIT_NOFILE", open_files), ("RLIMIT_CORE", core_bytes), ("RLIMIT_NPROC", processes)];
    let limits =
        limits.map(|(kind, max)| max.map(|max| json!({ "type": kind, "soft": max, "hard": max })));
    json!({
        "args": argv,
        "env": variables.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>(),
        "cwd": spec.working_directory,
        "terminal": spec.mode == Mode::Terminal,
        "user": { "uid": uid, "gid": gid, "additionalGids": groups },
        "capabilities": { "bounding": allowed, "permitted": effective, "effective": effective },
        "noNewPrivileges": true,
        "rlimits": limits.iter().flatten().collect::<Vec<_>>(),
    })
}
