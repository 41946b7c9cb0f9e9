//! Generates a random fleet, its policies and its systems.

use std::{collections::BTreeMap, num::NonZeroU32, time::Duration};

use model::{
    Policy, Release, ReleaseId, ServiceName,
    fleet::SUPPORTED_LEVEL,
    policy::{Deadlines, OnFailure},
    system::Kind,
};

use crate::{Rng, coverage::labels};

/// An index into [`Scenario::systems`], which is also the system's name.
pub(super) type SystemIndex = usize;

/// The system of the first hosts.
pub(super) const OLD_IMAGE: SystemIndex = 0;
/// The system of hosts that are added later or switched by hand. Its agent supports every fleet
/// level.
pub(super) const NEW_IMAGE: SystemIndex = 1;
/// The services' soak, in milliseconds.
pub(super) const SOAK_MS: u64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The host has no network while it runs this system.
    Network,
    /// Breaks the network even after a switch back, until the host boots another system.
    Leftover,
    /// The agent works, but inbound connection checks fail: a closed firewall, a removed SSH key or
    /// a dead sshd.
    LockedOut,
    /// Like `LockedOut`, but the first connection check passes.
    LockedOutLate,
    ActivationFails,
    ActivationHangs,
    BootLoader,
    NoAgent,
    BreaksService,
    Panics,
    /// The machine hangs.
    Fatal,
    /// The system is built for another host, so hosts refuse it.
    Wrong,
}

labels! {
    pub(super) fn flaw_label(Flaw), FLAWS:
    Flaw::Network => "broken network",
    Flaw::Leftover => "leftover",
    Flaw::LockedOut => "locked out",
    Flaw::LockedOutLate => "locked out late",
    Flaw::ActivationFails => "activation fails",
    Flaw::ActivationHangs => "activation hangs",
    Flaw::BootLoader => "boot loader fails",
    Flaw::NoAgent => "no agent",
    Flaw::BreaksService => "service fails",
    Flaw::Panics => "kernel panics",
    Flaw::Fatal => "fatal system",
    Flaw::Wrong => "wrong system",
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    Power,
    Guard,
    Agent,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct System {
    pub(super) flaw: Option<Flaw>,
    pub(super) kernel: usize,
    /// The fleet level that its agent supports.
    pub(super) level: u32,
}

#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) kind: Kind,
    pub(super) hosts: usize,
    pub(super) voters: usize,
    /// The first service is behind a balancer. The second, if any, starts after the first.
    pub(super) services: Vec<ServiceName>,
    pub(super) always_drains: bool,
    /// Whether infrastructure failures are injected. Without them, the result of each trial is
    /// predictable.
    pub(super) has_faults: bool,
    /// Slow messages per thousand.
    pub(super) slow_messages: u64,
    pub(super) systems: Vec<System>,
    /// For each release, its system for the even hosts and its system for the odd hosts.
    pub(super) indexes: BTreeMap<ReleaseId, [Option<SystemIndex>; 2]>,
}

pub(super) fn release(name: &str, migrates: bool) -> Release {
    Release {
        id: name.parse().expect("the release id should be valid"),
        source: String::new(),
        migrates,
        schema: None,
        definition: None,
        secrets: None,
    }
}

pub(super) fn system_index(system: &str) -> SystemIndex {
    system.parse().expect("the system name should be a number")
}

pub(super) fn draw_policy(rng: &mut Rng) -> Policy {
    let mut one_or_two = |odds| NonZeroU32::MIN.saturating_add(rng.one_in(odds).into());
    let limit = Duration::from_secs(4);
    Policy {
        max_unavailable: one_or_two(2),
        canary: one_or_two(4),
        failure_tolerance: rng.one_in(8).into(),
        on_failure: if rng.one_in(6) { OnFailure::Pause } else { OnFailure::Rollback },
        soak: Duration::from_millis(SOAK_MS),
        stop_grace: Duration::from_secs(1),
        deadlines: Deadlines {
            stage: limit * 3,
            migrate: limit * 3,
            drain: limit,
            healthy: limit,
            join: limit,
        },
        ..Policy::default()
    }
}

impl Scenario {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let (hosts, voters) = *rng.pick(&[(1, 1), (2, 1), (2, 2), (3, 1), (3, 3), (3, 3), (4, 3)]);
        let services = ["web", "worker"].into_iter().take(1 + usize::from(rng.one_in(3)));
        let image = |level| System { flaw: None, kernel: 0, level };
        Self {
            kind: if rng.one_in(4) { Kind::Script } else { Kind::Nixos },
            hosts,
            voters,
            services: services
                .map(|name| name.parse().expect("the name should be valid"))
                .collect(),
            always_drains: !rng.one_in(3),
            has_faults: !rng.one_in(4),
            slow_messages: *rng.pick(&[0, 0, 20, 100]),
            systems: vec![image(SUPPORTED_LEVEL), image(SUPPORTED_LEVEL + 1)],
            indexes: BTreeMap::new(),
        }
    }

    fn draw_system(&mut self, rng: &mut Rng) -> SystemIndex {
        use Flaw::{
            ActivationFails, ActivationHangs, BootLoader, BreaksService, Fatal, Leftover,
            LockedOut, LockedOutLate, Network, NoAgent, Panics, Wrong,
        };
        let flaws = [
            Network,
            Leftover,
            LockedOut,
            LockedOutLate,
            ActivationFails,
            ActivationHangs,
            BootLoader,
            NoAgent,
            BreaksService,
            BreaksService,
            Panics,
            Fatal,
            Wrong,
        ];
        let flaw = rng.per_mille(400).then(|| *rng.pick(&flaws));
        let next = self.systems.len();
        let last = self.systems[self.systems.len() - 1];
        let kernel = if flaw == Some(Panics) || rng.one_in(4) { next } else { 0 };
        let is_newer = rng.one_in(2) || next > NEW_IMAGE + 1 && last.level > SUPPORTED_LEVEL;
        self.systems.push(System { flaw, kernel, level: SUPPORTED_LEVEL + u32::from(is_newer) });
        next
    }

    /// A release with a new system for the even hosts. With NixOS, the odd hosts may get a
    /// different new system, their `current` system, or none.
    pub(super) fn draw_release(&mut self, rng: &mut Rng, current: SystemIndex) -> Release {
        let first = Some(self.draw_system(rng));
        let second = match rng.below(8) {
            _ if self.kind == Kind::Script => first,
            0 | 1 => Some(self.draw_system(rng)),
            2 => Some(current),
            3 => None,
            _ => first,
        };
        self.add_release([first, second])
    }

    /// A new release that works on every host.
    pub(super) fn good_release(&mut self) -> Release {
        self.systems.push(self.systems[NEW_IMAGE]);
        self.add_release([Some(self.systems.len() - 1); 2])
    }

    fn add_release(&mut self, index: [Option<SystemIndex>; 2]) -> Release {
        let release = release(&format!("system-{}", self.indexes.len()), false);
        self.indexes.insert(release.id.clone(), index);
        release
    }

    pub(super) fn system_of(&self, release: &Release, host: usize) -> Option<SystemIndex> {
        self.indexes[&release.id][host % 2]
    }
}
