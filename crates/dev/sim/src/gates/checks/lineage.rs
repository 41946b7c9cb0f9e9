//! Promise P19 (gates): a rollback never deploys a newer release. The release history is built from
//! the log's events.

use std::collections::BTreeSet;

use model::{
    Release, ReleaseId, RolloutId, ServiceName,
    fleet::{EventKind, Mutation, Outcome, Reply, Request, Revert, Rollout, RolloutKind, Service},
};

use super::{AppliedEntry, Gates, Record, Verdict, new_events, require};

#[derive(Clone, Default)]
pub(super) struct ReleaseHistory {
    /// Ordered by their last completion.
    completed: Vec<ReleaseId>,
    /// The releases that were rolled back, and have not completed since.
    rolled_back: BTreeSet<ReleaseId>,
    /// The subset of `rolled_back` whose rollback was requested.
    rejected: BTreeSet<ReleaseId>,
    /// The releases from before the service's removal. A push of one passes the gates again.
    removed: BTreeSet<ReleaseId>,
    /// The last rollback after a failed probation.
    automatic: Option<RolloutId>,
}

impl ReleaseHistory {
    pub(super) fn adopted(service: &Service) -> Self {
        let is_forgotten = |id: &ReleaseId| service.completed().iter().all(|it| it.id != *id);
        let rolled_back = || service.retreats().keys().cloned();
        Self {
            completed: lineage(service),
            rolled_back: rolled_back().collect(),
            rejected: rolled_back().filter(|release| service.is_rejected(release)).collect(),
            removed: lineage(service).into_iter().filter(is_forgotten).collect(),
            automatic: None,
        }
    }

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
        self.removed.remove(target);
    }

    fn undo(&mut self, push: &Rollout, rollback: &Rollout) {
        if push.kind == RolloutKind::Push
            && !push.has_changed_no_host()
            && push.target != rollback.target
        {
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
        self.histories.get(service).is_some_and(|history| history.rolled_back.contains(&release.id))
    }

    /// Whether the release is the current one, or an earlier good one.
    pub(super) fn is_approved(&self, service: &ServiceName, release: &Release) -> bool {
        self.histories.get(service).is_some_and(
            |ReleaseHistory { completed, rolled_back, removed, .. }| {
                let is_good = completed.last() == Some(&release.id)
                    || (completed.contains(&release.id) && !rolled_back.contains(&release.id));
                is_good && !removed.contains(&release.id)
            },
        )
    }

    /// Whether the rollout is a rollback, or a push of an earlier good release.
    pub(super) fn is_rollback(&self, rollout: &Rollout) -> bool {
        let is_good = |target| {
            self.is_approved(&rollout.service, target)
                && !self.was_rolled_back(&rollout.service, target)
        };
        match rollout.kind {
            RolloutKind::Rollback | RolloutKind::RollbackOf { .. } => true,
            RolloutKind::Restart => false,
            RolloutKind::Push => {
                !rollout.downtime.requested && rollout.target.as_ref().is_some_and(is_good)
            }
        }
    }
}

impl Gates {
    /// A rollback with `from` but no `to` marks the `from` release as rejected, even if the request
    /// only joins a rollout that is in progress.
    fn record_joined_rollback(&mut self, applied: &AppliedEntry<'_>) {
        let (
            Mutation::Request {
                service,
                request: Request::Revert(Revert { also, from: Some(from), to: None, .. }),
                ..
            },
            Reply::Joined(id),
        ) = (applied.mutation, applied.reply)
        else {
            return;
        };
        let services = &applied.after.services;
        let names = also.iter().chain([service]);
        for name in names.filter(|name| services[*name].changed == applied.after.revision) {
            if services[name].rollouts().get(id).is_some_and(|rollout| rollout.outcome().is_none())
            {
                let history = self.record.histories.entry(name.clone()).or_default();
                history.rolled_back.insert(from.clone());
                history.rejected.insert(from.clone());
            }
        }
    }

    pub(super) fn check_release_history(&mut self, applied: &AppliedEntry<'_>) -> Verdict {
        self.record_joined_rollback(applied);
        for (name, history) in &mut self.record.histories {
            let service = &applied.after.services[name];
            // An adoption completes a release without an event, once a starting host serves it.
            if service.adoption.is_some() {
                *history = ReleaseHistory::adopted(service);
            }
            if service.is_removed() {
                history.removed.extend(history.completed.iter().cloned());
            }
        }

        for event in new_events(applied.after) {
            let Some((name, id)) = event.service.as_ref().zip(event.rollout) else { continue };
            let rollouts = applied.after.services[name].rollouts();
            let Some(rollout) = rollouts.get(&id) else { continue };
            let Some(Release { id: target, .. }) = &rollout.target else { continue };
            let history = self.record.histories.entry(name.clone()).or_default();
            match (&event.kind, rollout.kind) {
                (EventKind::RolloutBegan { .. }, RolloutKind::Rollback) => {
                    let is_earlier_target =
                        history.completed.contains(target) && !history.rejected.contains(target);
                    // A rollback to the current release is valid, unless it would move a host
                    // forward from an earlier good release.
                    let is_earlier = |id: &ReleaseId| {
                        history.completed.contains(id) && !history.rejected.contains(id)
                    };
                    let is_current = history.completed.last() == Some(target)
                        && !applied.before.hosts_declaring(name).any(|(_, host_service)| {
                            host_service.excluded.is_none()
                                && host_service.parked.is_none()
                                && host_service
                                    .current
                                    .as_ref()
                                    .is_some_and(|current| is_earlier(&current.id))
                        });
                    require(is_earlier_target || is_current, "P19", || {
                        format!("the rollback {id} of {name} goes forward to {target}")
                    })?;
                    let current = history.completed.last().filter(|current| *current != target);
                    history.rolled_back.extend(current.cloned());
                    history.rejected.extend(current.cloned());
                    history.automatic =
                        matches!(applied.mutation, Mutation::Plan { .. }).then_some(id);
                    if name.is_system() {
                        self.hit_rare("system rollback");
                    } else if !rollout.joint.is_empty() {
                        self.hit_rare("joint rollback");
                    }
                }
                (EventKind::RolloutBegan { .. }, RolloutKind::RollbackOf { rollout: push, .. }) => {
                    history.undo(&rollouts[&push], rollout);
                }
                (EventKind::RolloutEnded { outcome: Outcome::Superseded { by } }, _)
                    if rollouts.get(by).is_some_and(|it| !it.has_canary()) =>
                {
                    history.undo(rollout, &rollouts[by]);
                }
                (
                    EventKind::RolloutEnded { outcome: Outcome::Completed },
                    RolloutKind::Push | RolloutKind::Rollback,
                ) => history.complete(target, rollout.kind == RolloutKind::Rollback),
                // The release stays, and no operator has rejected it.
                (EventKind::RolloutEnded { outcome }, _)
                    if history.automatic == Some(id)
                        && !matches!(outcome, Outcome::Superseded { .. })
                        && let Some(current) = history.completed.last() =>
                {
                    history.rolled_back.remove(current);
                    history.rejected.remove(current);
                }
                _ => (),
            }
        }
        Ok(())
    }
}

/// The releases that the log knows as completed, ordered by their last completion.
fn lineage(service: &Service) -> Vec<ReleaseId> {
    let rollouts = service.rollouts().values();
    let completions =
        rollouts.filter(|it| it.outcome() == Some(&Outcome::Completed) && !it.is_undo());
    let mut releases = Vec::new();
    for release in completions.flat_map(|it| &it.target).chain(service.completed()) {
        releases.retain(|known| *known != release.id);
        releases.push(release.id.clone());
    }
    releases
}
