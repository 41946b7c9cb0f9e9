#!/bin/sh
# A fake of NixOS' switch-to-configuration, for system.nix. It changes the host below DESTDIR.
set -eu
new=$(dirname "$(dirname "$(readlink -f "$0")")")
root=${DESTDIR-}
old=$(readlink -f "$root/run/current-system")

# units SYSTEM
units() {
    for file in "$1"/etc/systemd/system/*.service; do
        [ ! -e "$file" ] || basename "$file"
    done
}

# text SYSTEM UNIT
text() { cat "$1/etc/systemd/system/$2" "$1/etc/systemd/system/$2.d"/* 2> /dev/null || true; }

# declines SYSTEM UNIT KEY
declines() { text "$1" "$2" | grep -qx "$3=no"; }

install_files() {
    mkdir -p "$root/etc/systemd/system/multi-user.target.wants"
    cp -r --no-preserve=mode "$new"/etc/. "$root/etc/"
    # In place of the boot loader: /run is empty after a boot.
    printf '[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/ln -sfn %s /run/current-system\n' "$new" \
        > "$root/etc/systemd/system/current-system.service"
    ln -sf ../current-system.service "$root/etc/systemd/system/multi-user.target.wants/"
}

case $1 in
boot) install_files; exit ;;
switch) ;;
*) echo "usage: switch-to-configuration switch|boot" >&2; exit 1 ;;
esac

if [ -e "$old/switch-inhibitors" ] && [ "$(cat "$old/switch-inhibitors")" != "$(cat "$new/switch-inhibitors")" ]; then
    echo "a critical component changes: this system needs a boot" >&2
    exit 1
fi

start='' restart=''
for unit in $(units "$old"); do
    systemctl is-active --quiet "$unit" || continue
    if [ -z "$(text "$new" "$unit")" ]; then
        declines "$old" "$unit" X-StopOnRemoval || systemctl stop "$unit"
    elif [ "$(text "$old" "$unit")" = "$(text "$new" "$unit")" ] || declines "$new" "$unit" X-RestartIfChanged; then
        continue
    elif declines "$new" "$unit" X-StopIfChanged; then
        restart="$restart $unit"
    else
        systemctl stop "$unit"
        start="$start $unit"
    fi
done
for unit in $(units "$old"); do
    rm -rf "$root/etc/systemd/system/$unit" "$root/etc/systemd/system/$unit.d" "$root/etc/systemd/system"/*/"$unit"
done

install_files
ln -sfn "$new" "$root/run/current-system"
systemctl daemon-reload

# A unit that fails leaves the system switched, with exit code 4.
status=0
for unit in $restart; do systemctl restart "$unit" || status=4; done
for unit in $start multi-user.target; do systemctl start "$unit" || status=4; done
for unit in $(units "$new"); do
    if systemctl is-failed --quiet "$unit"; then status=4; fi
done
exit "$status"
