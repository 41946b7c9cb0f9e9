#!/bin/sh
# Records a fleet that was built from a fleet file, with its `record.json` and its exports before and after later changes.
# `tests/tests/cluster/compatibility/released/fleet_file.rs` replays it.
#
#   tests/released/record-fleet-file.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"
PATH=$here/stand-ins:$PATH

mkdir deploy
fill fleet-file.toml '' >deploy/first.toml
echo 'service.web.environment.TOKEN = "private"' >deploy/web-private.toml
echo 'header X-Frame-Options DENY' >deploy/web.directives
echo 'header X-Robots-Tag none' >deploy/blog.directives
echo '<p>Back soon</p>' >deploy/web.html
deployinator ca new acme --ca acme
cp acme/ca.crt deploy/web-acme.crt
code=0
deployinator setup --file deploy/first.toml --install --yes || code=$?
started=$(cat h?.pid)
[ $code = 0 ]

# The hosts' other files show neither the directives of a removed site, nor when a key has changed.
deployinator setup --service blog --no-domain
deployinator setup --export >deploy/stale.toml
deployinator setup --service web --hold 45s
# The certificates of `setup` expire after a year.
deployinator ca renew --days 3650
deployinator setup --export >deploy/current.toml
end_all
# The agents are not children of this shell, so `end_all` cannot wait for them.
for host in h1 h2; do
    flock $host.state/lock true
done
archive fleet-file h? h?.state config deploy
