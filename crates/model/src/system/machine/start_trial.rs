//! Accepts a grant, and prepares and starts its trial.

use super::{Effect, Facts, Goal, Machine};
use crate::{
    Timestamp,
    fleet::{Cause, ChangeGrant, Failure, PhaseKind},
    host::{MAX_GRANT_AGE, Presence},
    system::{
        End, SystemAssignment, Verdict,
        ledger::Change,
        trial::{Plan, Trial},
    },
};

#[derive(Debug)]
pub(super) enum Preparation {
    Running,
    /// The plan and, once the fleet has accepted the request to begin, the time that request was
    /// sent.
    Ready(Plan, Option<Timestamp>),
}

impl Machine {
    pub(super) fn take_grant(&mut self, facts: &Facts<'_>) {
        let grant = facts.grant().filter(|grant| self.ledger.fence() < Some(grant.fence));
        self.preparation.take_if(|(fence, _)| Some(*fence) != grant.map(|grant| grant.fence));
        let (Some(grant), Some((service, assigned))) = (grant, facts.assigned()) else { return };
        // All services must be observed first, to know which ones have to work after the change.
        let is_observed =
            facts.services.values().all(|status| status.presence != Presence::Unknown);
        match &self.preparation {
            _ if grant.revert => self.end(grant.fence, End::Reverted),
            None => self.prepare(grant, assigned, facts),
            Some((_, Preparation::Ready(plan, Some(requested_at))))
                if facts.now.since(*requested_at) <= MAX_GRANT_AGE && is_observed =>
            {
                let trial = Trial::new(grant.fence, plan.clone(), facts.boot.to_owned(), facts.now);
                self.preparation = None;
                self.ledger.change = Some(Change {
                    fence: grant.fence,
                    to: grant.to.clone(),
                    required: facts.serving(),
                    level: self.level,
                    witness: None,
                    was_stuck: false,
                    soak: service.policy.soak,
                });
                self.effects.push(Effect::CreateTrial(Box::new(trial)));
            }
            Some(_) => (),
        }
    }

    fn prepare(&mut self, grant: &ChangeGrant, assigned: &SystemAssignment, facts: &Facts<'_>) {
        let earlier = self
            .ledger
            .system_under(grant.to.as_ref(), &assigned.undone)
            .filter(|_| assigned.rolls_back)
            .cloned();
        let verdict = grant.to.as_ref().map(|to| facts.verdicts.get(&to.id));
        let goal = match (assigned.reboot, verdict, earlier) {
            (Some(reboot), ..) => Goal::Reboot(reboot),
            // A restarted agent has not checked the release yet.
            (_, Some(None), _)
                if facts.assigned().is_some_and(|(service, _)| {
                    grant.to.iter().all(|to| service.stage.contains(to))
                }) =>
            {
                return;
            }
            (_, Some(None), _) => {
                return self
                    .end(grant.fence, End::Abandoned("the release is no longer wanted".into()));
            }
            (_, Some(Some(Verdict::Refused(reason) | Verdict::Unavailable(reason))), _) => {
                return self.end(grant.fence, End::Abandoned(reason.clone()));
            }
            (_, Some(Some(Verdict::Ready { system })), _) => {
                Goal::Install { release: grant.to.clone(), system: system.clone() }
            }
            (.., Some(system)) => Goal::Install { release: None, system },
            (_, None, None) if self.ledger.system.is_some() || self.ledger.damaged => {
                let reason = "the host has no earlier system to go back to".into();
                let failure = Failure {
                    phase: PhaseKind::Granted,
                    cause: Cause::Infrastructure,
                    reason,
                    tail: "".into(),
                };
                return self.end(grant.fence, End::Failed(failure));
            }
            _ => return self.keep_unchanged(grant, None, facts),
        };
        match goal {
            Goal::Install { system, .. } if self.installed(facts).as_ref() == Some(&system) => {
                self.keep_unchanged(grant, Some(system), facts);
            }
            _ if !assigned.has_services => {
                self.end(
                    grant.fence,
                    End::Abandoned("the host's system has changed since the grant".into()),
                );
            }
            goal => {
                self.preparation = Some((grant.fence, Preparation::Running));
                self.effects.push(Effect::Prepare(grant.fence, goal));
            }
        }
    }

    fn keep_unchanged(&mut self, grant: &ChangeGrant, system: Option<String>, facts: &Facts<'_>) {
        self.ledger.record_change(grant.to.clone(), self.installed(facts), system);
        self.end(grant.fence, End::Changed);
    }
}
