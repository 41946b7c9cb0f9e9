//! A seccomp filter that denies the riskiest system calls that an unprivileged process can make.
//!
//! It is a deny list, so a new system call never breaks an image. Calls that need a capability on
//! the host fail anyway.

use std::env::consts::ARCH;

use nix::libc::{AF_ALG, AF_VSOCK, CLONE_NEWUSER, ENOSYS, EPERM};
use serde_json::{Value, json};

const DENIED: &[&str] = &[
    "add_key",
    "bpf",
    "fsconfig",
    "fsmount",
    "fsopen",
    "fspick",
    "io_uring_enter",
    "io_uring_register",
    "io_uring_setup",
    "kcmp",
    "keyctl",
    "migrate_pages",
    "mount",
    "mount_setattr",
    "move_mount",
    "move_pages",
    "open_by_handle_at",
    "open_tree",
    "perf_event_open",
    "pidfd_getfd",
    "pivot_root",
    "process_madvise",
    "request_key",
    "setns",
    "syslog",
    "umount2",
    "unshare",
    "userfaultfd",
];

/// The value of `linux.seccomp`.
pub(super) fn filter() -> Value {
    // The kernel would kill a 32-bit program whose architecture is not listed.
    let architectures: &[&str] = match ARCH {
        "x86_64" => &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
        "aarch64" => &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
        _ => &[],
    };
    json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "architectures": architectures,
        "syscalls": [
            deny(DENIED, EPERM),
            deny_if("clone", CLONE_NEWUSER.cast_unsigned(), CLONE_NEWUSER),
            // A filter cannot read this call's flags. With this error, C libraries fall back to
            // `clone`.
            deny(&["clone3"], ENOSYS),
            // A 32-bit x86 program can bypass these with `socketcall`, whose arguments are in memory.
            deny_if("socket", u32::MAX, AF_ALG),
            deny_if("socket", u32::MAX, AF_VSOCK),
        ],
    })
}

fn deny(names: &[&str], errno: i32) -> Value {
    json!({ "names": names, "action": "SCMP_ACT_ERRNO", "errnoRet": errno })
}

/// Denies a call if the bits `mask` of its first argument equal `value`.
fn deny_if(name: &str, mask: u32, value: i32) -> Value {
    let mut rule = deny(&[name], EPERM);
    rule["args"] =
        json!([{ "index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": value }]);
    rule
}

#[cfg(test)]
mod tests {
    #[test]
    fn calls_on_other_processes_are_denied() {
        let filter = super::filter();
        let denied = filter["syscalls"][0]["names"].as_array().unwrap();
        for call in ["kcmp", "migrate_pages", "move_pages", "pidfd_getfd", "process_madvise"] {
            assert!(denied.contains(&call.into()), "{call}");
        }
    }
}
