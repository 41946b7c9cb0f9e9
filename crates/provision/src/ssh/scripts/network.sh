#!/bin/sh
# Requests that read the firewall, and test ports. host.sh calls them.

inspect_firewall() {
    if rules=$(ufw status verbose) && printf '%s\n' "$rules" | grep -qx 'Status: active'; then
        report ufw "$(printf %s "$rules" | hex)"
    elif systemctl is-active --quiet firewalld && rules=$(firewall-cmd --list-all-zones); then
        # Before version 2, it does not mark the default zone.
        zone=$(firewall-cmd --get-default-zone)
        report firewalld "$(printf %s "$rules" | sed "s|^$zone\( (.*)\)*\$|$zone (default)|" | hex)"
    fi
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
