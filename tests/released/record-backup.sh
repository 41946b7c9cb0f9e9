#!/bin/sh
# Records a fleet from `setup` with a lost host and a removed service's data, and its backup folder, whose data archives
# have labels. `tests/tests/cluster/compatibility/released/backup.rs` replays it.
#
#   tests/released/record-backup.sh PROGRAMS tests/released/COMMIT NET
# shellcheck disable=SC2016 # Variables in the releases' scripts are expanded when those run.
set -eu
. "$(dirname "$0")/common.sh"
PATH=$here/stand-ins:$PATH

for number in 1 2; do
    folder=pushed/release-$number
    mkdir -p "$folder/bin"
    echo $number >"$folder/NAME"
    cp "$here/backup-manifest.toml" "$folder/deployinator.toml"
    # A backup has checksums, so the replay cannot adjust a path or an address in it.
    cat >"$folder/bin/start" <<'END'
#!/bin/sh
at=${PWD%/h?.state/*}
. "$at/environment"
export DEMO_SERVICE DEMO_BIND="$(cat "$at/$DEPLOYINATOR_HOST.address")" RUNS="$at/runs"
exec "$@"
END
    chmod 755 "$folder/bin/start"
done
mkdir pushed/wiki
printf 'version = 1\nname = "wiki"\n[service.wiki]\ncommand = ["sleep", "1000"]\npersistent = ["pages"]\n' \
    >pushed/wiki/deployinator.toml
echo "DEMO_SERVICE=$programs/demo-service" >environment
for host in 1 2 3; do
    echo "$net.1$host" >h$host.address
done

code=0
deployinator setup root@h1 root@h2 root@h3 --fleet released --address "$net.11,$net.12,$net.13" \
    --service web --service worker --service wiki || code=$?
started=$(cat h?.pid)
[ $code = 0 ]
wait_until sh -c 'deployinator events | grep "fleet level"'
kill -9 "$(cat h3.pid)"
touch h3.off
deployinator recover --lost h3 --yes
deployinator setup root@h1 --service blog --port 8300 --domain blog.localhost --install \
    --acme-directory "https://$net.1:14000/dir"
# The certificates of `setup` expire after a year.
deployinator ca renew --days 3650

for service in web worker wiki; do
    deployinator policy set soak=200ms --service $service --yes
done
deployinator push pushed/wiki --wait --timeout 2m
deployinator run wiki --host h1 -n -- touch pages/home
deployinator remove wiki --yes

echo applied | deployinator secrets set TOKEN --service web
deployinator push pushed/release-1 --git-rev abcdef1 --wait --timeout 2m
deployinator run web -n -- sh -c 'echo saved >storage/orders'
deployinator run worker --host h1 -n -- sh -c 'echo h1 >spool/mail'
deployinator run worker --host h2 -n -- sh -c 'seq 10000 >spool/larger && echo h2 >spool/mail'
echo staged | deployinator secrets set STAGED --service web --stage
deployinator ban add --person eve --reason left
deployinator cluster backup --folder backups --secrets --yes
mv backups/* backup

# The fleet goes on, so that the backup's data lacks a migration.
deployinator data restore web --from backup/data-web@h1.tar --yes
deployinator push pushed/release-2 --git-rev abcdef2 --wait --timeout 2m
deployinator run web -n -- sh -c 'echo newer >storage/orders'
printf '%s\n' status 'cluster show' 'events --service web' 'remove wiki --delete-data --dry-run' \
    'cluster backup --folder later --live' | answers >"$to/backup-answers.txt"
end_all
# The agents are not children of this shell, so `end_all` cannot wait for them.
for host in h1 h2; do
    flock $host.state/lock true
done
archive backup h[12] h[12].address h[12].state h3.off config backup
