# Shared by the recording scripts, which take: PROGRAMS FOLDER NET.
#
# PROGRAMS has debug builds of the release; record-secure.sh needs `cargo build-aws`. FOLDER is tests/released/COMMIT.
# NET is the first three bytes of the hosts' loopback addresses. Give each recording its own, so that tests can replay them in parallel.
# shellcheck shell=sh

[ $# = 3 ] || { echo "usage: $0 PROGRAMS tests/released/COMMIT 127.251.N" >&2 && exit 64; }
programs=$(realpath "$1")
here=$(realpath "$(dirname "$0")")
mkdir -p "$2"
to=$(realpath "$2")
net=$3
# Paths end up in the recording, so they must say nothing of this machine.
at=/tmp/deployinator-released
started=''
export USER=operator XDG_CONFIG_HOME="$at/config" PATH="$programs:$PATH"
# Otherwise the agents that the stand-in for ssh starts would record this machine's boot id.
export DEPLOYINATOR_BOOT_ID='first boot'
# An AWS build must not reach AWS, or a real metadata service.
export AWS_EC2_METADATA_DISABLED=true AWS_EC2_METADATA_SERVICE_ENDPOINT="http://$net.1:7102"
export AWS_ENDPOINT_URL="http://$net.1:7000"
mkdir "$at"
cd "$at" || exit

# Ends agents by their pids, and keepers and services by the state directory that they work in.
end_all() {
    for pid in $started; do
        if kill "$pid" 2>/dev/null; then wait "$pid" || true; fi
    done
    started=''
    # A keeper may start its service again between two kills.
    for _ in 1 2 3; do
        for process in /proc/[0-9]*; do
            case "$(readlink "$process/cwd" || true) $(tr '\0' ' ' <"$process/cmdline" || true)" in
            "$at"/*.state/* | *" $at"/*.state/*) kill -9 "${process#/proc/}" || true ;;
            esac
        done 2>/dev/null
    done
}
trap 'end_all; cd /; rm -rf "$at"' EXIT

# Runs a command until it succeeds, for a minute at most.
wait_until() {
    tries=0
    until "$@" >last 2>&1; do
        tries=$((tries + 1))
        [ $tries -lt 300 ] || { echo "waited until: $*" && tail last status.json h?.log && exit 1; }
        sleep 0.2
    done
}

# COUNT PATTERN: whether the status has the pattern so many times.
status_has() {
    deployinator status --output json >status.json && [ "$(grep -o "$2" status.json | wc -l)" = "$1" ]
}

# NAME, the body of bin/serve, the body of bin/migrate.
release() {
    mkdir -p "pushed/$1/bin"
    echo "$1" >"pushed/$1/NAME"
    printf '#!/bin/sh\n%s\n' "$2" >"pushed/$1/bin/serve"
    [ -z "$3" ] || printf '#!/bin/sh\n%s\n' "$3" >"pushed/$1/bin/migrate"
    chmod 755 "pushed/$1"/bin/*
}

# TEMPLATE HOST: a configuration file, on standard output.
fill() {
    sed "s/@HOST@/$2/g; s/@NET@/$net/g" "$here/$1"
}

# Runs each command on standard input, and prints it with its exit code and JSON output.
answers() {
    while read -r arguments; do
        code=0
        # shellcheck disable=SC2086 # No argument contains a space.
        deployinator --output json $arguments >answer 2>said </dev/null || code=$?
        # Keeps the first line of each kind.
        # shellcheck disable=SC2016 # An awk program.
        alike='{ match($0, /"item":"[a-z_]*"(,"kind":"[a-z_]*")?/) } !seen[substr($0, RSTART, RLENGTH)]++'
        echo "\$ $arguments" && echo "= $code" && awk "$alike" answer
    done
}

# NAME FILE...: writes NAME.tar.gz.
archive() {
    name=$1
    shift
    archive_with_owners "$name" --owner=0 --group=0 "$@"
}

# Like `archive`, but keeps the owners of the files.
archive_with_owners() {
    name=$1
    shift
    # The reserve is 16 MiB of zeros on each host, and the agent creates it again.
    tar --exclude=disk-reserve/space --sort=name --numeric-owner --mtime=@0 -cf - "$@" | gzip -9n >"$to/$name.tar.gz"
}

# Prints the id of the rollout in pushed.json.
pushed_rollout() {
    sed -n 's/.*"rollout":"\{0,1\}r\{0,1\}\([0-9]*\).*/r\1/p' pushed.json | tail -n 1
}
