#!/bin/sh
# Runs the agent of an unprivileged user from the systemd user unit, and restarts it. inside.sh calls this while the package is installed.
set -eu
# shellcheck source=common.sh
. /trial/common.sh

useradd --create-home app
uid=$(id -u app)

as_app() { setpriv --reuid=app --regid=app --clear-groups --reset-env env --chdir=/home/app XDG_RUNTIME_DIR="/run/user/$uid" "$@"; }
agent_pid() { as_app systemctl --user show --value --property=MainPID deployinatord; }
# The keeper, the check responder and the service.
other_pids() { pgrep --uid app --full 'deployinatord-keeper|http[.]server' | xargs; }
is_served() { curl --silent --fail --max-time 5 http://127.0.0.1:8090/healthz; }
is_replaced() { [ "$(agent_pid)" != "$1" ] && as_app deployinator status; }

# The container boots only this script, without the usual targets.
quietly systemctl start dbus.socket systemd-logind
quietly loginctl enable-linger app
soon as_app systemctl --user enable --now deployinatord
same "not configured, the user's agent is not started" 0 "$(agent_pid)"

as_app mkdir -p .config/deployinator release/bin release/public
as_app tee .config/deployinator/fleet.toml > /dev/null << 'EOF_TOML'
[agent]
host = "h1"
listen = "127.0.0.1:7100"
state_dir = "~/.local/state/deployinator"

[cluster]
name = "user"

[inventory]
kind = "static"
hosts = [{ host = "h1", address = "127.0.0.1:7100" }]

[store]
kind = "directory"

[service.web]
port = 8090
probe = { kind = "http", path = "/healthz" }
balancer = { kind = "check", port = 8089, interval = "1s", fall = 2, rise = 2, drain = "1s" }
EOF_TOML
as_app touch release/public/healthz
as_app tee release/bin/serve > /dev/null << 'EOF_SH'
#!/bin/sh
exec python3 -m http.server "$PORT" --directory public
EOF_SH
chmod +x /home/app/release/bin/serve

# Stands in for a balancer's health checks.
while sleep 1; do curl --silent --output /dev/null http://127.0.0.1:8089/ || true; done &
checks=$!

quietly as_app systemctl --user start deployinatord
soon as_app deployinator push /home/app/release --service web --dry-run
quietly as_app deployinator push /home/app/release --service web --wait
pids=$(other_pids)
same "a keeper, a check responder and the service run as the user" 3 "$(echo "$pids" | wc -w)"

agent=$(agent_pid)
quietly as_app systemctl --user reload deployinatord
quietly as_app systemctl --user restart deployinatord
soon is_replaced "$agent"
same "they outlive a restart of the agent" "$pids" "$(other_pids)"

agent=$(agent_pid)
kill -KILL "$agent"
soon is_replaced "$agent"
same "and its crash" "$pids" "$(other_pids)"

# The user's manager ends all its processes when it stops, as at a reboot.
quietly systemctl stop "user@$uid"
same "the user's manager ends them when it stops" "" "$(other_pids)"
quietly systemctl start "user@$uid"
soon is_served
echo "ok: the service starts with the user's manager"

kill "$checks"
quietly loginctl disable-linger app
quietly systemctl stop "user@$uid"
soon userdel --remove app
