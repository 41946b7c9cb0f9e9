//! Force-releases a slot, the migration lock or a job's lock at an operator's request.

use crate::{
    Fence, HostId,
    fleet::{
        EventKind, HostService, Lock, Operator, PartState, PhaseKind, Refusal, Rejection, Reply,
        context::ServiceContext,
    },
};

impl ServiceContext<'_> {
    /// P5: breaks the lock only if it still has the fence that the operator saw. A newer grant may
    /// have a live holder.
    pub(in crate::fleet) fn break_grant(
        &mut self,
        lock: &Lock,
        fence: Fence,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let current_fence = match lock {
            Lock::SlotOf(host) => self.host(host)?.change.as_ref().map(|change| change.fence),
            Lock::Migration => self.service.migration_lock().map(|lock| lock.fence),
            Lock::Job(job) => self.job_lock(job).map(|run| run.fence),
        };
        if current_fence != Some(fence) {
            let assumed = match lock {
                Lock::SlotOf(host) => format!("the slot of {host} with fence {fence}"),
                Lock::Migration => format!("the migration lock with fence {fence}"),
                Lock::Job(job) => format!("the lock of the job {job} with fence {fence}"),
            };
            return Err(Refusal::Outdated { assumed, actual: self.holders_of(lock) });
        }
        match lock {
            Lock::SlotOf(host) => self.break_slot(host, by),
            Lock::Migration => self.break_migration_lock(by),
            Lock::Job(job) => Ok(self.break_job_lock(job, by)),
        }
    }

    /// Describes the current holders of this kind of lock.
    fn holders_of(&self, lock: &Lock) -> String {
        let describe = |host: &HostId, fence: Fence| format!("{host} with fence {fence}");
        let holders: Vec<String> = match lock {
            Lock::SlotOf(_) => {
                let describe_holder = |(host, host_service): (&HostId, &HostService)| {
                    Some(describe(host, host_service.change.as_ref()?.fence))
                };
                self.members().filter_map(describe_holder).collect()
            }
            Lock::Job(job) => {
                self.job_lock(job).iter().map(|run| describe(&run.host, run.fence)).collect()
            }
            Lock::Migration => self
                .service
                .migration_lock()
                .into_iter()
                .map(|lock| describe(&lock.host, lock.fence))
                .collect(),
        };
        if holders.is_empty() {
            "held by nobody now".into()
        } else {
            format!("held by {} now", holders.join(", "))
        }
    }

    pub(in crate::fleet) fn break_slot(
        &mut self,
        host: &HostId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let host_service = self.host(host)?;
        if !self.name.is_system() && self.check_no_system_change(host).is_err() {
            return Err(Rejection::SlotHeldBySystem { host: host.clone() }.into());
        }
        let must_not_restart = |old| {
            !self.service.fits(old)
                || host_service.change.as_ref().is_some_and(|change| change.to.is_none())
        };
        if host_service.is_parked() && host_service.current.as_ref().is_some_and(must_not_restart) {
            return Err(Rejection::DrainedBelowFloor { host: host.clone() }.into());
        }
        // A host that was re-admitted after a drain, but is still stopped, would restart its old
        // release without a slot.
        let is_stopped =
            host_service.change.as_ref().is_some_and(|change| change.phase == PhaseKind::Parked);
        let is_too_old = |old| !self.service.fits(old) || self.service.keeps_down(old);
        if is_stopped
            && !host_service.is_parked()
            && host_service.current.as_ref().is_some_and(is_too_old)
        {
            return Err(Rejection::AdmittedBelowFloor { host: host.clone() }.into());
        }
        self.remember_stuck_target(host)?;
        let change = self.host_mut(host)?.change.take();
        let change = change.ok_or_else(|| Rejection::NoSlot { host: host.clone() })?;
        self.free_services(host, &Default::default());
        let rollout = change.purpose.rollout();
        // The host must still be updated. It is already out of service, so its next slot uses none
        // of the budget. A failed host is retried only in a rollback.
        for id in [rollout, self.service.active_id()].into_iter().flatten() {
            let is_undo = self.rollout(id).is_ok_and(|rollout| rollout.is_undo());
            if is_undo && self.part(id, host) == Some(PartState::Failed) {
                self.set_part(id, host, PartState::Changing);
            }
            self.requeue_host(id, host);
        }
        let lock = format!("slot of {host} (fence {})", change.fence);
        self.emit(rollout, Some(host), EventKind::LockBroken { lock, by: by.clone() });
        Ok(Reply::Done)
    }
}
