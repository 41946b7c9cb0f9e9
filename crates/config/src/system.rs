//! The `[system]` table, which enables releases of a host's whole system.

use std::time::Duration;

use model::{ServiceName, system::Kind};

use crate::{Channel, Settings, Signatures, Store};

/// Settings for system releases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct System {
    pub kind: Kind,
    /// The name of the NixOS system that this host accepts.
    pub name: String,
    /// At least one of these logins must still work after a change.
    pub ssh: Vec<SshLogin>,
    pub ssh_port: u16,
    /// Whether another machine must reach the host to confirm a change. Otherwise the agent checks
    /// its own address.
    pub needs_witness: bool,
    /// Whether services are drained even if there is no reboot.
    pub always_drains: bool,
    /// Whether to boot a new kernel although the boot loader may not fall back.
    pub unguarded_boot: bool,
    /// Patterns of systemd units whose failure does not fail a NixOS release.
    pub ignore_units: Vec<String>,
    pub deadlines: SystemDeadlines,
    pub channel: Option<Channel>,
    pub signatures: Option<Signatures>,
    /// Allowed directory and URL prefixes of releases. Empty allows any source.
    pub sources: Vec<String>,
    /// The store of system releases. Its kind follows from `kind`.
    pub store: Store,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshLogin {
    pub user: String,
    /// A public key, as in `authorized_keys`, without options or comment.
    pub key: String,
}

/// The time limits for activating and confirming a new system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SystemDeadlines {
    /// For one run of `switch-to-configuration` or `bin/apply`.
    pub activate: Duration,
    /// From the agent's restart to the confirmation.
    pub confirm: Duration,
    /// For a shutdown, and from the boot to the confirmation.
    pub boot: Duration,
}

/// The settings that a service and the system have in common.
#[derive(Debug, Clone, Copy)]
pub struct ReleaseRules<'a> {
    pub channel: Option<&'a Channel>,
    pub signatures: Option<&'a Signatures>,
    /// Allowed directory and URL prefixes of releases. Empty allows any source.
    pub sources: &'a [String],
    pub store: &'a Store,
}

impl Settings {
    /// The release rules of a service or of `@system`, or `None` if this host does not configure
    /// it.
    #[must_use]
    pub fn release_rules(&self, name: &ServiceName) -> Option<ReleaseRules<'_>> {
        let (channel, signatures, sources, store) = if name.is_system() {
            self.system.as_ref().map(|it| (&it.channel, &it.signatures, &it.sources, &it.store))?
        } else {
            self.services
                .get(name)
                .map(|it| (&it.channel, &it.signatures, &it.sources, &self.store))?
        };
        Some(ReleaseRules {
            channel: channel.as_ref(),
            signatures: signatures.as_ref(),
            sources,
            store,
        })
    }
}
