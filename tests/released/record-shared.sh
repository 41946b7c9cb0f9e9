#!/bin/sh
# Records two services with `container = {}` that share a persistent folder. Has the requirements of record-image.sh.
# `tests/tests/cluster/compatibility/released/shared.rs` replays it without runc, and `tests/tests/images/released.rs` with it.
#
#   tests/released/record-shared.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"
. "$here/images.sh"

cat >top/app/deployinator.toml <<'END'
version = 1
name = "shop"

[service.web]
container = { unused_ports = [9000] }
persistent = ["/data"]
assets = "/app/assets"

[service.worker]
container = {}
command = ["sh", "-c", "echo work $(cat name) >>/data/log && exec sleep 1000"]
persistent = ["/data"]
END
mkdir top/app/assets
for number in 1 2 3; do
    echo $number >"top/app/assets/$number.js"
    image $number
    rm "top/app/assets/$number.js"
done

deployinator fleets add released --agent "$net.11"
deployinator fleets use released
fill image-host.toml 1 | sed '/^service.web/ { p; s/web/worker/; }' >h1.toml
DEPLOYINATOR_BOOT_ID='first boot' deployinatord run --config h1.toml >h1.log 2>&1 &
started=$!
wait_until sh -c 'deployinator events | grep "fleet level"'
for service in web worker; do
    echo 'soak = "200ms"' | deployinator policy set - --service $service
done
for number in 1 2; do
    deployinator push "pushed/image-$number.tar" --wait --timeout 2m
    wait_until grep "start $number" h1.state/data/web/+data/log
    wait_until grep "work $number" h1.state/data/web/+data/log
done
end_all
archive_with_owners shared h1.toml h1.state config pushed/image-3.tar
