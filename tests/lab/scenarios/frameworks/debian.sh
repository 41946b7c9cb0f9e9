#!/bin/sh
# Usage: debian.sh COMMAND...
# Runs a command of the user in the Debian 13 of `cargo lab`, so that projects are built with the
# hosts' versions of Python, Node.js and Ruby. The home folder is /home/ann there, which the hosts
# lack. Only it and /tmp are writable. `tools` in the home folder links to the lab's cache.
set -eu
if [ -z "${IN_NAMESPACE:-}" ]; then
    IN_NAMESPACE=1 exec unshare --mount "$0" "$@"
fi
tools=$(realpath "$HOME/tools")
root=$tools/root
folder=/home/ann${PWD#"$HOME"}

mount --bind -o ro "$root" "$root"
for name in home run tmp; do
    mount -t tmpfs tmpfs "$root/$name"
done
for name in dev proc sys; do
    mount --rbind "/$name" "$root/$name"
done
mkdir "$root/home/ann" "$root/run/wheels" "$root/run/old"
mount --bind "$HOME" "$root/home/ann"
mount --bind -o ro "$tools/downloads/wheels" "$root/run/wheels"

# Docker's engine does not work in a chroot.
pivot_root "$root" "$root/run/old"
umount --lazy /run/old
exec env --ignore-environment --chdir="$folder" HOME=/home/ann LANG=C.UTF-8 \
    PATH=/home/ann/venv/bin:/usr/sbin:/usr/bin DOCKER_HOST=unix:///home/ann/docker.sock \
    PIP_NO_INDEX=1 PIP_FIND_LINKS=/run/wheels NEXT_TELEMETRY_DISABLED=1 "$@"
