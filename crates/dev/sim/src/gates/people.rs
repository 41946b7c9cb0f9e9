//! The requests of approvers and operators, and of pushers who try to get round a gate.

use model::{
    Policy, ServiceName,
    advice::Remedy,
    fleet::{Act, Caller, Fleet, Operator, Request, Rights, Service},
    planner::{GateWait, Hold, Why},
    policy::FREEZE,
};

use crate::Chance;

const REASON: &str = "an incident";

/// Something that people do about gates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Do what the holds ask for.
    FollowHolds,
    /// Approve any gate, as anyone.
    Approve,
    Override,
    Freeze,
    Thaw,
    Quarantine,
    RollbackAndQuarantine,
    /// Push a policy without gates, as a deployer or with an old client.
    DropGates,
}

/// An authenticated operator.
pub(crate) fn operator(name: &str) -> Operator {
    let caller = Some(Box::new(Caller::new("certificate", name)));
    Operator { caller, rights: Rights::ALL, ..Operator::new(name, REASON) }
}

/// Whether a quarantine has the reason that an [`operator`] gives.
pub(crate) fn is_manual(reason: &str) -> bool {
    reason.ends_with(REASON)
}

/// The acts that carry out a remedy. The approvers never push.
pub(super) fn carry_out(remedy: &Remedy) -> Vec<Act> {
    let ask = |service: &ServiceName, who, request| Act::Ask {
        service: service.clone(),
        by: operator(who),
        request,
    };
    match remedy {
        Remedy::Thaw => vec![Act::Thaw { by: operator("ann") }],
        Remedy::Approve(rollout, service) => ["dan", "eve"]
            .map(|who| ask(service, who, Request::Approve { rollout: *rollout, gate: None }))
            .into(),
        Remedy::OpenGate(gate, rollout, service) => {
            vec![ask(service, "ann", Request::OpenGate { rollout: *rollout, gate: gate.clone() })]
        }
        _ => Vec::new(),
    }
}

fn lacks_comparison(wait: &GateWait) -> bool {
    matches!(wait, GateWait::Unknown { reason, .. } if reason.contains("no unchanged host"))
}

/// The first remedy of each gate that needs a person. Alarms that can be read are left alone, as they must stop holding when
/// they are quiet.
fn remedies(holds: &[Hold]) -> Vec<Act> {
    let is_due = |hold: &&Hold| match &hold.why {
        Why::Gate { wait } if lacks_comparison(wait) => hold.needs_person,
        Why::Gate { wait } => {
            hold.needs_person && !matches!(wait, GateWait::Firing { .. } | GateWait::Unknown { .. })
        }
        _ => false,
    };
    holds
        .iter()
        .filter(is_due)
        .filter_map(|hold| hold.ends_when().remedies().next().map(carry_out))
        .flatten()
        .collect()
}

impl Action {
    pub(crate) fn draw(chance: &mut Chance) -> Self {
        match chance.below(32) {
            0..=11 => Self::FollowHolds,
            12..=20 => Self::Approve,
            21..=23 => Self::Override,
            24..=27 => Self::Freeze,
            28 => Self::Thaw,
            29 => Self::Quarantine,
            30 => Self::RollbackAndQuarantine,
            _ => Self::DropGates,
        }
    }

    /// Its acts in this state. `seed` chooses the service, the gate and the person.
    pub(crate) fn acts(self, seed: u64, fleet: &Fleet, holds: &[Hold]) -> Vec<Act> {
        let mut chance = Chance::new(seed, 0);
        let Some((name, service)) = fleet.services.iter().nth(chance.index(fleet.services.len())) else {
            return Vec::new();
        };
        let mut by = operator(["ann", "bob", "ci"][chance.index(3)]);
        let rollout = service.next.filter(|_| chance.one_in(2)).or(service.active);
        let release = service
            .rollouts
            .values()
            .nth(chance.index(service.rollouts.len()))
            .and_then(|it| it.target.clone());
        let gate = any_gate(&mut chance, service);
        let request = match self {
            Self::FollowHolds => return remedies(holds),
            Self::Freeze => return vec![Act::Freeze { by }],
            Self::Thaw => return vec![Act::Thaw { by }],
            Self::Approve => {
                by.caller.take_if(|_| chance.one_in(5));
                // A typed name must not make another person.
                by.name = seed.to_string();
                rollout.map(|rollout| Request::Approve { rollout, gate: chance.one_in(3).then_some(gate) })
            }
            Self::Override => rollout.map(|rollout| Request::OpenGate { rollout, gate }),
            Self::Quarantine => release.map(|release| Request::Quarantine { release: release.id }),
            Self::RollbackAndQuarantine => Some(Request::RollbackAndQuarantine),
            Self::DropGates => {
                let is_operator = chance.one_in(2);
                by.rights = Rights { is_operator, knows_gates: !is_operator };
                let policy = Some(Policy { gates: Vec::new(), alarms: Vec::new(), ..service.policy.clone() });
                let (provenance, options) = Default::default();
                release.filter(|_| service.policy.is_gated()).map(|release| Request::Push {
                    release,
                    policy,
                    provenance,
                    options,
                })
            }
        };
        request.map(|request| Act::Ask { service: name.clone(), by, request }).into_iter().collect()
    }
}

fn any_gate(chance: &mut Chance, Service { policy, .. }: &Service) -> String {
    let names =
        policy.gates.iter().map(|it| it.name.as_str()).chain(policy.alarms.iter().map(|it| it.name.as_str()));
    (*chance.pick(&names.chain([FREEZE]).collect::<Vec<_>>())).to_owned()
}
