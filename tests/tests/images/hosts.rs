//! Containers on unusual hosts. Each test starts the container's init process without an agent, in
//! a mount namespace that imitates such a host.

use std::process::Command;

use anyhow::{Result, ensure};
use demo::programs::Programs;
use serde_json::json;

use crate::fixture::sh;

const PRELUDE: &str = r#"
    umask 022; mkdir -p image/bin disk; cp "$(command -v busybox)" image/bin
    for library in $(ldd image/bin/busybox | grep -o '/[^ ]*'); do cp --parents $library image; done
    for applet in sh cat seq sleep grep; do ln -s busybox image/bin/$applet; done
    chown -hR 2000000000:2000000000 image; ln -s "$(command -v runc)" runc
    contained() { timeout -s KILL 60 "$INIT" container sh -c "$1"; }
"#;

#[derive(Clone, Copy, PartialEq)]
enum Root {
    ReadOnly,
    /// An overlay stores changes to the root file system in the folder `disk`.
    Writable,
}

/// Runs a script in which `contained SCRIPT` starts a container, and returns its output.
fn on_host(root: Root, script: &str) -> Result<String> {
    let temporary = tempfile::tempdir()?;
    let dir = temporary.path();
    let container = json!({
        "runtime": dir.join("runc"), "root": dir.join("image"), "first_id": 2_000_000_000, "uid": 0, "gid": 0,
        "groups": [], "mounts": [], "scratch": (root == Root::Writable).then(|| dir.join("disk/roots")),
    });
    let spec = json!({
        "container": container, "working_directory": "/", "mode": "streams", "stop_signal": "term",
        "forwards_signals": false, "limits": {},
    });
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-ec", &format!("{PRELUDE}{script}")])
        .env("INIT", Programs::find()?.service.with_file_name("deployinatord-keeper"))
        .env("DEPLOYINATOR_CONTAINER", spec.to_string())
        .env("CONTAINER_PATH", "/bin")
        .current_dir(dir)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn exit_leaves_all_output_and_no_files() -> Result<()> {
    let script =
        "contained 'sleep 1000 & seq 200000' >> log 2>&1; wc -l < log; find disk -mindepth 2";
    for root in [Root::ReadOnly, Root::Writable] {
        assert_eq!(on_host(root, script)?, "200000\n");
    }
    Ok(())
}

#[test]
fn full_disk_blocks_neither_start_nor_output() -> Result<()> {
    let script = "mount -t tmpfs -o size=2m tmpfs disk; cat /dev/zero > disk/log || true
        contained 'echo x > /file && seq 200000 && exit 7' >> disk/log 2>&1 || echo $?";
    assert_eq!(on_host(Root::Writable, script)?, "7\n");
    Ok(())
}

#[test]
fn unsuitable_file_system_is_reported() -> Result<()> {
    let script =
        "mkdir up work; mount -t overlay -o lowerdir=image,upperdir=up,workdir=work overlay disk
        contained true 2>&1 || ls disk/roots | wc -l";
    let output = on_host(Root::Writable, script)?;
    assert!(
        output.contains("needs overlayfs, but the state directory's") && output.ends_with("\n0\n"),
        "{output}"
    );
    Ok(())
}

#[test]
fn container_sees_its_cgroup_as_root() -> Result<()> {
    // The test reads `cgroup.max.depth` instead of `memory.max`, because the machine may have
    // assigned the memory controller to cgroup v1.
    let script = r#"
        mkdir v2; mount --bind "$(findmnt -nft cgroup2 -o TARGET)" v2; umount -l /sys/fs/cgroup; mount --move v2 /sys/fs/cgroup
        own=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/test-$$
        mkdir $own; trap 'rmdir $own' EXIT; echo 7 > $own/cgroup.max.depth
        (echo 0 > $own/cgroup.procs
         contained 'cat /sys/fs/cgroup/cgroup.max.depth; grep ^0: /proc/self/cgroup; grep cgroup2 /proc/self/mountinfo')"#;
    for root in [Root::ReadOnly, Root::Writable] {
        let output = on_host(root, script)?;
        assert!(
            output.starts_with("7\n0::/\n") && output.contains(" / /sys/fs/cgroup ro,"),
            "{output}"
        );
        assert_eq!(output.lines().count(), 3, "{output}");
    }
    Ok(())
}

/// runc 1.2 and later warn about a container without a private PID namespace.
#[test]
fn runc_gets_a_private_pid_namespace() -> Result<()> {
    let runc = sh("command -v runc")?;
    let wrapper = format!(
        r#"{} "$@" && grep -q type.:.pid config.json && ! grep "future runc" runc.log"#,
        runc.trim()
    );
    let script = format!(
        "rm runc; printf '#!/bin/sh\n{wrapper}' > runc; chmod +x runc; contained 'echo $(($$ == 1))'"
    );
    assert_eq!(on_host(Root::ReadOnly, &script)?, "0\n");
    assert_eq!(on_host(Root::Writable, &script)?, "1\n");
    Ok(())
}

#[test]
fn reaper_runs_from_a_private_deleted_executable() -> Result<()> {
    let script = "install -m 700 $INIT init; exec 9< init; rm init; INIT=/proc/self/fd/9
        contained 'orphan=$(sleep 0.1 & echo $!); while [ -e /proc/$orphan ]; do sleep 0.1; done; echo reaped'";
    assert_eq!(on_host(Root::ReadOnly, script)?, "reaped\n");
    Ok(())
}
