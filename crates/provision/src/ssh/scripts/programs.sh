#!/bin/sh
# Requests that install, upgrade and remove the programs. host.sh calls them.

bin=/usr/local/bin
# Not in /tmp, which may be mounted noexec, and from where a rename would not be atomic.
staging=$bin/.deployinator-setup
previous=$bin/.deployinator-previous
# The agent goes last: the next run takes its presence to mean that all are installed.
programs="deployinator deployinatord-keeper deployinatord"
homes=/var/lib/deployinator-homes

stage() {
    write "$1" "$2" "$staging/$3"
}

discard_programs() {
    remove_tree "$staging"
}

try_programs() {
    for program in $programs; do
        # The keeper has no --version; 64 is its usage error. The loader prints a line for each missing version.
        output=$(cd "$staging" && "./$program" --version 2>&1) || [ $? -eq 64 ] ||
            fail "$program does not run: $(printf '%s\n' "$output" | head -n 1)"
    done
    report version "$output"
}

check_with_staged_agent() {
    output=$("$staging/deployinatord" check 2>&1) || fail "the new agent rejects the configuration: $output" configuration
}

install_programs() {
    for program in $programs; do
        [ -e "$bin/$program" ] || mv "$staging/$program" "$bin/$program"
    done
    discard_programs
}

runs_installed_agent() {
    [ "$(readlink /proc/"$(agent_pid)"/exe)" = "$(readlink -f "$bin/deployinatord")" ]
}

inspect_programs() {
    for program in $programs; do
        [ ! -f "$bin/$program" ] || report checksum "$program $(sha256sum < "$bin/$program" | cut -d' ' -f1)"
    done
    if runs_installed_agent; then report runs-installed; fi
    if restart_keeps_services; then report keeps-services; fi
}

# upgrade SOCKET: replaces the programs, and restores them unless the agent is back in its cluster afterwards.
upgrade() {
    # A lost connection must not leave the host between two versions.
    trap '' HUP PIPE
    # Otherwise the copies of an interrupted run are the programs that are known to work.
    if runs_installed_agent || [ ! -d "$previous" ]; then
        remove_tree "$previous"
        mkdir "$previous"
        for program in $programs; do [ ! -e "$bin/$program" ] || ln "$bin/$program" "$previous/"; done
    fi
    for program in $programs; do mv -f "$staging/$program" "$bin/$program"; done
    discard_programs
    if [ -z "$1" ]; then
        remove_tree "$previous"
    elif cause=$(restart_agent "$1" && { runs_installed_agent || fail "its unit starts another program"; } 2>&1); then
        remove_tree "$previous"
        report version "$(/proc/"$(agent_pid)"/exe --version)"
    else
        for program in $programs; do [ ! -e "$previous/$program" ] || mv -f "$previous/$program" "$bin/$program"; done
        remove_tree "$previous"
        again=$(restart_agent "$1") || fail "$cause; with its old programs back, $again"
        fail "$cause; it runs its old programs again"
    fi
}

add_account() {
    getent passwd "$1" > /dev/null && return
    mkdir -p "$homes"
    chmod 755 "$homes"
    useradd --system --user-group --create-home --home-dir "$homes/$1" --shell /usr/sbin/nologin -- "$1"
    chmod 750 "$homes/$1"
}

remove_account() {
    home=$(getent passwd "$1" | cut -d: -f6)
    case $home in
        "$homes/$1" | "/var/lib/deployinator/homes/$1") ;;
        *) fail "the account $1 was not created by setup" ;;
    esac
    # It fails while the account has a process, which may need the home.
    userdel -- "$1"
    remove_tree "$home"
}

stop_agent() {
    systemctl disable --quiet deployinatord 2> /dev/null || true
    ! systemctl cat deployinatord > /dev/null 2>&1 || systemctl stop deployinatord
}

# Keepers, check responders and services outlive the agent in the cgroups of its two units.
remaining_processes() {
    grep -lsE ':/system\.slice/deployinator(d|-services)\.service(/|$)' /proc/[0-9]*/cgroup | cut -d/ -f3
}

end_processes() {
    for signal in TERM KILL; do
        deadline=$(($(date +%s) + 10))
        remaining_processes | xargs -r kill -s "$signal" 2> /dev/null || true
        while [ -n "$(remaining_processes)" ] && [ "$(date +%s)" -lt "$deadline" ]; do sleep 0.2; done
    done
    [ -z "$(remaining_processes)" ] || fail "these processes do not end: $(remaining_processes | tr '\n' ' ')"
}

# Removes a folder if it is empty. It may be a mount point, which stays.
remove_if_empty() {
    [ -d "$1" ] || return 0
    if [ -n "$(ls -A "$1")" ]; then report kept "$1"; else rmdir "$1" 2> /dev/null || true; fi
}

keep() {
    report kept "$1 (mounted)"
}

# Other hosts may share what an operator has linked, so only the link is removed.
report_links() {
    for link; do
        if [ ! -L "$link" ] || [ ! -d "$link" ]; then continue; fi
        case $(readlink -f "$link") in
            "$(readlink -f "$state")"/*) ;;
            *) report kept "$(readlink -f "$link") (linked)" ;;
        esac
    done
}

# uninstall [data]
uninstall() {
    stop_agent
    end_processes
    for table in $(nft list tables 2> /dev/null | sed -n 's/^table inet \(deployinator-.*\)/\1/p'); do
        nft delete table inet "$table"
    done
    state=/var/lib/deployinator
    if [ "$1" = data ]; then
        for account in $(getent passwd | grep ":$homes/" | cut -d: -f1); do
            userdel -- "$account"
            report deleted "$account"
        done
        for folder in "$state/data" "$state/homes" "$homes"; do
            report_links "$folder" "$folder"/* "$folder"/*/*
            remove_tree "$folder"
        done
    else
        for folder in "$state/data" "$state/homes" "$homes"; do remove_if_empty "$folder"; done
    fi
    report_links "$state"/*
    remove_content "$state" data homes
    rmdir "$state" 2> /dev/null || true
    systemctl stop deployinator-drain 2> /dev/null || true
    remove_tree /etc/systemd/system/deployinator-drain.service* /etc/needrestart/conf.d/deployinator-setup.conf
    remove_tree /etc/systemd/system/deployinatord.service* /etc/systemd/system/deployinator-services.service*
    systemctl daemon-reload
    systemctl reset-failed deployinatord deployinator-services 2> /dev/null || true
    for program in $programs; do rm -f "$bin/$program"; done
    remove_tree "$staging" "$previous" /run/deployinator /run/deployinator-setup.*
    if command -v deployinatord > /dev/null; then report package; fi
    if [ -d /etc/deployinator ]; then
        # tls/ca.crt goes last: it tells the next run that the host belongs to this fleet.
        remove_tree /etc/deployinator/*.toml /etc/deployinator/tls
        [ "$1" != data ] || remove_content /etc/deployinator
        remove_if_empty /etc/deployinator
    fi
}
