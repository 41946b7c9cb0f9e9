#!/usr/bin/env bash
# Usage: small-root.sh FOLDER
# Creates the root of a small base image from this machine's files: a shell, useradd, Python and psycopg2.
set -euo pipefail
root=$1

mkdir -p "$root"/{etc,tmp,usr/bin,usr/lib,usr/lib64,usr/sbin}
chmod 1777 "$root/tmp"
ln -s usr/{bin,lib,lib64,sbin} "$root"
echo 'root:x:0:0::/:/bin/sh' >"$root/etc/passwd"
echo 'root:x:0:' >"$root/etc/group"

# Only the modules that the example loads. The standard library would be most of the image.
files=$(/usr/bin/python3 -I -c '
import encodings.idna, http.server, psycopg2, sys, traceback
for module in list(sys.modules.values()):
    print(getattr(module, "__file__", None) or "")
')
mapfile -t paths < <(grep . <<<"$files")
paths+=(/usr/bin/python3 /usr/bin/sh /usr/sbin/useradd)
mapfile -t libraries < <(printf '%s\n' "${paths[@]}" | grep -v '\.py$' | xargs ldd | grep -oP '/\S+(?= \(0x)' | sort -u)
for path in "${paths[@]}" "${libraries[@]}"; do
    install -D "$path" "$root$path"
done
