#!/bin/sh
# Records a host that has run two container images. Needs root, runc and an x86-64 machine with a merged /usr.
# `tests/tests/cluster/compatibility/released/image.rs` replays it without runc, and `tests/tests/images/released.rs` with it.
#
#   tests/released/record-image.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"
. "$here/images.sh"

cat >top/app/deployinator.toml <<'END'
version = 1
migrate = ["sh", "-c", "echo migrate $(cat name) >>/data/log"]

[service.web]
entrypoint = ["sh", "-c", 'ORIGIN=$ORIGIN+entrypoint exec "$@"', "sh"]
probe = { kind = "command", command = ["sh", "-c", "test -e /tmp/started"] }
persistent = ["/data"]
END
for number in 1 2 3; do
    image $number
done

deployinator fleets add released --agent "$net.11"
deployinator fleets use released
fill image-host.toml 1 >h1.toml
DEPLOYINATOR_BOOT_ID='first boot' deployinatord run --config h1.toml >h1.log 2>&1 &
started=$!
wait_until sh -c 'deployinator events | grep "fleet level"'
echo 'soak = "200ms"' | deployinator policy set -
for number in 1 2; do
    deployinator push "pushed/image-$number.tar" --wait --timeout 2m
done
printf '%s\n' status history | answers >"$to/image-answers.txt"
end_all
# The probe must pass only after a new start.
rm h1.state/mirrors/web/*/+tmp/started
# The unpacked files belong to the container's users.
archive_with_owners image h1.toml h1.state config pushed
