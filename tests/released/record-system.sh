#!/bin/sh
# Records a host after two system releases. `tests/tests/cluster/compatibility/released/system.rs` replays it. Needs user namespaces.
#
#   tests/released/record-system.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"
export DEPLOYINATOR_AGENTS="$net.11"

fill system-host.toml 1 >h1.toml
DEPLOYINATOR_BOOT_ID='first boot' "$here/stand-ins/systemd" deployinatord run --config h1.toml >h1.log 2>&1 &
started=$!
wait_until status_has 1 '"kind":"script"'
echo 'soak = "200ms"' | deployinator policy set - --service @system
for name in system-1 system-2; do
    mkdir -p "$name/bin"
    # It runs in h1.state/system/releases/ID.
    printf '#!/bin/sh\necho %s >>../../../../applied\n' $name >"$name/bin/apply"
    chmod 755 "$name/bin/apply"
    deployinator system push $name --wait --timeout 2m
done
wait_until test ! -e h1.state/system/guard
printf '%s\n' 'system status' 'system history' | answers >"$to/system-answers.txt"
end_all
archive system h1.toml h1.state
