//! Runs a simulated push to its end, once for all its services.

use super::{End, Preview, Sandbox, WORK_LIMIT, recorder::Recorder};
use crate::{
    HostId, RolloutId,
    fleet::{Mutation, Obstacle, Outcome, Reply, Step},
    planner::{HoldReason, plan},
};

pub(super) struct Simulation<'a> {
    pub(super) sandbox: Sandbox<'a>,
    pub(super) rollout: RolloutId,
    /// One for each of the sandbox's services.
    pub(super) previews: Vec<Preview>,
}

impl Simulation<'_> {
    pub(super) fn for_each(&mut self, mut step: impl FnMut(&mut Recorder<'_, '_>)) {
        for (index, preview) in self.previews.iter_mut().enumerate() {
            self.sandbox.service = self.sandbox.services[index];
            step(&mut Recorder { sandbox: &mut self.sandbox, rollout: self.rollout, preview });
        }
    }

    /// Tries `step` for each service, until it returns true.
    fn any(&mut self, step: impl Fn(&mut Recorder<'_, '_>) -> bool) -> bool {
        let mut found = false;
        self.for_each(|it| found = found || step(it));
        found
    }

    /// Runs the push to its end. After `work_limit`, it records no more waves, and updates the
    /// remaining hosts at once, so that it still meets every later gate and obstacle.
    pub(super) fn finish(mut self, work_limit: usize, accepted: bool) -> Vec<Preview> {
        let mut end = self.run(work_limit);
        let mut recorded_waves = Vec::new();
        if end == End::Unknown {
            self.for_each(|it| {
                recorded_waves.push(it.preview.forecast.waves.clone());
                it.sandbox.lift_limits();
            });
            end = self.run(WORK_LIMIT);
        }

        self.for_each(|it| it.finish(&end, accepted));
        for (Preview { forecast, .. }, waves) in self.previews.iter_mut().zip(recorded_waves) {
            forecast.waves = waves;
            if forecast.end == End::Finished(Outcome::Completed) {
                forecast.end = End::Truncated;
            }
        }
        self.previews
    }

    /// Returns the end for the services whose rollout has no outcome.
    fn run(&mut self, work_limit: usize) -> End {
        let step_cost: usize =
            self.sandbox.fleet.hosts.values().map(|host| host.services.len()).sum();
        for _ in 0..work_limit / (step_cost + 1) {
            if !self.any(|it| it.end().is_none()) || !self.step() {
                return End::Held;
            }
        }
        End::Unknown
    }

    /// Returns false if nothing can make progress.
    fn step(&mut self) -> bool {
        if self.any(|it| it.sandbox.fetch()) {
            return true;
        }
        self.sandbox.record_reports();
        let plan = plan(&self.sandbox.fleet, &self.sandbox.sightings, self.sandbox.now);
        if self.apply_plan(plan.mutations)
            || self.any(|it| it.sandbox.migrate() || it.complete_turn())
        {
            return true;
        }

        let mut next_deadline = None;
        self.for_each(|it| next_deadline = it.record_holds(plan.holds.clone()));
        let reasons = || plan.holds.iter().map(|(hold, _)| &hold.why);
        let drains = reasons().any(|why| matches!(why, HoldReason::Retiring { .. }));
        let awaits_job = reasons().any(|why| {
            matches!(why, HoldReason::Blocked { obstacle: Obstacle::JobRunning { .. } })
        });
        if (drains && self.any(|it| it.sandbox.retire())) || (awaits_job && self.sandbox.end_jobs())
        {
            return true;
        }

        let Some(time) = next_deadline else { return self.any(|it| it.sandbox.retire()) };
        self.sandbox.now = self.sandbox.now + time;
        true
    }

    /// Applies the planned commands for the push's services. Returns whether any was accepted.
    fn apply_plan(&mut self, mutations: Vec<Mutation>) -> bool {
        let mut progressed = false;
        for mutation in mutations {
            let grants = match &mutation {
                Mutation::Plan { service, steps, .. }
                    if self.sandbox.services.contains(&service) =>
                {
                    migrations(steps)
                }
                Mutation::MarkSilent { .. } | Mutation::RaiseLevel { .. } => Vec::new(),
                _ => continue,
            };
            match self.sandbox.apply(mutation) {
                Reply::Planned(results) => progressed |= results.iter().any(Result::is_ok),
                Reply::Done => progressed = true,
                Reply::Accepted(_)
                | Reply::Joined(_)
                | Reply::JobGranted { .. }
                | Reply::Refused(_) => (),
            }
            self.for_each(|it| {
                it.record_migrations(&grants);
                it.record_waves();
            });
        }
        progressed
    }
}

/// The hosts that a plan gives the migration lock to.
fn migrations(steps: &[Step]) -> Vec<HostId> {
    let granted = steps.iter().filter_map(|step| match step {
        Step::GrantMigration { host, .. } => Some(host.clone()),
        _ => None,
    });
    granted.collect()
}
