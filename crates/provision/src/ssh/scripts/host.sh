#!/bin/sh
# Runs on a host, as root, after the other scripts of this folder. $1 is SSH_CONNECTION.
#
# Standard input has one request per line; the bytes of a file follow its request. Requests are never evaluated as
# shell code, and keys never appear in a command line.
set -eu
export LC_ALL=C PATH="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH"
umask 022

connection=${1-}
# Marks a reload or restart as due, so that the next run makes up for an interruption.
pending=/run/deployinator-setup
draft=/run/deployinator-setup.draft
claim=/run/deployinator-setup.claim

# fail MESSAGE [FAULT]: `Fault` in ssh.rs has the faults.
fail() {
    [ -z "${2-}" ] || report fault "$2"
    printf '%s\n' "$1" >&2
    exit 1
}

# On a new host, Caddy's account does not exist yet. Then only its group or everyone can have access.
caddy_may_read() {
    if ! setpriv --reuid=65534 true 2>/dev/null; then
        [ -f "$1" ]
    elif id caddy >/dev/null 2>&1; then
        setpriv --reuid=caddy --regid="$(id -g caddy)" --init-groups test -r "$1"
    else
        group=$(getent group caddy | cut -d: -f3)
        setpriv --reuid=65534 --regid="${group:-65534}" --clear-groups test -r "$1"
    fi
}

# The prefix separates our output from that of login scripts.
report() {
    printf '\ndeployinator-setup %s %s\n' "$1" "$(printf %s "${2-}" | tr '\n' ' ')"
}

hex() {
    od -An -v -tx1 | tr -d ' \n'
}

inspect() {
    report claim "$(cat "$claim")"
    report record "$(cat /var/lib/deployinator/record.json)"
    report system "$(uname -s)"
    report time "$(date +%s)"
    report processor "$(uname -m)"
    report connection "$connection"
    report distribution "$(sed -nE 's/^ID(_LIKE)?=//p' /etc/os-release | tr -d "\"'")"
    report addresses "$(ip -o address | sed -n 's/^[0-9]*: *\([^ ]*\) *inet6* \([^ /]*\).*/\2=\1/p')"
    report listeners "$(ss -Hltn | tr -s ' ' | cut -d' ' -f4)"
    report accounts "$(getent passwd | cut -d: -f1,3)"
    report own-accounts "$(getent passwd | grep ':/var/lib/deployinator[-/]homes/' | cut -d: -f1)"
    report groups "$(getent group | cut -d: -f1)"
    [ ! -d /run/systemd/system ] || report systemd
    [ ! -e /var/lib/deployinator/identity.json ] || report state
    if [ -e /etc/NIXOS ] || [ ! -w /etc/systemd/system ]; then report read-only; fi
    [ "$(cat /sys/fs/selinux/enforce)" != 1 ] || report selinux
    [ "$(cat /sys/class/dmi/id/sys_vendor)" != "Amazon EC2" ] || report ec2
    if command -v useradd > /dev/null; then report useradd; fi
    if command -v runc > /dev/null; then report runc; fi
    if systemctl is-active --quiet deployinatord; then report running; fi
    for action in reload restart caddy; do [ ! -e "$pending.$action" ] || report pending "$action"; done
    if command -v deployinatord > /dev/null; then
        report program "$(command -v deployinatord)"
        [ ! -L "$(command -v deployinatord)" ] || report linked
        if version=$(deployinatord --version 2>&1); then report version "$version"; else report broken "$version"; fi
    fi
    inspect_system_files
    [ ! -f /etc/deployinator/tls/ca.crt ] || report ca "$(hex < /etc/deployinator/tls/ca.crt)"
    for file in /etc/deployinator/*.toml; do
        [ ! -f "$file" ] || report file "$(hex < "$file") ${file##*/}"
    done
    inspect_caddy
    inspect_firewall
}

# inspect_state STATE_DIR
inspect_state() {
    report identity "$(cat "$1/identity.json")"
    report forming "$(cat "$1/forming.json")"
    report free "$(($(stat -f -c '%f * %S / 1024' "$1" || echo -1)))"
    report certificate "$(hex < /etc/deployinator/tls/tls.crt)"
    grep -q 'END .*PRIVATE KEY' /etc/deployinator/tls/tls.key || report no-key
    report book "$(hex < "$1/tls/keys.json")"
    report bans "$(deployinator --agent "$1/agent.sock" ban list --output json)"
}

# inspect_disk STATE_DIR
inspect_disk() {
    folder=$1/data
    [ -z "$(find -L "$folder" -type f -print -quit 2> /dev/null)" ] || report data
    while [ ! -d "$folder" ]; do folder=$(dirname "$folder"); done
    report free "$(($(stat -f -c '%a * %S / 1024' "$folder")))"
}

# set_log_aside STATE_DIR: in the order of `reset-cluster`, so that the agent refuses to start after an interruption.
set_log_aside() {
    aside=$(mktemp -d "$1/old-cluster-$(date +%s)-XXX")
    for name in raft peers.json forming.json identity.json; do
        [ ! -e "$1/$name" ] || mv "$1/$name" "$aside"
    done
    sync "$1"
}

# Reports those of SYSTEM_FILES in files.rs that need not be written.
inspect_system_files() {
    units=/etc/systemd/system
    needrestart=/etc/needrestart/conf.d/deployinator-setup.conf
    for unit in deployinatord.service deployinator-services.service; do
        if systemctl cat "$unit" > /dev/null; then report system-file "$units/$unit"; fi
    done
    needs_shutdown_drop_in || report system-file "$units/deployinatord.service.d/10-shutdown.conf"
    if [ ! -w "$units" ] || has_drain_unit; then report system-file "$units/deployinator-drain.service"; fi
    needs_drain_drop_in || report system-file "$units/deployinator-drain.service.d/10-order.conf"
    if [ ! -w "${needrestart%/*}" ] || [ -e "$needrestart" ]; then report system-file "$needrestart"; fi
}

# An interrupted run may have written the unit without enabling it.
has_drain_unit() {
    systemctl cat deployinator-drain > /dev/null && systemctl show -p Wants deployinatord | grep -q deployinator-drain
}

needs_drain_drop_in() {
    [ -w /etc/systemd/system ] && has_drain_unit && ! systemctl cat deployinator-drain | grep -q '^After=.*default\.target'
}

reload_units() {
    systemctl daemon-reload
    [ "$(systemctl show -p LoadState --value deployinator-drain)" = loaded ] || return 0
    # The unit waits for the end of the boot.
    systemctl enable --quiet --now --no-block deployinator-drain
}

# write MODE BYTES PATH
write() {
    mkdir -p "${3%/*}" || fail "cannot write $3" write
    partial=${3%/*}/.deployinator-partial
    rm -f "$partial"
    # Unlike head, dd never reads past the end of this file into the next request.
    (umask 077 && dd of="$partial" bs=65536 count="$2" iflag=count_bytes,fullblock conv=fsync status=none) || {
        rm -f "$partial"
        fail "cannot write $3" write
    }
    if [ "$(wc -c < "$partial")" -ne "$2" ]; then
        rm -f "$partial"
        fail "the transfer of $3 was cut off"
    fi
    chmod "$1" "$partial"
    mv -f "$partial" "$3"
}

# Of two commands that run at once, the one that has claimed a host last continues.
expect_claim() {
    [ "$(cat "$claim" 2> /dev/null)" = "$1" ] ||
        fail "another command has begun to change the fleet, or the host has rebooted; wait, and repeat yours"
}

# check [OPTION...]
check() {
    output=$(deployinatord check "$@" 2>&1) || fail "$(printf '%s\n' "$output" | sed "s|$draft/||")" configuration
    printf '%s\n' "$output" | sed -n 's/^warning: //p' | while read -r line; do report warning "$line"; done
}

check_draft() {
    deployinatord check 2>&1 | sed -n 's/^warning: //p' | while read -r line; do report old-warning "$line"; done
    check --config "$draft"
}

# new_key FOLDER: reports a self-signed certificate, which carries the public key. Every release's CLI can create that pair.
new_key() {
    remove_tree "$1/.new"
    deployinator ca new request --ca "$1/.new" > /dev/null
    report request "$(hex < "$1/.new/ca.crt")"
}

install_key() {
    # The agent cannot start with only one of the two files.
    trap '' HUP PIPE
    mv -f "$1/.new/ca.key" "$1/tls.key"
    mv -f "$1/.new/tls.crt" "$1/tls.crt"
    remove_tree "$1/.new"
}

agent_pid() {
    systemctl show -p MainPID --value deployinatord
}

# A unit that is not installed yet will have the shutdown step itself. If a unit that the drop-in names starts after
# the agent, the drop-in would create an ordering cycle.
needs_shutdown_drop_in() {
    [ -w /etc/systemd/system ] && systemctl cat deployinatord > /dev/null &&
        ! systemctl cat deployinatord | grep -q 'deployinatord shutdown' &&
        ! systemctl show -p Before deployinatord |
        grep -Eq '[= ](caddy|haproxy|nginx|postgresql|mysql|mariadb|redis|redis-server)\.service'
}

restart_keeps_services() {
    [ "$(systemctl show -p KillMode deployinatord)" = KillMode=process ]
}

# restart_agent [SOCKET]: with a socket, waits until the agent is back in its cluster. Prints the cause of a failure.
restart_agent() {
    since=$(date +%s)
    systemctl restart deployinatord 2>&1 || return
    [ -n "$1" ] || return 0
    pid=$(agent_pid)
    # It must answer twice, so that an agent that exits soon after its start does not pass.
    answers=0
    while [ "$answers" -lt 2 ]; do
        sleep 1
        if [ "$pid" = 0 ] || [ "$(agent_pid)" != "$pid" ]; then
            journalctl --sync
            echo "the agent exited after its restart: $(journalctl -q -t deployinatord -o cat --since "@$since" | tail -n 1)"
            return 1
        elif output=$(deployinator --agent "$1" cluster show 2>&1); then
            answers=$((answers + 1))
        elif [ $((since + 60)) -le "$(date +%s)" ]; then
            echo "the agent did not rejoin after its restart: $output"
            return 1
        fi
    done
}

# refresh [SOCKET]: restarts or reloads the agent, if that is due.
refresh() {
    if [ -e "$pending.restart" ] && restart_keeps_services; then
        cause=$(restart_agent "$1") || fail "$cause"
    elif [ -e "$pending.restart" ] || [ -e "$pending.reload" ]; then
        [ ! -e "$pending.restart" ] || report not-restarted
        systemctl reload deployinatord
    fi
    rm -f "$pending.restart" "$pending.reload"
}

activate() {
    systemctl daemon-reload
    systemctl enable --quiet --now deployinatord
    rm -f "$pending.restart" "$pending.reload"
}

report begin
while read -r request argument; do
    case $request in
        write | stage | draft)
            read -r mode bytes
            case $request in
                write) write "$mode" "$bytes" "$argument" ;;
                stage) stage "$mode" "$bytes" "$argument" ;;
                draft) write "$mode" "$bytes" "$draft/$argument" ;;
            esac
            continue
            ;;
    esac
    # No program may consume the requests that follow. Unquoted arguments are numbers, addresses and plain names.
    # shellcheck disable=SC2086
    case $request in
        inspect) inspect 2> /dev/null ;;
        show-cluster) report cluster "$(deployinator --agent "$argument" cluster show --output json 2> /dev/null)" ;;
        inspect-state) inspect_state "$argument" 2> /dev/null ;;
        reset-damaged-log) if deployinatord reset-cluster --state-dir "$argument" 2> /dev/null; then report reset; fi ;;
        set-log-aside) set_log_aside "$argument" ;;
        read) [ ! -f "$argument" ] || report content "$(hex < "$argument")" ;;
        inspect-disk) inspect_disk "$argument" ;;
        find-file) [ ! -f "$argument" ] || report found "$argument" ;;
        find-caddy-file) ! caddy_may_read "$argument" || report found "$argument" ;;
        make-folder) [ -d "${argument#* }" ] || install -d -m "${argument%% *}" "${argument#* }" ;;
        remove) rm -f "$argument" ;;
        schedule) touch "$pending.$argument" ;;
        expect-claim) expect_claim "$argument" ;;
        claim) echo "$argument" > "$claim" ;;
        check) check ;;
        begin-draft) remove_tree "$draft" && trap 'remove_tree "$draft"' EXIT ;;
        check-draft) check_draft ;;
        new-key) new_key "$argument" ;;
        install-key) install_key "$argument" ;;
        refresh) refresh "$argument" ;;
        activate) activate ;;
        reload-units) reload_units ;;
        inspect-programs) inspect_programs 2> /dev/null ;;
        try-programs) try_programs ;;
        check-staged) check_with_staged_agent ;;
        install-programs) install_programs ;;
        discard-programs) discard_programs ;;
        upgrade) upgrade "$argument" ;;
        add-account) add_account "$argument" ;;
        remove-account) remove_account "$argument" ;;
        stop-agent) stop_agent ;;
        uninstall) uninstall "$argument" ;;
        find-packages) find_packages $argument ;;
        refresh-packages) refresh_packages ;;
        install-packages) install_packages $argument ;;
        protect-sites) protect_sites ;;
        import-sites) import_sites ;;
        remove-import) remove_import ;;
        reload-caddy) reload_caddy "$argument" ;;
        restart-caddy) restart_caddy ;;
        check-caddy) check_caddy ;;
        end-caddy-reload) end_caddy_reload ;;
        read-access-log) read_access_log $argument ;;
        caddy-reloaded) remove_unused_logs && rm -f "$pending.caddy" ;;
        uninstall-caddy) uninstall_caddy ;;
        await-certificate) await_certificate $argument ;;
        await-service) await_service $argument ;;
        reach) reach $argument ;;
        connect) connect $argument ;;
        listen) listen $argument ;;
        stop-listening) stop_listening $argument ;;
        allow-in-ufw) ufw allow $argument ;;
        end) report end && exit ;;
        *) fail "unknown request: $request" ;;
    esac < /dev/null
done
fail "the connection was cut off"
