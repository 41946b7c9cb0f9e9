#!/usr/bin/env bash
# all-at-once.sh RELEASE PORT IP...: deploys by Kamal's method. All hosts start the release beside the old one, and check
# it each second. The proxy then switches, and the old processes stop. There is no canary and no soak.
set -euo pipefail
release=$1 port=$2
shift 2

boot() {
    mkdir -p "$1:$port"
    printf 'PORT=%s\nDEMO_BIND=%s\n' "$port" "$1" > "$1:$port/env"
    ln -sfn "$release" "$1:$port/current"
    sh ctl start "$1:$port"
    until curl -fs --noproxy '*' -o /dev/null "http://$1:$port/healthz"; do
        [ $SECONDS -lt 30 ]
        sleep 1
    done
}

pids=()
for ip; do
    boot "$ip" &
    pids+=($!)
done
for pid in "${pids[@]}"; do wait "$pid"; done

upstreams=$(printf "{\"dial\":\"%s:$port\"}," "$@")
curl -fsS --noproxy '*' --unix-socket admin.sock -X PATCH -H 'content-type: application/json' -d "[${upstreams%,}]" \
    http://127.0.0.1/config/apps/http/servers/srv0/routes/0/handle/0/upstreams

for unit in *:*; do
    [ "${unit#*:}" = "$port" ] || sh ctl stop "$unit" &
done
wait
