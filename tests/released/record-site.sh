#!/bin/sh
# Records the files of `setup --domain` and `people`. Bob has joined, Cat has an invitation, and Eve was removed.
# `tests/tests/cluster/compatibility/released/site.rs` replays it.
#
#   tests/released/record-site.sh PROGRAMS tests/released/COMMIT NET
set -eu
. "$(dirname "$0")/common.sh"
PATH=$here/stand-ins:$PATH
fleet=$at/config/deployinator/setup/released

# NAME OPTION...: creates a key in the person's own folder, and adds the person.
invite() {
    key=$(XDG_CONFIG_HOME=$at/$1 deployinator people join </dev/null | sed -n 's/.*--key \([^` ]*\).*/\1/p')
    deployinator people add "$@" --key "$key"
}

echo '<p>Back soon</p>' >maintenance.html
deployinator ca new acme --ca acme
code=0
deployinator setup root@h1 --fleet released --address "$net.11" --service web --port 8100 \
    --domain shop.localhost --install --maintenance-page maintenance.html \
    --acme-directory "https://$net.1:14000/dir" --acme-root acme/ca.crt || code=$?
started=$(cat h1.pid)
[ $code = 0 ]
invite bob --role deployer --service web
invite cat --role operator
invite eve --role operator

# These certificates expire after a year. Replace them with longer ones, also in the invitations.
(
    cd "$fleet"
    deployinator ca person operator bob cat eve --into people --days 3650
    deployinator ca host h1 --into hosts --address "$net.11" --days 3650
    cp hosts/h1/tls.crt "$at/h1/etc/deployinator/tls/"
    for person in bob cat eve; do
        certificate=$(sed 's/$/\\\\n/' "people/$person/tls.crt" | tr -d '\n')
        sed -i "s|\"certificate\": \"[^\"]*\"|\"certificate\": \"$certificate\"|" "people/$person/released-$person.json"
    done
)
for person in bob eve; do
    XDG_CONFIG_HOME=$at/$person deployinator people join "$fleet/people/$person/released-$person.json"
done
deployinator people remove eve --reason left
end_all
# The agent is not a child of this shell, so `end_all` cannot wait for it.
flock h1.state/lock true
archive site h1 h1.state config bob cat eve
