//! Schedules `bin/contract`. It runs once per generation, after the rollout, and rules out older
//! generations.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Obstacle, Program, Task};
use crate::{
    HostId, Policy, Release, ReleaseId, RolloutId,
    fleet::{
        EventKind, MigrationState, Operator, Refusal, Rejection, Reply, RolloutKind, Verdict,
        context::ServiceContext, since, stored_text,
    },
    policy::ContractAfter,
};

/// A `bin/contract` that has not succeeded yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Contract {
    /// The last completed release of this generation that has `bin/contract`.
    pub release: Release,
    /// The rollout whose completion started the wait.
    pub rollout: RolloutId,
    /// `Never` until the contract is granted.
    pub state: MigrationState,
    /// An operator has asked to skip the wait.
    pub requested: bool,
    /// The time waited, as last committed. The leader commits it every minute.
    pub waited: Duration,
}

impl Contract {
    /// The remaining delay after `waited`, or `None` if the contract runs only on request.
    #[must_use]
    pub fn due_in(&self, policy: &Policy, waited: Duration) -> Option<Duration> {
        match policy.contract_after {
            _ if self.requested => Some(Duration::ZERO),
            ContractAfter::Wait(wait) => Some(wait.saturating_sub(waited)),
            ContractAfter::Manual => None,
        }
    }
}

impl ServiceContext<'_> {
    /// Schedules the contract of a release that has just completed. Cancels the existing contract
    /// if the release has an older generation, or if the release has no `bin/contract` and that
    /// contract has not been granted yet.
    pub(in crate::fleet) fn schedule_contract(&mut self, rollout: RolloutId, release: &Release) {
        let generation = release.generation();
        let is_waiting = |it: &Contract| it.state == MigrationState::Never;
        let has_contract = release.has_contract();
        self.service.database.contract.take_if(|it| {
            generation < it.release.generation() || (!has_contract && is_waiting(it))
        });
        if !has_contract {
            self.withdraw_contract(rollout, generation);
        }
        if !has_contract
            || self.service.is_migration_undone(release)
            || generation <= self.service.database().contracted
        {
            return;
        }
        self.record_due_contract(release);
        if let Some(contract) = &mut self.service.database.contract {
            // A failed contract is fixed by pushing a new release of the same generation.
            if contract.release.generation() == generation
                && !matches!(contract.state, MigrationState::Running { .. })
            {
                contract.release = release.clone();
            }
            return;
        }
        let backs_up = self.view().has_backup_hosts(self.name);
        let mut partner_has_contract = false;
        self.for_partners(|partner| {
            let takes_over = backs_up && !partner.view().has_backup_hosts(partner.name);
            partner.service.database.contract.take_if(|it| {
                takes_over && is_waiting(it) && it.release.generation() == generation
            });
            partner_has_contract |=
                partner.service.contract().is_some_and(|it| it.release.generation() == generation);
        });
        let release = release.clone();
        let state = MigrationState::Never;
        self.service.database.contract = (!partner_has_contract).then_some(Contract {
            release,
            rollout,
            state,
            requested: false,
            waited: Duration::ZERO,
        });
    }

    /// A push without `bin/contract` withdraws its service's contract of that generation. A
    /// rollback only postpones it.
    fn withdraw_contract(&mut self, rollout: RolloutId, generation: u32) {
        let name = self.name;
        let is_own = |due: &Program| due.generation == generation && due.service == *name;
        let is_push =
            self.service.rollouts().get(&rollout).is_some_and(|it| it.kind == RolloutKind::Push);
        if is_push && self.service.database().history.unfinished.contracts.iter().any(is_own) {
            self.update_history(|history| history.unfinished.contracts.retain(|due| !is_own(due)));
        }
    }

    /// Refuses a release whose generation would skip an unscheduled contract. A scheduled contract
    /// only delays the rollout.
    pub(in crate::fleet) fn check_no_contract_skipped(
        &self,
        release: &Release,
    ) -> Result<(), Refusal> {
        let newest =
            self.service.active().map_or(self.service.last_completed(), |it| it.target.as_ref());
        let skipped = newest.filter(|it| {
            it.has_contract()
                && self.service.allows(it)
                && self.service.database().contracted < it.generation()
                && it.generation() < release.generation()
        });
        match (self.view().check_contracted(release), skipped) {
            (Ok(()) | Err(Obstacle::ContractDue { .. }), Some(skipped)) => {
                Err(Rejection::ContractSkipped { generation: skipped.generation() }.into())
            }
            (Err(due @ Obstacle::ContractDue { .. }), None) => Err(due.into()),
            _ => Ok(()),
        }
    }

    pub(in crate::fleet) fn grant_contract(
        &mut self,
        host: &HostId,
        backed_up: bool,
    ) -> Result<(), Refusal> {
        self.check_not_stopped()?;
        self.freeze.map_or(Ok(()), |freeze| Err(freeze.refusal()))?;
        let contract =
            self.service.contract().filter(|contract| contract.state == MigrationState::Never);
        let release = contract.ok_or_else(nothing_to_contract)?.release.clone();
        if !self.service.is_staged(host, self.host(host)?, &release) {
            return Err(Refusal::NotStaged { host: host.clone(), release: release.id });
        }
        if self.lock_for(Task::Contract, host, &release, backed_up)? {
            let state = MigrationState::Running { host: host.clone(), started: false };
            self.set_contract_state(state.clone());
            self.emit(
                None,
                Some(host),
                EventKind::Task { task: Task::Contract, release: release.id, state },
            );
        }
        Ok(())
    }

    pub(in crate::fleet) fn set_contract_state(&mut self, state: MigrationState) {
        let Some(contract) = &mut self.service.database.contract else { return };
        let release = contract.release.clone();
        if state != MigrationState::Succeeded {
            contract.state = state;
            // Drop the partners' copies of this contract, which they may have scheduled before they
            // shared the database.
            return self.for_partners(|partner| {
                drop(
                    partner
                        .service
                        .database
                        .contract
                        .take_if(|other| other.release.generation() == release.generation()),
                );
            });
        }
        self.record_result(Task::Contract, &release, &state);
        self.raise_floor(release.generation(), &release, None);
        self.record_contracted(release.generation());
    }

    pub(in crate::fleet) fn record_contracted(&mut self, generation: u32) {
        self.update_database(|database| {
            database.contracted = database.contracted.max(generation);
            database.history.unfinished.contracts.retain(|due| generation < due.generation);
        });
        self.for_self_and_partners(|context| {
            context
                .service
                .database
                .contract
                .take_if(|contract| contract.release.generation() <= generation);
            context.prune_staged();
        });
    }

    pub(in crate::fleet) fn checkpoint_contract_timer(
        &mut self,
        waited: Duration,
    ) -> Result<(), Refusal> {
        self.service.database.contract.as_mut().ok_or_else(nothing_to_contract)?.waited = waited;
        self.touch();
        Ok(())
    }

    /// Skips the remaining delay of the contract on this service's database.
    pub(in crate::fleet) fn request_contract(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let mut result = Err(nothing_to_contract());
        self.for_self_and_partners(|context| match &mut context.service.database.contract {
            Some(Contract {
                state: state @ (MigrationState::Failed { .. } | MigrationState::Unknown { .. }),
                release,
                ..
            }) => {
                result = result.clone().or(Err(Rejection::ContractUnresolved {
                    service: context.name.clone(),
                    release: release.id.clone(),
                    state: state.label().into(),
                }
                .into()));
            }
            Some(contract) => {
                contract.requested = true;
                context.emit(
                    None,
                    None,
                    EventKind::OperatorAction { action: "contract".into(), by: by.clone() },
                );
                result = Ok(Reply::Done);
            }
            None => (),
        });
        result
    }

    /// Applies an operator's verdict to a contract of `release` that has failed or whose result is
    /// unknown. Returns `None` if there is no such contract.
    pub(in crate::fleet) fn resolve_contract(
        &mut self,
        release: &ReleaseId,
        verdict: Verdict,
        by: &Operator,
    ) -> Option<Result<Reply, Refusal>> {
        let is_open = |it: &Contract| {
            matches!(it.state, MigrationState::Failed { .. } | MigrationState::Unknown { .. })
        };
        let generation = self
            .service
            .contract()
            .filter(|it| it.release.id == *release && is_open(it))?
            .release
            .generation();
        let view = self.view();
        // A failed backup does not raise the floor, so hosts may be running an older generation
        // again.
        if verdict == Verdict::Succeeded
            && let Err(obstacle) =
                view.database_services().try_for_each(|entry| view.check_service(entry, generation))
        {
            return Some(Err(obstacle.into()));
        }
        let state = match verdict {
            Verdict::Succeeded => MigrationState::Succeeded,
            Verdict::Failed => {
                MigrationState::Failed { reason: self.verdict_reason(by), tail: "".into() }
            }
            Verdict::Retry => MigrationState::Never,
        };
        self.service.database.contract.as_mut()?.requested = true;
        let action = format!("resolve the contract as {}", stored_text::verdict_text(verdict));
        self.emit(None, None, EventKind::OperatorAction { action, by: by.clone() });
        self.emit(
            None,
            None,
            EventKind::Task {
                task: Task::Contract,
                release: release.clone(),
                state: state.clone(),
            },
        );
        self.set_contract_state(state);
        self.cancel_contract_if_ahead();
        Some(Ok(Reply::Done))
    }

    /// Marks the contract of `release` as unknown after a recovery, because it may have run.
    pub(super) fn mark_contract_unknown(&mut self, release: &Release) {
        let is_known = |it: &Contract| {
            let is_covered = it.state != MigrationState::Never
                && release.generation() <= it.release.generation();
            is_covered || matches!(it.state, MigrationState::Running { .. })
        };
        if !self.service.allows(release)
            || self
                .view()
                .database_services()
                .any(|(_, service)| service.contract().is_some_and(is_known))
        {
            return;
        }
        let Some(host) = self.members().next().map(|(host, _)| host.clone()) else { return };
        let reason = "the cluster was rebuilt, and it may have run before".into();
        let rollout = RolloutId(self.writer.revision.0);
        let state = MigrationState::Unknown { host, reason, tail: "".into() };
        self.service.database.contract = Some(Contract {
            release: release.clone(),
            rollout,
            state: state.clone(),
            requested: false,
            waited: Duration::ZERO,
        });
        self.update_contract_secrets();
        self.set_contract_state(state);
    }

    /// A recovered contract must not wait for a version of the secrets that no longer exists.
    pub(in crate::fleet) fn update_contract_secrets(&mut self) {
        if self.level >= since::DISK_COMPARISON {
            self.service.database.use_secrets(self.service.secrets.current());
        }
    }
}

fn nothing_to_contract() -> Refusal {
    Rejection::NoContract.into()
}
