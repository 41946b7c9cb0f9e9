//! One push to several services. Each service gets a rollout with the same id. The rollouts run in order and complete
//! in the same log entry, so that all can still be rolled back if one fails.

use crate::{
    RolloutId, ServiceName,
    fleet::{
        Fleet, Halt, Halting, LEVEL_4, Obstacle, Operator, Outcome, PartState, Refusal, Rollout,
        RolloutPhase, Service, View,
        context::{EventWriter, ServiceContext},
    },
};

impl Rollout {
    /// Whether all hosts have finished, and at least one runs the release.
    fn is_rolled_out(&self) -> bool {
        self.is_proven()
            && !self.parts.values().any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
    }
}

impl<'a> View<'a> {
    /// The rollouts of a joint push, in order. Empty for a push to a single service.
    pub(crate) fn joint_members(&self, rollout: &Rollout) -> impl Iterator<Item = &'a Rollout> {
        rollout.joint.iter().filter_map(|name| Some(&**self.named(name)?.1.rollouts.get(&rollout.id)?))
    }

    /// The rollout itself, and the other rollouts of its joint push.
    pub(in crate::fleet) fn whole_push(&self, rollout: &'a Rollout) -> impl Iterator<Item = &'a Rollout> {
        self.joint_members(rollout).filter(|other| other.service != rollout.service).chain([rollout])
    }

    /// A rollout of the joint push that has ended or is being undone.
    pub(crate) fn ended_member(&self, rollout: &Rollout) -> Option<&'a Rollout> {
        self.joint_members(rollout).find(|member| {
            matches!(member.phase, RolloutPhase::RollingBack { .. } | RolloutPhase::Ended { .. })
        })
    }

    /// Checks that all rollouts of the joint push are rolling and not paused, and that the earlier ones have updated their hosts.
    pub(crate) fn check_turn(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        let mut earlier = self.joint_members(rollout).take_while(|it| it.service != rollout.service);
        let held =
            self.joint_members(rollout).find(|it| it.phase != RolloutPhase::Rolling || it.paused.is_some());
        let first = held.or_else(|| earlier.find(|it| !it.is_rolled_out()));
        first.map_or(Ok(()), |it| Err(Obstacle::OtherService { service: it.service.clone() }))
    }

    /// Checks that this rollout may complete the push. In a joint push, only the last service's rollout may.
    pub(crate) fn check_completes(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        match rollout.joint.last() {
            Some(last) if *last != rollout.service => Err(Obstacle::OtherService { service: last.clone() }),
            _ => self.check_turn(rollout),
        }
    }
}

impl Fleet {
    /// Rolls back the rest of a joint push when one of its rollouts fails. Runs after every command, because many kinds
    /// of command can fail a rollout.
    pub(in crate::fleet) fn propagate_joint_failures(&mut self, writer: &mut EventWriter) {
        let failed = |(name, service): (&ServiceName, &Service)| {
            let active = service.active().filter(|active| !active.joint.is_empty())?;
            let cause = self.view(name, service).ended_member(active)?;
            let is_replaced = matches!(cause.outcome(), Some(Outcome::Superseded { .. }));
            Some((
                name.clone(),
                active.id,
                is_replaced,
                format!("the rollout of {} is {}", cause.service, cause.phase),
            ))
        };
        for (name, id, is_replaced, cause) in self.services.iter().filter_map(failed).collect::<Vec<_>>() {
            if let Ok(mut context) = self.context(&name, writer) {
                context.fail_joint_member(id, is_replaced, cause);
            }
        }
    }
}

impl ServiceContext<'_> {
    /// Runs `work` for each service of the rollout's push, in order, until one fails.
    pub(in crate::fleet) fn for_joint(
        &mut self,
        id: RolloutId,
        mut work: impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        match self.rollout(id)?.joint.clone().as_slice() {
            [] => work(self),
            names => names.iter().try_for_each(|name| self.switch_to(name, &mut work)?),
        }
    }

    fn fail_joint_member(&mut self, id: RolloutId, is_replaced: bool, cause: String) {
        if let Some(rollback) =
            self.rollout_mut(id).ok().filter(|rollout| is_replaced && rollout.is_protected())
        {
            // A fix for one service must not return the others to the bad release.
            rollback.joint.clear();
            self.touch();
        } else if !self.needs_rollback(id) {
            self.finish(id, &Outcome::Failed);
        } else if LEVEL_4 <= self.level && self.service.rollouts.contains_key(&self.new_rollout_id()) {
            // The undo would overwrite the rollout that this entry began. The planner proposes another entry for it.
            self.touch();
        } else if self.rollout(id).is_ok_and(|it| self.service.may_undo(it)) {
            self.roll_back(id, false, &Operator::default());
        } else if let Ok(rollout) = self.rollout_mut(id) {
            // Detach the rollout from the joint push, so that the operator's decision affects only this service.
            rollout.joint.clear();
            if !matches!(rollout.phase, RolloutPhase::Halted { .. }) {
                self.halt(id, Halting::Rolling, Halt::NoWayBack { cause });
            }
        }
    }
}
