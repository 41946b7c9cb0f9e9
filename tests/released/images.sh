# Shared by the scripts that record container images. Source it after common.sh.
# shellcheck shell=sh

# FOLDER: packs it as FOLDER.tar, and prints the digest.
layer() {
    tar --sort=name --numeric-owner --mtime=@0 -C "$1" -cf "$1.tar" .
    echo "sha256:$(sha256sum "$1.tar" | cut -d ' ' -f 1)"
}

# To keep the recording small, the host mounts its own /usr over this empty shell.
mkdir -p base/usr/bin base/data top/app pushed
install -m 755 /dev/null base/usr/bin/sh
ln -s usr/bin usr/lib usr/lib64 base/

# NUMBER: packs the folders `base` and `top` as pushed/image-NUMBER.tar.
image() {
    echo "$1" >top/app/name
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
    tar --numeric-owner --mtime=@0 -cf "pushed/image-$1.tar" manifest.json image.json base.tar top.tar
}
