//! Approvals and overrides. Each belongs to one gate of one rollout.

use serde::{Deserialize, Serialize};

use super::Advance;
use crate::{
    RolloutId,
    fleet::{
        EventKind, Operator, Refusal, Reply, Rollout, RolloutKind, RolloutPhase, context::ServiceContext,
    },
    policy::{FREEZE, Gate},
};

/// One person's approval at one gate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The gate's name.
    pub gate: String,
    pub by: Operator,
    /// The approver is authenticated, and has not pushed the release. Other approvals count only with `self_approval`.
    pub is_independent: bool,
}

impl Operator {
    /// The caller's configured name, which is the same for all of a person's keys. `None` if unauthenticated.
    pub(crate) fn person(&self) -> Option<&str> {
        let caller = self.caller.as_deref()?;
        (!matches!(caller.known_by.as_str(), "loopback" | "address" | "agent"))
            .then_some(caller.name.as_str())
    }
}

impl Rollout {
    /// The approvals that count at the gate.
    pub(crate) fn approvals<'a>(&'a self, gate: &'a Gate) -> impl Iterator<Item = &'a Approval> {
        self.gating
            .approvals
            .iter()
            .filter(|it| it.gate == gate.name && (it.is_independent || gate.self_approval))
    }

    pub(crate) fn lacks_approvals(&self, gate: &Gate) -> bool {
        self.approvals(gate).count() < gate.approvals as usize && !self.has_opened(&gate.name)
    }
}

impl ServiceContext<'_> {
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
            rollout.lacks_approvals(gate) && rollout.approvals(gate).all(|it| it.by.person() != by.person())
        });
        for gate in gates.iter().map(|gate| gate.name.clone()).collect::<Vec<_>>() {
            self.emit(
                Some(id),
                None,
                EventKind::Asked { what: format!("approve gate {gate}"), by: by.clone() },
            );
            self.rollout_mut(id)?.gating.approvals.push(Approval { gate, by: by.clone(), is_independent });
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
            return Err(Refusal::NotNow(match name {
                FREEZE => "the fleet is not frozen".to_owned(),
                _ if names.is_empty() => format!("{} has no gates or alarms", self.name),
                _ => format!("{} has no gate or alarm {name:?}; it has {}", self.name, names.join(", ")),
            }));
        }
        self.rollout_mut(id)?.gating.opened.insert(name.to_owned(), by.clone());
        self.emit(Some(id), None, EventKind::Asked { what: format!("open gate {name}"), by: by.clone() });
        Ok(Reply::Done)
    }

    fn rollout_at_gates(&self, id: RolloutId) -> Result<&Rollout, Refusal> {
        let problem = match self.service.rollouts.get(&id) {
            None => format!("{} has no rollout {id}", self.name),
            Some(it) if matches!(it.phase, RolloutPhase::Ended { .. } | RolloutPhase::RollingBack { .. }) => {
                format!("{id} is no longer under way: {}", it.phase)
            }
            Some(it) if self.service.is_exempt(it) => format!("{id} is a rollback, which no gate holds"),
            Some(it) => return Ok(it),
        };
        Err(Refusal::NotNow(problem))
    }

    /// The gates that an approval applies to. Without `name`, these are the gates that block the rollout now, or else
    /// the earliest ones. Later gates must be named, so that a delayed approval cannot open the next gate by accident.
    fn gates_to_approve(&self, rollout: &Rollout, name: Option<&str>) -> Result<Vec<&Gate>, Refusal> {
        let mut gates: Vec<&Gate> =
            self.service.policy.gates.iter().filter(|gate| 0 < gate.approvals).collect();
        let names = gates.iter().map(|gate| gate.name.as_str()).collect::<Vec<_>>().join(", ");
        let Some(first) = gates.iter().map(|gate| gate.at).min() else {
            return Err(Refusal::NotNow(format!("no gate of {} needs approvals", self.name)));
        };
        if let Some(name) = name {
            let gate = gates.into_iter().find(|gate| gate.name == name);
            let unknown = || Refusal::NotNow(format!("no gate {name:?} needs approvals; these do: {names}"));
            return gate.map(|gate| vec![gate]).ok_or_else(unknown);
        }
        let view = self.view();
        let mut due = view.conditions(rollout, view.progress(rollout).next).unapproved;
        if due.is_empty() && rollout.phase == RolloutPhase::Rolling && rollout.wave_soaked {
            // Wave gates also apply to a first wave that extends an earlier push's canary.
            due = view.conditions(rollout, Advance::Wave).unapproved;
        }
        if !due.is_empty() {
            return Ok(due);
        }
        if gates.iter().filter(|gate| rollout.lacks_approvals(gate)).map(|gate| gate.at).min() > Some(first) {
            let id = rollout.id;
            return Err(Refusal::NotNow(format!(
                "{id} is not waiting for an approval; to approve in advance, name one of its gates: {names}"
            )));
        }
        gates.retain(|gate| gate.at == first);
        Ok(gates)
    }

    /// Checks that the approver is authenticated and has not pushed the release. Earlier pushes count too. Otherwise
    /// the author could have CI or a channel push the release again, and approve that rollout.
    fn check_independent(&self, rollout: &Rollout, by: &Operator) -> Result<(), Refusal> {
        let Some(person) = by.person() else {
            return Err(Refusal::NotAllowed(
                "an approval needs an authenticated caller; set up TLS, or set self_approval = true for the gate".into(),
            ));
        };
        let pushed = |other: &Rollout| {
            other.target.as_ref().filter(|_| other.kind == RolloutKind::Push).map(|target| target.id.clone())
        };
        let is_same =
            |it: &Rollout| it.id == rollout.id || (pushed(it).is_some() && pushed(it) == pushed(rollout));
        match self.service.rollouts.values().rfind(|it| it.by.person() == Some(person) && is_same(it)) {
            Some(own) => Err(Refusal::NotAllowed(format!(
                "{person} is the pusher of this release ({}), so another deployer must approve it",
                own.id
            ))),
            None => Ok(()),
        }
    }
}
