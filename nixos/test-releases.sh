#!/bin/sh
# Usage: test-releases.sh NAME GOOD UNREACHABLE NIX_KEY
# Releases two systems to the hosts whose system.name is NAME: the first must be kept, and the second undone.
# Both systems are in this machine's store, and in no cache. test.nix runs this on NixOS, and the lab on stand-ins.
set -eu
name=$1 good=$2 unreachable=$3 key=$4

# Usage: release SYSTEM EXIT_CODE
release() {
    index=$(deployinator system pack "$name=$1")
    code=0
    deployinator system push "$index" --nix-key "$key" --wait || code=$?
    [ "$code" = "$2" ] || { echo "$1: exit code $code instead of $2"; exit 1; }
    # A host reports a system as installed only if it both runs it and boots it by default.
    deployinator system status --output json | grep -qF "\"installed\":\"$good\"" ||
        { echo "after $1, no host has $good installed"; exit 1; }
}

release "$good" 0
release "$unreachable" 1
