#!/bin/sh
# Records a host that has run two container images. Needs root, runc and an x86-64 machine with a merged /usr.
# `tests/tests/cluster/compatibility/released/image.rs` replays it without runc, and `tests/tests/images/released.rs` with it.
#
#   tests/released/record-image.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"

# FOLDER: packs it as FOLDER.tar, and prints the digest.
layer() {
    tar --sort=name --numeric-owner --mtime=@0 -C "$1" -cf "$1.tar" .
    echo "sha256:$(sha256sum "$1.tar" | cut -d ' ' -f 1)"
}

# To keep the recording small, the host mounts its own /usr over this empty shell.
mkdir -p base/usr/bin base/data top/app pushed
install -m 755 /dev/null base/usr/bin/sh
ln -s usr/bin usr/lib usr/lib64 base/
cat >top/app/deployinator.toml <<'END'
version = 1
migrate = ["sh", "-c", "echo migrate $(cat name) >>/data/log"]

[service.web]
entrypoint = ["sh", "-c", 'ORIGIN=$ORIGIN+entrypoint exec "$@"', "sh"]
probe = { kind = "command", command = ["sh", "-c", "test -e /tmp/started"] }
persistent = ["/data"]
END
for number in 1 2 3; do
    echo $number >top/app/name
    cat >image.json <<END
{
  "architecture": "amd64",
  "os": "linux",
  "config": {
    "Cmd": ["sh", "-c", "echo start \$(cat name) >>/data/log && touch /tmp/started && exec sleep 1000"],
    "Env": ["PATH=/usr/bin", "ORIGIN=image"],
    "StopSignal": "SIGUSR1",
    "User": "1000:1000",
    "WorkingDir": "/app"
  },
  "rootfs": { "type": "layers", "diff_ids": ["$(layer base)", "$(layer top)"] }
}
END
    echo '[{ "Config": "image.json", "Layers": ["base.tar", "top.tar"] }]' >manifest.json
    tar --numeric-owner --mtime=@0 -cf "pushed/image-$number.tar" manifest.json image.json base.tar top.tar
done

deployinator fleets add released --agent "$net.11"
deployinator fleets use released
fill image-host.toml 1 >h1.toml
DEPLOYINATOR_BOOT_ID='first boot' deployinatord run --config h1.toml >h1.log 2>&1 &
started=$!
wait_until sh -c 'deployinator events | grep "fleet level"'
echo 'soak = "200ms"' | deployinator policy set -
for number in 1 2; do
    deployinator push "pushed/image-$number.tar" --wait --timeout 2m
done
printf '%s\n' status history | answers >"$to/image-answers.txt"
end_all
# The probe must pass only after a new start.
rm h1.state/mirrors/web/*/+tmp/started
# The unpacked files belong to the container's users.
archive_with_owners image h1.toml h1.state config pushed
