//! The requests of approvers and operators, and of deployers who try to bypass a gate.

use model::{
    Policy, Release, ServiceName,
    advice::Remedy,
    fleet::{
        Ban, Caller, Fleet, Mutation, Operator, PushOptions, Request, Revert, Rights, Service,
    },
    planner::{GateWait, Hold, HoldReason},
    policy::FREEZE,
};

use super::add_gates;
use crate::Rng;

const REASON: &str = "an incident";

/// An operator action that concerns gates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Apply the remedies of the current holds.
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
    /// Send any kind of rollback.
    RollBack,
    /// Push the release of an earlier rollout again, as a retried CI job would.
    RetryJob,
    Pause,
    /// Ban an approver, or lift that ban.
    Ban,
    /// Draw new gates, and set them directly or with a push.
    AddGates,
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

/// The mutations that carry out a remedy. The three approvers never push, and "dan" and "eve" are
/// never banned, so two approvals always count.
pub(super) fn remedy_mutations(remedy: &Remedy) -> Vec<Mutation> {
    let request_as = |service: &ServiceName, name, request| Mutation::Request {
        service: service.clone(),
        by: operator(name),
        request,
    };
    match remedy {
        Remedy::Contract(service) => vec![request_as(service, "ann", Request::Contract)],
        Remedy::Thaw => vec![Mutation::Thaw { by: operator("ann") }],
        Remedy::Approve(rollout, service) => ["cat", "dan", "eve"]
            .map(|name| {
                request_as(service, name, Request::Approve { rollout: *rollout, gate: None })
            })
            .into(),
        Remedy::OpenGate(gate, rollout, service) => {
            vec![request_as(
                service,
                "ann",
                Request::OpenGate { rollout: *rollout, gate: gate.clone() },
            )]
        }
        _ => Vec::new(),
    }
}

fn lacks_comparison(wait: &GateWait) -> bool {
    matches!(wait, GateWait::Unknown { reason, .. } if reason.contains("no unchanged host"))
}

/// The first remedy of each gate hold that needs an operator. An alarm that can be read is not
/// overridden, because its hold must end by itself once the alarm is quiet.
fn remedies(holds: &[Hold]) -> Vec<Mutation> {
    let is_due = |hold: &&Hold| match &hold.why {
        HoldReason::Gate { wait } if lacks_comparison(wait) => hold.needs_person,
        HoldReason::Gate { wait } => {
            hold.needs_person && !matches!(wait, GateWait::Firing { .. } | GateWait::Unknown { .. })
        }
        _ => false,
    };
    let due = holds.iter().filter(is_due);
    due.filter_map(|hold| hold.ends_when().remedies().next().map(remedy_mutations))
        .flatten()
        .collect()
}

impl Action {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        match rng.below(32) {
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

    pub(crate) fn draw_incident(rng: &mut Rng) -> Self {
        match rng.below(16) {
            0..=5 => Self::RollBack,
            6..=9 => Self::RetryJob,
            10 => Self::Pause,
            11 | 12 => Self::Ban,
            13 => Self::Freeze,
            _ => Self::AddGates,
        }
    }

    /// The action's mutations in this state. `seed` chooses the service, the gate and the person.
    pub(crate) fn mutations(self, seed: u64, fleet: &Fleet, holds: &[Hold]) -> Vec<Mutation> {
        let mut rng = Rng::new(seed, 0);
        let Some((name, service)) = fleet.services.iter().nth(rng.index(fleet.services.len()))
        else {
            return Vec::new();
        };
        let mut by = operator(["ann", "bob", "ci"][rng.index(3)]);
        let rollout = service.next_id().filter(|_| rng.one_in(2)).or(service.active_id());
        let index = rng.index(service.rollouts().len());
        let release = service.rollouts().values().nth(index).and_then(|it| it.target.clone());
        let gate = random_gate(&mut rng, service);
        let request = match self {
            Self::FollowHolds => return remedies(holds),
            Self::Freeze => return vec![Mutation::Freeze { by }],
            Self::Thaw => return vec![Mutation::Thaw { by }],
            Self::Approve => {
                by.caller.take_if(|_| rng.one_in(5));
                // A self-reported name must not count as a different approver.
                by.name = seed.to_string();
                rollout.map(|rollout| Request::Approve {
                    rollout,
                    gate: rng.one_in(3).then_some(gate),
                })
            }
            Self::Override => rollout.map(|rollout| Request::OpenGate { rollout, gate }),
            Self::Quarantine => release.map(|release| Request::Quarantine { release: release.id }),
            Self::RollbackAndQuarantine => Some(Request::RollbackAndQuarantine),
            Self::RollBack => Some(random_rollback(&mut rng, service, &mut by)),
            Self::RetryJob => {
                by.rights.is_operator = false;
                let also = random_partners(&mut rng, service);
                random_release(&mut rng, service).map(|release| push(release, None, also))
            }
            Self::Pause => Some(Request::Pause),
            Self::Ban => {
                let ban = Ban::Person(["bob", "cat"][rng.index(2)].into());
                return vec![if rng.one_in(4) {
                    Mutation::LiftBan { ban, by }
                } else {
                    Mutation::Ban { ban, by }
                }];
            }
            // The service has no policy yet. Its first push will set the scenario's policy.
            Self::AddGates if service.policy == Policy::default() => None,
            Self::AddGates => {
                let mut policy = service.policy.clone();
                add_gates(&mut rng, &mut policy);
                Some(match release.filter(|_| rng.one_in(2)) {
                    Some(release) => push(release, Some(policy), Vec::new()),
                    None => Request::SetPolicy { policy },
                })
            }
            Self::DropGates => {
                let is_operator = rng.one_in(2);
                by.rights = Rights { is_operator, knows_gates: !is_operator };
                let policy = Some(Policy {
                    gates: Vec::new(),
                    alarms: Vec::new(),
                    ..service.policy.clone()
                });
                release
                    .filter(|_| service.policy.is_gated())
                    .map(|release| push(release, policy, Vec::new()))
            }
        };
        request
            .map(|request| Mutation::Request { service: name.clone(), by, request })
            .into_iter()
            .collect()
    }
}

fn push(release: Release, policy: Option<Policy>, also: Vec<ServiceName>) -> Request {
    Request::Push {
        release,
        policy,
        provenance: Default::default(),
        options: PushOptions { also, downtime: false, rename_from: None },
    }
}

/// A release from the history, most often one that has completed.
fn random_release(rng: &mut Rng, service: &Service) -> Option<Release> {
    if rng.one_in(3) {
        return service
            .rollouts()
            .values()
            .nth(rng.index(service.rollouts().len()))?
            .target
            .clone();
    }
    service.completed().get(rng.index(service.completed().len())).cloned()
}

fn random_partners(rng: &mut Rng, service: &Service) -> Vec<ServiceName> {
    service.database().partners.iter().filter(|_| rng.one_in(2)).cloned().collect()
}

fn random_rollback(rng: &mut Rng, service: &Service, by: &mut Operator) -> Request {
    let also = random_partners(rng, service);
    by.rights.is_operator = !rng.one_in(4);
    if let Some(release) = random_release(rng, service).filter(|_| rng.one_in(6)) {
        by.reason = format!("{}{}", Operator::LEGACY_ROLLBACK_PREFIX, release.id);
        return push(release, None, also);
    }
    let [from, to] =
        [(); 2].map(|()| Some(random_release(rng, service).filter(|_| rng.one_in(3))?.id));
    Request::Revert(Revert { also, from, to, quarantine: rng.one_in(5), ..Revert::default() })
}

fn random_gate(rng: &mut Rng, Service { policy, .. }: &Service) -> String {
    let names = policy
        .gates
        .iter()
        .map(|it| it.name.as_str())
        .chain(policy.alarms.iter().map(|it| it.name.as_str()));
    (*rng.pick(&names.chain([FREEZE]).collect::<Vec<_>>())).to_owned()
}
