#!/bin/sh
# Installs the package, configures it, upgrades it under load, and removes it; run.sh says where.
set -eu
export DEBIAN_FRONTEND=noninteractive
# shellcheck source=common.sh
. /trial/common.sh

pid_of_unit() { systemctl show --value --property=MainPID "$1"; }
pid_of_service() { grep -lsz 'http[.]server' /proc/[0-9]*/cmdline | cut -d/ -f3; }

load() {
    while [ ! -e /tmp/enough ]; do
        curl --silent --fail --max-time 5 --output /dev/null http://127.0.0.1:8080/healthz && echo answered || echo lost
    done
}

quietly apt-get install --yes /trial/first.deb
same "not configured, the agent is not started" inactive "$(systemctl is-active deployinatord || true)"
quietly test -x /usr/share/deployinator/nginx/nginx-target
for file in rules.yaml dashboard.json monitoring.md; do
    quietly test -s "/usr/share/deployinator/monitoring/$file"
done

/trial/user.sh

cat > /etc/deployinator/fleet.toml << 'EOF_TOML'
[agent]
host = "h1"
listen = "127.0.0.1:7100"

[cluster]
name = "trial"
bootstrap_expect = 1

[inventory]
kind = "static"
hosts = [{ host = "h1", address = "127.0.0.1:7100" }]

[store]
kind = "directory"

[service.web]
port = 8080
probe = { kind = "http", path = "/healthz" }
EOF_TOML
quietly systemctl start deployinatord
soon deployinator status
echo "ok: configured, the agent starts"

mkdir -p /srv/releases/1/bin /srv/releases/1/public
echo ok > /srv/releases/1/public/healthz
cat > /srv/releases/1/bin/serve << 'EOF_SH'
#!/bin/sh
exec python3 -m http.server "$PORT" --directory public
EOF_SH
chmod +x /srv/releases/1/bin/serve
quietly deployinator push /srv/releases/1 --service web --wait

agent=$(pid_of_unit deployinatord) holder=$(pid_of_unit deployinator-services) service=$(pid_of_service)
load > /tmp/load &
sleep 1
quietly apt-get install --yes /trial/second.deb
soon deployinator status
sleep 1
touch /tmp/enough
wait
[ "$agent" != "$(pid_of_unit deployinatord)" ] || fail "the upgrade did not restart the agent"
same "upgraded, the service has the same pid" "$service" "$(pid_of_service)"
same "and the holder of its cgroups" "$holder" "$(pid_of_unit deployinator-services)"
same "a shutdown would drain first" active "$(systemctl is-active deployinator-drain)"
same "of $(grep -c answered /tmp/load) requests meanwhile none was lost" 0 "$(grep -c lost /tmp/load || true)"

quietly apt-get remove --yes deployinator
same "removed, it leaves the service" "$service" "$(pid_of_service)"
[ -d /var/lib/deployinator/services/web ] || fail "the state is gone"
quietly apt-get purge --yes deployinator
same "purged, it ends the service" "" "$(pid_of_service)"
same "leaves no unit" "" "$(systemctl list-units --all --plain --no-legend 'deployinator*')"
same "and leaves nothing but the configuration" /etc/deployinator "$(find / -xdev -name '*deployinator*')"
