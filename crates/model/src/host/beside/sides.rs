//! A service with two sides, each with its own ports, keepers and targets.
//!
//! A change's steps and steady-state monitoring always apply to the *front* side. An overlap makes
//! the empty side the front and runs the usual steps there. A rollback swaps the sides again.
//! `retirement` handles the other side.

use serde::{Deserialize, Serialize};

use crate::{
    Fence, Release, Timestamp,
    definition::DataMode,
    fleet::{
        Cause, ChangeGrant, Failure, Order, Overlap, PhaseKind,
        stored_reason::OTHER_PORT_UNREACHABLE,
    },
    host::{
        Change, ChangeStep, Effect, HostMachine, Ledger, Observation, OtherSideRelease, Phase,
        Process, Retirement, RevertReason,
        change::{RevertPath, StepOutcome},
    },
};

/// One of a service's two sets of ports, keepers and targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The side at the configured `port`. Migrations always run here.
    #[default]
    A,
    /// The side at the configured `beside` port.
    B,
}

impl Side {
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}

/// The persistent state of the two sides while side B is in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sides {
    /// The first port of side B. Later configuration changes do not affect it.
    pub port: u16,
    /// The side that serves, or is about to.
    pub front: Side,
    pub other: Option<OtherSideRelease>,
}

impl Ledger {
    /// The side that serves, or is about to.
    #[must_use]
    pub fn front(&self) -> Side {
        self.sides.as_ref().map_or(Side::A, |sides| sides.front)
    }

    /// The release that remains on the other side.
    #[must_use]
    pub fn other(&self) -> Option<&OtherSideRelease> {
        self.sides.as_ref()?.other.as_ref()
    }
}

impl Change {
    /// If a still-running process fails its probe while it rejoins the balancer, returns the phase
    /// that restarts it. A restart can help, because the newer release may have removed a file
    /// that the process needs.
    pub(crate) fn restart_after(&self, outcome: &StepOutcome) -> Option<Phase> {
        self.rejoins.filter(
            |_| matches!(outcome, StepOutcome::Failed(failure) if failure.cause == Cause::Release),
        )?;
        match &self.phase {
            Phase::Updating { step: ChangeStep::Probing } => {
                Some(Phase::Updating { step: ChangeStep::Leaving })
            }
            Phase::Reverting { step: ChangeStep::Probing, why } => {
                Some(Phase::Reverting { step: ChangeStep::Leaving, why: why.clone() })
            }
            _ => None,
        }
    }

    /// Builds the current step's failure. A service that cannot run twice fails like a bad release,
    /// so a trial does not blame the release before the soak.
    pub(crate) fn failed(&self, cause: Cause, reason: String) -> StepOutcome {
        let phase = self.kind_of(&self.phase);
        let is_starting = matches!(phase, PhaseKind::Starting | PhaseKind::Probing);
        let (cause, hint) = match cause {
            Cause::Release if self.order == Order::Trial && is_starting => {
                (Cause::Infrastructure, "")
            }
            Cause::Release if self.order == Order::Trial && phase == PhaseKind::Joining => {
                (Cause::Infrastructure, OTHER_PORT_UNREACHABLE)
            }
            Cause::Release if !self.order.replaces() && is_starting && self.may_lock_data() => (
                cause,
                "; it was a second copy, and the old process may have locked its data \
                 (data = \"exclusive\" in deployinator.toml stops it first)",
            ),
            _ => (cause, ""),
        };
        StepOutcome::Failed(Failure { phase, cause, reason: reason + hint, tail: "".into() })
    }

    fn may_lock_data(&self) -> bool {
        self.goal.iter().flat_map(Release::services).any(|it| it.undeclared_data().is_some())
    }
}

impl HostMachine {
    /// Like [`Change::failed`], but does not blame a release that fails when the old process of a
    /// first overlap ends. The release may have depended on a resource of that process.
    pub(crate) fn failed(&self, change: &Change, cause: Cause, reason: String) -> StepOutcome {
        if self.is_first_overlap() && self.is_other_ending() && cause == Cause::Release {
            let hint = "it failed when the old process ended, and may depend on something that the first copy owns";
            return change.failed(Cause::Infrastructure, format!("{reason}; {hint}"));
        }
        change.failed(cause, reason)
    }

    /// Whether the other side's process is being stopped, or is gone.
    pub(crate) fn is_other_ending(&self) -> bool {
        self.ledger.other().is_none_or(|old| old.step == Retirement::Stopping)
    }

    /// The last observation of the front side.
    pub(crate) fn front(&self) -> Option<&Observation> {
        Some(self.latest.observed.as_ref()?.side(self.ledger.front()))
    }

    /// The last observation of the other side.
    pub(crate) fn other_side(&self) -> Option<&Observation> {
        Some(self.latest.observed.as_ref()?.side(self.ledger.front().other()))
    }

    /// Emits an effect for the processes that the current step applies to: the current batch, or
    /// the front side.
    pub(crate) fn emit_front(&mut self, effect: Effect) {
        let effect = match self.batch() {
            Some(batch) => effect.only(batch.clone()),
            None => effect.on(self.ledger.front()),
        };
        self.emit(effect);
    }

    /// The state of the sides to report to the fleet.
    pub(crate) fn overlap(&self) -> Overlap {
        let overlaps = self.ledger.change.as_ref().is_some_and(|change| !change.order.replaces());
        let reported = self.reported_overlap().and_then(|it| it.retiring.as_ref());
        let retiring = self.ledger.other().filter(|other| match other.step {
            Retirement::Serving => false,
            // A failed release may never have been registered. If it still runs after its change,
            // report it so that it blocks migrations (P14).
            Retirement::Stopping => other.warm || !overlaps || reported == Some(&other.release),
            _ => true,
        });
        Overlap {
            port: self.setup.beside,
            retiring: retiring.map(|other| other.release.clone()),
            warm: retiring.is_some_and(|other| other.warm),
        }
    }

    /// The fleet's view of the sides, or `None` if the fleet does not accept such reports.
    pub(crate) fn reported_overlap(&self) -> Option<&Overlap> {
        self.assigned.as_ref()?.1.overlap.as_ref()
    }

    /// Whether the other side is empty, and the next change is likely to start a release there.
    pub(crate) fn expects_overlap(&self) -> bool {
        let is_allowed = self.setup.beside.is_some()
            && self.policy().beside
            && self.reported_overlap().is_some();
        is_allowed && self.ledger.serving.is_some() && self.ledger.other().is_none()
    }

    /// The order that this host uses for a grant. A stuck or parked host has nothing to keep in
    /// service, so it never overlaps.
    pub(crate) fn order_of(&self, grant: &ChangeGrant) -> Order {
        let serves = self.ledger.change.is_none() && self.ledger.serving.is_some();
        if serves && self.setup.beside.is_some() && self.policy().beside {
            grant.order
        } else {
            Order::Replace
        }
    }

    /// Whether the change cannot begin before the other side is empty.
    pub(crate) fn awaits_free_side(&self, grant: &ChangeGrant) -> bool {
        !self.order_of(grant).replaces()
            && self.ledger.other().is_some()
            && self.reusable_fence(grant).is_none()
    }

    /// If the grant's target release still runs on the other side and can rejoin the balancer, the
    /// fence of that process. Always `None` for a restart, which must start a new process.
    pub(crate) fn reusable_fence(&self, grant: &ChangeGrant) -> Option<Fence> {
        let other =
            self.ledger.other().filter(|other| other.warm && other.step < Retirement::Stopping)?;
        let to =
            grant.to.as_ref().filter(|to| to.secrets == other.secrets && grant.to != grant.from)?;
        self.fence_on_other_side(to)
    }

    /// The fence under which `wanted` runs on the other side.
    pub(crate) fn fence_on_other_side(&self, wanted: &Release) -> Option<Fence> {
        match &self.other_side()?.process {
            Process::Running { release, fence, .. } if *release == wanted.id => Some(*fence),
            _ => None,
        }
    }

    /// Brings the other side to the front, at the beginning of a change that overlaps.
    pub(crate) fn begin_overlap(&mut self, now: Timestamp) {
        let (Some(port), Some(serving)) = (self.setup.beside, &self.ledger.serving) else { return };
        let old = OtherSideRelease {
            release: serving.id.clone(),
            secrets: serving.secrets,
            step: Retirement::Serving,
            warm: true,
        };
        self.ledger_mut().sides.get_or_insert(Sides { port, front: Side::A, other: None });
        self.swap(old, now);
    }

    /// Swaps the old side back to the front if `next` reverses an overlap. Returns the phase in
    /// which that side continues.
    pub(crate) fn reverse_overlap(
        &mut self,
        change: &Change,
        next: Phase,
        now: Timestamp,
    ) -> Phase {
        let (Phase::Updating { step }, Some(goal)) = (&change.phase, &change.goal) else {
            return next;
        };
        if change.order.replaces() {
            return next;
        }
        let revert_path = self.revert_path(change);
        let (survivor, old_serves) = match revert_path {
            RevertPath::StillServing(fence) => (Some(fence), true),
            RevertPath::Rejoin(fence) => (Some(fence), false),
            RevertPath::Restart => (None, false),
            RevertPath::Barred { survivor, serving } => (survivor, serving),
            RevertPath::Unlisted | RevertPath::Empty => return next,
        };
        let next = match (next, survivor) {
            (Phase::Reverting { why, .. }, Some(_)) => {
                Phase::Reverting { step: ChangeStep::Probing, why }
            }
            (Phase::Reverting { why, .. }, None) => {
                Phase::Reverting { step: ChangeStep::Leaving, why }
            }
            (Phase::Aborting { reason }, None) if revert_path.restores() => Phase::Reverting {
                step: ChangeStep::Leaving,
                why: RevertReason::Abandoned { reason },
            },
            (next @ Phase::Aborting { .. }, _) => next,
            // The old release is out of service and must not return, so only the failed one can
            // answer requests.
            (Phase::Stuck { failure, .. }, _) if *step == ChangeStep::Soaking && !old_serves => {
                Phase::Stuck { step: ChangeStep::Leaving, failure }
            }
            (next, _) => return next,
        };
        let step = match step {
            ChangeStep::Stopping | ChangeStep::Starting | ChangeStep::Probing
                if change.rejoins.is_none() =>
            {
                Retirement::Stopping
            }
            // Keep the failed release registered, because degraded service is better than none.
            ChangeStep::Joining | ChangeStep::Soaking if !old_serves => Retirement::Serving,
            _ => Retirement::Leaving,
        };
        self.swap(
            OtherSideRelease { release: goal.id.clone(), secrets: goal.secrets, step, warm: false },
            now,
        );
        if let Some(change) = &mut self.ledger_mut().change {
            change.rejoins = survivor.filter(|_| !matches!(next, Phase::Stuck { .. }));
        }
        next
    }

    fn swap(&mut self, other: OtherSideRelease, now: Timestamp) {
        if let Some(sides) = &mut self.ledger_mut().sides {
            (sides.front, sides.other) = (sides.front.other(), Some(other));
        }
        // Swap the calls in flight too, so that each side's calls stay in order.
        std::mem::swap(&mut self.calls.action, &mut self.calls.other_action);
        self.calls.keep_running.reset();
        (self.latest.probe, self.latest.target_health) = (None, None);
        self.enter_retirement(now);
    }

    /// Whether a stop-first change must also wait for the other side to stop. If the releases may
    /// run side by side, a host that is out of service does not wait for the old release's
    /// drain.
    pub(crate) fn awaits_other(&self, change: &Change) -> bool {
        // P27 must hold even if a recovered log has lost the grant, and with it `beside = false`.
        let mut services = change.goal.iter().flat_map(Release::services);
        let may_coexist = !services.any(|it| it.data_mode() == Some(DataMode::Exclusive))
            && self.setup.beside.is_some()
            && self.policy().beside
            && change.goal.is_some()
            && !change.park;
        change.order.replaces()
            && self.ledger.other().is_some_and(|other| !(may_coexist && other.warm))
    }

    /// Moves the service back to `port` once `beside` is no longer configured and both sides are
    /// empty.
    pub(crate) fn return_to_side_a(&mut self, change: &Change) {
        if change.order.replaces()
            && self.setup.beside.is_none()
            && self.ledger.sides.is_some()
            && self.ledger.other().is_none()
        {
            self.ledger_mut().sides = None;
        }
    }
}
