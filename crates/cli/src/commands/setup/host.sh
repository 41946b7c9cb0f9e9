#!/bin/sh
# The part of `deployinator setup` that runs on a host, as root. $1 is SSH_CONNECTION.
#
# Standard input has one request per line; the bytes of a file follow its request. Requests are never evaluated as
# shell code, and keys never appear in a command line.
set -eu
export LC_ALL=C PATH="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH"
umask 022

connection=${1-}
bin=/usr/local/bin
# Not in /tmp, which may be mounted noexec, and from where a rename would not be atomic.
staging=$bin/.deployinator-setup
# Marks a reload or restart as due, so that the next run makes up for an interruption.
pending=/run/deployinator-setup

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# The prefix separates our output from that of login scripts.
report() {
    printf '\ndeployinator-setup %s %s\n' "$1" "$(printf %s "${2-}" | tr '\n' ' ')"
}

hex() {
    od -An -v -tx1 | tr -d ' \n'
}

inspect() {
    report system "$(uname -s)"
    report processor "$(uname -m)"
    report connection "$connection"
    report addresses "$(ip -o address | sed 's/.* inet6* \([^ /]*\).*/\1/')"
    report listeners "$(ss -Hltn | tr -s ' ' | cut -d' ' -f4)"
    report accounts "$(getent passwd | cut -d: -f1,3)"
    report groups "$(getent group | cut -d: -f1)"
    [ ! -d /run/systemd/system ] || report systemd
    [ ! -e /var/lib/deployinator/identity.json ] || report state
    if [ -e /etc/NIXOS ] || [ ! -w /etc/systemd/system ]; then report read-only; fi
    if command -v useradd > /dev/null; then report useradd; fi
    if systemctl is-active --quiet deployinatord; then report running; fi
    if command -v deployinatord > /dev/null; then
        if version=$(deployinatord --version 2>&1); then report version "$version"; else report broken "$version"; fi
    fi
    for unit in deployinatord.service deployinator-services.service; do
        if systemctl cat "$unit" > /dev/null; then report unit "$unit"; fi
    done
    [ ! -f /etc/deployinator/tls/ca.crt ] || report ca "$(hex < /etc/deployinator/tls/ca.crt)"
    for file in /etc/deployinator/*.toml; do
        [ ! -f "$file" ] || report file "$(hex < "$file") ${file##*/}"
    done
}

# write MODE BYTES PATH
write() {
    mkdir -p "${3%/*}"
    partial=${3%/*}/.deployinator-partial
    rm -f "$partial"
    # Unlike head, dd never reads past the end of this file into the next request.
    (umask 077 && dd of="$partial" bs=65536 count="$2" iflag=count_bytes,fullblock conv=fsync status=none) || {
        rm -f "$partial"
        fail "cannot write $3"
    }
    if [ "$(wc -c < "$partial")" -ne "$2" ]; then
        rm -f "$partial"
        fail "the transfer of $3 was cut off"
    fi
    chmod "$1" "$partial"
    mv -f "$partial" "$3"
}

try_programs() {
    for program in deployinatord deployinatord-keeper deployinator; do
        # The keeper has no --version; 64 is its usage error. The loader prints a line for each missing version.
        output=$(cd "$staging" && "./$program" --version 2>&1) || [ $? -eq 64 ] ||
            fail "$program does not run: $(printf '%s\n' "$output" | head -n 1)"
    done
}

install_programs() {
    # The agent goes last: the next run takes its presence to mean that all are installed.
    for program in deployinator deployinatord-keeper deployinatord; do
        [ -e "$bin/$program" ] || mv "$staging/$program" "$bin/$program"
    done
    rm -rf "$staging"
}

add_account() {
    getent passwd "$1" > /dev/null && return
    mkdir -p /var/lib/deployinator-homes
    chmod 755 /var/lib/deployinator-homes
    useradd --system --user-group --create-home --home-dir "/var/lib/deployinator-homes/$1" --shell /usr/sbin/nologin -- "$1"
    chmod 750 "/var/lib/deployinator-homes/$1"
}

check() {
    output=$(deployinatord check 2>&1) || fail "$output"
    printf '%s\n' "$output" | sed -n 's/^warning: //p' | while read -r line; do report warning "$line"; done
}

# activate [SOCKET]: with a socket, waits until a restarted agent is back in its cluster.
activate() {
    if ! systemctl is-active --quiet deployinatord; then
        systemctl daemon-reload
        systemctl enable --quiet --now deployinatord
    # With another KillMode, a restart would kill the services.
    elif [ -e "$pending.restart" ] && [ "$(systemctl show -p KillMode deployinatord)" = KillMode=process ]; then
        systemctl restart deployinatord
        deadline=$(($(date +%s) + 60))
        until [ -z "$1" ] || output=$(deployinator --agent "$1" cluster show 2>&1); do
            [ "$(date +%s)" -lt "$deadline" ] || fail "the agent did not rejoin after its restart: $output"
            sleep 1
        done
    elif [ -e "$pending.restart" ] || [ -e "$pending.reload" ]; then
        systemctl reload deployinatord
    fi
    rm -f "$pending.restart" "$pending.reload"
}

while read -r request argument; do
    case $request in
        write | stage)
            read -r mode bytes
            [ "$request" = write ] || argument=$staging/$argument
            write "$mode" "$bytes" "$argument"
            continue
            ;;
    esac
    # No program may consume the requests that follow.
    case $request in
        inspect) inspect 2> /dev/null ;;
        try-programs) try_programs ;;
        install-programs) install_programs ;;
        discard-programs) rm -rf "$staging" ;;
        add-account) add_account "$argument" ;;
        schedule) touch "$pending.$argument" ;;
        check) check ;;
        activate) activate "$argument" ;;
        end) report end && exit ;;
        *) fail "unknown request: $request" ;;
    esac < /dev/null
done
fail "the connection was cut off"
