#!/bin/sh
# Records a plaintext fleet of a release, and the JSON answers to commands.txt. `tests/tests/cluster/compatibility/released.rs` replays both.
#
#   tests/released/record.sh PROGRAMS tests/released/COMMIT NET
# shellcheck disable=SC2016 # Variables in the releases' scripts are expanded when those run.
set -eu
. "$(dirname "$0")/common.sh"
export DEPLOYINATOR_AGENTS="$net.11,$net.12,$net.13"

start_all() {
    for host in 1 2 3; do
        DEPLOYINATOR_BOOT_ID="$1" deployinatord run --config "h$host.toml" >>"h$host.log" 2>&1 &
        started="$started $!"
    done
    wait_until status_has 3 "$2"
}

for host in 1 2 3; do
    fill host.toml $host >"h$host.toml"
done
echo "DEMO_SERVICE=$programs/demo-service" >environment
cp "$here/policy.toml" .
serves='exec "$DEMO_SERVICE" --start-ms 50'
migrates='echo "migrated $DEPLOYINATOR_RELEASE"; echo run >>"$DEMO_RUNS"'
release release-1 "$serves" "$migrates"
release release-2 "$serves" "$migrates"
release release-3 'echo "no such table: users"; exit 3' ''
release release-4 "$serves" 'echo "column exists"; exit 1'
release release-5 "$serves" "$migrates"
release release-6 'exec "$DEMO_SERVICE" --start-ms 3000' ''

start_all 'first boot' '"host":"h[123]"'
for push in '1 0' '2 0' '3 1' '4 1'; do
    code=0
    deployinator push "pushed/release-${push% *}" --service web --policy policy.toml --wait || code=$?
    [ "$code" = "${push#* }" ] || { echo "release ${push% *} ended with $code" && exit 1; }
done
deployinator cluster backup --to fleet.backup
end_all
archive fleet h?.toml h?.state pushed policy.toml fleet.backup

start_all 'second boot' '"availability":"in"'
answers <"$here/commands.txt" >"$to/answers.txt"
# A replay could not reproduce this result of a race.
if grep -q '"end":{"abandoned"' "$to/answers.txt"; then
    echo 'the abort arrived before the host began its change; record again' >&2 && exit 1
fi
