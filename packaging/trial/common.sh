# shellcheck shell=sh
# Assertions for the scripts of the trial.

fail() {
    echo "FAILED: $*"
    exit 1
}

# same WHAT EXPECTED FOUND
same() {
    [ "$2" = "$3" ] || fail "$1: expected '$2', found '$3'"
    echo "ok: $1"
}

# Runs a command, and shows what it said if it fails.
quietly() {
    "$@" > /tmp/said 2>&1 || { cat /tmp/said; fail "$*"; }
}

# Repeats a command until it succeeds.
soon() {
    for _ in $(seq 60); do
        ! "$@" > /tmp/said 2>&1 || return 0
        sleep 0.5
    done
    cat /tmp/said
    fail "not within 30 s: $*"
}
