#!/bin/sh
# Requests that find, install and remove packages. host.sh calls them.

has_apt() {
    command -v apt-get > /dev/null
}

# Keeps the configuration files that are already there. Callers collect the output, so that a lost connection does not
# end dpkg halfway.
run_apt() {
    DEBIAN_FRONTEND=noninteractive apt-get --yes --quiet -o Dpkg::Options::=--force-confold "$@" 2>&1
}

fail_if_locked() {
    locked=$(printf '%s\n' "$1" | grep -m 1 '^E: Could not get lock') || return 0
    fail "$locked" locked
}

find_packages() {
    for package; do
        if has_apt; then
            apt-cache policy "$package" | grep -q 'Candidate: [0-9]'
        else
            dnf --quiet info "$package" > /dev/null 2>&1
        fi || report missing "$package"
    done
}

# An unreachable source is no failure, because another one may have the packages. dnf refreshes its lists by itself.
refresh_packages() {
    has_apt || return 0
    output=$(run_apt update) || fail_if_locked "$output"
    report source-error "$(printf '%s\n' "$output" | grep -E -m 1 '^(E: |W: Failed to fetch)')"
}

install_packages() {
    # The package may start a unit for which a drop-in has just been written.
    systemctl daemon-reload
    if has_apt; then
        output=$(run_apt install "$@") || { fail_if_locked "$output" && fail "$output"; }
    else
        output=$(dnf install --assumeyes "$@" 2>&1) || fail "$output"
    fi
}

remove_packages() {
    if has_apt; then
        output=$(run_apt -o DPkg::Lock::Timeout=120 purge "$@")
    else
        output=$(dnf remove --assumeyes "$@" 2>&1)
    fi || fail "$output"
}
