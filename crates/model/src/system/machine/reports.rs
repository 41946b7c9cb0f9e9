//! Reports differences between the host and its assignment, one report at a time.

use std::time::Duration;

use super::{Effect, Facts, Machine, start_trial::Preparation};
use crate::{
    Timestamp,
    fleet::{Availability, PhaseKind},
    host::Sighting,
    system::{
        End, SystemReport, SystemState,
        trial::{Stage, Trial},
    },
};

/// How long to wait for the assignment to reflect a report before sending it again.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Reports {
    last: Option<(SystemReport, Timestamp)>,
    is_in_flight: bool,
}

pub(super) fn phase_of(stage: Stage) -> PhaseKind {
    match stage {
        Stage::Created | Stage::Preparing => PhaseKind::Draining,
        Stage::Confirming => PhaseKind::Probing,
        Stage::Soaking | Stage::Committing | Stage::Ended(_) => PhaseKind::Soaking,
        _ => PhaseKind::Starting,
    }
}

fn describe_wait(stage: Stage) -> &'static str {
    match stage {
        Stage::Created => "the guard to start",
        Stage::Preparing | Stage::DrainingToReboot | Stage::DrainingToRevert => {
            "its services to drain"
        }
        Stage::Activating => "the activation",
        Stage::ArmingBoot | Stage::Committing | Stage::RestoringBoot => "the boot loader update",
        Stage::Rebooting => "the reboot",
        Stage::RestartingAgent => "the agent to restart",
        Stage::Confirming => "a witness to reach it",
        Stage::Soaking | Stage::Ended(_) => "its services to start and soak",
    }
}

impl Machine {
    /// Handles the fleet's response to [`Effect::Report`].
    pub fn on_report_answered(&mut self, is_accepted: bool) {
        self.reports.is_in_flight = false;
        if let Some((SystemReport::Begin { fence, .. }, at)) = &self.reports.last
            && let Some((prepared, Preparation::Ready(_, requested_at))) = &mut self.preparation
        {
            *requested_at = (is_accepted && fence == prepared).then_some(*at);
        }
    }

    /// The status report for the leader.
    #[must_use]
    pub fn sighting(&self, facts: &Facts<'_>) -> Sighting {
        let trial = self.own_trial(facts);
        let idle = if self.preparation.is_some() { PhaseKind::Granted } else { PhaseKind::Steady };
        let (phase, reason) = trial.map_or((idle, None), |trial| self.phase(trial));
        let release = self
            .ledger
            .change
            .as_ref()
            .filter(|_| reason.is_none())
            .map_or(&self.ledger.current, |it| &it.to);
        let staged = facts.verdicts.iter().filter(|(_, verdict)| verdict.problem().is_none());
        Sighting {
            revision: Some(facts.assignment.revision),
            phase,
            fence: trial
                .map(|trial| trial.fence)
                .or(self.preparation.as_ref().map(|(fence, _)| *fence)),
            release: release.as_ref().map(|release| release.id.clone()),
            since: facts.now.since(self.step.since),
            availability: if trial.is_some() { Availability::Out } else { Availability::In },
            problem: reason,
            obstacle: None,
            obstacle_beside: None,
            waits_for: trial.map(|trial| describe_wait(trial.stage).to_owned()),
            pid: None,
            restarts: 0,
            health: Default::default(),
            staged: staged.map(|(id, _)| id.clone()).collect(),
            staging: None,
            staging_progress: None,
            unanswered: self.reports.is_in_flight.into(),
        }
    }

    pub(super) fn report(&mut self, facts: &Facts<'_>) {
        let Some(report) = self.next_report(facts).filter(|_| !self.reports.is_in_flight) else {
            return;
        };
        let last = self.reports.last.as_ref();
        let was_just_sent =
            last.is_some_and(|(last, at)| *last == report && facts.now.since(*at) < REPEAT_AFTER);
        if !was_just_sent {
            self.reports = Reports { last: Some((report.clone(), facts.now)), is_in_flight: true };
            self.effects.push(Effect::Report(Box::new(report)));
        }
    }

    fn next_report(&self, facts: &Facts<'_>) -> Option<SystemReport> {
        let (assigned, system) = facts.assigned()?;
        let state = self.state(facts);
        if self.ledger.change.is_some() {
            let trial = self.own_trial(facts)?;
            let grant = facts.grant().filter(|grant| grant.fence == trial.fence)?;
            let (to, reason) = self.phase(trial);
            return (grant.phase < to).then_some(SystemReport::Moved {
                fence: grant.fence,
                to,
                reason,
            });
        }
        if let Some(fence) = facts.grant().map(|grant| grant.fence) {
            let end = match (&self.preparation, &self.ledger.ended) {
                (Some((_, Preparation::Ready(plan, _))), _) => {
                    // Add the soak, because a host that becomes unreachable during the soak detects
                    // that only afterwards.
                    let silence_limit = plan.limits.silence_limit() + assigned.policy.soak;
                    return Some(SystemReport::Begin { fence, silence_limit });
                }
                (_, Some((ended, end))) if *ended == fence => end.clone(),
                (_, Some((ended, _))) if fence < *ended => {
                    End::Abandoned("it ended before the cluster was rebuilt".into())
                }
                _ => return None,
            };
            return Some(SystemReport::Ended { fence, end, state, serving: facts.serving() });
        }
        let is_recorded = state == system.state
            && assigned.availability == Availability::In
            && state
                .verdicts
                .iter()
                .all(|(id, verdict)| assigned.staged.contains(id) == verdict.problem().is_none());
        (!is_recorded).then_some(SystemReport::State(state))
    }

    fn own_trial<'a>(&self, facts: &Facts<'a>) -> Option<&'a Trial> {
        facts.trial.filter(|trial| {
            self.ledger.change.as_ref().is_some_and(|change| change.fence == trial.fence)
        })
    }

    fn phase(&self, trial: &Trial) -> (PhaseKind, Option<String>) {
        match (&trial.fault, &self.step.stuck) {
            (Some(_), Some(reason)) => (PhaseKind::Stuck, Some(reason.clone())),
            (Some((_, fault)), None) => (PhaseKind::Reverting, Some(fault.reason.clone())),
            (None, _) => (phase_of(trial.stage), None),
        }
    }

    fn state(&self, facts: &Facts<'_>) -> SystemState {
        let ledger = &self.ledger;
        let installed = self.installed(facts);
        let wanted = facts.assigned().into_iter().flat_map(|(assigned, _)| &assigned.stage);
        // A restarted agent repeats its earlier verdicts until it has new ones.
        let verdict =
            |id| facts.verdicts.get(id).or_else(|| facts.assigned()?.1.state.verdicts.get(id));
        let verdicts =
            wanted.filter_map(|release| Some((release.id.clone(), verdict(&release.id)?.clone())));
        // Also use the fleet's record of the last grant, in case the ledger was lost.
        let recorded = facts.assigned().and_then(|(_, system)| system.state.last_grant);
        SystemState {
            kind: self.kind,
            current: ledger.current.clone(),
            drifted: !ledger.damaged && ledger.system.is_some() && ledger.system != installed,
            installed,
            damaged: ledger.damaged,
            fallback_level: ledger.fallback_level,
            last_grant: ledger.fence().max(recorded),
            verdicts: verdicts.collect(),
        }
    }
}
