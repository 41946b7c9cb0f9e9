//! The commands of the planner.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    HostId, ReleaseId, Revision, RolloutId,
    fleet::{Halt, Refusal, Reply, Timer, context::ServiceContext},
};

/// One choice of the planner. Each is checked again when it is applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Take a host's service away for a rollout with downtime.
    StopHost {
        /// The rollout.
        rollout: RolloutId,
        /// The host.
        host: HostId,
    },
    /// Give a waiting host's place in the current wave to a stopped host.
    SwapIn {
        /// The rollout.
        rollout: RolloutId,
        /// The stopped host.
        host: HostId,
        /// The host that moves to a later wave.
        replaces: HostId,
    },
    /// Give a host the migration lock for the waiting `bin/contract`.
    GrantContract {
        /// The host.
        host: HostId,
    },
    /// The start gates are open, but the first wave follows the canary of an earlier push and is held as a later wave.
    PassStart {
        /// The rollout.
        rollout: RolloutId,
    },
    /// Staging is over. Hosts that fell silent before are dropped from the rollout, visibly.
    EndStaging {
        /// The rollout.
        rollout: RolloutId,
        /// Those that are dropped.
        dropped: Vec<HostId>,
    },
    /// An alarm has fired for as long as its policy requires.
    AlarmFired {
        /// The rollout.
        rollout: RolloutId,
        /// The alarm's name.
        alarm: String,
    },
    /// Stop, and let an operator decide.
    Halt {
        /// The rollout.
        rollout: RolloutId,
        /// Why.
        why: Halt,
    },
    /// Give a host the migration lock.
    GrantMigration {
        /// The host.
        host: HostId,
        /// The release whose migration is run.
        release: ReleaseId,
    },
    /// All migrations that are needed are recorded.
    EndMigrating {
        /// The rollout.
        rollout: RolloutId,
    },
    /// These hosts are changed next.
    StartWave {
        /// The rollout.
        rollout: RolloutId,
        /// Its hosts.
        hosts: Vec<HostId>,
    },
    /// The present wave has soaked.
    EndWave {
        /// The rollout.
        rollout: RolloutId,
    },
    /// Give a host a slot for its part of the rollout.
    Grant {
        /// The rollout.
        rollout: RolloutId,
        /// The host.
        host: HostId,
    },
    /// Give a host outside any rollout a slot to reach the last completed release.
    Converge {
        /// The host.
        host: HostId,
    },
    /// Give a host a slot to leave service for maintenance, as an operator asked.
    Park {
        /// The host.
        host: HostId,
    },
    /// A host that joined late takes part in the rollout.
    Adopt {
        /// The rollout.
        rollout: RolloutId,
        /// The host.
        host: HostId,
    },
    /// Every host of the rollout has soaked.
    Complete {
        /// The rollout.
        rollout: RolloutId,
    },
    /// A roll back cannot go on; or, of any other rollout, no host is left on which it could succeed.
    GiveUp {
        /// The rollout.
        rollout: RolloutId,
    },
    /// How long a wait has lasted so far, so that the next leader goes on from there.
    Elapsed {
        /// The rollout.
        rollout: RolloutId,
        /// Which wait.
        timer: Timer,
        /// How long, in milliseconds.
        elapsed_ms: u64,
    },
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn plan(&mut self, planned_at: Revision, steps: &[Step]) -> Result<Reply, Refusal> {
        if planned_at != self.service.changed {
            return Err(Refusal::Outdated {
                assumed: format!("revision {planned_at} of the service"),
                actual: self.service.changed.to_string(),
            });
        }
        Ok(Reply::Planned(steps.iter().map(|step| self.step(step)).collect()))
    }

    fn step(&mut self, step: &Step) -> Result<(), Refusal> {
        match step {
            Step::EndStaging { rollout, dropped } => self.end_staging(*rollout, dropped),
            Step::AlarmFired { rollout, alarm } => self.alarm_fired(*rollout, alarm),
            Step::Halt { rollout, why } => self.halt_step(*rollout, why),
            Step::GrantMigration { host, release } => self.grant_migration(host, release, false),
            Step::GrantContract { host } => self.grant_contract(host, false),
            Step::StopHost { rollout, host } => self.stop_host(*rollout, host),
            Step::SwapIn { rollout, host, replaces } => self.swap_in(*rollout, host, replaces),
            Step::EndMigrating { rollout } => self.end_migrating(*rollout),
            Step::PassStart { rollout } => self.pass_start(*rollout),
            Step::StartWave { rollout, hosts } => self.start_wave(*rollout, hosts),
            Step::EndWave { rollout } => self.end_wave(*rollout),
            Step::Grant { rollout, host } => self.grant(*rollout, host),
            Step::Converge { host } => self.converge(host),
            Step::Park { host } => self.park(host),
            Step::Adopt { rollout, host } => self.adopt(*rollout, host),
            Step::Complete { rollout } => self.complete(*rollout),
            Step::GiveUp { rollout } => self.give_up(*rollout),
            Step::Elapsed { timer: Timer::Contract, elapsed_ms, .. } => {
                self.contract_waited(Duration::from_millis(*elapsed_ms))
            }
            Step::Elapsed { rollout, timer, elapsed_ms } => self.elapsed(*rollout, *timer, *elapsed_ms),
        }
    }
}
