#!/usr/bin/env bash
# rollout.sh RELEASE HOSTS_FILE: one host at a time; a host whose new release fails gets the old one back, and the rollout ends.
# HOSTS_FILE has lines of: name ip:port dir. BALANCER and CTL are in the environment.
set -euo pipefail
release=$1 hosts=$2

call() { curl -fsS --max-time 30 -H 'content-type: application/json' -d "{\"host\":\"$host\",\"address\":\"$address\"}" "$BALANCER/$1"; }
healthy() { curl -fsS --max-time 2 -o /dev/null "http://$address/healthz" 2> /dev/null; }
settled() { healthy || ! "$CTL" alive "$dir"; }
is() { [[ $(call describe) == *"\"state\":\"$1\""* ]]; }
# within SECONDS COMMAND...: tries it every 100 ms
within() {
    local end=$((SECONDS + $1)); shift
    until "$@"; do [ $SECONDS -lt $end ] || { echo "$host: gave up on: $*" >&2; return 1; }; sleep 0.1; done
}
switch() { "$CTL" stop "$dir"; ln -sfn "$1" "$dir/current"; "$CTL" start "$dir"; within 60 settled && "$CTL" alive "$dir"; }
join() { call register > /dev/null; within 60 is in_service; }

while read -r host address dir <&3; do
    old=$(readlink "$dir/current")
    echo "$host: leaves"
    call deregister > /dev/null
    within 60 is absent
    if ! switch "$release"; then
        echo "$host: $release failed, $old comes back" >&2
        switch "$old" && join
        exit 1
    fi
    join
    sleep 1
    echo "$host: done"
done 3< "$hosts"
