#!/bin/sh
# Records a named application with scheduled jobs and their history, shared assets, and the hosts' checkpoints.
# `tests/tests/cluster/compatibility/released/jobs.rs` replays it.
#
#   tests/released/record-jobs.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"

# TIME: starts the agents with their clocks at that time of a fixed day, so that the replay knows which jobs are due.
start_at() {
    skew=$((($(date -d "2026-01-05T$1Z" +%s) - $(date +%s)) * 1000))
    for host in 1 2; do
        DEPLOYINATOR_WRONG_CLOCK_MS=$skew DEPLOYINATOR_BOOT_ID="boot at $1" \
            deployinatord run --config "h$host.toml" >>"h$host.log" 2>&1 &
        started="$started $!"
    done
}

for number in 1 2 3 4; do
    folder=pushed/release-$number
    mkdir -p "$folder/bin" "$folder/public/assets"
    cp "$here/jobs-manifest.toml" "$folder/deployinator.toml"
    echo $number | tee "$folder/NAME" >"$folder/public/assets/$number.js"
    cat >"$folder/bin/job" <<'END'
#!/bin/sh
echo "$DEPLOYINATOR_JOB $DEPLOYINATOR_SCHEDULED_AT $(cat NAME) $TOKEN" | tee -a "$RUNS"
END
    chmod 755 "$folder/bin/job"
done
deployinator fleets add released --agent "$net.11,$net.12"
deployinator fleets use released
for host in 1 2; do
    fill jobs-host.toml $host >"h$host.toml"
done

start_at 01:30
wait_until status_has 4 '"host":"h[12]"'
wait_until sh -c 'deployinator events | grep "fleet level"'
for service in web worker; do
    printf 'soak = "200ms"\nafter_canary = "together"\n' | deployinator policy set - --service $service
done
echo applied | deployinator secrets set TOKEN --service worker
for number in 1 2 3; do
    deployinator push "pushed/release-$number" --git-rev "abcdef$number" --wait --timeout 2m
done
deployinator run worker --job hourly --host h2
deployinator run web --job broken || [ $? = 1 ]
wait_until status_has 1 '"outcome":"failed"'
end_all

# `hourly` was due at 02:00, and `nightly` at 02:17.
start_at 02:30
wait_until grep 'hourly 2026-01-05T02:00' runs
wait_until status_has 2 '"outcome":"succeeded"'
wait_until deployinator status --check
echo staged | deployinator secrets set TOKEN --service worker --stage
for host in h1 h2; do
    wait_until grep -z '"staged_secrets":[^}]*"TOKEN"' $host.state/checkpoints.json
done
printf '%s\n' status 'runs list worker' events 'push pushed/release-4 --dry-run' \
    'rollback --urgent --with-staged-secrets --dry-run' | answers >"$to/jobs-answers.txt"
end_all
# Delete release 1, as the hosts would after more pushes. Only the index of the assets then leads to its file.
for name in h?.state/releases/*/NAME; do
    [ "$(cat "$name")" = 1 ] || continue
    chmod -R u+w "${name%/*}"
    rm -r "${name%/*}"
done
archive jobs h?.toml h?.state config pushed/release-4
