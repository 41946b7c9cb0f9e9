# shellcheck shell=sh disable=SC2154 # nixos.sh sets the variables.

# The parts of a system that only a boot applies.
kernel_of() { readlink -f "$1/kernel" "$1/initrd" "$1/kernel-modules"; cat "$1/kernel-params"; }

# Runs before the switch, because that starts the agent.
boot_kernel() {
    [ "$(kernel_of "$DESTDIR/run/booted-system")" != "$(kernel_of "$profile")" ] || return 0
    # A host reboots only once, even if a newer system was published meanwhile, and never while it may be serving.
    if ! $is_repair && [ ! -e "$finished.booted" ] && ! systemctl is-active --quiet deployinatord; then
        say "the system has another kernel, initrd or kernel parameters"
        # Without this file, the agent waits until the next boot's setup has finished.
        is_finished || rm -f "$DESTDIR/etc/deployinator/20-fleet.toml"
        boot_once
        is_finished || persist configure
    fi
    say "warning: the running kernel, initrd or kernel parameters still differ from $path; this host serves anyway"
}
