//! Changes in which the new release starts beside the old one: who makes them, and what is left to drain afterwards.
//!
//! Such a change takes a slot and counts as out like any other, so P1 holds even if both releases fail.

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Release, ReleaseId,
    fleet::{
        Availability, Change, EventKind, HostService, LEVEL_3, PhaseKind, Purpose, Refusal, Service,
        context::ServiceContext,
    },
};

/// The level from which on releases may overlap on a host.
pub(in crate::fleet) const OVERLAPS: u32 = 2;

/// The order of a change's steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// The old release stops before the new one starts.
    #[default]
    Replace,
    /// The new release is in service before the old one leaves.
    Beside,
    /// The same, where the service may be unable to run twice. A failure before the soak halts the rollout and quarantines nothing.
    Trial,
}

impl Order {
    /// Whether the old release stops first.
    #[must_use]
    pub fn replaces(&self) -> bool {
        *self == Self::Replace
    }

    /// The phase that a host asks to begin with.
    #[must_use]
    pub fn first(self) -> PhaseKind {
        if self.replaces() { PhaseKind::Draining } else { PhaseKind::Starting }
    }

    /// Whether this order has a step that the usual one lacks. A host with nothing to keep in service asks to drain instead, and a
    /// rebuilt cluster takes every grant for draining.
    pub(super) fn also_follows(self, from: PhaseKind, to: PhaseKind) -> bool {
        use PhaseKind::{Aborting, Draining, Granted, Starting};
        !self.replaces()
            && matches!(
                (from, to),
                (Granted | Draining | Starting, Starting) | (Starting, Draining | Aborting)
            )
    }
}

/// What a host has reported about its two sides.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Overlap {
    /// The second port, if the host has one.
    pub port: Option<u16>,
    /// The release that drains beside the one in service.
    pub retiring: Option<ReleaseId>,
    /// That release has soaked here and still runs, so it could join again without a start.
    pub warm: bool,
}

impl Overlap {
    pub(in crate::fleet) fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

impl HostService {
    fn is_warm(&self, release: &Release) -> bool {
        let drains = self.overlap.retiring.as_ref() == Some(&release.id);
        drains && self.overlap.warm && self.current_id() != Some(&release.id)
    }

    /// The release whose drain a change to `to` has to wait for. A host that is out waits for none.
    pub(crate) fn drains_before(&self, service: &Service, to: Option<&Release>) -> Option<&ReleaseId> {
        let rejoins =
            service.policy.beside && self.overlap.port.is_some() && to.is_some_and(|to| self.is_warm(to));
        self.overlap.retiring.as_ref().filter(|_| !rejoins && self.availability != Availability::Out)
    }
}

impl ServiceContext<'_> {
    /// The order of a change that is granted now.
    pub(super) fn order(&self, here: &HostService, purpose: Purpose, to: Option<&Release>) -> Order {
        let (Some(port), Some(from), Some(to)) = (here.overlap.port, &here.current, to) else {
            return Order::Replace;
        };
        let gains = here.availability != Availability::Out || here.is_warm(to);
        if !gains || !self.service.policy.beside || matches!(purpose, Purpose::Park | Purpose::System) {
            return Order::Replace;
        }
        // A trial that fails goes back and halts. That takes a rollout that somebody asked for, and a release to go back to.
        let asked =
            purpose.rollout().and_then(|id| self.rollout(id).ok()).is_some_and(|it| !it.is_rollback());
        let halts = asked && !self.service.quarantine.contains_key(&from.id);
        let proven = self.service.overlapped.contains(&port);
        let doubtful = from == to || !proven;
        match (halts && doubtful, halts || proven) {
            (true, _) => Order::Trial,
            (false, true) => Order::Beside,
            (false, false) => Order::Replace,
        }
    }

    pub(super) fn is_first_overlap(&self, here: &HostService, order: Order) -> bool {
        let is_unproven = here.overlap.port.is_some_and(|port| !self.service.overlapped.contains(&port));
        LEVEL_3 <= self.level && order == Order::Trial && is_unproven
    }

    /// A change is done. If it overlapped, the service can run twice at the host's second port.
    pub(super) fn prove_port(&mut self, host: &HostId, change: &Change) {
        let port = self.host(host).ok().and_then(|here| here.overlap.port);
        self.service.overlapped.extend(port.filter(|_| change.ran_twice));
    }

    /// A trial that fails before its soak makes the host's second port unproven: the service may be unable to run twice.
    pub(super) fn doubt_port(&mut self, host: &HostId, phase: PhaseKind) -> Result<(), Refusal> {
        let here = self.host_mut(host)?;
        let tried = here.change.as_ref().is_some_and(|change| change.order == Order::Trial);
        if let Some(port) = here.overlap.port.filter(|_| tried && phase < PhaseKind::Soaking) {
            self.service.overlapped.remove(&port);
        }
        Ok(())
    }

    pub(in crate::fleet) fn overlap(&mut self, host: &HostId, now: &Overlap) -> Result<(), Refusal> {
        let here = self.host_mut(host)?;
        let before = std::mem::replace(&mut here.overlap, now.clone());
        let rollout = here.change.as_ref().and_then(|change| change.purpose.rollout());
        let wanted = here.change.as_ref().and_then(|change| {
            let release = if change.phase < PhaseKind::Reverting { &change.to } else { &change.from };
            Some(release.as_ref()?.id.clone())
        });
        self.touch();
        if self.level < LEVEL_3 {
            // It ran until the other one was in service.
            self.service.overlapped.extend(now.port.filter(|_| now.warm));
        } else if let Some(change) = &mut self.host_mut(host)?.change {
            change.ran_twice |= now.warm && !change.order.replaces();
        }
        if before.port != now.port {
            // Its order was chosen by what the host had said before.
            self.revoke(host);
        }
        if before.retiring != now.retiring {
            let kind = match (before.retiring, now.retiring.clone()) {
                (_, Some(release)) => Some(EventKind::Retiring { release }),
                // What a change wants may have joined again instead.
                (gone, None) => gone
                    .filter(|gone| wanted.as_ref() != Some(gone))
                    .map(|release| EventKind::Retired { release }),
            };
            kind.into_iter().for_each(|kind| self.note(rollout, Some(host), kind));
        }
        Ok(())
    }
}
