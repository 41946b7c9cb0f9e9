//! Promise P19 (gates): going forward is never a rollback. The rollback history is built from the log's events.

use std::collections::BTreeSet;

use model::{
    Release, ReleaseId, ServiceName,
    fleet::{Act, EventKind, Outcome, Reply, Request, Revert, Rollout, RolloutKind},
};

use super::{Applied, Gates, Record, Verdict, new_events, require};

#[derive(Default)]
pub(super) struct Lineage {
    /// Ordered by their last completion.
    completed: Vec<ReleaseId>,
    /// The releases that the service has gone back from, and that have not completed since.
    rolled_back: BTreeSet<ReleaseId>,
    /// Those of them that a requested rollback has left.
    rejected: BTreeSet<ReleaseId>,
}

impl Lineage {
    fn complete(&mut self, target: &ReleaseId, is_rollback: bool) {
        let was_rolled_back = self.rolled_back.remove(target);
        let is_forward = self.rejected.remove(target) || (was_rolled_back && !is_rollback);
        let newer = self.completed.iter().skip_while(|release| *release != target).skip(1);
        if !is_forward {
            self.rolled_back.extend(newer.clone().cloned());
            self.rejected.extend(newer.filter(|_| is_rollback).cloned());
        }
        self.completed.retain(|release| release != target);
        self.completed.push(target.clone());
    }

    fn undo(&mut self, push: &Rollout, rollback: &Rollout) {
        if push.kind == RolloutKind::Push && !push.has_changed_no_host() && push.target != rollback.target {
            let release = push.target.as_ref().map(|target| target.id.clone());
            if let Some(release) = release.filter(|release| self.completed.last() != Some(release))
                && !self.rolled_back.insert(release.clone())
            {
                self.rejected.insert(release);
            }
        }
    }
}

impl Record {
    pub(super) fn was_rolled_back(&self, service: &ServiceName, release: &Release) -> bool {
        self.lineages.get(service).is_some_and(|lineage| lineage.rolled_back.contains(&release.id))
    }

    /// Whether the release is the current one, or an earlier good one.
    pub(super) fn is_approved(&self, service: &ServiceName, release: &Release) -> bool {
        self.lineages.get(service).is_some_and(|Lineage { completed, rolled_back, .. }| {
            completed.last() == Some(&release.id)
                || (completed.contains(&release.id) && !rolled_back.contains(&release.id))
        })
    }

    /// Whether the rollout is a rollback, or a push of an earlier good release.
    pub(super) fn goes_back(&self, rollout: &Rollout) -> bool {
        let is_good = |target| {
            self.is_approved(&rollout.service, target) && !self.was_rolled_back(&rollout.service, target)
        };
        match rollout.kind {
            RolloutKind::Rollback | RolloutKind::RollbackOf { .. } => true,
            RolloutKind::Restart => false,
            RolloutKind::Push => !rollout.downtime.requested && rollout.target.as_ref().is_some_and(is_good),
        }
    }
}

impl Gates {
    /// A rollback that names only the bad release rejects it, even if it joins an open rollout.
    fn follow_joined_rollback(&mut self, applied: &Applied<'_>) {
        let (
            Act::Ask {
                service,
                request: Request::Revert(Revert { also, from: Some(from), to: None, .. }),
                ..
            },
            Reply::Joined(id),
        ) = (applied.act, applied.reply)
        else {
            return;
        };
        let services = &applied.after.services;
        let names = also.iter().chain([service]);
        for name in names.filter(|name| services[*name].changed == applied.after.revision) {
            if services[name].rollouts.get(id).is_some_and(|rollout| rollout.outcome().is_none()) {
                let lineage = self.record.lineages.entry(name.clone()).or_default();
                lineage.rolled_back.insert(from.clone());
                lineage.rejected.insert(from.clone());
            }
        }
    }

    pub(super) fn follow_lineage(&mut self, applied: &Applied<'_>) -> Verdict {
        self.follow_joined_rollback(applied);
        for event in new_events(applied.after) {
            let Some((name, id)) = event.service.as_ref().zip(event.rollout) else { continue };
            let rollouts = &applied.after.services[name].rollouts;
            let Some(rollout) = rollouts.get(&id) else { continue };
            let Some(Release { id: target, .. }) = &rollout.target else { continue };
            let lineage = self.record.lineages.entry(name.clone()).or_default();
            match (&event.kind, rollout.kind) {
                (EventKind::RolloutBegan { .. }, RolloutKind::Rollback) => {
                    let is_behind = lineage.completed.contains(target) && !lineage.rejected.contains(target);
                    // Returning to the current release takes no host forward, unless one runs an earlier good release.
                    let is_earlier =
                        |id: &ReleaseId| lineage.completed.contains(id) && !lineage.rejected.contains(id);
                    let has_stayed = lineage.completed.last() == Some(target)
                        && !applied.before.declaring(name).any(|(_, host_service)| {
                            host_service.excluded.is_none()
                                && host_service.parked.is_none()
                                && host_service
                                    .current
                                    .as_ref()
                                    .is_some_and(|current| is_earlier(&current.id))
                        });
                    require(is_behind || has_stayed, "P19", || {
                        format!("the rollback {id} of {name} goes forward to {target}")
                    })?;
                    let current = lineage.completed.last().filter(|current| *current != target);
                    lineage.rolled_back.extend(current.cloned());
                    lineage.rejected.extend(current.cloned());
                    if name.is_system() {
                        self.hit_rare("system rollback");
                    } else if !rollout.joint.is_empty() {
                        self.hit_rare("joint rollback");
                    }
                }
                (EventKind::RolloutBegan { .. }, RolloutKind::RollbackOf { rollout: push, .. }) => {
                    lineage.undo(&rollouts[&push], rollout);
                }
                (EventKind::RolloutEnded { outcome: Outcome::Superseded { by } }, _)
                    if rollouts.get(by).is_some_and(|it| !it.has_canary()) =>
                {
                    lineage.undo(rollout, &rollouts[by]);
                }
                (
                    EventKind::RolloutEnded { outcome: Outcome::Completed },
                    RolloutKind::Push | RolloutKind::Rollback,
                ) => lineage.complete(target, rollout.kind == RolloutKind::Rollback),
                _ => (),
            }
        }
        Ok(())
    }
}
