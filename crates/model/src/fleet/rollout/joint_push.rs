//! One push to several services. Each service gets a rollout with the same id. The rollouts run in
//! order and complete in the same log entry, so that all can still be rolled back if one fails.
//!
//! From fleet level 4 each rollout can wait in its service's queue. One that becomes active early
//! waits for the others.

use super::admission::{Admission, Claim};
use crate::{
    RolloutId, ServiceName,
    fleet::{
        Availability, Fleet, Halt, HaltedPhase, Obstacle, Operator, Outcome, PartState, Refusal,
        Rollout, RolloutPhase, Service, View,
        context::{EventWriter, ServiceContext},
        since,
    },
};

impl Rollout {
    /// Whether all hosts have finished, and at least one runs the release.
    pub(super) fn is_rolled_out(&self) -> bool {
        self.is_proven()
            && !self
                .parts
                .values()
                .any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
    }
}

impl<'a> View<'a> {
    /// The rollouts of a joint push, in order. Empty for a push to a single service.
    pub(crate) fn joint_members(&self, rollout: &Rollout) -> impl Iterator<Item = &'a Rollout> {
        rollout
            .joint
            .iter()
            .filter_map(|name| Some(&**self.find_service(name)?.1.rollouts().get(&rollout.id)?))
    }

    /// The rollout itself, and the other rollouts of its joint push.
    pub(crate) fn push_members(&self, rollout: &'a Rollout) -> impl Iterator<Item = &'a Rollout> {
        self.joint_members(rollout)
            .filter(|other| other.service != rollout.service)
            .chain([rollout])
    }

    /// The rollouts of the joint push that wait in the queues of other services.
    pub(in crate::fleet) fn queued_members(
        &self,
        rollout: &Rollout,
    ) -> impl Iterator<Item = &'a Rollout> {
        self.joint_members(rollout).filter(|member| {
            member.service != rollout.service
                && self.service_of(member).next_id() == Some(member.id)
        })
    }

    /// Checks that the other services of a queued joint push have staged it, and that their active
    /// rollouts yield.
    pub(crate) fn check_joint_takeover(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        let is_ready = |member: &Rollout| {
            let (Some((name, service)), Some(target)) =
                (self.find_service(&member.service), &member.target)
            else {
                return false;
            };
            let is_staged = self.members(name).all(|(host, host_service)| {
                !member.has_host(host)
                    || service.is_staged(host, host_service, target)
                    || host_service.availability == Availability::Unknown
            });
            let may_replace = |active| {
                member.phase == RolloutPhase::Staging
                    && View { name, service, ..self.clone() }.admit(active, Claim::Staged)
                        == Admission::Now
            };
            is_staged
                && !member.is_halted()
                && service.active().filter(|it| it.id != member.id).is_none_or(may_replace)
        };
        let waiting =
            self.joint_members(rollout).find(|it| it.service != rollout.service && !is_ready(it));
        waiting.map_or(Ok(()), |it| Err(Obstacle::OtherService { service: it.service.clone() }))
    }

    /// A rollout of the joint push that has ended or is being undone.
    pub(crate) fn ended_member(&self, rollout: &Rollout) -> Option<&'a Rollout> {
        self.joint_members(rollout).find(|member| {
            matches!(member.phase, RolloutPhase::RollingBack { .. } | RolloutPhase::Ended { .. })
        })
    }

    /// Checks that the rollout may change its hosts.
    pub(crate) fn check_turn(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        self.check_members(rollout, !rollout.is_urgent())
    }

    /// Checks that all rollouts of the joint push are rolling and not paused. With `in_order`, the
    /// earlier ones must have updated their hosts.
    fn check_members(&self, rollout: &Rollout, in_order: bool) -> Result<(), Obstacle> {
        let mut earlier =
            self.joint_members(rollout).take_while(|it| it.service != rollout.service);
        let blocked = self
            .joint_members(rollout)
            .find(|it| it.phase != RolloutPhase::Rolling || it.paused.is_some());
        let first = blocked.or_else(|| earlier.find(|it| in_order && !it.is_rolled_out()));
        first.map_or(Ok(()), |it| Err(Obstacle::OtherService { service: it.service.clone() }))
    }

    /// Checks that this rollout may complete the push. In a joint push, only the last service's
    /// rollout may.
    pub(crate) fn check_completes(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        match rollout.joint.last() {
            Some(last) if *last != rollout.service => {
                Err(Obstacle::OtherService { service: last.clone() })
            }
            _ => self.check_members(rollout, true),
        }
    }
}

impl Fleet {
    /// Rolls back the rest of a joint push when one of its rollouts fails. Runs after every
    /// command, because many kinds of command can fail a rollout.
    pub(in crate::fleet) fn propagate_joint_failures(&mut self, writer: &mut EventWriter) {
        self.end_incomplete_queued_pushes(writer);
        let failed = |(name, service): (&ServiceName, &Service)| {
            let active = service.active().filter(|active| !active.joint.is_empty())?;
            let cause = self.view(name, service).ended_member(active)?;
            let replaced =
                cause.outcome().filter(|it| matches!(it, Outcome::Superseded { .. })).cloned();
            Some((
                name.clone(),
                active.id,
                replaced,
                format!("the rollout of {} is {}", cause.service, cause.phase.label()),
            ))
        };
        for (name, id, replaced, cause) in
            self.services.iter().filter_map(failed).collect::<Vec<_>>()
        {
            if let Ok(mut context) = self.context(&name, writer) {
                context.fail_joint_member(id, replaced, cause);
            }
        }
    }

    /// Ends each queued rollout whose joint push has ended in another service, with the same
    /// outcome.
    fn end_incomplete_queued_pushes(&mut self, writer: &mut EventWriter) {
        let incomplete = |(name, service): (&ServiceName, &Service)| {
            let next = service.next().filter(|next| !next.joint.is_empty())?;
            let outcome = match self.view(name, service).ended_member(next)?.outcome() {
                Some(outcome @ (Outcome::Superseded { .. } | Outcome::Aborted)) => outcome.clone(),
                _ => Outcome::Failed,
            };
            Some((name.clone(), next.id, outcome))
        };
        for (name, id, outcome) in self.services.iter().filter_map(incomplete).collect::<Vec<_>>() {
            if let Ok(mut context) = self.context(&name, writer) {
                context.finish(id, &outcome);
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

    fn fail_joint_member(&mut self, id: RolloutId, replaced: Option<Outcome>, cause: String) {
        if let Some(rollback) =
            self.rollout_mut(id).ok().filter(|rollout| replaced.is_some() && rollout.is_protected())
        {
            // A fix for one service must not return the others to the bad release.
            rollback.joint.clear();
            self.touch();
        } else if !self.needs_rollback(id) {
            let view = self.view();
            let is_untouched = self
                .rollout(id)
                .is_ok_and(|it| view.push_members(it).all(Rollout::has_changed_no_host));
            self.finish(
                id,
                &replaced
                    .filter(|_| self.level >= since::QUEUED_JOINT_PUSHES && is_untouched)
                    .unwrap_or(Outcome::Failed),
            );
        } else if self.level >= since::QUEUED_JOINT_PUSHES
            && self.service.rollouts().contains_key(&self.new_rollout_id())
        {
            // A rollout's id is its log revision, and this entry has already begun a rollout. So
            // the rollback must wait for another entry, which the planner proposes.
            self.touch();
        } else if self.rollout(id).is_ok_and(|it| self.service.may_undo(it)) {
            self.roll_back(id, false, &Operator::default());
        } else if let Ok(rollout) = self.rollout_mut(id) {
            // Detach the rollout from the joint push, so that the operator's decision affects only
            // this service.
            rollout.joint.clear();
            if !matches!(rollout.phase, RolloutPhase::Halted { .. }) {
                self.halt(id, HaltedPhase::Rolling, Halt::NoRevertPath { cause });
            }
        }
    }
}
