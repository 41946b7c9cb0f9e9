//! Runs the system machine: gathers its facts and performs its effects.

use std::{io, sync::Arc, time::Duration};

use model::{
    Fence, ServiceName,
    fleet::{Report, supported_level},
    host::Answer,
    system::{
        Kind,
        ledger::Ledger,
        machine::{Effect, Facts, Machine},
        trial::Plan,
    },
};
use supervisor::guard;
use tokio::{sync::watch, task::JoinSet, time::sleep};
use tracing::{info, warn};

use super::{LEDGER_FILE, SystemDeps, staging::StagingState};
use crate::{clock, own_program, state_file};

/// How often the guard's record is read during a trial.
const TRIAL_POLL: Duration = Duration::from_millis(50);
/// How often the host is checked for manual changes.
const IDLE_POLL: Duration = Duration::from_secs(1);

/// The result of an effect.
enum EffectResult {
    Prepared(Fence, Result<Option<Plan>, String>),
    Witnessed(Fence, u32, Result<(), String>),
    Reported(Answer),
}

struct Driver {
    deps: Arc<SystemDeps>,
    machine: Machine,
    boot: String,
    ledger: watch::Sender<Ledger>,
    staged: watch::Receiver<StagingState>,
    running: JoinSet<EffectResult>,
}

/// Runs the machine until the future is dropped.
///
/// # Errors
/// A record cannot be read or written. The guard then finishes a trial by itself.
pub async fn run(deps: SystemDeps, ledger: Ledger) -> io::Result<()> {
    std::fs::create_dir_all(deps.dir())?;
    let machine = Machine::new(deps.system.kind, supported_level(), ledger.clone());
    let deps = Arc::new(deps);
    let (ledger, ledgers) = watch::channel(ledger);
    let (stage, staged) = watch::channel(StagingState::default());
    let driver = Driver {
        deps: deps.clone(),
        machine,
        boot: guard::boot_id()?,
        ledger,
        staged,
        running: JoinSet::new(),
    };
    tokio::select! {
        result = driver.run() => result,
        () = deps.keep_staged(ledgers, stage) => Ok(()),
    }
}

impl Driver {
    async fn run(mut self) -> io::Result<()> {
        let mut assignments = self.deps.assignments.clone();
        let mut statuses = self.deps.suspensions.statuses.subscribe();
        loop {
            for effect in self.step()? {
                self.perform(effect)?;
            }
            tokio::select! {
                Some(finished) = self.running.join_next() => self.finish(finished?),
                Ok(()) = assignments.changed() => (),
                Ok(()) = statuses.changed() => (),
                Ok(()) = self.staged.changed() => (),
                () = sleep(if self.machine.ledger().change.is_some() { TRIAL_POLL } else { IDLE_POLL }) => (),
            }
        }
    }

    fn step(&mut self) -> io::Result<Vec<Effect>> {
        let deps = &*self.deps;
        let dir = self.deps.dir();
        let is_changing = self.machine.ledger().change.is_some();
        // The order of these reads matters: the guard sets the boot default, then records the
        // trial's result, then exits.
        let guard_runs = is_changing && guard::is_running(&dir);
        let trial = if is_changing { guard::read_trial(&dir)? } else { None };
        let running = (deps.system.kind == Kind::Nixos).then(guard::nixos::running).flatten();
        let installed =
            running.filter(|running| guard::nixos::boot_default().as_ref() == Some(running));
        let assignment = deps.assignments.borrow().clone();
        let dependencies = deps.agent.services();
        let staged = self.staged.borrow().clone();
        let statuses = deps.suspensions.statuses.borrow().clone();
        let facts = Facts {
            now: clock::now(),
            boot: &self.boot,
            // Assignments arrive only after the enrolment.
            enrolled: assignment.enrolled,
            assignment: &assignment,
            installed: installed.as_deref(),
            trial: trial.as_ref(),
            guard_runs,
            services: &dependencies
                .keys()
                .map(|name| (name.clone(), statuses.get(name).cloned().unwrap_or_default()))
                .collect(),
            after: &dependencies,
            verdicts: &staged.verdicts,
        };
        let effects = self.machine.step(&facts);
        deps.suspensions.request(
            dependencies
                .keys()
                .filter_map(|name| Some((name.clone(), self.machine.suspension(name)?)))
                .collect(),
        );
        let mut sighting = self.machine.sighting(&facts);
        sighting.staging_progress = staged.progress.of(staged.in_progress.as_ref());
        sighting.staging = staged.in_progress;
        // A leader below fleet level 3 could not read the report.
        if assignment.system.is_some() {
            deps.agent.publish(sighting);
        }
        Ok(effects)
    }

    fn perform(&mut self, effect: Effect) -> io::Result<()> {
        let deps = self.deps.clone();
        let dir = self.deps.dir();
        match effect {
            Effect::Persist(ledger) => {
                state_file::write(&dir.join(LEDGER_FILE), &ledger).map_err(io::Error::other)?;
                self.ledger.send_replace(*ledger);
            }
            Effect::CreateTrial(trial) => {
                info!(fence = %trial.fence, method = ?trial.plan.method, system = trial.plan.new, "starting a system change");
                atomicfile::blocking(|| {
                    guard::create_trial(&dir, &trial, deps.system.kind, &own_program::keeper())
                })?;
            }
            Effect::StartGuard => {
                if let Err(error) = atomicfile::blocking(|| guard::start(&dir)) {
                    warn!(%error, "cannot start the guard");
                }
            }
            Effect::Signal(signal) => atomicfile::blocking(|| guard::write_signal(&dir, &signal))?,
            Effect::Prepare(fence, goal) => {
                let ledger = self.machine.ledger().clone();
                self.running.spawn(async move {
                    EffectResult::Prepared(fence, deps.prepare(goal, &ledger).await)
                });
            }
            Effect::Witness(fence, step) => {
                self.running.spawn(async move {
                    EffectResult::Witnessed(fence, step, deps.confirm().await)
                });
            }
            Effect::Report(report) => {
                self.running.spawn(async move {
                    EffectResult::Reported(
                        deps.reporter.report(ServiceName::system(), Report::System(report)).await,
                    )
                });
            }
        }
        Ok(())
    }

    fn finish(&mut self, finished: EffectResult) {
        match finished {
            EffectResult::Prepared(fence, result) => self.machine.on_prepared(fence, result),
            EffectResult::Witnessed(fence, step, result) => {
                self.machine.on_witness_result(fence, step, result, clock::now());
            }
            EffectResult::Reported(answer) => {
                if let Answer::Refused(why) = &answer {
                    info!(why, "the fleet refused a report about the system");
                }
                self.machine.on_report_answered(answer == Answer::Accepted);
            }
        }
    }
}
