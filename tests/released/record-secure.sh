#!/bin/sh
# Records a fleet with certificates, keys proven by AWS, signed releases and a held socket, in the middle of an overlap.
# `tests/tests/cluster/compatibility/released/secure.rs` replays it. Needs curl and ssh-keygen.
#
#   tests/released/record-secure.sh PROGRAMS tests/released/COMMIT NET
# shellcheck disable=SC2016 # Variables in the releases' scripts are expanded when those run.
set -eu
. "$(dirname "$0")/common.sh"
id=i-0000000000000000

# METHOD PATH JSON: a call to the control API of fakeaws.
control() {
    curl --silent --show-error --fail-with-body --noproxy '*' -X "$1" "http://$net.1:7001$2" --data "$3" || return
    echo
}

# DELAY_MS: creates the target group, or changes its deregistration delay.
put_group() {
    control PUT /groups/web "{\"target_type\": \"instance\", \"port\": 8100, \"deregistration_delay_ms\": $1}"
}

# SERVICE RELEASE: pushes a release, and has both people sign it.
push() {
    deployinator push "pushed/$2" --service "$1" --policy secure-policy.toml --output json >pushed.json
    rollout=$(pushed_rollout)
    for person in ann bob; do
        wait_until deployinator sign "$rollout" --service "$1" --key "$person.ssh" --yes
    done
}

deployinator-fakeaws --api "$net.1:7000" --control "$net.1:7001" >fakeaws.log 2>&1 &
started=$!
wait_until put_group 100
group=$(sed 's/.*"arn":"\([^"]*\)".*/\1/' last)
control POST /balancers '{"name": "front"}'
control POST /balancers/front/listeners "{\"address\": \"$net.1:7080\", \"group\": \"web\"}"

deployinator ca new released
deployinator ca host --days 3650 "${id}1" "${id}2" "${id}3"
deployinator ca person --days 3650 ann
deployinator fleets add released --agent "$net.12,$net.11,$net.13" --tls "$at/ann"
deployinator fleets use released
for person in ann bob; do
    ssh-keygen -q -t ed25519 -N '' -C '' -f "$person.ssh"
    echo "$person@example.org $(cat "$person.ssh.pub")" >>signers
done
printf 'DEMO_SERVICE=%s\nHANGS_AT=%s\n' "$programs/demo-service" "$net.12" >environment
printf 'soak = "200ms"\n[deadlines]\nhealthy = "10m"\n' >secure-policy.toml
serves='exec "$DEMO_SERVICE" --start-ms 50'
release release-1 "$serves" ''
release release-2 '[ "$DEMO_BIND" != "${HANGS_AT-}" ] || exec sleep 1000; '"$serves" 'echo run >>"$DEMO_RUNS"'

for host in 1 2 3; do
    control POST /instances "{\"id\": \"$id$host\", \"tags\": {\"fleet\": \"released\"}, \"private_ipv4\": \"$net.1$host\", \"role\": \"host\"}"
    control POST "/instances/$id$host/metadata" "{\"address\": \"$net.1$host:7102\"}"
    fill secure-host.toml $host >"h$host.toml"
    # Only the second host shows a certificate, for the command line. Among themselves the hosts need their keys.
    transport="transport = { tls = 'aws', ca = '$at/ca/ca.crt' }"
    [ $host != 2 ] || transport="transport.tls = ['$at/$id$host', 'aws']"
    # The replay has no AWS, and puts its own lines in the place of these.
    { fill secure-aws.toml $host | sed "s|@GROUP@|$group|; s|@TRANSPORT@|$transport|" && cat "h$host.toml"; } >"h$host.aws.toml"
    env -i PATH="$PATH" AWS_ENDPOINT_URL="http://$net.1:7000" AWS_EC2_METADATA_SERVICE_ENDPOINT="http://$net.1$host:7102" \
        DEPLOYINATOR_BOOT_ID='first boot' deployinatord run --config "h$host.aws.toml" >>"h$host.log" 2>&1 &
    started="$! $started"
done
wait_until status_has 6 "\"host\":\"${id}[123]\""
for service in api web; do
    wait_until sh -c 'deployinator events | grep "fleet level"'
    push $service release-1
    deployinator watch "$rollout" --service $service
done
deployinator cluster require-tls --reason recorded

# An old key is renewed, which leaves the signature of its predecessor.
touch -d '40 days ago' h1.state/tls/tls.key
wait_until test -e h1.state/tls/tls.renewal

# A service's first overlap waits for the old process to exit. The second restart returns to the first port.
deployinator restart web --wait
deployinator restart web --wait
for host in 1 2 3; do
    wait_until sh -c "! curl --noproxy '*' http://$net.1$host:8180/"
done
put_group 300000

# The first host serves the new release and drains the old one, the second waits for its probe, and the third has not begun.
push web release-2
wait_until sh -c 'deployinator status --service web | grep "2 .*probing"'
deployinator status
deployinator cluster backup --to fleet.backup
end_all
archive secure h?.toml h?.state "$id"? ca ann config signers pushed secure-policy.toml fleet.backup
