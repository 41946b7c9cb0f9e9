//! The guard's main loop.
//!
//! The record is persisted before each action. If the write fails, the guard rolls back using its
//! in-memory state, and keeps retrying the write.

use std::{io, path::Path, thread, time::Duration};

use model::system::{
    guard::{ActionResult, Facts, Guard},
    trial::{Blame, Fault, Signal, Stage, Trial},
};

use super::{
    POLL_INTERVAL, actions::Actions, boot_id, cannot, files, log, log_failure, nixos, now, units,
};

const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the trial in `dir` to completion. If another guard is running, waits for it to exit and
/// takes over.
///
/// # Errors
/// The record cannot be read. The caller must exit with 1, for which systemd neither restarts the
/// guard nor reboots.
pub fn run(dir: &Path) -> io::Result<()> {
    let dir = &std::path::absolute(dir).map_err(cannot("find", dir))?;
    let lock = files::open_lock(dir)?;
    lock.lock().map_err(cannot("lock", dir))?;
    if let Some(trial) = files::read_trial(dir)?.filter(|trial| trial.outcome().is_none()) {
        run_trial(dir, trial, &boot_id()?);
    }
    log_failure(units::uninstall(dir));
    Ok(())
}

fn run_trial(dir: &Path, trial: Trial, boot: &str) {
    let Trial { plan, step, stage, .. } = &trial;
    let old = plan.old.as_deref().unwrap_or_default();
    log(format_args!(
        "starting at step {step}, {stage:?}: {:?} from {old:?} to {:?}",
        plan.method, plan.new
    ));
    let mut actions = Actions::new(dir, &trial, boot);
    let mut record = Record { dir, guard: Guard::new(trial), is_saved: true };
    let mut result = None;
    loop {
        let running = nixos::running();
        let signal = files::read_signal(dir);
        record.advance(
            &Facts { now: now(), boot, running: running.as_deref(), signal: signal.as_ref() },
            result,
        );
        let Record { guard, is_saved, .. } = &record;
        if *is_saved && guard.trial().outcome().is_some() {
            return;
        }
        result = guard
            .action(now())
            .and_then(|action| actions.perform(&action, guard.trial(), *is_saved));
        match &result {
            Some(ActionResult::Failed(fault)) => log(&fault.reason),
            Some(_) => (),
            None => thread::sleep(if *is_saved { POLL_INTERVAL } else { WRITE_RETRY_INTERVAL }),
        }
    }
}

/// The guard's state machine, and the file in which it is persisted.
struct Record<'a> {
    dir: &'a Path,
    guard: Guard,
    is_saved: bool,
}

impl Record<'_> {
    fn advance(&mut self, facts: &Facts<'_>, result: Option<ActionResult>) {
        let before = self.guard.trial().clone();
        if !self.is_saved && before.stage == Stage::Confirming {
            // The agent cannot confirm a step that is not on disk, so the timeout starts when the
            // write succeeds.
            let deadline = before.deadline.max(facts.now + before.plan.limits.confirm);
            self.guard = Guard::new(Trial { deadline, ..before.clone() });
        }
        let has_changed = self.guard.advance(facts, result);
        if self.is_saved && !has_changed {
            return;
        }
        let had_no_fault = before.fault.is_none();
        if had_no_fault {
            self.attach_agent_log();
        }
        let written = files::write_trial(self.dir, self.guard.trial());
        self.is_saved = written.is_ok();
        if !has_changed {
            return;
        }
        if let Err(error) = written {
            log(&error);
            if self.guard.trial().fault.is_none() && self.guard.trial().outcome().is_none() {
                self.guard = abort(before, facts, &Fault::new(Blame::Unknown, error.to_string()));
            }
        }
        let Trial { step, stage, fault, .. } = self.guard.trial();
        if let Some((_, fault)) = fault.as_ref().filter(|_| had_no_fault) {
            log(format_args!("going back: {}", fault.reason));
        }
        log(format_args!("step {step}: {stage:?}"));
    }

    /// Attaches the agent's log to the fault for a missed confirmation. Runs before the rollback,
    /// which may lose the journal.
    fn attach_agent_log(&mut self) {
        let mut trial = self.guard.trial().clone();
        if let Some((Stage::Confirming, Fault { blame: Blame::Release, output, .. })) =
            &mut trial.fault
            && let Some(lines) = log_failure(units::agent_log(self.guard.trial()))
        {
            *output = lines;
            self.guard = Guard::new(trial);
        }
    }
}

/// Fails the current step of `trial`, or else the next step that can fail.
fn abort(trial: Trial, facts: &Facts<'_>, fault: &Fault) -> Guard {
    let mut guard = Guard::new(trial);
    loop {
        let signal = Signal {
            fence: guard.trial().fence,
            step: guard.trial().step,
            fault: Some(fault.clone()),
        };
        let result = guard.action(facts.now).map(|_| ActionResult::Failed(fault.clone()));
        if !guard.advance(&Facts { signal: Some(&signal), ..*facts }, result)
            || guard.trial().fault.is_some()
        {
            return guard;
        }
    }
}

/// These tests never perform an action, because that would modify the test machine.
#[cfg(test)]
mod tests {
    use std::fs;

    use model::{
        Fence, Incarnation, Revision, Timestamp,
        system::{
            guard::Action,
            trial::{FORMAT, Limits, Method, Outcome, Plan},
        },
    };

    use super::*;

    fn trial(stage: Stage) -> Trial {
        let limit = Duration::from_secs(10);
        let limits =
            Limits { activate: limit, confirm: limit, boot: limit, drain: limit, soak: limit };
        let plan = Plan {
            method: Method::Script,
            new: "new".into(),
            old: Some("old".into()),
            drains: true,
            limits,
            ignored_units: Vec::new(),
            has_run_before: false,
            allows_unguarded_boot: false,
        };
        let fence = Fence { incarnation: Incarnation(1), revision: Revision(1) };
        Trial { stage, ..Trial::new(fence, plan, "boot".into(), Timestamp(0)) }
    }

    fn facts(seconds: u64) -> Facts<'static> {
        Facts { now: Timestamp(seconds * 1000), boot: "boot", running: None, signal: None }
    }

    #[test]
    fn trial_does_not_start_if_record_is_unwritable() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = &temporary.path().join("missing");
        let mut record = Record { dir, guard: Guard::new(trial(Stage::Created)), is_saved: true };
        record.advance(&facts(0), None);
        assert_eq!(record.guard.trial().outcome(), Some(Outcome::Untouched));
    }

    #[test]
    fn unwritable_record_reverts_without_reboot() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = &temporary.path().join("missing");
        let mut trial = trial(Stage::Activating);
        trial.progress.activated = true;
        trial.progress.drained = true;
        let mut record = Record { dir, guard: Guard::new(trial), is_saved: true };
        for (seconds, result, action) in [
            (0, Some(ActionResult::NeedsReboot), Some(Action::Activate("old".into()))),
            (1, Some(ActionResult::Done), Some(Action::RestartAgent)),
            (2, Some(ActionResult::Done), None),
            (100, None, None),
        ] {
            record.advance(&facts(seconds), result);
            assert_eq!(record.guard.action(facts(seconds).now), action);
        }
        fs::create_dir(dir).unwrap();
        record.advance(&facts(200), None);
        let saved = files::read_trial(dir).unwrap().unwrap();
        assert_eq!((saved.stage, saved.deadline), (Stage::Confirming, facts(210).now));
    }

    #[test]
    fn reserve_file_is_used_when_creation_fails() {
        let dir = tempfile::tempdir().unwrap();
        files::create_record(dir.path(), &trial(Stage::Created)).unwrap();
        fs::create_dir(dir.path().join(format!(".tmp-{}-trial.json.new", std::process::id())))
            .unwrap();
        atomicfile::replace(&dir.path().join("trial.json"), b"", atomicfile::PRIVATE).unwrap_err();
        for stage in [Stage::DrainingToRevert, Stage::Activating, Stage::Soaking] {
            files::write_trial(dir.path(), &trial(stage)).unwrap();
            assert_eq!(files::read_trial(dir.path()).unwrap(), Some(trial(stage)));
        }
    }

    #[test]
    fn guard_removes_itself_unless_record_is_newer() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("guard");
        let ended = trial(Stage::Ended(Outcome::Kept));
        fs::write(&program, "").unwrap();
        files::write_trial(dir.path(), &Trial { format: FORMAT + 1, ..ended.clone() }).unwrap();
        assert!(run(dir.path()).unwrap_err().to_string().contains("needs a newer deployinatord"));
        assert!(program.exists());
        files::write_trial(dir.path(), &ended).unwrap();
        run(dir.path()).unwrap();
        assert!(!program.exists());
    }

    #[test]
    fn guard_is_running_while_it_holds_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let lock = files::open_lock(dir.path()).unwrap();
        assert!(!files::is_running(dir.path()));
        lock.lock().unwrap();
        assert!(files::is_running(dir.path()));
    }
}
