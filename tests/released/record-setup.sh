#!/bin/sh
# Records the files that `setup` writes on a host and on the user's machine. `tests/tests/cluster/compatibility/released/setup.rs` replays it.
#
#   tests/released/record-setup.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"

code=0
PATH="$here/stand-ins:$PATH" deployinator setup root@h1 --fleet released --address "$net.11" \
    --service web --port 8100 --probe /healthz || code=$?
started=$(cat h1.pid)
[ $code = 0 ]
end_all
# The agent is not a child of this shell, so `end_all` cannot wait for it.
flock h1.state/lock true

# The certificates of `setup` expire after a year. Renew them as the guide describes.
(
    cd config/deployinator/setup/released
    deployinator ca person operator --into people --days 3650
    deployinator ca host h1 --into hosts --address "$net.11" --days 3650
    cp hosts/h1/tls.crt "$at/h1/etc/deployinator/tls/"
)
archive setup h1 h1.state config
