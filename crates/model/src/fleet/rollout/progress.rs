//! Derives a rollout's progress from the fleet's state. The result is never stored.

use crate::{
    RolloutId,
    fleet::{
        Advance, Halt, HaltedPhase, HostService, PartState, Rollout, RolloutPhase, Service, Task,
        View, context::ServiceContext, since,
    },
};

/// How far one service's rollout has come. The fields are independent: a rollout that is still
/// staging can inherit stopped hosts, and a migration lock can outlast the rollout that it was
/// granted for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The next step that a gate can hold.
    pub(crate) next: Advance,
    /// The rollout is on its way to its first migration or host, and has not passed its start
    /// gates.
    pub(super) is_preparing: bool,
    pub(in crate::fleet) impact: Impact,
    pub(super) migration: MigrationStage,
    /// The hosts are stopped while this service or a partner migrates. Ending the rollout would
    /// restart them.
    pub(super) is_down_for_migration: bool,
}

/// The effect on the hosts that a rollback would have to undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::fleet) enum Impact {
    None,
    /// No release has completed, and hosts still run the release of an earlier rollout. Only a
    /// rollback stops it.
    Leftovers,
    /// A wave has begun, or hosts were stopped for a downtime.
    HostsChanged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MigrationStage {
    /// The rollout is not in the phase *migrating*.
    Idle,
    /// An earlier generation's contract must run first, which can take a day.
    AwaitsContract,
    /// The rollout is in the phase *migrating*, and no host has the lock.
    Due,
    /// A host of the service has the migration lock.
    Locked,
    /// The rollout has halted because the migration's result is unknown.
    Unknown,
}

impl View<'_> {
    /// The progress of a rollout of any service.
    pub(crate) fn progress(&self, rollout: &Rollout) -> Progress {
        let service = self.service_of(rollout);
        let is_migrating = |service: &Service| {
            service.migration_lock().is_some_and(|lock| lock.task == Task::Migrate)
        };
        let partners =
            service.database().partners.iter().filter_map(|name| Some(self.find_service(name)?.1));
        let next = next_advance(rollout);
        Progress {
            next,
            is_preparing: match rollout.phase {
                RolloutPhase::Staging | RolloutPhase::Migrating => !rollout.gating.started,
                RolloutPhase::Rolling => {
                    self.level >= since::STRICT_GATES && next == Advance::Start
                }
                _ => false,
            },
            impact: self.impact(service, rollout),
            migration: self.migration_stage(service, rollout),
            is_down_for_migration: rollout.downtime.stopped
                && partners.chain([service]).any(is_migrating),
        }
    }

    fn migration_stage(&self, service: &Service, rollout: &Rollout) -> MigrationStage {
        let pending = service.contract().zip(rollout.target.as_ref());
        let awaits_contract = pending
            .is_some_and(|(contract, target)| contract.release.generation() < target.generation())
            || (rollout.service == *self.name
                && rollout.target.as_ref().is_some_and(|to| self.skipped_contract(to).is_some()));
        match rollout.phase {
            _ if service.migration_lock().is_some() => MigrationStage::Locked,
            RolloutPhase::Halted {
                during: HaltedPhase::Migrating,
                why: Halt::MigrationUnknown { .. },
            } => MigrationStage::Unknown,
            RolloutPhase::Migrating if awaits_contract => MigrationStage::AwaitsContract,
            RolloutPhase::Migrating => MigrationStage::Due,
            _ => MigrationStage::Idle,
        }
    }

    fn impact(&self, service: &Service, rollout: &Rollout) -> Impact {
        let has_release = |host_service: &HostService| {
            host_service.current.is_some()
                || host_service
                    .change
                    .as_ref()
                    .is_some_and(|change| change.purpose.rollout().is_some())
        };
        let is_first_release = rollout.before.is_none() && !service.is_mixed();
        if rollout.waves > 0 || rollout.downtime.stopped {
            Impact::HostsChanged
        } else if is_first_release
            && self.members(&rollout.service).any(|(_, host_service)| has_release(host_service))
        {
            Impact::Leftovers
        } else {
            Impact::None
        }
    }
}

impl ServiceContext<'_> {
    /// Whether this open rollout leaves something to undo if it ends now.
    pub(in crate::fleet) fn needs_rollback(&self, id: RolloutId) -> bool {
        self.rollout(id).is_ok_and(|rollout| self.view().progress(rollout).impact != Impact::None)
    }
}

fn next_advance(rollout: &Rollout) -> Advance {
    let has_no_wave_left = rollout.phase == RolloutPhase::Rolling
        && rollout.is_proven()
        && rollout.parts.values().all(|part| part.state != PartState::Pending);
    let has_work = || {
        rollout
            .parts
            .values()
            .any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
    };
    match rollout.waves {
        _ if rollout.gating.awaits_start && has_work() => Advance::Start,
        _ if !rollout.wave_soaked => Advance::Turn,
        _ if has_no_wave_left => Advance::Done,
        0 if !rollout.gating.started => Advance::Start,
        0 if !rollout.is_proven() => Advance::Turn,
        _ => Advance::Wave,
    }
}
