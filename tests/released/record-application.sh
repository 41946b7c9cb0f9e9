#!/bin/sh
# Records two services from a deployinator.toml, with writable and persistent folders, and applied and staged secrets.
# `tests/tests/cluster/compatibility/released/application.rs` replays it.
#
#   tests/released/record-application.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"

for number in 1 2 3; do
    folder=pushed/release-$number
    mkdir -p "$folder/bin"
    sed "s/@NUMBER@/$number/g" "$here/application-manifest.toml" >"$folder/deployinator.toml"
    cat >"$folder/bin/start" <<'END'
#!/bin/sh
echo "$ROLE $NUMBER $TOKEN ${STAGED-unset} ${REMOVED-unset}" >storage/started
exec "$@"
END
    chmod 755 "$folder/bin/start"
done
echo "DEMO_SERVICE=$programs/demo-service" >environment
deployinator fleets add released --agent "$net.11,$net.12"
deployinator fleets use released

for host in 1 2; do
    fill application-host.toml $host >"h$host.toml"
    DEPLOYINATOR_BOOT_ID='first boot' deployinatord run --config "h$host.toml" >>"h$host.log" 2>&1 &
    started="$started $!"
done
wait_until status_has 4 '"host":"h[12]"'
wait_until sh -c 'deployinator events | grep "fleet level"'
for service in web worker; do
    echo 'soak = "200ms"' | deployinator policy set - --service $service
done

printf 'TOKEN=first\nREMOVED=first\n' | deployinator secrets import --service web --service worker
deployinator secrets grant --future-hosts --service worker
deployinator push pushed/release-1 --wait --timeout 2m
deployinator push pushed/release-2 --wait --timeout 2m
echo second | deployinator secrets set TOKEN --service web --wait --timeout 2m
deployinator secrets unset REMOVED --service web --service worker --wait --timeout 2m
echo staged | deployinator secrets set STAGED --service web --stage
for host in h1 h2; do
    deployinator run web --host $host -n -- sh -c "echo $host >storage/uploads/file && echo cached >storage/cache"
done
printf '%s\n' status 'history web' 'secrets list' events 'push pushed/release-3 --dry-run' 'rollback --dry-run' |
    answers >"$to/application-answers.txt"
end_all
# The replay must see these files only if its own processes write them.
rm h?.state/mirrors/*/*/storage/started
archive application h?.toml h?.state config pushed/release-3
