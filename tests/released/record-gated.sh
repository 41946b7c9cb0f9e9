#!/bin/sh
# Records a frozen fleet with uploads, a schema floor, a pending contract, a half-approved rollout, bans, undelivered
# notifications and check responders. `tests/tests/cluster/compatibility/released/gated.rs` replays it. Needs curl.
#
#   tests/released/record-gated.sh PROGRAMS tests/released/COMMIT NET
# shellcheck disable=SC2016 # Variables in the releases' scripts are expanded when those run.
set -eu
. "$(dirname "$0")/common.sh"

# NUMBER GENERATION TOLERATES
release_with_schema() {
    release "release-$1" 'exec "$DEMO_SERVICE" --start-ms 50' 'echo "migrate $NUMBER" >>"$DEMO_RUNS"'
    printf '[schema]\ngeneration = %s\ntolerates = %s\n[environment]\nNUMBER = "%s"\n' "$2" "$3" "$1" \
        >"pushed/release-$1/deployinator.toml"
}

release_with_schema 1 1 0
release_with_schema 2 2 1
for number in 3 4; do
    release_with_schema $number 3 2
    printf '#!/bin/sh\necho contract >>"$DEMO_RUNS"\n' >"pushed/release-$number/bin/contract"
    chmod 755 "pushed/release-$number/bin/contract"
done

deployinator ca new released
deployinator ca host --days 3650 h1 h2 h3
deployinator ca person --days 3650 ann bob cat eve stolen
deployinator fleets add released --agent "$net.11,$net.12,$net.13" --tls "$at/ann"
deployinator fleets use released
echo "DEMO_SERVICE=$programs/demo-service" >environment
# No receiver listens here, so all notifications stay queued.
echo "http://$net.1:7090/" >url
echo whsec_testtesttesttesttesttesttesttest >secret

for host in 1 2 3; do
    fill gated-host.toml $host >"h$host.toml"
    DEPLOYINATOR_BOOT_ID='first boot' deployinatord run --config "h$host.toml" >>"h$host.log" 2>&1 &
    started="$started $!"
done
# The balancer's health checks.
while sleep 0.3; do
    curl --silent --noproxy '*' --max-time 1 "http://$net.1[1-3]:8079/" || true
done >/dev/null &
started="$started $!"
wait_until status_has 3 '"host":"h[123]"'
wait_until sh -c 'deployinator events | grep "fleet level"'

sed '/^$/q' "$here/gated-policy.toml" | deployinator policy set -
for number in 1 2 3; do
    deployinator push "pushed/release-$number" --wait --timeout 2m
done
deployinator hosts drain h3 --reason maintenance --wait

deployinator policy set - <"$here/gated-policy.toml"
deployinator push pushed/release-4 --output json >pushed.json
deployinator watch --until held --timeout 2m || [ $? = 3 ]
deployinator approve "$(pushed_rollout)" --tls bob
deployinator freeze --reason incident

deployinator ban add --person eve --reason left
deployinator ban add --key "$(deployinator whoami --tls stolen --output json | sed 's/.*"key":"\([0-9a-f]*\)".*/\1/')"
deployinator ban add --host h4
deployinator status
printf '%s\n' status history 'schema show' 'policy show' 'ban list' events | answers >"$to/gated-answers.txt"
end_all
# Only the hosts keep the other releases.
archive gated h?.toml h?.state h? ann bob cat eve stolen config pushed/release-1
