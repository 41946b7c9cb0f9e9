#!/bin/sh
# Records the files of two sites. `web` has two front hosts and every site feature, and `blog` has one and no feature.
# `tests/tests/cluster/compatibility/released/fronts.rs` replays it.
#
#   tests/released/record-fronts.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"
PATH=$here/stand-ins:$PATH
acme=https://$net.1:14000/dir

echo 'header X-Frame-Options DENY' >directives
code=0
deployinator setup root@h1 root@h2 --fleet released --address "$net.11,$net.12" --service web --port 8100 \
    --domain shop.localhost,www.shop.localhost --front h1,h2 --install --acme-directory "$acme" \
    --redirect www.shop.localhost --trusted-proxy "$net.0/29" --directives directives || code=$?
started=$(cat h?.pid)
[ $code = 0 ]
deployinator setup root@h1 root@h2 --service blog --port 8300 --domain blog.localhost --front h2 \
    --acme-directory "$acme" --disable compress,access-log
# The certificates of `setup` expire after a year.
deployinator ca renew --days 3650
printf '%s\n' 'hosts requests' 'remove blog --dry-run' | answers >"$to/fronts-answers.txt"
end_all
# The agents are not children of this shell, so `end_all` cannot wait for them.
for host in h1 h2; do
    flock $host.state/lock true
done
archive fronts h? h?.state config
