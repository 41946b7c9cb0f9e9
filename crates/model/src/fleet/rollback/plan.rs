//! Decides what a rollback request does. Used by the fleet machine, by previews, and by the CLI for
//! older fleets.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Release, ReleaseId, RolloutId, ServiceName,
    fleet::{Obstacle, Refusal, Rejection, Rollout, RolloutKind, Service, since},
};

/// A request to roll back.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Revert {
    /// Further services that roll back after the first, in this order.
    pub also: Vec<ServiceName>,
    /// Do nothing if the service has already left this release.
    pub from: Option<ReleaseId>,
    /// Defaults to the newest earlier release that was neither rolled back nor quarantined.
    pub to: Option<ReleaseId>,
    /// Also quarantine the release that is rolled back.
    pub quarantine: bool,
    /// Apply the staged changes of secrets with the rollback.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub with_staged_secrets: bool,
    /// Skip the soaks, and change all services at once.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub urgent: bool,
}

/// The state of one service, as far as it affects a rollback.
#[derive(Debug, Clone)]
pub struct RevertInput<'a> {
    pub name: &'a ServiceName,
    pub service: &'a Service,
    /// The releases that hosts run or are changing to, except on drained and excluded hosts.
    pub running: BTreeSet<ReleaseId>,
    /// Gates, alarms or a freeze apply to the active rollout.
    pub is_gated: bool,
    /// A gate, an alarm or a freeze is blocking the active rollout, and that rollout has not
    /// changed any host.
    pub is_held: bool,
    /// The fleet level.
    pub level: u32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RevertAction<'a> {
    /// The service has already left the release.
    Nothing,
    /// Follow this rollout, which already has the requested effect.
    Join(&'a Rollout),
    /// Abort this rollout, and undo its changes.
    Abort(&'a Rollout),
    RollBack(&'a Release),
    /// Moving to the named target does not count as a rollback, so it is pushed and must pass all
    /// gates.
    Deploy(&'a Release),
}

/// The effect of a rollback request on one service.
#[derive(Debug, Clone)]
pub struct RevertPlan<'a> {
    pub input: &'a RevertInput<'a>,
    pub action: RevertAction<'a>,
    /// The release that is rolled back.
    pub from: Option<ReleaseId>,
    pub quarantine: Option<ReleaseId>,
}

/// Why a rollback cannot tell which release to quarantine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Ambiguity {
    #[error("the service is already rolling back")]
    RollingBack,
    #[error(
        "a rollout has not reached any host yet, so its release or the running one could be meant"
    )]
    NotStarted,
    #[error("the last push did not complete, so this would quarantine the release before it")]
    LastPushFailed,
    #[error("this rollback leaves no release")]
    NothingLeft,
}

impl<'a> RevertAction<'a> {
    /// The release that the service moves to.
    #[must_use]
    pub fn target(self) -> Option<&'a Release> {
        match self {
            Self::Nothing => None,
            Self::Join(rollout) => rollout.target.as_ref(),
            Self::Abort(rollout) => rollout.before.as_ref(),
            Self::RollBack(release) | Self::Deploy(release) => Some(release),
        }
    }
}

impl<'a> RevertPlan<'a> {
    /// The quarantined releases that the rollback passes over, newest first.
    #[must_use]
    pub fn skipped(&self) -> Vec<&'a Release> {
        let service = self.input.service;
        let RevertAction::RollBack(target) = self.action else { return Vec::new() };
        let passed =
            service.lineage().into_iter().rev().take_while(|release| release.id != target.id);
        passed.filter(|release| service.quarantine().contains_key(&release.id)).collect()
    }

    fn check_urgent(&self) -> Result<(), Rejection> {
        match self.action {
            _ if self.input.name.is_system() => Err(Rejection::UrgentSystem),
            RevertAction::Deploy(_) => Err(Rejection::UrgentPush),
            RevertAction::Join(rollout) if rollout.has_canary() => Err(Rejection::UrgentPush),
            _ => Ok(()),
        }
    }
}

impl Revert {
    /// Whether the request names no release.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.from.is_none() && self.to.is_none()
    }

    /// Plans the request for each of its services.
    ///
    /// # Errors
    /// A service cannot roll back, or one rollout cannot carry out all plans.
    pub fn plan<'a>(&self, inputs: &'a [RevertInput<'a>]) -> Result<Vec<RevertPlan<'a>>, Refusal> {
        if self.is_plain()
            && let Some(id) = inputs.iter().find_map(|it| it.service.unacknowledged_rollback())
        {
            return self.plan_after_probation(inputs, id);
        }

        // After a failed joint push, some services are rolling back, and the unchanged ones already
        // run the target.
        let undo = inputs
            .iter()
            .filter_map(|input| input.service.active())
            .find(|active| active.is_undo());
        let destination = undo.filter(|_| self.is_plain()).and_then(|undo| undo.target.as_ref());
        // In an unchanged service, a later joint push may already be active, but waiting for the
        // others to roll back.
        let awaits_undo = |active: &Rollout| {
            let mut others = inputs.iter().filter_map(|input| input.service.next_id());
            active.has_changed_no_host() && others.any(|queued| queued == active.id)
        };
        let is_on_target = |service: &Service| {
            service.active().is_none_or(awaits_undo)
                && service
                    .last_completed()
                    .zip(destination)
                    .is_some_and(|(own, to)| own.has_same_code(to))
        };
        let moving = inputs.iter().filter(|input| !is_on_target(input.service));
        let mut plans = moving.map(|input| input.plan(self)).collect::<Result<Vec<_>, _>>()?;
        if plans.iter().any(|plan| matches!(plan.action, RevertAction::Deploy(_))) {
            // Gates block a joint rollout as a whole, so if one service needs a gated push, all
            // services get one.
            for plan in &mut plans {
                if let RevertAction::RollBack(target) = plan.action {
                    plan.action = RevertAction::Deploy(target);
                }
            }
        }
        check_joint(&plans)?;
        if self.urgent {
            plans.iter().try_for_each(RevertPlan::check_urgent)?;
        }
        Ok(plans)
    }

    /// Joins the rollback `id` that the fleet has begun by itself, even if it has completed.
    fn plan_after_probation<'a>(
        &self,
        inputs: &'a [RevertInput<'a>],
        id: RolloutId,
    ) -> Result<Vec<RevertPlan<'a>>, Refusal> {
        let mut plans = Vec::new();
        for input in inputs {
            if input.service.last_probation().is_none_or(|(_, it)| it.rollback() != Some(id)) {
                plans.push(input.plan(self)?);
            } else if let Some(rollback) = input.service.rollouts().get(&id) {
                let from = rollback.before.as_ref().map(|release| release.id.clone());
                let quarantine = if self.quarantine { from.clone() } else { None };
                plans.push(RevertPlan {
                    input,
                    action: RevertAction::Join(rollback),
                    from,
                    quarantine,
                });
            }
        }
        check_joint(&plans)?;
        Ok(plans)
    }
}

fn check_joint(plans: &[RevertPlan<'_>]) -> Result<(), Rejection> {
    use RevertAction::{Abort, Deploy, Join, Nothing, RollBack};

    let plans: Vec<_> = plans.iter().filter(|plan| plan.action != Nothing).collect();
    let [first, others @ ..] = &plans[..] else { return Ok(()) };
    let services = plans.iter().map(|plan| plan.input.name.clone()).collect();
    let agree = others.iter().all(|other| match (first.action, other.action) {
        (Join(one), Join(other)) => one.id == other.id && one.is_undo() == other.is_undo(),
        (Abort(one), Abort(other)) => one.id == other.id && one.joint.contains(&other.service),
        (RollBack(one), RollBack(other)) | (Deploy(one), Deploy(other)) => one.id == other.id,
        _ => false,
    });
    if !agree {
        let describe = |plan: &&RevertPlan<'_>| {
            let verb = match plan.action {
                Join(_) => "is already moving",
                Abort(_) => "would abort its own rollout and go",
                _ => "would go",
            };
            format!(
                "{} {verb} to {}",
                plan.input.name,
                plan.action.target().map_or("no release", |to| to.id.as_str())
            )
        };
        return Err(Rejection::RollbacksDiffer {
            services,
            plans: plans.iter().map(describe).collect(),
        });
    }
    // A joint rollout with a migration or schema needs a shared database. A rollback must not make
    // services share one as a side effect, so they must do so already.
    let has_database =
        matches!(first.action, RollBack(to) | Deploy(to) if to.migrates || 0 < to.generation());
    if has_database
        && others
            .iter()
            .any(|other| !first.input.service.database().partners.contains(other.input.name))
    {
        return Err(Rejection::SeparateDatabases { services });
    }
    Ok(())
}

impl<'a> RevertInput<'a> {
    /// The active rollout, if gates block it and no host runs its release. Aborting it would roll
    /// nothing back, so a rollback drops that rollout, and rolls back the last completed
    /// release instead.
    #[must_use]
    pub fn dropped(&self) -> Option<&'a Rollout> {
        let lineage = self.service.lineage();
        let has_no_canary =
            self.running.iter().all(|id| lineage.iter().any(|release| release.id == *id));
        let active = self
            .service
            .active()
            .filter(|active| active.paused.is_none() && active.reboot.is_none())?;
        (self.is_held && has_no_canary && !lineage.is_empty() && !active.is_rollback())
            .then_some(active)
    }

    /// The rollout that determines where the service is going.
    fn rollout(&self) -> Option<&'a Rollout> {
        let queued_rollback = self.service.next().filter(|next| next.is_rollback());
        queued_rollback.or(self.service.active().filter(|_| self.dropped().is_none()))
    }

    /// The release that the service runs or is moving to.
    #[must_use]
    pub fn current(&self) -> Option<&'a Release> {
        self.rollout().map_or(self.service.last_completed(), |rollout| rollout.target.as_ref())
    }

    /// The last push, if it was already undone. A plain rollback then goes further back than the
    /// caller may expect.
    #[must_use]
    pub fn failed_push(&self) -> Option<&'a Rollout> {
        let service = self.service;
        let dropped = self.dropped().map(|rollout| rollout.id);
        let last = service
            .rollouts()
            .values()
            .rfind(|rollout| !rollout.is_undo() && Some(rollout.id) != dropped)?;
        let is_settled =
            self.rollout().is_none() && !service.is_mixed() && service.last_completed().is_some();
        (is_settled && last.kind == RolloutKind::Push && last.outcome()?.exit_code() == 1)
            .then_some(last)
    }

    fn plan(&'a self, request: &Revert) -> Result<RevertPlan<'a>, Refusal> {
        let to = request
            .to
            .as_ref()
            .map(|to| self.service.release(to).ok_or_else(|| self.unknown(to)))
            .transpose()?;
        let action = match (&request.from, to, self.rollout()) {
            (Some(from), ..) => self.revert_from(from, to)?,
            (None, None, Some(rollout)) if self.is_failed_revert(rollout) => self.start(None)?,
            (None, None, Some(rollout)) if rollout.is_rollback() => RevertAction::Join(rollout),
            (None, None, Some(rollout)) => self.abort(rollout),
            (None, ..) => self.start(to)?,
        };
        self.check_database(action)?;
        let from = request.from.clone().or_else(|| Some(self.current()?.id.clone()));
        if request.quarantine {
            self.check_quarantine(request, from.as_ref(), action)
                .map_err(Rejection::AmbiguousQuarantine)?;
        }
        Ok(RevertPlan {
            input: self,
            action,
            quarantine: from.clone().filter(|_| request.quarantine),
            from,
        })
    }

    /// Whether this rollback has halted because its own target failed. Another request then goes
    /// further back.
    fn is_failed_revert(&self, rollout: &Rollout) -> bool {
        rollout.kind == RolloutKind::Rollback
            && rollout
                .target
                .as_ref()
                .is_some_and(|to| self.service.quarantine().contains_key(&to.id))
    }

    fn revert_from(
        &self,
        from: &ReleaseId,
        to: Option<&'a Release>,
    ) -> Result<RevertAction<'a>, Refusal> {
        let service = self.service;
        let release = from.clone();
        let is_from =
            |release: Option<&Release>| release.is_some_and(|release| release.id == *from);
        let still_runs = self.running.contains(from);
        let is_completed = is_from(service.last_completed());
        if !still_runs
            && service.release(from).is_none()
            && !service.rollouts().values().any(|old| is_from(old.before.as_ref()))
        {
            return Err(self.unknown(from));
        }
        let is_leaving = is_completed
            && self.rollout().is_some_and(|rollout| rollout.kind == RolloutKind::Rollback);
        if let Some(next) =
            service.next().filter(|next| is_from(next.target.as_ref()) && !is_leaving)
        {
            return Err(Rejection::ReleaseQueued { release, rollout: next.id }.into());
        }
        // A reboot has no target, and leaves every host on its release.
        let moving = self
            .rollout()
            .filter(|rollout| rollout.reboot.is_none() || self.level < since::ROLLBACK_IN_REBOOT);
        match moving.or(self.dropped().filter(|_| !is_completed)) {
            Some(rollout) if !is_from(rollout.target.as_ref()) => match to {
                // If the rollout fails, the service returns to the completed release.
                _ if !still_runs && !is_completed => Ok(RevertAction::Nothing),
                Some(_) => self.start(to),
                // Do not join a rollout that a gate can hold for days.
                None if self.is_gated && !rollout.is_rollback() => {
                    self.start(service.last_completed().filter(|_| !is_completed))
                }
                None if self.is_failed_revert(rollout) => self.start(None),
                None if rollout.paused.is_some() || rollout.is_halted() => {
                    Err(Rejection::ReplacementStalled { rollout: rollout.id, release }.into())
                }
                None => Ok(RevertAction::Join(rollout)),
            },
            None if !is_completed && !still_runs => Ok(RevertAction::Nothing),
            _ if is_completed || to.is_some() => self.start(to),
            Some(rollout) if rollout.is_rollback() => {
                Err(Rejection::RollingBackTo { rollout: rollout.id, release }.into())
            }
            Some(rollout) => Ok(self.abort(rollout)),
            // Only some hosts run the release, after `abort --leave` or a failed rollback.
            None => self.start(service.last_completed()),
        }
    }

    /// Aborts `rollout`, unless that would return to an unusable release: one whose unfinished
    /// rollback `rollout` has replaced, or one that is ahead of a restored database. Then rolls
    /// back to an earlier release instead.
    fn abort(&self, rollout: &'a Rollout) -> RevertAction<'a> {
        let is_fix =
            rollout.before.as_ref().is_some_and(|before| self.service.is_rejected(&before.id));
        let is_restored =
            rollout.before.as_ref().is_some_and(|before| self.service.is_ahead(before));
        let target = self
            .service
            .rollback_target()
            .filter(|_| is_restored || (is_fix && self.runs_earlier_release()));
        target.map_or(RevertAction::Abort(rollout), RevertAction::RollBack)
    }

    fn runs_earlier_release(&self) -> bool {
        let mut earlier = self.service.lineage().into_iter().rev().skip(1);
        earlier.any(|release| {
            self.running.contains(&release.id) && !self.service.is_rejected(&release.id)
        })
    }

    /// Whether this release is still the current one, because its rollback ended without effect.
    fn has_stayed_on(&self, release: &Release) -> bool {
        self.service.last_completed().is_some_and(|current| current.id == release.id)
            && !self.runs_earlier_release()
            && self.rollout().is_none_or(|rollout| rollout.kind != RolloutKind::Rollback)
    }

    fn start(&self, to: Option<&'a Release>) -> Result<RevertAction<'a>, Refusal> {
        Ok(match to {
            None => RevertAction::RollBack(self.service.default_target()?),
            Some(to)
                if (self.service.is_behind(to) || self.has_stayed_on(to))
                    && !self.service.is_migration_undone(to) =>
            {
                RevertAction::RollBack(to)
            }
            Some(to) => RevertAction::Deploy(to),
        })
    }

    fn check_database(&self, action: RevertAction<'_>) -> Result<(), Refusal> {
        let (service, Some(target)) = (self.service, action.target()) else { return Ok(()) };
        match action {
            RevertAction::RollBack(_) | RevertAction::Deploy(_) => {
                service.check_floor(target)?;
                service.check_not_ahead(target)?;
                if service.will_migrate(target)
                    && (service.policy.downtime
                        || service.data_host().is_some()
                        || !service.database().partners.is_empty())
                {
                    return Err(
                        Rejection::RollbackNeedsDowntime { release: target.id.clone() }.into()
                    );
                }
                Ok(())
            }
            // An abort starts the previous release only if some hosts have stopped running it.
            RevertAction::Abort(active) if active.waves > 0 || active.downtime.stopped => {
                service.check_floor(target)
            }
            _ => Ok(()),
        }
    }

    fn check_quarantine(
        &self,
        request: &Revert,
        bad: Option<&ReleaseId>,
        action: RevertAction<'_>,
    ) -> Result<(), Ambiguity> {
        match (&request.from, self.rollout()) {
            (None, Some(rollout)) if rollout.is_rollback() => Err(Ambiguity::RollingBack),
            (None, Some(rollout)) if rollout.has_changed_no_host() => Err(Ambiguity::NotStarted),
            (None, None) if self.failed_push().is_some() || self.service.is_mixed() => {
                Err(Ambiguity::LastPushFailed)
            }
            _ if bad.is_none() || bad == action.target().map(|target| &target.id) => {
                Err(Ambiguity::NothingLeft)
            }
            _ => Ok(()),
        }
    }

    fn unknown(&self, release: &ReleaseId) -> Refusal {
        Rejection::UnknownRelease { service: self.name.clone(), release: release.clone() }.into()
    }
}

impl Service {
    /// Like [`Self::rollback_target`], but explains why there is none.
    pub(in crate::fleet) fn default_target(&self) -> Result<&Release, Refusal> {
        self.rollback_target().ok_or_else(|| {
            let mut ids = self.lineage().into_iter().rev().map(|release| release.id.clone());
            let current = ids.next();
            let releases: Vec<_> = ids
                .filter(|id| !self.quarantine().contains_key(id) && !self.ahead().contains(id))
                .collect();
            match current {
                Some(current) if !releases.is_empty() => {
                    Rejection::AllRolledBack { current, releases }.into()
                }
                Some(release) if self.ahead().contains(&release) => {
                    Obstacle::Restored { release }.into()
                }
                _ => Refusal::NothingBefore,
            }
        })
    }
}
