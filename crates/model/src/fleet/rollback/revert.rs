//! Carries out rollback requests.

use crate::{
    Release, ReleaseId, RolloutId, ServiceName,
    fleet::{
        Fleet, Operator, Outcome, PhaseKind, Provenance, PushOptions, Refusal, Rejection, Reply,
        Retreat, Revert, RevertAction, RevertInput, RevertPlan, RolloutKind, View,
        context::ServiceContext,
        rollout::{
            admission::{Admission, Claim},
            push::Push,
        },
        since,
    },
};

impl Fleet {
    /// The input for [`Revert::plan`].
    ///
    /// # Errors
    /// A service is unknown, or is named twice.
    pub fn revert_inputs<'a>(
        &'a self,
        first: &'a ServiceName,
        request: &Revert,
    ) -> Result<Vec<RevertInput<'a>>, Refusal> {
        let unknown = || Refusal::UnknownService {
            service: first.clone(),
            declared: self.services.keys().cloned().collect(),
        };
        self.view(first, self.services.get(first).ok_or_else(unknown)?).revert_inputs(request)
    }
}

impl<'a> View<'a> {
    pub(in crate::fleet) fn revert_inputs(
        &self,
        request: &Revert,
    ) -> Result<Vec<RevertInput<'a>>, Refusal> {
        let mut inputs: Vec<RevertInput<'a>> = Vec::new();
        for name in [self.name].into_iter().chain(&request.also) {
            let (name, service) =
                self.find_service(name).ok_or_else(|| Refusal::UnknownService {
                    service: name.clone(),
                    declared: self.all.iter().map(|(name, _)| (*name).clone()).collect(),
                })?;
            if inputs.iter().any(|input| input.name == name) {
                return Err(Rejection::DuplicateService { service: name.clone() }.into());
            }
            let running = self.included_hosts(name).flat_map(|(_, host_service)| {
                let started =
                    host_service.change.iter().filter(|change| change.phase != PhaseKind::Granted);
                host_service.current.iter().chain(started.flat_map(|change| &change.to))
            });
            inputs.push(RevertInput {
                name,
                service,
                running: running.map(|release| release.id.clone()).collect(),
                is_gated: service.active().is_some_and(|active| {
                    self.companions(active).iter().any(|member| self.is_gated(member))
                }),
                is_held: service.active().is_some_and(|active| self.is_held_at_start(active)),
                level: self.level,
            });
        }
        Ok(inputs)
    }
}

impl ServiceContext<'_> {
    /// On a refusal, the caller must undo any partial changes.
    pub(in crate::fleet) fn revert(
        &mut self,
        request: &Revert,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let inputs = self.view().revert_inputs(request)?;
        let plans = request.plan(&inputs)?;
        let quarantines: Vec<(ServiceName, ReleaseId)> = plans
            .iter()
            .filter_map(|plan| Some((plan.input.name.clone(), plan.quarantine.clone()?)))
            .collect();
        let mut moving = plans.iter().filter(|plan| plan.action != RevertAction::Nothing);
        let names: Vec<ServiceName> = moving.clone().map(|plan| plan.input.name.clone()).collect();
        if request.with_staged_secrets && request.to.is_none() {
            plans.iter().try_for_each(check_none_skipped)?;
        }
        let reply = match moving.next().map_or(RevertAction::Nothing, |plan| plan.action) {
            RevertAction::Nothing => Reply::Done,
            RevertAction::Join(rollout) => {
                let id = rollout.id;
                for (name, from) in
                    names.iter().filter_map(|name| Some((name, request.from.clone()?)))
                {
                    self.switch_to(name, |context| {
                        // A queued retry would bring the release back as soon as the rollout ends.
                        if context.rollout_with(&from).is_some() {
                            context.abort_queued();
                        }
                        context
                            .service
                            .record_retreat(from, Retreat { rollout: id, is_rejected: true });
                        context.touch();
                    })?;
                }
                if request.is_plain() {
                    for name in &names {
                        self.switch_to(name, |context| context.acknowledge_rollback(id))?;
                    }
                }
                Reply::Joined(id)
            }
            RevertAction::Abort(rollout) => {
                let id = rollout.id;
                if request.urgent {
                    self.switch_to(&names[0], |context| {
                        context.for_joint(id, |member| member.make_urgent(id))
                    })??;
                }
                Reply::Accepted(self.abort_all(&names, id, by)?)
            }
            RevertAction::RollBack(target) => {
                let target = target.clone();
                let explicit_target = request.to.as_ref().map(|_| &target);
                for name in &names {
                    self.switch_to(name, |context| {
                        context.start_if_restored(explicit_target, by)
                    })??;
                }
                self.start_rollback(&names, &target, by)?
            }
            RevertAction::Deploy(target) => {
                let options =
                    PushOptions { also: names[1..].to_vec(), downtime: false, rename_from: None };
                let push = Push {
                    release: &target.clone(),
                    policy: None,
                    provenance: &Provenance::default(),
                    options: &options,
                    by,
                };
                self.switch_to(&names[0], |context| context.push(&push))??
            }
        };
        if request.with_staged_secrets {
            self.apply_staged_secrets(&names, &reply)?;
        }
        if let (Reply::Accepted(id) | Reply::Joined(id), true) = (&reply, request.urgent) {
            for name in &names {
                // After an abort, a service whose hosts had not changed has no such rollout.
                let _ = self.switch_to(name, |context| {
                    context.for_joint(*id, |member| member.make_urgent(*id))
                })?;
            }
        }
        for (name, release) in &quarantines {
            self.switch_to(name, |context| context.quarantine_rolled_back(release, &reply, by))??;
        }
        Ok(reply)
    }

    /// Aborts the services' common rollout and their queued pushes. Returns the undo, or `id` if
    /// none is needed.
    fn abort_all(
        &mut self,
        names: &[ServiceName],
        id: RolloutId,
        by: &Operator,
    ) -> Result<RolloutId, Refusal> {
        for name in names {
            self.switch_to(name, Self::abort_queued)?;
        }
        self.switch_to(&names[0], |context| context.abort(false, by))??;
        let view = self.view();
        Ok(names.iter().find_map(|name| view.find_service(name)?.1.active_id()).unwrap_or(id))
    }

    /// Aborts the queued push. Otherwise it would start after the rollback, although it is the
    /// older request.
    fn abort_queued(&mut self) {
        if let Some(next) = self.service.next_id() {
            self.finish(next, &Outcome::Aborted);
        }
    }

    /// Starts a rollback of these services, or joins one that has the same effect.
    pub(in crate::fleet) fn start_rollback(
        &mut self,
        names: &[ServiceName],
        target: &Release,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let existing = names
            .iter()
            .map(|name| self.switch_to(name, |context| context.check_rollback_target(target))?);
        let existing = existing.collect::<Result<Vec<_>, _>>()?;
        if let Some(id) = existing[0].filter(|id| existing.iter().all(|other| *other == Some(*id)))
        {
            return Ok(Reply::Joined(id));
        }
        let joint = if names.len() == 1 { &[] } else { names };
        for name in names {
            self.switch_to(name, |context| context.begin_rollback(target, joint, by))??;
        }
        Ok(Reply::Accepted(self.new_rollout_id()))
    }

    /// Returns the rollout to join, if there is one.
    fn check_rollback_target(&self, target: &Release) -> Result<Option<RolloutId>, Refusal> {
        self.check_deployable(target)?;
        self.check_floor(target)?;
        let must_replace = |id| {
            self.rollout(id)
                .is_ok_and(|open| !open.is_rollback() || open.is_halted() || open.paused.is_some())
        };
        Ok(self.existing_rollout_to(target).filter(|id| !must_replace(*id)))
    }

    fn begin_rollback(
        &mut self,
        target: &Release,
        joint: &[ServiceName],
        by: &Operator,
    ) -> Result<(), Refusal> {
        let displaced = match self.service.active() {
            Some(active) if self.view().admit(active, Claim::Revert) == Admission::Now => {
                Some(active.id)
            }
            // A joint rollback does not queue, because it would hold up the services that are free
            // to go back.
            _ if !joint.is_empty() => self.check_idle().map(|()| None)?,
            _ => None,
        };
        // Each service fetches the release from its own recorded source.
        let target = self.service.release(&target.id).unwrap_or(target).clone();
        self.service.reject_current(self.new_rollout_id(), &target);
        let id = self.enqueue(target, RolloutKind::Rollback, by);
        self.rollout_mut(id)?.joint = joint.to_vec();
        if let Some(displaced) = displaced {
            self.supersede(displaced, id);
        }
        Ok(())
    }

    /// The request `Rollback`, which predates [`Revert`]. It aborts any active push, even one that
    /// is held.
    pub(in crate::fleet) fn request_rollback(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let names = [self.name.clone()];
        if let Some(active) =
            self.service.next().filter(|next| next.is_protected()).or(self.service.active())
        {
            let id = active.id;
            // Aborting a manual rollback would roll forward again.
            if active.is_undo()
                || (self.level >= since::JOINED_ROLLBACKS && active.kind == RolloutKind::Rollback)
            {
                return Ok(Reply::Joined(id));
            }
            return self.abort_all(&names, id, by).map(Reply::Accepted);
        }
        let release =
            self.service.legacy_rollback_target().cloned().ok_or(Refusal::NothingBefore)?;
        if self.level >= since::REVERTS {
            // Older CLIs compute this target themselves, and use this request for `--to` too. So
            // the target must not change, even if it is a release that was rolled back.
            let to = self.service.is_rejected(&release.id).then_some(release.id);
            return self.revert(&Revert { to, ..Revert::default() }, by);
        }
        self.check_floor(&release)?;
        Ok(Reply::Accepted(self.enqueue(release, RolloutKind::Rollback, by)))
    }
}

/// Refuses a rollback with staged secrets if it would skip a quarantined release. The secrets may
/// be meant for that release, which may have failed only because an earlier rollback started it
/// without them.
fn check_none_skipped(plan: &RevertPlan<'_>) -> Result<(), Rejection> {
    match plan.skipped().first() {
        Some(release) => Err(Rejection::SkipsQuarantined {
            service: plan.input.name.clone(),
            release: release.id.clone(),
        }),
        None => Ok(()),
    }
}
