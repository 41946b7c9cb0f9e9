#!/bin/sh
# Starts a Debian of its own, with systemd as its first process, and runs inside.sh of a folder in it. Called by `cargo xtask package --try`.
# Nothing that happens in it is kept, and it has no network but its loopback.
set -eu
root=$1 folder=$2
name=deployinator-trial-$$

if [ ! -d "$root" ]; then
    echo "making a Debian 12 in $root; once, for about a minute"
    rm -rf "$root.part"
    mmdebstrap --quiet --variant=minbase --include=curl,dbus,libpam-systemd,procps,python3,systemd-sysv bookworm "$root.part"
    mv "$root.part" "$root"
fi
# `systemd.run` would make the trial a part of default.target, which the drain's unit waits for.
ln -sf /lib/systemd/system/multi-user.target "$root/etc/systemd/system/default.target"

groups=
for tree in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
    [ ! -e "$tree/cgroup.procs" ] || groups="$groups $tree/$name"
done
code=0
(
    # Without cgroups of its own, it would be among the processes of whoever called this.
    for group in $groups; do
        mkdir "$group"
        echo 0 > "$group/cgroup.procs"
    done
    export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
    exec systemd-nspawn --quiet --directory="$root" --volatile=overlay --machine="$name" --private-network --register=no --keep-unit \
        --bind="$folder:/trial" --console=read-only --boot systemd.show_status=no \
        systemd.unit=kernel-command-line.target systemd.run=/trial/inside.sh
) || code=$?
for group in $groups; do
    find "$group" -depth -type d -exec rmdir {} \;
done
exit "$code"
