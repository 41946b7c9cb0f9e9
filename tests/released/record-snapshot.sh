#!/bin/sh
# Records a compressed snapshot with a running probation, a failed one and a data host, and an archive of that host's data.
# `tests/tests/cluster/compatibility/released/snapshot.rs` replays it.
#
#   tests/released/record-snapshot.sh PROGRAMS tests/released/COMMIT NET
# shellcheck disable=SC2016 # Variables in the releases' scripts are expanded when those run.
set -eu
. "$(dirname "$0")/common.sh"

# COUNT: starts the agents, and waits until the services have so many hosts in total.
start_all() {
    for host in 1 2; do
        DEPLOYINATOR_BOOT_ID="boot with $1" deployinatord run --config "h$host.toml" >>"h$host.log" 2>&1 &
        started="$started $!"
    done
    wait_until status_has "$1" '"stands_by"'
}

mkdir -p pushed/db
cat >pushed/db/deployinator.toml <<'END'
version = 1

[service.db]
command = ["sleep", "1000"]
persistent = ["tables", "storage/uploads"]
data = "exclusive"
END
deployinator fleets add released --agent "$net.11,$net.12"
deployinator fleets use released

# h2 gets `db` later, and then stands by.
fill snapshot-host.toml 1 >h1.toml
fill snapshot-host.toml 2 | sed '/^service.db/d' >h2.toml
start_all 5
wait_until sh -c 'deployinator events | grep "fleet level"'
deployinator policy set soak=200ms --service db
deployinator push pushed/db --wait --timeout 2m
deployinator run db -n -- sh -ec '
    echo saved >tables/rows && chmod 640 tables/rows && ln -s rows tables/link && mkdir tables/empty
    echo photo >storage/uploads/photo'
deployinator data save db --to db.tar --yes
end_all
fill snapshot-host.toml 2 >h2.toml
start_all 6
wait_until deployinator status db --check
deployinator data move db --to h2 --yes
deployinator run db -n -- sh -c 'echo moved >tables/rows'

for service in web worker; do
    printf 'soak = "200ms"\nprobation = "1h"\nrollback_parallel = 2\n' | deployinator policy set - --service $service
    for number in 1 2 3; do
        release $service-$number 'until [ -e "$BROKEN-$(cat NAME)" ]; do sleep 0.2; done; exit 3' ''
        deployinator push pushed/$service-$number --service $service --git-rev abcdef$number --wait --timeout 2m
    done
done
touch broken-worker-3
deployinator watch worker --until stable --timeout 2m || [ $? = 1 ]

# A voter takes a snapshot after 1,000 entries, and compresses it above 2 MiB. Quotes take two bytes each in JSON.
reason=$(printf '%2000s' '' | tr ' ' '"')
for _ in $(seq 500); do
    deployinator freeze --reason "$reason"
    deployinator thaw --reason "$reason"
done >/dev/null
zstd_magic=$(printf '\050\265\057\375')
wait_until env LC_ALL=C grep -qF "$zstd_magic" h?.state/raft/raft.redb

printf '%s\n' status 'history worker' 'policy show web' 'watch worker --until stable' 'data save db --to live.tar --live' |
    answers >"$to/snapshot-answers.txt"
end_all
archive snapshot h?.toml h?.state config db.tar
