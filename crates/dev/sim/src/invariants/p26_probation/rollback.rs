//! The fleet's own rollback is safe, skips only unproven releases, and quarantines nothing. If there
//! is none, the recorded reason is true.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Release, Revision, RolloutId, ServiceName,
    fleet::{
        EventKind, Mutation, Outcome, Probation, Refusal, Rejection, Reply, Request, Revert,
        RollbackObstacle, RolloutKind, RolloutPhase, Service,
    },
    policy::OnFailure,
};

use super::{AppliedEntry, Downtime, Unproven, Verdict, Watch, require};
use crate::{
    gates::{is_manual, operator},
    world::World,
};

#[derive(Default)]
pub(super) struct Rollbacks {
    pub(super) automatic: BTreeSet<RolloutId>,
    /// The rollback that each service's next plain `rollback` must join.
    pub(super) unacknowledged: BTreeMap<ServiceName, RolloutId>,
}

impl Rollbacks {
    pub(super) fn check_start(
        &mut self,
        world: &World,
        downtime: &Downtime,
        applied: &AppliedEntry<'_>,
        watch: &Watch,
        failing: &ServiceName,
        unproven: &Unproven,
    ) -> Verdict {
        let id = RolloutId(applied.after.revision.0);
        self.automatic.insert(id);
        let is_joint = watch.services.len() > 1;
        world.count_probation_case(if is_joint { "joint rollback" } else { "rolled back" });

        for (name, service) in services(world, watch) {
            require(service.policy.on_failure == OnFailure::Rollback, || {
                format!("{id} rolls {name} back against its policy")
            })?;

            let previous = service.rollouts()[&watch.push].before.as_ref();
            let previous = previous.filter(|it| it.id != watch.release);
            let before = &applied.before.services[name];
            let is_usable = |it: &&Release| {
                !before.quarantine().contains_key(&it.id)
                    && !before.is_rejected(&it.id)
                    && !before.is_ahead(it)
            };
            let is_proven = |it: &&Release| {
                before
                    .last_push_of(it)
                    .is_none_or(|push| !unproven.contains_key(&(name.clone(), push.id)))
            };
            let earlier = before.completed().iter().rev().skip(1).filter(is_usable);
            let proven = earlier.clone().find(is_proven);

            let Some(target) = service.rollouts().get(&id).and_then(|it| it.target.as_ref()) else {
                require(previous.and(proven).is_none(), || format!("{id} leaves out {name}"))?;
                continue;
            };
            for skipped in earlier.take_while(|it| it.id != target.id) {
                world.count_probation_case("skips an unproven release");
                require(!is_proven(&skipped), || format!("{id} takes {name} past {}", skipped.id))?;
            }
            require(name != failing || proven.is_none_or(|it| it.id == target.id), || {
                format!("{id} takes {name} to the unproven {}", target.id)
            })?;
            require(!may_be_broken(world, downtime, service, target), || {
                format!("{id} takes {name} to {} after a downtime without a schema", target.id)
            })?;
            self.unacknowledged.insert(name.clone(), id);
        }
        Ok(())
    }

    pub(super) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        let fleet = applied.after;
        let plain = plain_rollback_services(applied.mutation);
        for name in &plain {
            let Some(&id) = self.unacknowledged.get(*name) else { continue };
            let has_begun =
                fleet.services[*name].rollouts().contains_key(&RolloutId(fleet.revision.0));
            require(!has_begun, || format!("the first plain rollback of {name} goes beyond {id}"))?;
            if *applied.reply == Reply::Joined(id) {
                world.count_probation_case("plain rollback joins");
                self.unacknowledged.remove(*name);
            }
        }
        self.unacknowledged.retain(|name, id| {
            fleet.services[name].rollouts().values().next_back().is_some_and(|last| {
                last.id == *id && last.outcome().is_none_or(|it| *it == Outcome::Completed)
            })
        });

        let is_requested = matches!(applied.mutation, Mutation::Request { .. });
        for event in fleet.events.iter().rev().take_while(|it| it.revision == fleet.revision) {
            let mut ids = event.rollout.into_iter().chain([RolloutId(fleet.revision.0)]);
            let is_automatic = ids.any(|id| self.automatic.contains(&id));
            match &event.kind {
                EventKind::RolloutBegan { why: RolloutKind::Rollback, .. } => {
                    require(is_requested || is_automatic, || {
                        "a rollback begins without a request or a failed probation".into()
                    })?;
                }
                EventKind::Quarantined { reason, .. } if is_automatic => {
                    require(is_manual(reason), || {
                        format!("the fleet's rollback quarantines a release: {reason}")
                    })?;
                }
                EventKind::RolloutPhaseChanged { phase: RolloutPhase::RollingBack { .. } }
                    if is_automatic =>
                {
                    world.count_probation_case("rollback fails");
                }
                _ => (),
            }
        }
        Ok(())
    }
}

/// Checks the reason for which a failed release stays.
pub(super) fn check_obstacle(
    world: &World,
    downtime: &Downtime,
    watch: &Watch,
    failing: &ServiceName,
    obstacle: &RollbackObstacle,
) -> Verdict {
    let is_true = match obstacle {
        RollbackObstacle::Policy => {
            world.count_probation_case("stays: policy");
            services(world, watch).any(|(_, it)| it.policy.on_failure != OnFailure::Rollback)
        }
        RollbackObstacle::Downtime => {
            world.count_probation_case("stays: downtime");
            let mut rollouts = world.fleet.services.values().flat_map(|it| it.rollouts().values());
            rollouts.any(|it| {
                let lacks_schema = it.target.as_ref().is_some_and(|target| target.schema.is_none());
                // A push inherits the downtime of a rollout that was lost with the log.
                let is_inherited = world.recoveries.has_gap && it.downtime.irreversible;
                (downtime.was_requested(it.id) && lacks_schema) || is_inherited
            })
        }
        RollbackObstacle::Secrets => {
            world.was_requested(|request| matches!(request, Request::ChangeSecrets(_)))
        }
        RollbackObstacle::FailedTarget => services(world, watch).any(|(_, service)| {
            let earlier = service.rollouts().range(..watch.push);
            earlier.flat_map(|(_, it)| &it.probation).any(Probation::has_failed)
        }),
        RollbackObstacle::Refused(refusal)
            if matches!(**refusal, Refusal::Rejected(Rejection::RollbacksDiffer { .. })) =>
        {
            let targets = services(world, watch).map(|(_, it)| {
                it.proven_release().or(it.rollback_target()).map(|release| &release.id)
            });
            targets.collect::<BTreeSet<_>>().len() > 1
        }
        RollbackObstacle::Refused(_) => {
            world.count_probation_case("stays: refused");
            services(world, watch).any(|(_, it)| it.stopped().is_some())
                || !can_roll_back(world, watch, failing)
        }
    };
    require(is_true, || format!("{} stays for a false reason: {obstacle}", watch.push))
}

/// Tries an operator's rollback on a copy of the fleet.
fn can_roll_back(world: &World, watch: &Watch, failing: &ServiceName) -> bool {
    let others = services(world, watch).filter(|(name, service)| {
        let before = service.rollouts()[&watch.push].before.as_ref();
        *name != failing
            && before.is_none_or(|it| it.id != watch.release)
            && service.completed().iter().any(|it| it.id != watch.release)
    });
    let service = &world.fleet.services[failing];
    let request = Request::Revert(Revert {
        to: service.proven_release().or(service.rollback_target()).map(|it| it.id.clone()),
        also: others.map(|(name, _)| name.clone()).collect(),
        from: Some(watch.release.clone()),
        ..Revert::default()
    });
    let mutation = Mutation::Request { service: failing.clone(), by: operator("ann"), request };

    let mut fleet = (*world.fleet).clone();
    let command = World::command("check".into(), 1, mutation);
    matches!(fleet.apply(Revision(fleet.revision.0 + 1), &command), Reply::Accepted(_))
}

/// Whether another release's migration has really started, with a downtime and without `[schema]`,
/// since this release last completed.
fn may_be_broken(world: &World, downtime: &Downtime, service: &Service, release: &Release) -> bool {
    let is_release = |target: Option<&Release>| target.is_some_and(|it| it.id == release.id);
    let completion = service
        .rollouts()
        .values()
        .rfind(|it| it.outcome() == Some(&Outcome::Completed) && is_release(it.target.as_ref()));
    let mut rollouts = world.fleet.services.values().flat_map(|it| it.rollouts().values());
    rollouts.any(|it| {
        downtime.is_last_breaking(it.id)
            && completion.is_none_or(|completion| completion.id < it.id)
            && !is_release(it.target.as_ref())
    })
}

fn plain_rollback_services(mutation: &Mutation) -> Vec<&ServiceName> {
    let Mutation::Request { service, request, .. } = mutation else { return Vec::new() };
    match request {
        Request::Rollback | Request::RollbackAndQuarantine => vec![service],
        Request::Revert(Revert { also, from: None, to: None, .. }) => {
            also.iter().chain([service]).collect()
        }
        _ => Vec::new(),
    }
}

fn services<'a>(
    world: &'a World,
    watch: &Watch,
) -> impl Iterator<Item = (&'a ServiceName, &'a Service)> {
    let names = watch.services.iter().map(|it| &world.services[*it]);
    names.map(|name| (name, &world.fleet.services[name]))
}
