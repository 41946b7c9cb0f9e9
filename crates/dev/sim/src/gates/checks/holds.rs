//! Checks that a gate blocks a rollout only while it is closed, and that the suggested remedies
//! open it. A gate must never block rollbacks, maintenance, new hosts or stopped hosts.
//!
//! Most checks change a copy of the fleet, and plan again.

use std::time::Duration;

use model::{
    Revision, ServiceName,
    fleet::{
        Availability, Command, Fleet, MigrationState, Mutation, Operator, PartState, Rollout,
        Service, Step, StoredService,
    },
    planner::{self, GateWait, Hold, HoldReason, Plan, SystemWait, WindowReading},
    time::WallTime,
};

use super::{Gates, Planning, Record, Verdict, closed_contract_gate, linked_rollouts, require};
use crate::{
    coverage::Exception,
    gates::{operators::remedy_mutations, sources::window_at, wait_label},
};

impl Planning<'_> {
    fn plan(&self, fleet: &Fleet) -> Plan {
        planner::plan(fleet, self.sightings, self.clock.read(self.moment.at))
    }
}

impl Gates {
    pub(super) fn check_holds(
        &mut self,
        fleet: &Fleet,
        planning: &Planning<'_>,
        plan: &Plan,
    ) -> Verdict {
        for (hold, ends_in) in &plan.holds {
            let HoldReason::Gate { wait } = &hold.why else { continue };
            self.hit(wait_label(wait));
            let service = &fleet.services[&hold.service];
            let rollout = hold.rollout.map(|id| &*service.rollouts()[&id]);
            let is_accurate = match (rollout, wait) {
                (Some(rollout), _) => self.is_accurate(service, rollout, wait, *ends_in, planning),
                (None, GateWait::Frozen { .. }) => self.record.is_frozen,
                (None, _) => {
                    self.hit_rare("contract waits for a window");
                    closed_contract_gate(fleet, &hold.service, planning.moment).is_some()
                }
            };
            if rollout
                .and_then(|rollout| rollout.target.as_ref())
                .is_some_and(|target| self.record.was_rolled_back(&hold.service, target))
            {
                self.hit_rare("rolled-back release at a gate");
            }
            require(is_accurate, "P19", || format!("{} has a false hold: {wait}", hold.service))?;
            if self.record.checked_holds.insert((hold.clone(), rollout.map_or(0, |it| it.waves))) {
                check_remedies(fleet, planning, hold, wait)?;
            }
            if let Some(active) = rollout.filter(|it| service.active_id() == Some(it.id)) {
                self.check_not_stranded(fleet, active, wait)?;
                self.check_new_hosts(fleet, planning, plan, &hold.service)?;
                let is_queued =
                    service.next().is_some_and(|it| is_rollback(&self.record, service, it))
                        && !fleet.may_stage_next(&hold.service)
                        && service.migration_lock().is_none()
                        && plan.mutations.is_empty();
                let is_excused = is_queued && has_stopped_partner(fleet, active);
                require(
                    !is_queued || self.coverage.exempts(Exception::PartnerIsDown, is_excused),
                    "P19",
                    || format!("a rollback is queued behind {}: {wait}", active.id),
                )?;
            }
        }
        if plan.mutations.is_empty() {
            check_exempt_work(self, fleet, planning, plan)
        } else {
            Ok(())
        }
    }

    fn is_accurate(
        &self,
        service: &Service,
        rollout: &Rollout,
        wait: &GateWait,
        ends_in: Option<Duration>,
        planning: &Planning<'_>,
    ) -> bool {
        let record = self.record.rollout(rollout);
        let gate = service.policy.gates.iter().find(|it| it.name == wait.gate());
        let window =
            gate.and_then(|it| it.window.as_ref()).map(|it| window_at(it, planning.moment.at));
        let is_closed = match wait {
            GateWait::Frozen { .. } => self.record.is_frozen,
            GateWait::Approval { has: approvals, .. } => gate.is_some_and(|it| {
                record.approvals(it) == *approvals as usize && *approvals < it.approvals
            }),
            GateWait::Closed { .. } => {
                matches!(window, Some(WindowReading::Closed { opens_in, .. }) if Some(opens_in) == ends_in)
            }
            GateWait::ContractWindow { .. } => false,
            GateWait::Unreadable { .. } => matches!(window, Some(WindowReading::Unreadable { .. })),
            GateWait::Firing { .. } | GateWait::Unknown { .. } | GateWait::Watching { .. } => true,
        };
        is_closed
            && !record.overridden.contains(wait.gate())
            && !is_rollback(&self.record, service, rollout)
    }

    /// Checks that a gate does not keep hosts stopped for a downtime. The exception is a push that
    /// has not started, and waits for approvals or for the end of a freeze.
    fn check_not_stranded(&self, fleet: &Fleet, rollout: &Rollout, wait: &GateWait) -> Verdict {
        let is_new = matches!(wait, GateWait::Approval { .. } | GateWait::Frozen { .. })
            && !self.record.rollout(rollout).has_started;
        let has_work = rollout.parts.values().any(|it| it.state == PartState::Pending);
        let is_stopped =
            linked_rollouts(fleet, rollout).filter(|it| it.downtime.stopped).any(|it| {
                fleet.hosts_declaring(&it.service).any(|(host, host_service)| {
                    host_service.current.is_none()
                        && host_service.availability == Availability::Out
                        && it.parts.get(host).is_some_and(|part| part.state == PartState::Pending)
                })
            });
        require(is_new || !has_work || !is_stopped, "P19", || {
            format!("the hosts of {} stay stopped: {wait}", rollout.id)
        })
    }

    /// While a rollout waits at a gate, a host that runs nothing must get the last completed
    /// release, as if there were no rollout.
    fn check_new_hosts(
        &mut self,
        fleet: &Fleet,
        planning: &Planning<'_>,
        plan: &Plan,
        name: &ServiceName,
    ) -> Verdict {
        let service = &fleet.services[name];
        if service.is_down() || service.last_completed().is_none() {
            return Ok(());
        }
        // One of the rollout's own hosts may return to it, and serves its release meanwhile.
        let is_new = |host| {
            fleet.hosts[host].services[name].current.is_none()
                || service.active().is_none_or(|active| !active.parts.contains_key(host))
        };
        let adopts =
            steps(plan, name).any(|it| matches!(it, Step::Adopt { host, .. } if is_new(host)));
        require(!adopts || service.active().is_some_and(Rollout::has_no_hosts), "P7", || {
            format!("a new host joins the held rollout of {name}")
        })?;
        let starts_host = |plan| {
            steps(plan, name).any(|it| matches!(it, Step::Converge { host } if fleet.hosts[host].services[name].current.is_none()))
        };
        if starts_host(plan) {
            self.hit("new host at a gate");
        }
        let is_idle = plan.mutations.is_empty()
            && plan.holds.iter().all(|(it, _)| it.why != HoldReason::LeaderLearning);
        if !is_idle
            || fleet.hosts_declaring(name).all(|(_, host_service)| {
                host_service.current.is_some() || host_service.change.is_some()
            })
        {
            return Ok(());
        }
        let mut copy = fleet.clone();
        copy.services.entry(name.clone()).and_modify(|service| {
            *service = StoredService { active: None, next: None, ..service.clone().into() }.into();
        });
        let without_rollout = planning.plan(&copy);
        require(!starts_host(&without_rollout), "P19", || {
            format!("a new host of {name} waits for a gate")
        })
    }
}

/// Whether a joint push has yet to start another service that it has stopped. Ending the push would
/// leave that service down.
fn has_stopped_partner(fleet: &Fleet, push: &Rollout) -> bool {
    let mut others = push.joint.iter().filter(|name| **name != push.service);
    others.any(|name| {
        fleet.services[name].is_down()
            && fleet.hosts_declaring(name).any(|(_, it)| it.is_included() && it.current.is_none())
    })
}

/// A push that has to migrate again does not count as a rollback.
fn is_rollback(record: &Record, service: &Service, rollout: &Rollout) -> bool {
    let migration = rollout.target.as_ref().and_then(|it| service.migrations().get(&it.id));
    record.is_rollback(rollout)
        && (!rollout.has_canary()
            || migration.is_none_or(|it| it.fleet == MigrationState::Succeeded))
}

fn steps<'a>(plan: &'a Plan, name: &'a ServiceName) -> impl Iterator<Item = &'a Step> {
    plan.mutations.iter().flat_map(move |mutation| match mutation {
        Mutation::Plan { service, steps, .. } if service == name => steps.as_slice(),
        _ => &[],
    })
}

/// Promise P10 (reasons): the hold names a remedy, and each remedy ends the hold.
fn check_remedies(fleet: &Fleet, planning: &Planning<'_>, hold: &Hold, wait: &GateWait) -> Verdict {
    let advice = hold.ends_when();
    require(advice.remedies().next().is_some(), "P10", || {
        format!("no remedy is named for: {wait}")
    })?;
    for remedy in advice.remedies() {
        let mut copy = fleet.clone();
        for mutation in remedy_mutations(remedy) {
            let sequence = copy.revision.0 + 1;
            let _ = copy.apply(
                Revision(sequence),
                &Command { proposer: "remedy".into(), sequence, at: WallTime(0), mutation },
            );
        }
        let remains = planning.plan(&copy).holds.iter().any(|(it, _)| {
            (&it.service, it.rollout, it.why.name()) == (&hold.service, hold.rollout, hold.why.name())
                && matches!(&it.why, HoldReason::Gate { wait: other } if other.gate() == wait.gate())
        });
        require(!remains, "P10", || format!("{remedy:?} does not end the hold: {wait}"))?;
    }
    Ok(())
}

/// Checks that gates delay no rollback, drain or new host: removing the gates and the freeze must
/// not give an idle leader a step for one.
fn check_exempt_work(
    gates: &mut Gates,
    fleet: &Fleet,
    planning: &Planning<'_>,
    actual: &Plan,
) -> Verdict {
    let rolls_back = |service: &Service| {
        service
            .active()
            .is_some_and(|it| it.joint.is_empty() && is_rollback(&gates.record, service, it))
    };
    let may_have_work = fleet.services.iter().any(|(name, service)| {
        rolls_back(service)
            || fleet.hosts_declaring(name).any(|(_, host_service)| {
                host_service.change.is_none()
                    && (host_service.parked.is_some()
                        || service.stopped().is_some()
                        || host_service.current.is_none() && service.active_id().is_none())
            })
    });
    if !may_have_work {
        return Ok(());
    }
    let mut copy = fleet.clone();
    let mutation = Mutation::Thaw { by: Operator::default() };
    let thaw = Command { proposer: "thaw".into(), sequence: 1, at: WallTime(0), mutation };
    copy.apply(copy.revision, &thaw);
    for service in copy.services.values_mut() {
        (service.policy.gates, service.policy.alarms) = Default::default();
    }
    let plan = planning.plan(&copy);
    require(
        !plan.mutations.iter().any(|it| matches!(it, Mutation::ParkHost { .. })),
        "P19",
        || "a gate holds a drain".into(),
    )?;
    for (name, service) in &fleet.services {
        for step in steps(&plan, name) {
            let is_exempt = match step {
                Step::Park { .. } => true,
                // The host may be waiting for its system release. Without gates, another service's
                // rollout can block that release, and the host then starts without
                // it. This is not a delay caused by a gate.
                Step::Converge { host } => {
                    let why = HoldReason::System { wait: SystemWait::SystemFirst(host.clone()) };
                    let is_waiting = actual
                        .holds
                        .iter()
                        .any(|(hold, _)| hold.service == *name && hold.why == why);
                    !gates.coverage.exempts(Exception::SystemFirst, is_waiting)
                }
                Step::StartWave { .. } | Step::Grant { .. } | Step::Complete { .. } => {
                    rolls_back(service)
                }
                _ => false,
            };
            require(!is_exempt, "P19", || {
                format!("a gate holds {step:?} of {name}; holds: {:?}", actual.holds)
            })?;
        }
    }
    Ok(())
}
