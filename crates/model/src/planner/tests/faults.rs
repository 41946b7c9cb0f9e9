//! Random faults and operator requests for the random walks.

use std::time::Duration;

use super::{harness::SILENT_AFTER, script::release, walk::Walk};
use crate::{
    HostId, Policy, ReleaseId, RolloutId,
    fleet::{Cause, Evidence, MigrationEnd, Mutation, Request, Step, Verdict},
    planner::Sightings,
    policy::{MigratePer, OnFailure},
};

const RELEASES: [&str; 8] = ["r1", "r2", "r3", "r4", "m1", "m2", "m3", "m4"];

impl Walk {
    fn random_host(&mut self) -> Option<HostId> {
        let hosts: Vec<HostId> =
            self.harness.actors.iter().map(|actor| actor.host.clone()).collect();
        (!hosts.is_empty()).then(|| self.rng.pick(&hosts).clone())
    }

    pub(super) fn inject_fault(&mut self) {
        let Some(host) = self.random_host() else { return self.join() };
        let fault = self.rng.below(16);
        let release: ReleaseId = self.rng.pick(&RELEASES).parse().unwrap();
        let ends = [
            MigrationEnd::Succeeded,
            MigrationEnd::Succeeded,
            MigrationEnd::Failed { reason: "exit code 3".into() },
            MigrationEnd::Unknown { reason: "rebooted".into() },
            MigrationEnd::NotStarted { reason: "gone".into() },
        ];
        let end = self.rng.pick(&ends).clone();
        match fault {
            0..=2 => drop(self.harness.silent.insert(host.clone())),
            3..=5 => self.harness.silent.clear(),
            6 if self.rng.one_in(2) => {
                self.harness.actors.retain(|actor| actor.host != host);
                self.propose(Mutation::Depart {
                    host: host.clone(),
                    evidence: Evidence::Terminated,
                });
            }
            7 if self.harness.actors.len() < 6 => self.join(),
            8 => self.harness.sightings = Sightings::new(SILENT_AFTER, self.harness.now),
            _ => (),
        }
        for actor in self.harness.actors_of(&host) {
            let behaviour = &mut actor.behaviour;
            match fault {
                9 => drop(behaviour.fails.insert(release.clone())),
                10 => behaviour.fails.clear(),
                11 => behaviour.migration_end = end.clone(),
                12 => behaviour.stage = behaviour.stage.xor(Some(Duration::from_secs(2))),
                13 => behaviour.drain_failures += 1,
                14 => behaviour.stuck = !behaviour.stuck,
                15 => actor.go_down(if actor.host.as_str().len() % 2 == 0 {
                    Cause::Release
                } else {
                    Cause::Infrastructure
                }),
                _ => actor.recover_if_steady(),
            }
        }
    }

    /// Proposes random steps, as a faulty leader might. They may violate the policy, but must not
    /// break an invariant.
    pub(super) fn propose_random_steps(&mut self) {
        let Some(host) = self.random_host() else { return };
        let service = &self.harness.fleet.services[&self.web];
        let rollouts: Vec<RolloutId> = service.rollouts().keys().rev().take(3).copied().collect();
        if rollouts.is_empty() {
            return;
        }
        let planned_at = service.changed;
        let rollout = *self.rng.pick(&rollouts);
        let mut steps = Vec::new();
        for _ in 0..=self.rng.below(4) {
            let release = self.rng.pick(&RELEASES).parse().unwrap();
            let host = self.random_host().unwrap_or_else(|| host.clone());
            steps.push(match self.rng.below(12) {
                0..=2 => Step::Grant { rollout, host },
                3 => Step::GrantMigration { host, release },
                4 => Step::EndMigrating { rollout },
                5 => Step::StartWave { rollout, hosts: vec![host] },
                6 => Step::EndWave { rollout },
                7 => Step::Converge { host },
                8 => Step::Park { host },
                9 => Step::Adopt { rollout, host },
                10 => Step::Complete { rollout },
                _ => Step::EndStaging { rollout, dropped: vec![host] },
            });
        }
        let service = self.web.clone();
        self.propose(Mutation::Plan { service, planned_at, steps });
    }

    pub(super) fn send_random_request(&mut self) {
        let Some(host) = self.random_host() else { return };
        let name = *self.rng.pick(&RELEASES);
        let verdict = *self.rng.pick(&[Verdict::Succeeded, Verdict::Failed, Verdict::Retry]);
        let request = match self.rng.below(22) {
            0..=5 => Request::Push {
                release: release(name),
                policy: None,
                provenance: Default::default(),
                options: Default::default(),
            },
            6 => Request::Rollback,
            7 => Request::Restart,
            8 => Request::Pause,
            9 | 10 => Request::Resume,
            11 => Request::Abort { leave: self.rng.one_in(2) },
            12 => Request::SetPolicy { policy: self.random_policy() },
            13 | 14 => Request::ResolveMigration { release: name.parse().unwrap(), verdict },
            15 => Request::ReleaseQuarantine { release: name.parse().unwrap() },
            16 => Request::BreakSlot { host },
            17 => Request::BreakMigrationLock,
            18 => Request::Exclude { host },
            19 => Request::Include { host },
            20 => Request::Drain { host },
            _ => Request::Admit { host },
        };
        self.submit(request);
    }

    fn random_policy(&mut self) -> Policy {
        let mut number = |limit: u64| u32::try_from(1 + self.rng.below(limit)).unwrap();
        let mut policy = Policy {
            max_unavailable: number(3).try_into().unwrap(),
            canary: number(2).try_into().unwrap(),
            wave: Some(number(3).try_into().unwrap()),
            rollback_parallel: number(3).try_into().unwrap(),
            wave_soak: Duration::from_secs(number(20).into()),
            failure_tolerance: number(3) - 1,
            ..Policy::default()
        };
        policy.deadlines.stage = Duration::from_secs(60);
        if self.rng.one_in(3) {
            policy.on_failure = OnFailure::Pause;
        }
        if self.rng.one_in(3) {
            policy.migrate = MigratePer::Host;
        }
        policy
    }
}
