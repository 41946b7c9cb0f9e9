//! Combines the rollouts of a push into one result.

use std::collections::BTreeMap;

use crate::{
    Exit,
    v1::{Outcome, Rollout, RolloutWord},
};

/// The rollouts that one request began: a push, a rollback or a restart.
#[derive(Debug, Clone)]
pub struct Push<'a> {
    /// Never empty.
    rollouts: Vec<&'a Rollout>,
}

/// The steps of a rollout, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PushStep {
    Queue,
    Stage,
    Migrate,
    Canary,
    Waves,
    Done,
}

impl<'a> Push<'a> {
    /// Groups the rollouts of any services into pushes, newest first.
    pub fn group(rollouts: impl IntoIterator<Item = &'a Rollout>) -> Vec<Self> {
        // One log entry can begin the rollbacks of unrelated pushes, which then share an id.
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for rollout in rollouts {
            groups.entry((rollout.id, rollout.rollback_of)).or_default().push(rollout);
        }
        groups.into_values().rev().map(Self::new).collect()
    }

    /// The push of `rollout`, with its partners among `others`.
    pub fn of(rollout: &'a Rollout, others: impl IntoIterator<Item = &'a Rollout>) -> Self {
        let partners = others.into_iter().filter(|it| {
            (it.id, it.rollback_of) == (rollout.id, rollout.rollback_of)
                && it.service != rollout.service
        });
        Self::new(partners.chain([rollout]).collect())
    }

    fn new(mut rollouts: Vec<&'a Rollout>) -> Self {
        let order: Vec<_> = rollouts.iter().flat_map(|it| &it.joint).collect();
        rollouts.sort_by_key(|it| order.iter().position(|name| **name == it.service));
        Self { rollouts }
    }

    /// One rollout for each service, in the order of the push.
    #[must_use]
    pub fn rollouts(&self) -> &[&'a Rollout] {
        &self.rollouts
    }

    /// The application's name, or else the names of the services.
    #[must_use]
    pub fn title(&self) -> String {
        let services: Vec<_> = self.rollouts.iter().map(|it| it.service.as_str()).collect();
        let mut releases = self.rollouts.iter().flat_map(|it| it.target.iter().chain(&it.before));
        let name = releases.find_map(|it| it.application_name());
        name.map_or_else(|| services.join(", "), str::to_owned)
    }

    /// The rollout whose state is that of the whole push: a halted one, an unfinished one, or the
    /// one with the worst result.
    #[must_use]
    pub fn decisive(&self) -> &'a Rollout {
        let rank = |rollout: &&Rollout| {
            let is_halted = rollout.phase_kind() == RolloutWord::Halted;
            let result = rollout
                .exit_code()
                .map(|code| Exit::WORST_FIRST.iter().position(|it| it.code() == code));
            (rollout.is_left_out(), !is_halted, result, !rollout.has_own_failure())
        };
        self.rollouts.iter().copied().min_by_key(rank).unwrap_or(self.rollouts[0])
    }

    /// The state of one service, such as "completed" or "not changed, because web failed".
    #[must_use]
    pub fn state_of(&self, rollout: &Rollout) -> String {
        // Every service records the failure of the shared migration.
        if rollout.outcome() == Outcome::FailedInMigration
            && rollout.service != self.decisive().service
            && rollout.waves == 0
            && !rollout.downtime.is_some_and(|it| it.stopped)
        {
            return "not changed, because the migration failed".into();
        }

        let state = if rollout.is_left_out() { "not changed".into() } else { rollout.state() };
        let follows = rollout.is_left_out() || rollout.outcome() == Outcome::RolledBack;
        if !follows || rollout.has_own_failure() {
            return state;
        }

        match self.rollouts.iter().find(|it| it.has_own_failure()) {
            Some(cause) if cause.outcome() == Outcome::FailedInMigration => {
                format!("{state}, because the migration failed")
            }
            Some(cause) => format!("{state}, because {} failed", cause.service),
            None => state,
        }
    }

    /// The step that a service is in, or in which it ended. All earlier steps have succeeded.
    #[must_use]
    pub fn step_of(&self, rollout: &Rollout) -> PushStep {
        if rollout.exit_code().is_none() && rollout.phase_kind() != RolloutWord::RollingBack {
            return rollout.step();
        }

        // An ended rollout does not record its last phase. But no service changes a host before
        // all have staged and migrated.
        let shared = self.rollouts.iter().map(|it| it.step().min(PushStep::Canary));
        shared.fold(rollout.step(), PushStep::max)
    }
}

impl Rollout {
    /// Whether its joint push ended in another service, before it had touched any host.
    #[must_use]
    pub fn is_left_out(&self) -> bool {
        !self.joint.is_empty()
            && self.outcome() == Outcome::Failed
            && self.waves == 0
            && !self.has_own_failure()
            && !self.downtime.is_some_and(|it| it.stopped)
    }

    fn has_own_failure(&self) -> bool {
        !self.failures.is_empty()
            || self.fired_alarm.is_some()
            || self.outcome() == Outcome::FailedInMigration
    }

    fn outcome(&self) -> Outcome {
        self.phase.as_ref().map(|phase| phase.outcome()).unwrap_or_default()
    }

    fn step(&self) -> PushStep {
        let Some(phase) = &self.phase else { return PushStep::Queue };
        let kind =
            if phase.word() == RolloutWord::Halted { phase.halted_during() } else { phase.word() };
        match (kind, phase.outcome(), self.waves) {
            (RolloutWord::Queued, ..) => PushStep::Queue,
            (_, Outcome::Completed, _) => PushStep::Done,
            (RolloutWord::Migrating, ..) | (_, Outcome::FailedInMigration, _) => PushStep::Migrate,
            (.., 2..) => PushStep::Waves,
            (RolloutWord::Rolling, ..) | (.., 1) => PushStep::Canary,
            _ => PushStep::Stage,
        }
    }
}
