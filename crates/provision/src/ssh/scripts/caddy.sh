#!/bin/sh
# Requests that manage Caddy. host.sh calls them.

caddyfile=/etc/caddy/Caddyfile
sites=/etc/caddy/deployinator
logs=/var/log/caddy
last_reload=/run/deployinator-setup.reloaded
import_line="import $sites/*.caddy"

inspect_caddy() {
    report web-servers "$(ss -Hltnp '( sport = :80 or sport = :443 )' | sed -n 's/.*users:(("\([^"]*\)".*/\1/p')"
    if command -v openssl > /dev/null; then report openssl; fi
    if command -v caddy > /dev/null; then report caddy "$(caddy version)"; fi
    if systemctl is-active --quiet caddy; then report caddy-running; fi
    report caddy-command "$(caddy_unit ExecStart)"
    report caddy-restart "$(caddy_unit Restart)"
    report caddy-peer-ports "$(ss -Htnp state established | sed -n 's/.*:\([0-9]*\) *users:(("caddy".*/\1/p' | sort -u)"
    [ ! -f "$caddyfile" ] || report caddyfile "$(hex < "$caddyfile")"
    for file in "$sites"/*; do
        [ ! -f "$file" ] || report caddy-file "$(hex < "$file") ${file##*/}"
    done
    report_adapted
    [ -z "$(replaced_certificates)" ] || report pending caddy
}

# The certificate files that have changed since Caddy has read them.
replaced_certificates() {
    started=$(TZ=UTC systemctl show -p ExecMainStartTimestamp --value caddy)
    [ ! -e "$last_reload" ] || set -- -cnewer "$last_reload"
    printf '%s\n' "${adapted-}" | grep -oE '"(certificate|key)":"/[^"]*' | cut -d'"' -f4 | while read -r file; do
        find -L "$file" -maxdepth 0 -newerct "$started" "$@" || true
    done
}

# Caddy's JSON form of its files shows what users' directives do.
report_adapted() {
    grep -sq '\.directives$' "$sites"/*.caddy || return 0
    adapted=$(run_caddy adapt | grep '"apps":' || true)
    report caddy-adapted "$adapted"
}

# A dynamic user's group can change at each start. Without a unit, the group is unknown.
protect_sites() {
    mkdir -p "$sites"
    if [ "$(caddy_unit LoadState)" = loaded ] && [ "$(caddy_unit DynamicUser)" != yes ] &&
        group=$(caddy_unit Group | grep . || id -gn "$(caddy_account)") &&
        id -Gn "$(caddy_account)" | tr ' ' '\n' | grep -qxF "$group"; then
        chgrp "$group" "$sites"
        chmod 750 "$sites"
    else
        report unprotected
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

caddy_unit() {
    systemctl show -p "$1" --value caddy
}

caddy_account() {
    caddy_unit User | grep . || echo root
}

# Root must not follow the links in Caddy's folders, nor create files there that Caddy cannot open.
as_caddy() (
    cd / && runuser -u "$(caddy_account)" -- "$@"
)

# run_caddy COMMAND [OPTION...]: with the program, folder and variables of the running Caddy, which its files may need.
run_caddy() {
    program=$(caddy_unit ExecStart | sed -n 's|^{ path=\([^ ]*/caddy\) .*|\1|p')
    process=/proc/$(caddy_unit MainPID)
    # shellcheck disable=SC2016
    grep -sz '^[A-Za-z_][A-Za-z0-9_]*=' "$process/environ" | sed -z "s/'/'\\\\''/g; s/.*/export '&';/" | tr -d '\0' |
        as_caddy timeout 60 sh -c 'eval "$(cat)"; unset NOTIFY_SOCKET; cd "$0"; exec "$@"' \
            "$(readlink "$process/cwd" || echo /)" "${program:-caddy}" "$@" --config "$caddyfile" 2>&1
}

# Whether the unit gives Caddy variables, groups or mounts that run_caddy lacks.
has_hidden_settings() {
    caddy_unit ExecStart | grep -q -e --envfile ||
        [ "$(caddy_unit DynamicUser)" = yes ] ||
        [ -n "$(caddy_unit SupplementaryGroups)$(caddy_unit BindPaths)$(caddy_unit BindReadOnlyPaths)" ] ||
        { [ "$(caddy_unit MainPID)" = 0 ] && [ -n "$(caddy_unit Environment)$(caddy_unit EnvironmentFiles)" ]; }
}

# reject_configuration OUTPUT
reject_configuration() {
    cause=$(printf '%s\n' "$1" | grep -v '^{' | grep -i -m 1 error || printf '%s\n' "$1" | tail -n 1)
    fail "Caddy rejects the configuration: ${cause:-it does not answer}"
}

check_caddy() {
    command -v caddy > /dev/null || return 0
    for folder in $(used_logs); do
        [ -d "$logs" ] || install -d -o "$(caddy_account)" "$logs"
        # Caddy 2.6 makes the files readable for everyone.
        [ -d "$folder" ] || mkdir -m 700 "$folder"
        chown -h "$(caddy_account)" "$folder"
    done
    has_hidden_settings || output=$(run_caddy validate) || reject_configuration "$output"
    report_adapted
}

# After Caddy has rejected a reload, systemd waits until it accepts one, and passes no further one on.
is_caddy_stuck() {
    [ "$(caddy_unit ActiveState)" = reloading ] && ! has_hidden_settings
}

# reload_caddy [start]
reload_caddy() {
    since=$(date +%s)
    if is_caddy_stuck; then
        output=$(run_caddy reload --force) || reject_configuration "$output"
    elif systemctl is-active --quiet caddy; then
        timeout 30 systemctl reload caddy 2> /dev/null
    elif [ "$1" = start ]; then
        timeout 100 systemctl enable --quiet --now caddy 2> /dev/null
    fi || reject_configuration "$(caddy_log "$since")"
    touch "$last_reload"
}

# If check_caddy could not check the files, only a reload is safe.
restart_caddy() {
    if has_hidden_settings; then
        reload_caddy ""
    else
        since=$(date +%s)
        timeout 100 systemctl restart caddy 2> /dev/null || reject_configuration "$(caddy_log "$since")"
    fi
}

# Without --force, Caddy only confirms the configuration that it runs.
end_caddy_reload() {
    ! is_caddy_stuck || run_caddy reload > /dev/null || true
}

used_logs() {
    grep -soh "$logs/deployinator-[^/ ]*/access.log" "$sites"/*.caddy | sed 's|/access.log$||'
}

remove_unused_logs() {
    for folder in "$logs"/deployinator-*/; do
        used_logs | grep -qxF "${folder%/}" || remove_tree "${folder%/}"
    done
}

# read_access_log SERVICE MIN_STATUS COUNT: the names of older files have a time, and sort before access.log.
read_access_log() {
    [ -d "$logs/deployinator-$1" ] || fail "$logs/deployinator-$1 is missing"
    for file in "$logs/deployinator-$1"/access*.log; do
        [ -e "$file" ] || continue
        # shellcheck disable=SC2016
        lines=$(as_caddy awk -F '"status":' -v min="$2" '$2 + 0 >= min' "$file")
        printf '%s\n' "$lines" | tail -n "$3" | sed 's/^/deployinator-setup request /'
    done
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

# connect_to_site DOMAIN [OPTION]
connect_to_site() {
    timeout 10 openssl s_client -connect 127.0.0.1:443 -servername "$@" 2> /dev/null
}

# is_site_down DOMAIN HAS_HOLD: a hold can delay the maintenance page beyond the timeout.
is_site_down() {
    response=$(printf 'HEAD / HTTP/1.0\r\nHost: %s\r\n\r\n' "$1" | connect_to_site "$1" -ign_eof) ||
        if [ $? = 124 ] && [ "$2" = true ]; then return 0; fi
    printf '%s\n' "$response" | grep -qi '^deployinator-maintenance:'
}

report_certificate() {
    certificate=$(connect_to_site "$1" < /dev/null | openssl x509 -noout -issuer -enddate -checkend 0 2> /dev/null) || {
        [ -z "$certificate" ] || report expired "$(printf '%s\n' "$certificate" | sed -n 's/^notAfter=//p')"
        return 1
    }
    report issuer "$(printf '%s\n' "$certificate" | sed -n 's/^issuer= *//p')"
    report expiry "$(printf '%s\n' "$certificate" | sed -n 's/^notAfter=//p')"
}

# failed_challenges SINCE DOMAIN
failed_challenges() {
    caddy_log "$1" | grep -F "\"identifier\":\"$2\"" | grep -v 'context canceled' |
        grep -E '"msg":"(challenge failed|could not get certificate)' || true
}

# report_last_hour DOMAIN: only the first attempt after each start or reload counts against the CA's limit.
report_last_hour() {
    now=$(date +%s)
    report time "$now"
    report failed-attempts "$(caddy_log $((now - 3600)) | grep -F "[$1]" | grep -v 'context canceled' |
        grep -c '"msg":"will retry".*"attempt":1,')"
    report last-failure "$(failed_challenges $((now - 3600)) "$1" | grep -v -e 'no solvers' -e zerossl -e '"tls-alpn-01"' | tail -n 1)"
}

# await_certificate SINCE SECONDS DOMAIN: reports the certificate, or else the first error that Caddy has logged for it.
await_certificate() {
    deadline=$(($(date +%s) + $2))
    until report_certificate "$3"; do
        errors=$(caddy_log "$1" | grep '"level":"error"' | grep -F "[$3]" | grep -v 'context canceled' || true)
        if printf %s "$errors" | grep -qE '"msg":"(will retry|job failed)"' || [ "$deadline" -le "$(date +%s)" ]; then
            # Later lines only say that no challenge and no CA is left to try. With several front hosts, the TLS
            # challenge is expected to fail.
            causes=$(failed_challenges "$1" "$3")
            report log "$(printf '%s\n' "$causes" | grep -m 1 '"http-01"')"
            report log "$(printf '%s\n' "$causes" | head -n 1)"
            report_last_hour "$3"
            report log "$(printf '%s\n' "$errors" | head -n 1)"
            return
        fi
        sleep 1
    done
}

# await_service DOMAIN HAS_HOLD: waits until Caddy no longer answers with the maintenance page.
await_service() {
    deadline=$(($(date +%s) + 30))
    while is_site_down "$1" "$2"; do
        [ "$(date +%s)" -lt "$deadline" ] || { report maintenance && return; }
        sleep 1
    done
    # A site that waits for its first certificate accepts the connection, and fails the handshake.
    connect_to_site "$1" < /dev/null | grep -q '^CONNECTED' || report refused
    report_certificate "$1" || true
}
