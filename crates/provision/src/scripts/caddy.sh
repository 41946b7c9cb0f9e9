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
    ! command -v caddy > /dev/null || remove_packages caddy
    rm -f /etc/systemd/system/caddy.service.d/deployinator.conf
    rmdir /etc/systemd/system/caddy.service.d 2> /dev/null || true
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
