//! Follows the guard's trial of a new system: suspends and resumes the services, asks a *witness*
//! to confirm that the host is still reachable, and evaluates the result.

use std::{collections::BTreeSet, time::Duration};

use super::{Effect, Facts, Machine, reports::phase_of};
use crate::{
    Fence, ServiceName, Timestamp,
    fleet::{Cause, ChangeGrant, Failure, PhaseKind},
    host::{Presence, ServiceStatus},
    system::{
        End,
        ledger::Change,
        trial::{Blame, Fault, Method, Outcome, Signal, Stage, Trial},
    },
};

const WITNESS_RETRY: Duration = Duration::from_millis(500);
const GUARD_RETRY: Duration = Duration::from_secs(5);

/// The agent's state for one step of the guard. It is reset at each new step.
#[derive(Debug, Default)]
pub(super) struct Step {
    id: Option<(Fence, u32)>,
    pub(super) since: Timestamp,
    is_signalled: bool,
    witness: Witness,
    first_failure: Option<Timestamp>,
    start_guard_at: Timestamp,
    /// Why the host is not working after the guard has finished.
    pub(super) stuck: Option<String>,
}

#[derive(Debug, Default)]
enum Witness {
    #[default]
    NotRequested,
    Pending,
    Passed,
    Failed(Timestamp, String),
}

/// The result of a wait; `None` while it is pending.
type WaitResult = Option<Result<(), Fault>>;

impl Machine {
    /// Handles the result of [`Effect::Witness`].
    pub fn on_witness_result(
        &mut self,
        fence: Fence,
        step: u32,
        result: Result<(), String>,
        now: Timestamp,
    ) {
        if self.step.id == Some((fence, step)) {
            self.step.witness =
                result.map_or_else(|why| Witness::Failed(now, why), |()| Witness::Passed);
        }
    }

    pub(super) fn follow(&mut self, facts: &Facts<'_>) {
        let Some(change) = self.ledger.change.clone() else { return };
        let Some(trial) = facts.trial.filter(|trial| trial.fence == change.fence) else {
            return self.end_without_record(&change, facts);
        };
        if self.step.id != Some((trial.fence, trial.step)) {
            self.step =
                Step { id: Some((trial.fence, trial.step)), since: facts.now, ..Step::default() };
        }
        self.suspended = Some((
            trial.fence,
            suspended(trial, self.suspended.as_ref().map(|(_, before)| before), facts),
        ));
        if let Some(outcome) = trial.outcome() {
            return self.conclude(&change, trial, outcome, facts);
        }
        if !facts.guard_runs && self.step.start_guard_at <= facts.now {
            self.step.start_guard_at = facts.now + GUARD_RETRY;
            self.effects.push(Effect::StartGuard);
        }
        // Giving up is safe: should the guard still start later, it gets no signal to begin, and so
        // changes nothing.
        if trial.stage == Stage::Created
            && trial.plan.limits.confirm <= facts.now.since(self.step.since)
        {
            let reason = "the guard did not start; see the agent's log and `journalctl -t deployinator-guard`";
            return self.end(change.fence, End::Abandoned(reason.into()));
        }
        if trial.boot == facts.boot
            && !self.step.is_signalled
            && let Some(wait_result) = self.wait_result(&change, trial, facts)
        {
            self.step.is_signalled = true;
            self.effects.push(Effect::Signal(Signal {
                fence: trial.fence,
                step: trial.step,
                fault: wait_result.err(),
            }));
        }
    }

    fn end_without_record(&mut self, change: &Change, facts: &Facts<'_>) {
        let is_past_drain =
            |grant: &ChangeGrant| grant.fence == change.fence && PhaseKind::Draining < grant.phase;
        if change.witness.is_none() && !facts.grant().is_some_and(is_past_drain) {
            return self
                .end(change.fence, End::Abandoned("the agent restarted before the trial".into()));
        }
        // A running guard writes the record again at its next step.
        if facts.guard_runs {
            return;
        }
        self.ledger.damaged = true;
        let reason =
            "system/trial.json was removed during the trial, so the host's system is unknown"
                .into();
        let failure = Failure {
            phase: PhaseKind::Starting,
            cause: Cause::Infrastructure,
            reason,
            tail: "".into(),
        };
        self.end(change.fence, End::Failed(failure));
    }

    fn wait_result(&mut self, change: &Change, trial: &Trial, facts: &Facts<'_>) -> WaitResult {
        let is_reverting = trial.fault.is_some();
        let is_revert_requested =
            !is_reverting && facts.grant().is_some_and(|it| it.fence == trial.fence && it.revert);
        match trial.stage {
            Stage::Preparing | Stage::Confirming | Stage::Soaking if is_revert_requested => {
                Some(Err(Fault::new(Blame::Asked, "the rollout is being rolled back")))
            }
            Stage::Preparing if !trial.suspends_services() => Some(Ok(())),
            Stage::Preparing | Stage::DrainingToReboot | Stage::DrainingToRevert => {
                drain_result(trial, facts)
                    .filter(|_| facts.services.keys().all(|name| self.suspension(name).is_some()))
            }
            // After a revert, do not require that the agent has enrolled with a leader. Otherwise a
            // lost quorum would make hosts reboot.
            Stage::Confirming => (self.is_witnessed(trial, facts)
                && (is_reverting || facts.enrolled))
                .then_some(Ok(())),
            Stage::Soaking => self.soak_result(change, trial, facts),
            _ => None,
        }
    }

    fn soak_result(&mut self, change: &Change, trial: &Trial, facts: &Facts<'_>) -> WaitResult {
        if let Err(reason) = required_services(change, facts)? {
            return Some(Err(Fault::new(Blame::Release, reason)));
        }
        // The guard's deadline is fixed, so a new policy can only shorten the soak.
        let soak = facts.assigned().map_or(change.soak, |(it, _)| it.policy.soak.min(change.soak));
        if facts.now.since(self.step.since) < soak {
            return None;
        }
        if let Witness::Failed(at, why) = &self.step.witness
            && trial.plan.limits.confirm <= at.since(*self.step.first_failure.get_or_insert(*at))
        {
            return Some(Err(Fault::new(
                Blame::Release,
                format!("the host was not confirmed after its soak: {why}"),
            )));
        }
        // Check again, because a unit such as a firewall can take effect after the activation has
        // returned.
        self.is_witnessed(trial, facts).then_some(Ok(()))
    }

    /// Whether a witness has reached the host during this step. If not, requests a witness.
    fn is_witnessed(&mut self, trial: &Trial, facts: &Facts<'_>) -> bool {
        let (result, should_request) = match &self.step.witness {
            Witness::NotRequested => (None, true),
            Witness::Pending => (None, false),
            Witness::Passed => (Some(Ok(())), false),
            Witness::Failed(at, why) => {
                (Some(Err(why.clone())), facts.now.since(*at) >= WITNESS_RETRY)
            }
        };
        if should_request {
            self.step.witness = Witness::Pending;
            self.effects.push(Effect::Witness(trial.fence, trial.step));
        }
        if let Some(change) = self.ledger.change.as_mut().filter(|_| trial.fault.is_none()) {
            let unanswered = || Some(Err("no witness answered".into()));
            change.witness = result.clone().or(change.witness.take()).or_else(unanswered);
        }
        result == Some(Ok(()))
    }

    /// Ends the change once the host works again, or once an operator has force-released its slot.
    fn conclude(&mut self, change: &Change, trial: &Trial, outcome: Outcome, facts: &Facts<'_>) {
        let Some((stage, fault)) = &trial.fault else {
            if trial.plan.method != Method::Reboot {
                self.ledger.record_change(
                    change.to.clone(),
                    trial.plan.old.clone(),
                    Some(trial.plan.new.clone()),
                );
                self.ledger.fallback_level = Some(change.level);
            }
            return self.end(change.fence, End::Changed);
        };
        self.ledger.damaged |= trial.damage.is_some();
        let reason = describe(change, trial, *stage, fault);
        let was_force_released = change.fence.revision <= facts.assignment.revision
            && facts.grant().is_none_or(|it| it.fence != change.fence);
        match self.recovery(change, trial, outcome, facts) {
            _ if was_force_released => (),
            Some(Ok(())) => (),
            Some(Err(problem)) => {
                self.step.stuck = Some(format!("{reason}; afterwards, {problem}"));
                self.ledger.change = Some(Change { was_stuck: true, ..change.clone() });
                return;
            }
            None => return,
        }
        // Do not blame the release if the cluster may have had no leader, or if the host became
        // reachable without a revert.
        let is_doubtful = *stage == Stage::Confirming
            && (change.witness == Some(Ok(())) || trial.plan.old.is_none());
        let blames_release = fault.blame == Blame::Release
            && outcome == Outcome::Back
            && !change.was_stuck
            && !is_doubtful;
        let end = match outcome {
            _ if fault.blame == Blame::Asked && trial.damage.is_none() => End::Reverted,
            Outcome::Untouched => End::Abandoned(reason),
            _ => End::Failed(Failure {
                phase: phase_of(*stage),
                cause: if blames_release { Cause::Release } else { Cause::Infrastructure },
                reason,
                tail: fault.output.as_str().into(),
            }),
        };
        self.end(change.fence, end);
    }

    /// Whether the host works after a failed trial; `None` while that is undecided.
    fn recovery(
        &mut self,
        change: &Change,
        trial: &Trial,
        outcome: Outcome,
        facts: &Facts<'_>,
    ) -> Option<Result<(), String>> {
        let witness_error =
            if let Witness::Failed(_, why) = &self.step.witness { Some(why.clone()) } else { None };
        if outcome == Outcome::Unconfirmed && !self.is_witnessed(trial, facts) {
            return witness_error.map(|why| Err(format!("the host is still not confirmed: {why}")));
        }
        if change.required.is_subset(&facts.serving()) {
            return change
                .required
                .iter()
                .all(|name| self.suspension(name).is_none())
                .then_some(Ok(()));
        }
        // Services that were not suspended get time to recover by themselves.
        let is_overdue = trial.plan.limits.soak <= facts.now.since(self.step.since);
        match required_services(change, facts) {
            None if is_overdue => Some(Err("its services did not return in time".into())),
            result => result.filter(|_| is_overdue || trial.progress.drained),
        }
    }
}

fn describe(change: &Change, trial: &Trial, stage: Stage, fault: &Fault) -> String {
    let detail = match &change.witness {
        _ if stage != Stage::Confirming || fault.blame != Blame::Release => String::new(),
        Some(Err(why)) => format!(": {why}"),
        Some(Ok(())) => ": the agent could not enrol with a leader".into(),
        None => ": the agent did not start".into(),
    };
    let damage = trial.damage.as_ref().map(|why| format!("; the change was not undone: {why}"));
    format!("{}{detail}{}", fault.reason, damage.unwrap_or_default())
}

/// The services that must be down. They resume in the order of their `after` keys.
///
/// A request stays in effect until its service acknowledges it. Otherwise a stale status could be
/// mistaken for the response to the next request.
fn suspended(
    trial: &Trial,
    before: Option<&BTreeSet<ServiceName>>,
    facts: &Facts<'_>,
) -> BTreeSet<ServiceName> {
    let is_starting = |status: &ServiceStatus| {
        matches!(status.presence, Presence::Unknown | Presence::Suspended | Presence::Changing)
            && status.failure.is_none()
    };
    let waits = |name: &ServiceName, status: &ServiceStatus| {
        let mut dependencies = facts
            .after
            .get(name)
            .into_iter()
            .flatten()
            .filter_map(|other| facts.services.get(other));
        status.presence == Presence::Suspended
            && status.suspension.is_some()
            && dependencies.any(is_starting)
    };
    let down = facts.services.iter().filter(|(name, status)| {
        let pending = before
            .map(|names| names.contains(*name))
            .filter(|is_down| *is_down != status.suspension.is_some());
        pending.unwrap_or_else(|| trial.suspends_services() || waits(name, status))
    });
    down.map(|(name, _)| name.clone()).collect()
}

fn drain_result(trial: &Trial, facts: &Facts<'_>) -> WaitResult {
    let mut wait_result = Ok(());
    for (name, status) in facts.services {
        match (status.presence, &status.failure) {
            _ if status.suspension != Some(trial.fence) => return None,
            (Presence::Suspended | Presence::Absent, _) => (),
            (_, Some(why)) => {
                wait_result =
                    Err(Fault::new(Blame::Unknown, format!("{name} did not drain: {why}")));
            }
            (_, None) => return None,
        }
    }
    Some(wait_result)
}

/// Whether the services that worked before the change work now; `None` while one is starting.
fn required_services(change: &Change, facts: &Facts<'_>) -> Option<Result<(), String>> {
    let mut wait_result = Some(Ok(()));
    for name in &change.required {
        match facts.services.get(name) {
            None => return Some(Err(format!("service {name} is missing from the configuration"))),
            Some(ServiceStatus { suspension: None, failure: Some(why), .. }) => {
                return Some(Err(format!("service {name} failed: {why}")));
            }
            Some(ServiceStatus { suspension: None, presence: Presence::Serving, .. }) => (),
            Some(_) => wait_result = None,
        }
    }
    wait_result
}
