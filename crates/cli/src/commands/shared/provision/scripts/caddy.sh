#!/bin/sh
# Requests that manage Caddy. host.sh calls them.

caddyfile=/etc/caddy/Caddyfile
sites=/etc/caddy/deployinator
import_line="import $sites/*.caddy"

inspect_caddy() {
    report web-servers "$(ss -Hltnp '( sport = :80 or sport = :443 )' | sed -n 's/.*users:(("\([^"]*\)".*/\1/p')"
    if command -v openssl > /dev/null; then report openssl; fi
    if command -v caddy > /dev/null; then report caddy "$(caddy version)"; fi
    if systemctl is-active --quiet caddy; then report caddy-running; fi
    report caddy-command "$(systemctl show -p ExecStart --value caddy)"
    [ ! -f "$caddyfile" ] || report caddyfile "$(hex < "$caddyfile")"
    for file in "$sites"/*; do
        [ ! -f "$file" ] || report caddy-file "$(hex < "$file") ${file##*/}"
    done
}

# Installs or removes packages, and keeps the configuration files that are already there.
packages() {
    action=$1
    shift
    if command -v apt-get > /dev/null; then
        [ "$action" = install ] || action=purge
        # One unreachable source need not be the one that has these packages.
        [ "$action" = purge ] || apt-get update --quiet || true
        DEBIAN_FRONTEND=noninteractive apt-get "$action" --yes --quiet \
            -o DPkg::Lock::Timeout=120 -o Dpkg::Options::=--force-confold "$@"
    elif command -v dnf > /dev/null; then
        dnf "$action" --assumeyes "$@"
    else
        fail "it has neither apt-get nor dnf"
    fi
}

import_sites() {
    grep -qxF "$import_line" "$caddyfile" && return
    [ -z "$(tail -c 1 "$caddyfile")" ] || echo >> "$caddyfile"
    echo "$import_line" >> "$caddyfile"
}

remove_import() {
    if grep -sqxF "$import_line" "$caddyfile"; then
        sed -i --follow-symlinks "\\|^import $sites/\\*\\.caddy\$|d" "$caddyfile"
    fi
    rmdir "$sites" 2> /dev/null || true
}

# reload_caddy [start]
reload_caddy() {
    since=$(date +%s)
    if systemctl is-active --quiet caddy; then
        systemctl reload caddy 2> /dev/null
    elif [ "$1" = start ]; then
        systemctl enable --quiet --now caddy 2> /dev/null
    fi || fail "Caddy rejects the configuration: $(caddy_log "$since" | grep -v '^{' | grep -i 'error' | head -n 1)"
}

caddy_log() {
    journalctl --sync
    journalctl --quiet --unit caddy --output cat --since "@$1"
}

uninstall_caddy() {
    systemctl disable --quiet --now caddy 2> /dev/null || true
    ! command -v caddy > /dev/null || packages remove caddy
    remove_tree "$sites" "$caddyfile"
}

request_site() {
    printf 'HEAD / HTTP/1.0\r\nHost: %s\r\n\r\n' "$1" |
        timeout 10 openssl s_client -connect 127.0.0.1:443 -servername "$1" -ign_eof 2> /dev/null || true
}

report_certificate() {
    certificate=$(request_site "$1" | openssl x509 -noout -issuer -enddate -checkend 0 2> /dev/null) || return 1
    report issuer "$(printf '%s\n' "$certificate" | sed -n 's/^issuer= *//p')"
    report expiry "$(printf '%s\n' "$certificate" | sed -n 's/^notAfter=//p')"
}

# await_certificate SINCE SECONDS DOMAIN: reports the certificate, or else the first error that Caddy has logged for it.
await_certificate() {
    deadline=$(($(date +%s) + $2))
    until report_certificate "$3"; do
        errors=$(caddy_log "$1" | grep '"level":"error"' | grep -F "[$3]" | grep -v 'context canceled' || true)
        if printf %s "$errors" | grep -qE '"msg":"(will retry|job failed)"' || [ "$deadline" -le "$(date +%s)" ]; then
            # Later lines only say that no challenge and no CA is left to try.
            report log "$(caddy_log "$1" | grep -F "\"identifier\":\"$3\"" | grep -v 'context canceled' |
                grep -m 1 -E '"msg":"(challenge failed|could not get certificate)')"
            report log "$(printf '%s\n' "$errors" | head -n 1)"
            return
        fi
        sleep 1
    done
}

# await_service DOMAIN: waits until Caddy no longer answers with the maintenance page.
await_service() {
    deadline=$(($(date +%s) + 30))
    while request_site "$1" | grep -qi '^deployinator-maintenance:'; do
        [ "$(date +%s)" -lt "$deadline" ] || { report maintenance && return; }
        sleep 1
    done
}

# reach ADDRESS PORT: reports a port that does not accept connections. Only bash can test that without another package.
reach() {
    command -v bash > /dev/null || return 0
    deadline=$(($(date +%s) + 10))
    # The responder reports a connection that has no request. With a target that does not exist, it delays no drain.
    # shellcheck disable=SC2016
    request='exec 3<> "/dev/tcp/$0/$1" && printf "GET / HTTP/1.0\r\nTarget: 1\r\n\r\n" >&3 && cat <&3'
    until timeout 3 bash -c "$request" "$1" "$2" > /dev/null 2>&1; do
        [ "$(date +%s)" -lt "$deadline" ] || { report unreachable "$1" && return; }
        sleep 1
    done
}

# connect ADDRESS/PORT...: reports the ports that refuse a connection, and those that cannot be reached at all.
connect() {
    command -v bash > /dev/null || return 0
    for target; do
        # shellcheck disable=SC2016
        error=$(LC_ALL=C timeout 4 bash -c 'exec 3<> "/dev/tcp/$0"' "$target" 2>&1) || case $error in
            *refused*) report refused "$target" ;;
            *) report blocked "$target" ;;
        esac &
    done
    wait
}

# listen ADDRESS/PORT...: accepts connections for up to 30 seconds. A port that is in use is left alone.
listen() {
    for target; do
        address=${target%/*} port=${target#*/}
        case $address in *:*) address="[$address]" ;; esac
        systemd-run --quiet --collect --unit "deployinator-port-test-$port" --property RuntimeMaxSec=30 \
            systemd-socket-activate --listen "$address:$port" sleep 30 2> /dev/null || continue
        for _ in $(seq 50); do
            [ -z "$(ss -Hltn "sport = :$port")" ] || break
            sleep 0.05
        done
    done
}

# stop_listening ADDRESS/PORT...: reports the listeners that have lasted until now.
stop_listening() {
    for target; do
        unit=deployinator-port-test-${target#*/}
        if systemctl is-active --quiet "$unit" && systemctl stop "$unit"; then report listened "$target"; fi
    done
}
