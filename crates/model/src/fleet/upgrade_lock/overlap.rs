//! Decides when a new release starts beside the old one, and tracks the old one while it drains.
//!
//! The host counts as unavailable, as in any other change, so P1 (`max_unavailable`) holds even if
//! both releases fail.

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Release, ReleaseId,
    fleet::{
        Availability, EventKind, HostService, OverlapTest, PhaseKind, Refusal, Rollout, Service,
        UpgradeLock, View, context::ServiceContext, since,
    },
};

/// The order of a change's steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// The old release stops before the new one starts.
    #[default]
    Replace,
    /// The new release is in service before the old one leaves.
    Beside,
    /// Like `Beside`, for a service that may be unable to run twice. A failure before the soak
    /// halts the rollout without a quarantine.
    Trial,
}

impl Order {
    /// Whether the old release stops first.
    #[must_use]
    pub fn replaces(&self) -> bool {
        *self == Self::Replace
    }

    /// The first phase of a change in this order.
    #[must_use]
    pub fn first(self) -> PhaseKind {
        if self.replaces() { PhaseKind::Draining } else { PhaseKind::Starting }
    }

    /// Whether this order allows a transition in addition to the standard ones. `Draining` is
    /// included because a host with nothing in service drains instead, and because a recovery
    /// marks unstarted grants as draining.
    pub(super) fn allows_extra_transition(self, from: PhaseKind, to: PhaseKind) -> bool {
        use PhaseKind::{Aborting, Draining, Granted, Starting};
        !self.replaces()
            && matches!(
                (from, to),
                (Granted | Draining | Starting, Starting) | (Starting, Draining | Aborting)
            )
    }
}

/// The reported state of a host's two ports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Overlap {
    /// The second port, if the host has one.
    pub port: Option<u16>,
    /// The release that drains beside the one in service.
    pub retiring: Option<ReleaseId>,
    /// The retiring release has soaked here and is still running, so it can rejoin without a
    /// restart.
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

    /// The release that must finish draining before a change to `to`. A host that is out of service
    /// does not wait.
    pub(crate) fn drains_before(
        &self,
        service: &Service,
        to: Option<&Release>,
    ) -> Option<&ReleaseId> {
        let rejoins = service.policy.beside
            && self.overlap.port.is_some()
            && to.is_some_and(|to| self.is_warm(to));
        self.overlap
            .retiring
            .as_ref()
            .filter(|_| !rejoins && self.availability != Availability::Out)
    }
}

impl View<'_> {
    /// Chooses the order for a new grant of an update.
    pub(super) fn order(
        &self,
        host_service: &HostService,
        rollout: Option<&Rollout>,
        to: Option<&Release>,
    ) -> Order {
        let (Some(port), Some(from), Some(to)) =
            (host_service.overlap.port, &host_service.current, to)
        else {
            return Order::Replace;
        };
        if from.is_exclusive(self.name) || to.is_exclusive(self.name) {
            return Order::Replace;
        }

        // A hung process takes the whole drain, and the fleet's rollback should not wait for that.
        let may_hang = host_service.overlap.retiring.is_none()
            && self.service.overlapped_ports().contains(&port)
            && rollout.is_some_and(|it| self.service.is_probation_rollback(it.id));
        let is_useful =
            host_service.availability != Availability::Out || host_service.is_warm(to) || may_hang;
        if !is_useful || !self.service.policy.beside || self.has_fallen_back(host_service, rollout)
        {
            return Order::Replace;
        }
        // A failed trial reverts and halts, so it needs a requested rollout and a release to revert
        // to.
        let is_requested = rollout.is_some_and(|it| !it.is_undo());
        let can_halt = is_requested && !self.service.quarantine().contains_key(&from.id);
        let proven = self.service.overlapped_ports().contains(&port);
        let has_passed = rollout.is_some_and(|it| it.overlap_test == OverlapTest::Passed);
        if self.may_fall_back(host_service) {
            match rollout {
                // Even if earlier releases could run as two copies, this release may be unable to.
                Some(it) if it.tests_overlap() => {
                    return if can_halt { Order::Trial } else { Order::Replace };
                }
                // A rollback has no time for a trial.
                Some(it) if !it.has_canary() && !proven => return Order::Replace,
                _ => (),
            }
        }
        let needs_trial = (from.has_same_code(to) && !has_passed) || !proven;
        match (can_halt && needs_trial, can_halt || proven) {
            (true, _) => Order::Trial,
            (false, true) => Order::Beside,
            (false, false) => Order::Replace,
        }
    }
}

impl ServiceContext<'_> {
    pub(super) fn is_first_overlap(&self, host_service: &HostService, order: Order) -> bool {
        let is_unproven = host_service
            .overlap
            .port
            .is_some_and(|port| !self.service.overlapped_ports().contains(&port));
        self.level >= since::FIRST_OVERLAP && order == Order::Trial && is_unproven
    }

    /// Records that the service can run twice with the host's second port, if the finished change
    /// overlapped.
    pub(super) fn mark_port_proven(&mut self, host: &HostId, change: &UpgradeLock) {
        let port = self.host(host).ok().and_then(|host_service| host_service.overlap.port);
        self.service.overlaps.ports.extend(port.filter(|_| change.ran_twice));
    }

    /// A trial that fails before its soak makes the host's second port unproven: the service may be
    /// unable to run twice.
    pub(super) fn mark_port_unproven(
        &mut self,
        host: &HostId,
        phase: PhaseKind,
    ) -> Result<(), Refusal> {
        if self.view().may_fall_back(self.host(host)?) {
            // Decided later, by the outcome of the second attempt, which stops the old release
            // first.
            return Ok(());
        }
        let host_service = self.host_mut(host)?;
        let is_trial =
            host_service.change.as_ref().is_some_and(|change| change.order == Order::Trial);
        if let Some(port) =
            host_service.overlap.port.filter(|_| is_trial && phase < PhaseKind::Soaking)
        {
            self.service.overlaps.ports.remove(&port);
        }
        Ok(())
    }

    pub(in crate::fleet) fn on_overlap(
        &mut self,
        host: &HostId,
        reported: &Overlap,
    ) -> Result<(), Refusal> {
        let host_service = self.host_mut(host)?;
        let before = std::mem::replace(&mut host_service.overlap, reported.clone());
        let rollout = host_service.change.as_ref().and_then(|change| change.purpose.rollout());
        let wanted = host_service.change.as_ref().and_then(|change| {
            let release =
                if change.phase < PhaseKind::Reverting { &change.to } else { &change.from };
            Some(release.as_ref()?.id.clone())
        });
        self.touch();
        if self.level < since::FIRST_OVERLAP {
            // A warm release kept running until the new one was in service, which shows that
            // overlaps work on this port.
            self.service.overlaps.ports.extend(reported.port.filter(|_| reported.warm));
        } else if let Some(change) = &mut self.host_mut(host)?.change {
            change.ran_twice |= reported.warm && !change.order.replaces();
        }
        if before.port != reported.port {
            // The grant's order was based on the previous port.
            self.revoke(host);
        }
        if before.retiring != reported.retiring {
            let kind = match (before.retiring, reported.retiring.clone()) {
                (_, Some(release)) => Some(EventKind::Retiring { release }),
                // If this release is the change's target, it may have rejoined the balancer rather
                // than stopped.
                (retired, None) => retired
                    .filter(|retired| wanted.as_ref() != Some(retired))
                    .map(|release| EventKind::Retired { release }),
            };
            kind.into_iter().for_each(|kind| self.emit(rollout, Some(host), kind));
        }
        Ok(())
    }
}
