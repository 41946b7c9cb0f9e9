//! P26: watches a push for a while after it has completed (fleet level 6).
//!
//! A joint push has one probation, and each of its rollouts stores the same state. A release
//! that has failed its probation, or was replaced during it, is *unproven*. While it is deployed, it
//! has a *retrial*, which can only pass.
//!
//! Guarantees:
//! - A push that keeps crashing, or hangs, on most of its reachable hosts during its probation is
//!   rolled back once. The rollback skips unproven releases, and quarantines nothing.
//! - No other completed push is rolled back unless an operator asks for it.
//! - No contract runs during a probation.
//!
//! Limit: if the rollback is not allowed, the fleet only records the reason.

mod rollback;

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::rollback::RollbackObstacle;
use crate::{
    Release, Revision, RolloutId, ServiceName,
    fleet::{
        Contract, EventKind, Fleet, Obstacle, Outcome, PartState, Refusal, Rollout, RolloutKind,
        Service, View, context::ServiceContext, since,
    },
    host::Symptom,
};

/// The probation of a completed push.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Probation {
    state: ProbationState,
    /// The time watched, as last committed.
    watched: Duration,
    /// When a plain `rollback` joined the fleet's own. The next one goes further back.
    acknowledged: Option<Revision>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    has_passed_retrial: bool,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbationState {
    #[default]
    Running,
    Passed,
    /// Ended by a policy, removal or recovery; below fleet level 7, also by any later rollout.
    Interrupted,
    /// Another release has completed.
    Replaced,
    /// The release has failed, and the fleet has begun the rollback `by`.
    RolledBack {
        failure: LateFailure,
        by: RolloutId,
    },
    /// The release has failed, and an operator must decide.
    Failed {
        failure: LateFailure,
        obstacle: RollbackObstacle,
    },
}

/// The evidence against a completed release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateFailure {
    pub service: ServiceName,
    pub symptom: Symptom,
    pub failing_hosts: usize,
    /// The reachable hosts that should serve the release.
    pub hosts: usize,
}

impl Probation {
    pub fn state(&self) -> &ProbationState {
        &self.state
    }

    pub fn watched(&self) -> Duration {
        self.watched
    }

    pub fn is_running(&self) -> bool {
        self.state == ProbationState::Running
    }

    /// Whether the release has failed, and has not served for a whole probation since.
    pub fn has_failed(&self) -> bool {
        self.failure().is_some() && !self.has_passed_retrial
    }

    pub fn is_unproven(&self) -> bool {
        self.has_failed() || (self.state == ProbationState::Replaced && !self.has_passed_retrial)
    }

    pub fn failure(&self) -> Option<&LateFailure> {
        match &self.state {
            ProbationState::RolledBack { failure, .. } | ProbationState::Failed { failure, .. } => {
                Some(failure)
            }
            ProbationState::Running
            | ProbationState::Passed
            | ProbationState::Interrupted
            | ProbationState::Replaced => None,
        }
    }

    /// The rollback that the fleet has begun.
    pub fn rollback(&self) -> Option<RolloutId> {
        if let ProbationState::RolledBack { by, .. } = self.state { Some(by) } else { None }
    }
}

impl Rollout {
    /// The services of this rollout's push, in order.
    pub fn services(&self) -> &[ServiceName] {
        if self.joint.is_empty() { std::slice::from_ref(&self.service) } else { &self.joint }
    }

    /// Whether this is a push of other code than the service had.
    pub fn deploys_new_code(&self) -> bool {
        let [target, before] = [&self.target, &self.before].map(|it| it.as_ref().map(|it| &it.id));
        self.kind == RolloutKind::Push
            && !self.is_rollback()
            && !self.service.is_system()
            && target != before
    }
}

impl Service {
    /// The last push with its probation, unless someone has requested another rollout since.
    pub fn last_probation(&self) -> Option<(&Rollout, &Probation)> {
        let mut requested = self.rollouts().values().rev().filter(|it| !it.is_undo());
        let last = requested.next()?;
        if let Some(probation) = &last.probation {
            return Some((last, probation));
        }

        self.probations().find(|(_, probation)| probation.rollback() == Some(last.id))
    }

    /// The pushes that have a probation, newest first.
    fn probations(&self) -> impl Iterator<Item = (&Rollout, &Probation)> {
        self.rollouts().values().rev().filter_map(|it| Some((it.as_ref(), it.probation.as_ref()?)))
    }

    pub fn running_probation(&self) -> Option<(&Rollout, &Probation)> {
        self.probations().next().filter(|(_, probation)| probation.is_running())
    }

    /// The push of the current release, if that is unproven.
    pub fn retrial(&self) -> Option<(&Rollout, &Probation)> {
        self.probation_of(self.last_completed()?).filter(|(_, it)| it.is_unproven())
    }

    fn probation_of(&self, release: &Release) -> Option<(&Rollout, &Probation)> {
        let push = self.last_push_of(release)?;
        Some((push, push.probation.as_ref()?))
    }

    /// The newest completed push that brought this release.
    pub fn last_push_of(&self, release: &Release) -> Option<&Rollout> {
        self.rollouts().values().map(AsRef::as_ref).rfind(|push| {
            push.outcome() == Some(&Outcome::Completed)
                && push.target.as_ref().is_some_and(|target| target.id == release.id)
                && (push.deploys_new_code() || push.probation.is_some())
        })
    }

    pub fn has_failed_probation(&self, release: &Release) -> bool {
        self.probation_of(release).is_some_and(|(_, it)| it.has_failed())
    }

    /// The first release that repeated rollbacks would reach, and that is not unproven.
    pub fn proven_release(&self) -> Option<&Release> {
        let is_proven =
            |it: &&Release| self.probation_of(it).is_none_or(|(_, it)| !it.is_unproven());
        self.rollback_candidates().find(is_proven)
    }
}

impl Fleet {
    /// The probation that operators should see: a running one, or a failed one that still matters.
    pub fn current_probation<'a>(
        &self,
        service: &'a Service,
    ) -> Option<(&'a Rollout, &'a Probation)> {
        let retrial = service.retrial().filter(|_| self.level >= since::RELEASE_PROBATIONS);
        let mut ended = service.last_probation().into_iter().chain(retrial);
        service.running_probation().or_else(|| ended.find(|(_, it)| it.has_failed()))
    }

    /// Whether another rollout is changing hosts, or has taken all of them off the push's release.
    pub fn pauses_probation(&self, push: &Rollout) -> bool {
        let release = push.target.as_ref().map(|target| &target.id);
        let mut open = push.services().iter().filter_map(|name| self.services.get(name)?.active());
        open.any(|rollout| {
            let mut hosts = self.hosts_declaring(&rollout.service);
            rollout.parts.values().any(|part| part.state == PartState::Changing)
                || hosts.all(|(_, it)| it.current_id() != release)
        })
    }

    /// A service whose `stop` pauses the push's probation, because its release is not serving.
    pub fn stopped_on_probation<'a>(&self, push: &'a Rollout) -> Option<&'a ServiceName> {
        if self.level < since::RELEASE_PROBATIONS {
            return None;
        }
        push.services().iter().find(|name| {
            let service = self.services.get(*name);
            service.is_some_and(|it| it.stopped().is_some() && !it.policy.probation.is_zero())
        })
    }

    pub fn probation_length(&self, push: &Rollout) -> Duration {
        self.view(&push.service, &self.services[&push.service]).probation_length(push)
    }
}

impl View<'_> {
    /// The longest `probation` in the policies of the push's services.
    pub(crate) fn probation_length(&self, push: &Rollout) -> Duration {
        let services = push.services().iter().filter_map(|name| self.find_service(name));
        services.map(|(_, service)| service.policy.probation).max().unwrap_or_default()
    }

    /// A contract rules out the rollback. So it waits for the probations on its database, and for
    /// an operator if a failed release has stayed.
    pub(in crate::fleet) fn check_probations(&self, contract: &Contract) -> Result<(), Obstacle> {
        for (name, service) in self.database_services() {
            let probation = service.last_completed().and_then(|it| service.probation_of(it));
            let has_failed = probation.is_some_and(|(_, it)| it.failure().is_some());
            if service.running_probation().is_some() || (has_failed && !contract.requested) {
                return Err(Obstacle::Probation { service: name.clone(), has_failed });
            }
        }
        Ok(())
    }
}

impl ServiceContext<'_> {
    /// Call this once the rollout has completed in all its services.
    pub(in crate::fleet) fn begin_probation(&mut self, id: RolloutId) {
        let view = self.view();
        let Some(push) = self.service.rollouts().get(&id) else { return };
        if self.level < since::PROBATION
            || view.probation_length(push).is_zero()
            || !view.push_members(push).any(Rollout::deploys_new_code)
        {
            return;
        }

        if self.level >= since::RELEASE_PROBATIONS {
            // A service may be on probation with the same release, from a push without the others.
            for name in push.services().to_vec() {
                let _ = self.switch_to(&name, |it| it.end_probation(&ProbationState::Replaced));
            }
            return self.set_probation_state(id, &ProbationState::Running);
        }

        let has_later_rollout = view
            .push_members(push)
            .any(|member| view.service_of(member).rollouts().keys().next_back() != Some(&id));
        let state =
            if has_later_rollout { ProbationState::Interrupted } else { ProbationState::Running };
        self.set_probation_state(id, &state);
    }

    pub(in crate::fleet) fn interrupt_probation(&mut self) {
        self.end_probation(&ProbationState::Interrupted);
    }

    /// Call this before `release` is recorded as completed.
    pub(in crate::fleet) fn replace_probation(&mut self, release: &Release) {
        if !self.is_last_completed(&release.id) {
            self.end_probation(&ProbationState::Replaced);
        }
    }

    fn end_probation(&mut self, state: &ProbationState) {
        if let Some((push, _)) = self.service.running_probation() {
            self.set_probation_state(push.id, state);
        }
    }

    pub(in crate::fleet) fn pass_retrial(&mut self, id: RolloutId) -> Result<(), Refusal> {
        if self.level < since::RELEASE_PROBATIONS
            || self.service.retrial().is_none_or(|(push, _)| push.id != id)
        {
            return Err(Refusal::NoRollout);
        }
        // Another service of the push may have left the release.
        if let Some(Rollout { probation: Some(probation), .. }) = self.service.rollouts.get_mut(id)
        {
            probation.has_passed_retrial = true;
        }
        self.touch();
        self.emit(Some(id), None, EventKind::Probation { state: ProbationState::Passed });
        Ok(())
    }

    /// Commits the leader's timer, and ends the probation if its time is over.
    pub(in crate::fleet) fn advance_probation(
        &mut self,
        id: RolloutId,
        watched: Duration,
    ) -> Result<(), Refusal> {
        let length = self.view().probation_length(self.push_on_probation(id)?);
        self.update_probation(id, |probation| probation.watched = watched);
        if length.is_zero() {
            self.set_probation_state(id, &ProbationState::Interrupted);
        } else if watched >= length {
            self.set_probation_state(id, &ProbationState::Passed);
        }
        Ok(())
    }

    fn push_on_probation(&self, id: RolloutId) -> Result<&Rollout, Refusal> {
        match self.service.running_probation() {
            Some((push, _)) if push.id == id => Ok(push),
            _ => Err(Refusal::NoRollout),
        }
    }

    fn set_probation_state(&mut self, id: RolloutId, state: &ProbationState) {
        for name in self.update_probation(id, |probation| probation.state = state.clone()) {
            let kind = EventKind::Probation { state: state.clone() };
            self.writer.emit(Some(&name), Some(id), None, kind);
        }
    }

    /// Returns the services of the push.
    fn update_probation(
        &mut self,
        id: RolloutId,
        edit: impl Fn(&mut Probation),
    ) -> Vec<ServiceName> {
        let push = self.service.rollouts().get(&id);
        let names = push.map(|push| push.services().to_vec()).unwrap_or_default();
        for name in &names {
            let _ = self.switch_to(name, |context| {
                if let Some(push) = context.service.rollouts.get_mut(id) {
                    edit(push.probation.get_or_insert_default());
                }
                context.touch();
            });
        }
        names
    }
}

impl fmt::Display for ProbationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Running => f.write_str("on probation"),
            Self::Passed => f.write_str("probation passed"),
            Self::Interrupted => f.write_str(
                "probation ended early, by a later rollout, policy, removal or recovery",
            ),
            Self::Replaced => f.write_str("probation ended early: another release has completed"),
            Self::RolledBack { failure, by } => {
                write!(f, "probation failed: {failure}. The fleet began the rollback {by}")
            }
            Self::Failed { failure, obstacle } => {
                write!(f, "probation failed: {failure}. No automatic rollback: {obstacle}")
            }
        }
    }
}

impl fmt::Display for LateFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, symptom, failing_hosts, hosts } = self;
        let verb = match symptom {
            Symptom::CrashLoop => "kept crashing",
            Symptom::Hang => "stopped answering",
        };
        write!(f, "{service} {verb} on {failing_hosts} of {hosts} hosts")
    }
}
