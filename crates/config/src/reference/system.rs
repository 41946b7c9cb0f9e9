//! The keys of `[system]`.

use super::{Key, code, key, quoted, time};
use crate::DEFAULTS;

pub(super) fn keys() -> Vec<Key> {
    let general = [
        key(
            "system.kind",
            "`\"nixos\"` or `\"script\"`",
            "required in `[system]`",
            "The kind of [system releases](guide/system.md) that this host takes. The agent must run as root, under systemd. With `\"nixos\"`, the Nix keys of `store` apply to it.",
        ),
        key(
            "system.name",
            "name",
            "`agent.host`",
            "The name of the NixOS system that this host takes. It refuses any other.",
        ),
        key(
            "system.drain",
            "`\"always\"` or `\"when_needed\"`",
            quoted("always"),
            "With `\"when_needed\"`, services keep running during a change. They still drain for a reboot, and whenever the host goes back after their soak has begun.",
        ),
        key(
            "system.unguarded_boot",
            "boolean",
            code(false),
            "Boot a new kernel even if the boot loader cannot fall back to the old one.",
        ),
        key(
            "system.ignore_units",
            "list of strings",
            "none",
            "NixOS only: systemd units whose failure does not fail a release. `*` matches any text. The lists of the old and the new system both apply.",
        ),
    ];
    general.into_iter().chain(confirmation()).chain(releases()).collect()
}

fn confirmation() -> Vec<Key> {
    let deadlines = DEFAULTS.system_deadlines;
    vec![
        key(
            "system.witnesses",
            "0 or 1",
            code(1),
            "Machines that must reach the host after a change. With 0, a broken network goes unnoticed.",
        ),
        key(
            "system.ssh",
            "list of tables",
            "none",
            "Logins of which sshd must still accept one after a change. Without any, SSH is not checked.",
        ),
        key("system.ssh[].user", "name", "required", "The account."),
        key("system.ssh[].key", "string", "required", "Its public key. No private key is needed."),
        key("system.ssh_port", "port", code(DEFAULTS.ssh_port), "The port of sshd."),
        key(
            "system.deadlines.activate",
            "1s to 6h",
            time(deadlines.activate),
            "Time for one run of `switch-to-configuration` or `bin/apply`.",
        ),
        key(
            "system.deadlines.confirm",
            "1s to 6h",
            time(deadlines.confirm),
            "Time from the agent's restart until a witness must have reached the host.",
        ),
        key(
            "system.deadlines.boot",
            "1s to 6h",
            time(deadlines.boot),
            "The same after a boot. A shutdown that takes longer is forced.",
        ),
    ]
}

fn releases() -> Vec<Key> {
    const SAME: &str = "As for a service.";
    vec![
        key("system.sources", "list of strings", "any", SAME),
        key("system.signatures.people", "1 to 8", "required in `signatures`", SAME),
        key("system.signatures.signers", "absolute path", "required in `signatures`", SAME),
        key("system.channel.url", "address", "required in `channel`", SAME),
        key("system.channel.poll", "100ms to 1h", time(DEFAULTS.channel_poll), SAME),
        key(
            "system.unsigned_channel",
            "boolean",
            code(false),
            "Allow a channel without signatures. Anyone who can write to it then has root on this host.",
        ),
    ]
}
