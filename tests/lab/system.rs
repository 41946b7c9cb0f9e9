//! Fleets for system releases: containers with real systemd, sshd, nftables and Nix, behind
//! HAProxy, with TLS and without AWS.
//!
//! A host keeps its disk across reboots, and gets a new boot id, boot-time clock and network state.
//! The scripts in `system/files` stand in for its firmware, for GRUB's choice of an entry, and for
//! NixOS. They refuse to run outside such a host.

mod balancer;
mod definition;
mod figures;
mod fleet;
mod host;
mod user;

pub(crate) use self::{
    definition::{AGENT_OVERRIDES, AUTHORIZED_KEYS, Definition, SETTINGS},
    figures::{change_overhead, revert_time},
    fleet::{Fleet, assert_contains, run_scenario, wait},
    host::Host,
};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/lab/system/files");
/// A tmpfs in the scenario's mount namespace, so it needs no cleanup.
const TMPFS: &str = "/run/lab";
/// A folder that the scenario writes and all hosts can read.
pub(crate) const SHARED: &str = "/run/lab/shared";
const SERVICE_PORT: u16 = 8080;
const CHECK_PORT: u16 = 8079;
const CHECK_INTERVAL: &str = "250ms";
