//! The steps that the planner proposes, and their dispatch.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    HostId, ReleaseId, Revision, RolloutId,
    fleet::{Halt, LateFailure, Refusal, Reply, Timer, context::ServiceContext},
};

/// One decision of the planner. Each step is validated again when it is applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Stop the service on a host for a rollout with downtime.
    StopHost { rollout: RolloutId, host: HostId },
    /// Give a waiting host's place in the current wave to a stopped host.
    SwapIn {
        rollout: RolloutId,
        /// The stopped host.
        host: HostId,
        /// The host that moves to a later wave.
        replaces: HostId,
    },
    /// Give a host the migration lock for the waiting `bin/contract`.
    GrantContract { host: HostId },
    /// Record that the start gates were passed, without starting a wave. Used if an earlier push
    /// has left canary hosts, and the first wave would update further hosts. That wave must
    /// then also wait for the wave gates.
    PassStart { rollout: RolloutId },
    /// Record whether gates block a rollout before the first host of a wave. `apply` needs this to
    /// decide a rollback, but only the leader knows the state of windows and alarms.
    SetHeld { rollout: RolloutId, is_held: bool },
    /// End the staging phase.
    EndStaging {
        rollout: RolloutId,
        /// Silent hosts to drop from the rollout. Each gets an event.
        dropped: Vec<HostId>,
    },
    /// An alarm has fired for as long as its policy requires.
    AlarmFired {
        rollout: RolloutId,
        /// The alarm's name.
        alarm: String,
    },
    /// Halt the rollout until an operator intervenes.
    Halt { rollout: RolloutId, why: Halt },
    /// Give a host the migration lock.
    GrantMigration { host: HostId, release: ReleaseId },
    /// End the migrating phase, once all required migrations have succeeded.
    EndMigrating { rollout: RolloutId },
    /// Start a wave with these hosts.
    StartWave { rollout: RolloutId, hosts: Vec<HostId> },
    /// End the current wave after its soak.
    EndWave { rollout: RolloutId },
    /// Give a host a slot for its part of the rollout.
    Grant { rollout: RolloutId, host: HostId },
    /// Give a host outside any rollout a slot to reach the last completed release.
    Converge { host: HostId },
    /// Give a host a slot for a requested drain or stop.
    Park { host: HostId },
    /// Add a host that joined late to the rollout.
    Adopt { rollout: RolloutId, host: HostId },
    /// Complete the rollout, once all its hosts have soaked.
    Complete { rollout: RolloutId },
    /// Fail a rollback that cannot continue, or any other rollout that has no host left to succeed
    /// on.
    GiveUp { rollout: RolloutId },
    /// End a probation because the release has failed, and roll it back if that is safe.
    FailProbation { rollout: RolloutId, failure: LateFailure },
    /// Checkpoint a timer, so that a new leader can resume it.
    Elapsed { rollout: RolloutId, timer: Timer, elapsed_ms: u64 },
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn apply_plan(
        &mut self,
        planned_at: Revision,
        steps: &[Step],
    ) -> Result<Reply, Refusal> {
        if planned_at != self.service.changed {
            return Err(Refusal::Outdated {
                assumed: format!("revision {planned_at} of the service"),
                actual: self.service.changed.to_string(),
            });
        }

        let is_grant = |step: &Step| matches!(step, Step::Grant { .. } | Step::Converge { .. });
        let mut results = Vec::new();
        for run in steps.chunk_by(|step, next| is_grant(step) == is_grant(next)) {
            let mut apply =
                |this: &mut Self| results.extend(run.iter().map(|it| this.apply_step(it)));
            if is_grant(&run[0]) { self.with_census(apply) } else { apply(self) }
        }
        Ok(Reply::Planned(results))
    }

    fn apply_step(&mut self, step: &Step) -> Result<(), Refusal> {
        match step {
            Step::EndStaging { rollout, dropped } => self.end_staging(*rollout, dropped),
            Step::AlarmFired { rollout, alarm } => self.alarm_fired(*rollout, alarm),
            Step::Halt { rollout, why } => self.halt_step(*rollout, why),
            Step::GrantMigration { host, release } => self.grant_migration(host, release, false),
            Step::GrantContract { host } => self.grant_contract(host, false),
            Step::StopHost { rollout, host } => self.stop_host(*rollout, host),
            Step::SwapIn { rollout, host, replaces } => self.swap_in(*rollout, host, replaces),
            Step::EndMigrating { rollout } => self.end_migrating(*rollout),
            Step::SetHeld { rollout, is_held } => self.set_held(*rollout, *is_held),
            Step::PassStart { rollout } => self.pass_start(*rollout),
            Step::StartWave { rollout, hosts } => self.start_wave(*rollout, hosts),
            Step::EndWave { rollout } => self.end_wave(*rollout),
            Step::Grant { rollout, host } => self.grant(*rollout, host),
            Step::Converge { host } => self.converge(host),
            Step::Park { host } => self.park(host),
            Step::Adopt { rollout, host } => self.adopt(*rollout, host),
            Step::Complete { rollout } => self.complete(*rollout),
            Step::GiveUp { rollout } => self.give_up(*rollout),
            Step::FailProbation { rollout, failure } => {
                self.fail_probation(*rollout, failure.clone())
            }
            Step::Elapsed { rollout, timer: Timer::Probation, elapsed_ms } => {
                self.advance_probation(*rollout, Duration::from_millis(*elapsed_ms))
            }
            Step::Elapsed { rollout, timer: Timer::Retrial, .. } => self.pass_retrial(*rollout),
            Step::Elapsed { timer: Timer::Contract, elapsed_ms, .. } => {
                self.checkpoint_contract_timer(Duration::from_millis(*elapsed_ms))
            }
            Step::Elapsed { rollout, timer, elapsed_ms } => {
                self.checkpoint_timer(*rollout, *timer, *elapsed_ms)
            }
        }
    }
}
