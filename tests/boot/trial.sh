# shellcheck shell=bash
# Writes the files through which the agent directs the guard.
dir=/var/lib/deployinator/system
fence='"fence":{"incarnation":1,"revision":1}'

# Usage: create_trial SYSTEM BOOT_SECONDS
create_trial() {
    local long='{"secs":300,"nanos":0}'
    : >$dir/signal.json
    cat >$dir/trial.json <<EOF
{"format":1,$fence,"stage":"created","step":0,"boot":"$(</proc/sys/kernel/random/boot_id)","deadline":0,
 "plan":{"method":"trial_boot","new":"$(readlink "/systems/$1")","old":"$(readlink /run/current-system)","drains":true,
  "allows_unguarded_boot":${UNGUARDED:-false},
  "limits":{"activate":$long,"confirm":$long,"boot":{"secs":$2,"nanos":0},"drain":$long,"soak":$long}},
 "progress":{"drained":false,"activated":false,"served":false,"boot_changed":false,"committed":false,"rebooted_back":false}}
EOF
}

# Usage: confirm STEP
confirm() {
    echo "{$fence,\"step\":$1}" >$dir/signal.json
}
