//! Completed releases, quarantines and freezes outlive their log, and a job follows its definition
//! to another service.

use std::collections::BTreeSet;

use model::{
    Fence, Release, ReleaseId,
    fleet::{JobRun, Mutation, Outcome, RolloutKind},
};

use super::{AppliedEntry, Facts, Trail, Verdict, chosen_disk};
use crate::{
    HostIndex, ServiceIndex, coverage::Exception, invariants::p24_jobs::command_of, world::World,
};

pub(super) struct Completion {
    release: Release,
    /// The targets of the rollouts since then.
    requested: BTreeSet<ReleaseId>,
    earlier_grants: BTreeSet<Fence>,
}

impl Facts {
    pub(super) fn record_releases(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        match applied.mutation {
            Mutation::Freeze { .. } if applied.before.freeze() != applied.after.freeze() => {
                self.freeze = (0..world.services.len()).map(Trail::new).collect();
            }
            Mutation::Thaw { .. } if applied.after.freeze().is_none() => self.freeze.clear(),
            _ => (),
        }

        for (service, name) in world.services.iter().enumerate() {
            let (Some(before), Some(after)) =
                (applied.before.services.get(name), applied.after.services.get(name))
            else {
                continue;
            };
            let (old, new) = (before.quarantine(), after.quarantine());
            self.quarantines.retain(|(id, trail)| {
                trail.service != service || old.contains_key(id) == new.contains_key(id)
            });
            let added = new.keys().filter(|id| !old.contains_key(*id));
            self.quarantines.extend(added.map(|id| (id.clone(), Trail::new(service))));

            let has_completed = before
                .active_id()
                .and_then(|id| after.rollouts().get(&id))
                .is_some_and(|rollout| {
                    rollout.outcome() == Some(&Outcome::Completed)
                        && matches!(rollout.kind, RolloutKind::Push | RolloutKind::Rollback)
                });
            if has_completed || after.is_removed() {
                self.completions.retain(|(_, trail)| trail.service != service);
                // A host outside the rollout finishes the change that it has begun.
                let changes = applied.before.hosts_declaring(name).flat_map(|(_, it)| &it.change);
                let earlier_grants = changes.map(|change| change.fence).collect();
                self.completions.extend(after.last_completed().cloned().map(|release| {
                    let requested = BTreeSet::new();
                    (Completion { release, requested, earlier_grants }, Trail::new(service))
                }));
            }
            for (completion, _) in self.completions.iter_mut().filter(|it| it.1.service == service)
            {
                // A drained host may still be changing for a rollout that was superseded.
                let changes = applied.after.hosts_declaring(name).flat_map(|(_, it)| &it.change);
                let unfinished =
                    changes.filter_map(|it| Some(&**after.rollouts().get(&it.purpose.rollout()?)?));
                let open = after.active().into_iter().chain(after.next()).chain(unfinished);
                completion.requested.extend(open.flat_map(|it| &it.target).map(|it| it.id.clone()));
            }
        }
    }

    /// The choice of a disk discards what only the log says about releases.
    pub(super) fn record_choice(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        let completions = self.completions.iter_mut().map(|(_, trail)| trail);
        for trail in completions.chain(self.quarantines.iter_mut().map(|(_, trail)| trail)) {
            let chosen = chosen_disk(world, applied, trail.service);
            if trail.is_known && chosen.is_some_and(|host| !trail.witnesses.contains(&host)) {
                trail.excuse = Some(Exception::Discarded);
            }
        }
    }

    /// Only an operator ends a quarantine or a freeze.
    pub(super) fn check_restrictions(&self, world: &World) -> Verdict {
        for (release, trail) in &self.quarantines {
            let record = world.service_record(trail.service);
            if trail.is_known
                && record.is_some_and(|it| !it.quarantine().contains_key(release))
                && trail.binds(world)
            {
                return Err(("P6", format!("the quarantine of {release} was lost with the log")));
            }
        }
        if world.fleet.freeze().is_none()
            && self.freeze.iter().any(|trail| trail.is_known && trail.binds(world))
        {
            return Err(("P19", "the freeze was lost with the log".into()));
        }
        Ok(())
    }

    /// A host leaves the last completed release only for the target of a later rollout, or to finish
    /// a change that it began before the loss or the completion.
    pub(in crate::invariants) fn check_start(
        &self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        release: &Release,
    ) -> Verdict {
        let ledger = &world.hosts[host].disks[service].ledger;
        for (Completion { release: completed, requested, earlier_grants }, trail) in
            &self.completions
        {
            if trail.service == service
                && ledger.serving.as_ref().is_some_and(|serving| serving.id == completed.id)
                && ledger.change.as_ref().is_some_and(|change| {
                    change.phase.is_updating()
                        && !earlier_grants.contains(&change.fence)
                        && !world.recoveries.interrupted.contains(&change.fence)
                })
                && release.id != completed.id
                && !requested.contains(&release.id)
                && trail.binds(world)
            {
                return Err((
                    "P25",
                    format!("h{host} goes back from {} to {} by itself", completed.id, release.id),
                ));
            }
        }
        Ok(())
    }

    /// A job does not run in a service that a later release has dropped and taken the job from.
    pub(in crate::invariants) fn check_job_release(
        &self,
        world: &World,
        service: ServiceIndex,
        run: &JobRun,
    ) -> Verdict {
        let later = self.completions.iter().skip_while(|(_, trail)| trail.service != service);
        let later: Vec<_> = later.skip(1).collect();
        // A release that completes in any service can move the job back.
        let moves_back = |release: &Release| {
            release.jobs(&world.services[service]).any(|job| job.command == command_of(run))
        };
        for (Completion { release, requested, .. }, trail) in
            later.into_iter().rev().take_while(|it| !moves_back(&it.0.release))
        {
            let mut jobs = release.jobs(&world.services[trail.service]);
            // An adoption can complete an interrupted rollout.
            let current = world.service_record(trail.service).and_then(|it| it.last_completed());
            let is_replaced =
                current.is_some_and(|it| it.id != release.id && requested.contains(&it.id));
            if jobs.any(|job| job.command == command_of(run))
                && release.service(&world.services[service]).is_none()
                && !is_replaced
                && trail.binds(world)
            {
                return Err((
                    "P24",
                    format!(
                        "the job {} runs {}, although {} has moved it",
                        run.job, run.release.id, release.id
                    ),
                ));
            }
        }
        Ok(())
    }
}
