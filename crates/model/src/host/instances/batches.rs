//! Changes the instances of a service a few at a time (`instances_at_once`).
//!
//! The steps of a change apply to the *current batch*. Once a batch is in service, the next one
//! deregisters, both in an update and in a rollback. The soak comes last and covers all instances.
//! `monitors` watches the instances outside the batch. Once a rollback is stuck, each batch also
//! soaks before the next one deregisters.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Timestamp,
    fleet::{Cause, ChangeGrant},
    host::{
        Change, ChangeStep, Exit, HostMachine, Phase, Process, TargetHealth,
        change::{RevertPath, StepOutcome},
    },
};

/// A set of zero-based instance numbers.
pub type Instances = BTreeSet<u32>;

/// The progress of a change that takes instances in batches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batches {
    /// The number of instances.
    pub count: u32,
    /// The maximum batch size. Fixed when the change begins; later configuration changes do not
    /// affect it.
    pub size: u32,
    /// The instances that the current step applies to.
    pub current: Instances,
    /// The instances that are still to be updated, or still to be rolled back.
    pub pending: Instances,
    /// The instances whose old process may have been stopped. A rollback restarts these.
    pub touched: Instances,
}

impl Batches {
    pub(crate) fn all(&self) -> Instances {
        (0..self.count).collect()
    }

    fn covers_all(&self) -> bool {
        self.current == self.all()
    }

    /// The instances that have finished updating to the new release.
    pub(crate) fn changed(&self) -> impl Iterator<Item = u32> {
        self.touched
            .difference(&self.pending)
            .copied()
            .filter(|number| !self.current.contains(number))
    }

    /// Makes the next batch current. Unhealthy instances go first, so that healthy ones keep
    /// serving in the meantime.
    fn advance(&mut self, unhealthy: &Instances) {
        let ordered =
            self.pending.intersection(unhealthy).chain(self.pending.difference(unhealthy));
        self.current = ordered.take(self.size as usize).copied().collect();
        self.pending = &self.pending - &self.current;
    }

    /// Makes one batch of all instances.
    fn merge(&mut self) {
        (self.current, self.pending) = (self.all(), Instances::new());
    }
}

impl Change {
    /// Whether an earlier batch was stopped, so that rejoining the balancer does not undo the
    /// change.
    pub(crate) fn has_stopped_batch(&self) -> bool {
        self.batches.as_ref().is_some_and(|batches| !batches.touched.is_empty())
    }

    /// Whether another batch follows in this update or rollback.
    pub(crate) fn has_pending(&self) -> bool {
        self.batches.as_ref().is_some_and(|batches| !batches.pending.is_empty())
    }

    /// Turns an abandoned drain into a failure if the new release was already started, because that
    /// needs a rollback.
    pub(crate) fn escalate(&self, outcome: StepOutcome, revert_path: RevertPath) -> StepOutcome {
        match outcome {
            StepOutcome::GaveUp(reason)
                if self.has_stopped_batch() || self.must_finish_drain(revert_path) =>
            {
                self.failed(Cause::Infrastructure, reason)
            }
            outcome => outcome,
        }
    }

    /// The current batch and its position, for `status`: `instance 1 (2 of 3)`.
    pub(crate) fn describe_batch(&self) -> Option<String> {
        let batches =
            self.batches.as_ref().filter(|it| !it.covers_all() && !it.current.is_empty())?;
        let numbers = batches.current.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
        let noun = if batches.current.len() == 1 { "instance" } else { "instances" };
        let count = batches.count as usize;
        let pending = batches.pending.len();
        Some(match self.phase.is_updating() {
            true => format!("{noun} {numbers} ({} of {count})", count - pending),
            false if pending == 0 => format!("{noun} {numbers}"),
            false => format!("{noun} {numbers} ({pending} more to roll back)"),
        })
    }
}

impl HostMachine {
    pub(crate) fn batches(&self) -> Option<&Batches> {
        self.ledger.change.as_ref()?.batches.as_ref()
    }

    /// The instances that the current step applies to, or `None` if it applies to all.
    pub(crate) fn batch(&self) -> Option<&Instances> {
        self.batches().filter(|batches| !batches.covers_all()).map(|batches| &batches.current)
    }

    /// Whether the service has more instances than may change at once.
    pub(crate) fn would_batch(&self) -> bool {
        let is_limit = |size: u32| (size as usize) < self.processes().count();
        self.ledger.sides.is_none() && self.setup.instances_at_once.is_some_and(is_limit)
    }

    /// Plans the batches of a new change. Returns `None` if all instances change together.
    pub(crate) fn plan_batches(&mut self, grant: &ChangeGrant) -> Option<Batches> {
        let (size, from) = self.setup.instances_at_once.zip(grant.from.as_ref())?;
        let count = u32::try_from(self.processes().count()).ok()?;
        // After a boot, the last observation may predate the start of the instances.
        let stays_down = self.is_all_down() && !self.calls.action.is_in_flight();
        if !self.would_batch() || grant.to.is_none() || grant.park || stays_down {
            return None;
        }
        if count != self.setup.instances {
            let wanted = self.setup.instances;
            self.log(format!(
                "the instances change together: their number goes from {count} to {wanted}"
            ));
            return None;
        }
        // A rollback that failed leaves instances on another release. After a lost log, they may
        // have other secrets than the fleet has recorded.
        let has_other_secrets =
            self.ledger.serving.as_ref().is_some_and(|serving| serving.secrets != from.secrets);
        let touched = self.instances_where(|process| {
            process.release().is_some_and(|id| *id != from.id || has_other_secrets)
        });
        let mut batches = Batches {
            count,
            size,
            current: Instances::new(),
            pending: (0..count).collect(),
            touched,
        };
        batches.advance(&self.unhealthy_at_start());
        Some(batches)
    }

    /// The instances known to be unhealthy when a change begins, including the batch on which a
    /// previous change got stuck.
    fn unhealthy_at_start(&self) -> Instances {
        self.unhealthy().into_iter().chain(self.batch().into_iter().flatten().copied()).collect()
    }

    /// Moves to the batch that `next` applies to. Returns the phase in which that batch continues.
    pub(crate) fn select_batch(
        &mut self,
        change: &Change,
        next: Phase,
        outcome: &StepOutcome,
        now: Timestamp,
    ) -> Phase {
        let Some(mut batches) = change.batches.clone() else { return next };
        let before = change.phase.step();
        let after = next.step();
        let restores = self.revert_path(change).restores();
        let is_batch_done = *outcome == StepOutcome::Done
            && (Some(ChangeStep::Soaking) <= after || before == Some(ChangeStep::Soaking));
        let step = match after {
            _ if change.phase.is_updating() && !next.is_updating() => {
                self.plan_rollback(change, &mut batches, after, now)
            }
            // Soak each batch, because a crash-looping old release passes its probe after each
            // restart.
            Some(ChangeStep::Soaking) if change.is_stuck() && restores && change.has_pending() => {
                after
            }
            // The batch that `plan_rollback` left running has failed too.
            Some(ChangeStep::Probing)
                if self.target(change).is_none() && matches!(outcome, StepOutcome::Failed(_)) =>
            {
                Some(ChangeStep::Checking)
            }
            _ if change.has_pending() && is_batch_done => {
                batches.advance(&self.unhealthy());
                Some(ChangeStep::Leaving)
            }
            // Skip the soak, because it would end the change as successfully rolled back.
            Some(ChangeStep::Soaking) if self.target(change).is_none() => Some(ChangeStep::Idle),
            Some(ChangeStep::Soaking) => {
                batches.merge();
                after
            }
            _ if before == Some(ChangeStep::Soaking)
                && batches.covers_all()
                && !self.is_all_down() =>
            {
                // A rollback has failed its soak, or a process was lost. The healthy instances stay
                // in service.
                let unhealthy = self.unhealthy();
                batches.pending = if unhealthy.is_empty() { [0].into() } else { unhealthy.clone() };
                batches.advance(&unhealthy);
                after
            }
            _ => after,
        };
        let was_stopped = before == Some(ChangeStep::Stopping)
            && step.is_none_or(|step| ChangeStep::Stopping < step);
        // All instances of the batch must be stopped before it can start.
        let is_occupied = step == Some(ChangeStep::Starting)
            && !was_stopped
            && !batches.current.is_subset(&self.down());
        if next.is_updating() && step == Some(ChangeStep::Stopping) {
            batches.touched.extend(&batches.current);
        }
        let next = next.with_step(if is_occupied { Some(ChangeStep::Leaving) } else { step });
        // Once all instances are stopped, the change continues without batches.
        let ends =
            batches.covers_all() && (was_stopped || next.step() == Some(ChangeStep::Starting));
        self.set_batches((!ends).then_some(batches));
        next
    }

    /// Plans the rollback. The batch that is out of service goes first, so that the other instances
    /// keep serving.
    fn plan_rollback(
        &self,
        change: &Change,
        batches: &mut Batches,
        step: Option<ChangeStep>,
        now: Timestamp,
    ) -> Option<ChangeStep> {
        if self.is_all_down() {
            batches.merge();
            return Some(ChangeStep::Leaving);
        }
        let unhealthy = self.unhealthy();
        let broken = self.broken();
        let restores = self.revert_path(change).restores();
        // Without a release to go back to, only the instances that failed are stopped.
        batches.pending =
            if restores { &batches.touched | &broken } else { &batches.touched & &unhealthy };
        if change.phase.step() == Some(ChangeStep::Soaking) {
            batches.advance(&unhealthy);
            return if batches.current.is_empty() { Some(ChangeStep::Idle) } else { step };
        }
        batches.pending = &batches.pending - &batches.current;
        let only_deregistered = batches.current.is_disjoint(&batches.touched);
        // Without a fallback, leave the updated batch running if the failed instance is in another
        // batch.
        let keeps_running = !restores
            && Some(ChangeStep::Stopping) < change.phase.step()
            && self.check_updated_instances(change, now).is_some();
        if (only_deregistered || keeps_running) && batches.current.is_disjoint(&broken) {
            Some(ChangeStep::Probing)
        } else {
            step
        }
    }

    /// Sets a deadline for a batch that `plan_rollback` left running, and fails the batch if it is
    /// not in service by then. A stuck change has no other deadline, so the pending instances
    /// would otherwise wait forever.
    pub(crate) fn check_surviving_batch(
        &self,
        change: &Change,
        now: Timestamp,
    ) -> Option<StepOutcome> {
        let batch =
            self.batch().filter(|_| change.is_stuck() && !self.revert_path(change).restores())?;
        let deadlines = &self.policy().deadlines;
        let is_unhealthy =
            matches!(self.latest.target_health, Some(TargetHealth::Unhealthy { .. }));
        let is_overdue = match change.phase.step()? {
            ChangeStep::Probing => {
                self.wait.probe_failures > 0 && self.has_elapsed(deadlines.healthy, now)
            }
            ChangeStep::Joining => is_unhealthy && self.has_elapsed(deadlines.join, now),
            _ => return None,
        };
        let has_failed = is_overdue || !batch.is_disjoint(&self.down());
        has_failed.then(|| {
            change.failed(Cause::Release, "the batch did not come into service".to_owned())
        })
    }

    /// Checks the restored instances before a rollback's next batch. If one has failed, makes it
    /// current again and returns its failure.
    pub(crate) fn pause_rollback(
        &mut self,
        outcome: &StepOutcome,
        now: Timestamp,
    ) -> Option<StepOutcome> {
        let change = self
            .ledger
            .change
            .as_ref()
            .filter(|it| self.revert_path(it).restores() && it.has_pending())?;
        let ends_batch = match change.phase {
            Phase::Reverting { step, .. } => {
                step == if self.setup.has_balancer {
                    ChangeStep::Joining
                } else {
                    ChangeStep::Probing
                }
            }
            Phase::Stuck { step, .. } => step == ChangeStep::Soaking,
            _ => false,
        };
        let mut batches =
            change.batches.clone().filter(|_| ends_batch && *outcome == StepOutcome::Done)?;
        let restored = &(&batches.all() - &batches.pending) - &batches.current;
        let (number, (cause, reason)) = restored
            .into_iter()
            .find_map(|number| Some((number, self.failure_of(number, now)?)))?;
        let failed =
            change.failed(cause, format!("instance {number} failed during the rollback: {reason}"));
        batches.current = [number].into();
        self.set_batches(Some(batches));
        Some(failed)
    }

    /// Merges the batches after a reboot, when no instance serves anyway, or if the number of
    /// instances has changed.
    pub(crate) fn resume_batches(&mut self) {
        let (Some(change), Some(batches)) = (&self.ledger.change, self.batches()) else { return };
        let crashed = |process: &Process| matches!(process, Process::Exited { fence, exit, .. } if *fence == change.fence && *exit != Exit::Unknown);
        let has_failed = change.phase.is_updating() && !self.instances_where(crashed).is_empty();
        let is_miscounted = self.processes().count() != batches.count as usize;
        let has_rebooted = self.is_all_down() && !has_failed;
        if self.batch().is_some() && (has_rebooted || is_miscounted) {
            self.merge_batches();
        }
    }

    /// Maintenance that is requested in the middle of a change stops all instances together.
    pub(crate) fn merge_for_maintenance(&mut self, now: Timestamp) {
        let stops_all = |change: &Change| {
            change.phase.is_before_start() && (change.park || change.goal.is_none())
        };
        if self.batch().is_some() && self.ledger.change.as_ref().is_some_and(stops_all) {
            self.merge_batches();
            self.enter_step(now);
        }
    }

    fn merge_batches(&mut self) {
        if let Some(change) = &mut self.ledger_mut().change {
            change.batches.iter_mut().for_each(Batches::merge);
            change.enter(change.phase.clone().with_step(Some(ChangeStep::Leaving)));
        }
    }

    fn set_batches(&mut self, batches: Option<Batches>) {
        if self.batches().map(|it| &it.current) != batches.as_ref().map(|it| &it.current) {
            (self.latest.probe, self.latest.target_health) = (None, None);
        }
        if let Some(change) = &mut self.ledger_mut().change {
            change.batches = batches;
        }
    }
}
