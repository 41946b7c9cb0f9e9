//! The `[system]` table, with which a host takes releases of its whole system.

use std::time::Duration;

use model::{ServiceName, system::Kind};

use crate::{Channel, Settings, Signatures, Store};

/// How this host takes system releases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct System {
    /// The kind of releases.
    pub kind: Kind,
    /// The name of the NixOS system that this host takes.
    pub name: String,
    /// Logins of which one must still work after a change.
    pub ssh: Vec<SshLogin>,
    /// The port of sshd.
    pub ssh_port: u16,
    /// Whether another machine must reach the host. Otherwise the agent checks its own address.
    pub needs_witness: bool,
    /// Whether services are drained even if there is no reboot.
    pub always_drains: bool,
    /// Whether to boot a new kernel although the boot loader may not fall back.
    pub unguarded_boot: bool,
    /// The time limits of a trial.
    pub deadlines: SystemDeadlines,
    /// The channel to follow.
    pub channel: Option<Channel>,
    /// The required signatures.
    pub signatures: Option<Signatures>,
    /// The locations below which its releases must lie; any if empty.
    pub sources: Vec<String>,
    /// The store of system releases. Its kind follows from `kind`.
    pub store: Store,
}

/// An SSH login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshLogin {
    /// The account.
    pub user: String,
    /// A public key, as in `authorized_keys`, without options or comment.
    pub key: String,
}

/// The time limits of a trial.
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
    /// The channel to follow.
    pub channel: Option<&'a Channel>,
    /// The required signatures.
    pub signatures: Option<&'a Signatures>,
    /// The locations below which releases must lie; any if empty.
    pub sources: &'a [String],
    /// The store.
    pub store: &'a Store,
}

impl Settings {
    /// The rules for releases of a service or of `@system`, if this host takes them.
    #[must_use]
    pub fn release_rules(&self, name: &ServiceName) -> Option<ReleaseRules<'_>> {
        let (channel, signatures, sources, store) = if name.is_system() {
            self.system.as_ref().map(|it| (&it.channel, &it.signatures, &it.sources, &it.store))?
        } else {
            self.services.get(name).map(|it| (&it.channel, &it.signatures, &it.sources, &self.store))?
        };
        Some(ReleaseRules { channel: channel.as_ref(), signatures: signatures.as_ref(), sources, store })
    }
}
