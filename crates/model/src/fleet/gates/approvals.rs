//! Approvals and overrides. Each belongs to one gate of one rollout.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Advance;
use crate::{
    RolloutId,
    fleet::{
        Ban, EventKind, Fleet, Operator, Refusal, Rejection, Reply, Request, Rollout, RolloutKind,
        RolloutPhase, context::ServiceContext, since,
    },
    policy::{FREEZE, Gate},
};

/// One person's approval at one gate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The gate's name.
    pub gate: String,
    pub by: Operator,
    /// The approver is authenticated, and has not pushed the release. Other approvals count only
    /// with `self_approval`.
    pub is_independent: bool,
    /// The approver was banned while the rollout was open. Lifting the ban does not restore the
    /// approval.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_revoked: bool,
}

impl Operator {
    /// The caller's configured name, which is the same for all of a person's keys. `None` if
    /// unauthenticated.
    #[must_use]
    pub fn person(&self) -> Option<&str> {
        let caller = self.caller.as_deref()?;
        (!matches!(caller.auth_method.as_str(), "loopback" | "address" | "agent"))
            .then_some(caller.name.as_str())
    }
}

impl Rollout {
    /// The approvals that count at the gate.
    pub(crate) fn approvals<'a>(&'a self, gate: &'a Gate) -> impl Iterator<Item = &'a Approval> {
        self.gating.approvals.iter().filter(|it| {
            it.gate == gate.name && !it.is_revoked && (it.is_independent || gate.self_approval)
        })
    }

    pub(crate) fn lacks_approvals(&self, gate: &Gate) -> bool {
        self.approvals(gate).count() < gate.approvals as usize && !self.has_opened(&gate.name)
    }
}

impl Fleet {
    /// Revokes the approvals that banned people have given to open rollouts.
    pub(in crate::fleet) fn revoke_banned_approvals(&mut self) {
        if self.level < since::STRICT_APPROVALS {
            return;
        }
        let is_banned = |approval: &Approval| {
            !approval.is_revoked
                && approval.by.person().is_some_and(|person| {
                    self.keyring.bans().contains_key(&Ban::Person(person.into()))
                })
        };
        for service in self.services.values_mut() {
            let open = service.rollouts.open_mut();
            for rollout in open.filter(|rollout| rollout.gating.approvals.iter().any(is_banned)) {
                for approval in &mut Arc::make_mut(rollout).gating.approvals {
                    approval.is_revoked |= is_banned(approval);
                }
                service.changed = self.revision;
            }
        }
    }

    /// Refuses an approval that an agent accepted before it learned of the approver's ban.
    pub(in crate::fleet) fn check_approver(
        &self,
        request: &Request,
        by: &Operator,
    ) -> Result<(), Refusal> {
        match by.person().filter(|_| {
            self.level >= since::STRICT_APPROVALS && matches!(request, Request::Approve { .. })
        }) {
            Some(person) if self.keyring.bans().contains_key(&Ban::Person(person.into())) => {
                Err(Rejection::Banned { person: person.into() }.into())
            }
            _ => Ok(()),
        }
    }
}

impl ServiceContext<'_> {
    /// Counts a person whose push has joined an open rollout as its pusher, also for approvals
    /// already given.
    pub(in crate::fleet) fn record_pusher(&mut self, id: RolloutId, by: &Operator) {
        let Some(person) = by.person().filter(|_| self.level >= since::STRICT_APPROVALS) else {
            return;
        };
        // A rollout that has ended needs no record.
        let _ = self.for_joint(id, |context| {
            let rollout = context.rollout_mut(id)?;
            if rollout.by.person() != Some(person)
                && rollout.gating.pushers.insert(person.to_owned())
            {
                for approval in &mut rollout.gating.approvals {
                    approval.is_independent &= approval.by.person() != Some(person);
                }
                context.touch();
                context.revoke_held_grants();
            }
            Ok(())
        });
    }

    pub(in crate::fleet) fn approve(
        &mut self,
        id: RolloutId,
        name: Option<&str>,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let rollout = self.rollout_at_gates(id)?;
        let mut gates = self.gates_to_approve(rollout, name)?;
        let independence = self.check_independent(rollout, by);
        let is_independent = independence.is_ok();
        gates.retain(|gate| is_independent || gate.self_approval);
        if gates.is_empty() {
            independence?;
        }
        gates.retain(|gate| {
            rollout.lacks_approvals(gate)
                && rollout.approvals(gate).all(|it| it.by.person() != by.person())
        });
        for gate in gates.iter().map(|gate| gate.name.clone()).collect::<Vec<_>>() {
            self.emit(
                Some(id),
                None,
                EventKind::OperatorAction {
                    action: format!("approve gate {gate}"),
                    by: by.clone(),
                },
            );
            self.rollout_mut(id)?.gating.approvals.push(Approval {
                gate,
                by: by.clone(),
                is_independent,
                is_revoked: false,
            });
        }
        Ok(Reply::Done)
    }

    pub(in crate::fleet) fn open_gate(
        &mut self,
        id: RolloutId,
        name: &str,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if self.rollout_at_gates(id)?.has_opened(name) {
            return Ok(Reply::Done);
        }
        let policy = &self.service.policy;
        let names = policy
            .gates
            .iter()
            .map(|it| it.name.as_str())
            .chain(policy.alarms.iter().map(|it| it.name.as_str()));
        let names: Vec<&str> = names.chain(self.freeze.map(|_| FREEZE)).collect();
        if !names.contains(&name) {
            return Err(Refusal::Rejected(match name {
                FREEZE => Rejection::NotFrozen,
                _ if names.is_empty() => Rejection::NoGates { service: self.name.clone() },
                _ => Rejection::UnknownGate {
                    service: self.name.clone(),
                    gate: name.into(),
                    known: names.into_iter().map(Into::into).collect(),
                },
            }));
        }
        self.rollout_mut(id)?.gating.opened.insert(name.to_owned(), by.clone());
        self.emit(
            Some(id),
            None,
            EventKind::OperatorAction { action: format!("open gate {name}"), by: by.clone() },
        );
        Ok(Reply::Done)
    }

    fn rollout_at_gates(&self, id: RolloutId) -> Result<&Rollout, Refusal> {
        let problem = match self.service.rollouts().get(&id) {
            None => Rejection::UnknownRollout { service: self.name.clone(), rollout: id },
            Some(it)
                if matches!(
                    it.phase,
                    RolloutPhase::Ended { .. } | RolloutPhase::RollingBack { .. }
                ) =>
            {
                Rejection::RolloutEnded { rollout: id, phase: it.phase.label().into() }
            }
            Some(it) if self.service.is_exempt(it) => Rejection::RollbackHasNoGates { rollout: id },
            Some(it) => return Ok(it),
        };
        Err(problem.into())
    }

    /// The gates that an approval applies to. Without `name`, these are the gates that block the
    /// rollout now, or else the earliest ones. Later gates must be named, so that a delayed
    /// approval cannot open the next gate by accident.
    fn gates_to_approve(
        &self,
        rollout: &Rollout,
        name: Option<&str>,
    ) -> Result<Vec<&Gate>, Refusal> {
        let mut gates: Vec<&Gate> =
            self.service.policy.gates.iter().filter(|gate| gate.approvals > 0).collect();
        let names = gates.iter().map(|gate| gate.name.clone()).collect();
        let Some(first) = gates.iter().map(|gate| gate.at).min() else {
            return Err(Rejection::NoApprovalGates { service: self.name.clone() }.into());
        };
        if let Some(name) = name {
            let gate = gates.into_iter().find(|gate| gate.name == name);
            let unknown =
                || Rejection::UnknownApprovalGate { gate: name.into(), known: names }.into();
            return gate.map(|gate| vec![gate]).ok_or_else(unknown);
        }
        let view = self.view();
        let mut due = view.conditions(rollout, view.progress(rollout).next).unapproved;
        let is_before_wave = rollout.wave_soaked || rollout.gating.awaits_wave;
        if due.is_empty() && rollout.phase == RolloutPhase::Rolling && is_before_wave {
            // Wave gates also apply to a first wave that extends an earlier push's canary.
            due = view.conditions(rollout, Advance::Wave).unapproved;
        }
        if !due.is_empty() {
            return Ok(due);
        }
        if gates.iter().filter(|gate| rollout.lacks_approvals(gate)).map(|gate| gate.at).min()
            > Some(first)
        {
            let id = rollout.id;
            return Err(Rejection::NoApprovalDue { rollout: id, known: names }.into());
        }
        gates.retain(|gate| gate.at == first);
        Ok(gates)
    }

    /// Checks that the approver is authenticated and has not pushed the release. Earlier pushes
    /// count too. Otherwise the author could have CI or a channel push the release again, and
    /// approve that rollout.
    fn check_independent(&self, rollout: &Rollout, by: &Operator) -> Result<(), Refusal> {
        let Some(person) = by.person() else {
            return Err(Rejection::AnonymousApproval.into());
        };
        let pushed = |other: &Rollout| {
            other
                .target
                .as_ref()
                .filter(|_| other.kind == RolloutKind::Push)
                .map(|target| target.id.clone())
        };
        let is_same = |it: &Rollout| {
            it.id == rollout.id || (pushed(it).is_some() && pushed(it) == pushed(rollout))
        };
        let is_pusher = |other: &Rollout| {
            other.by.person() == Some(person) || other.gating.pushers.contains(person)
        };
        match self.service.rollouts().values().rfind(|it| is_pusher(it) && is_same(it)) {
            Some(own) => {
                Err(Rejection::SelfApproval { person: person.into(), rollout: own.id }.into())
            }
            None => Ok(()),
        }
    }
}
