//! Runs `switch-to-configuration`, and interprets its exit code.

use std::{
    collections::BTreeSet,
    io,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use model::system::{guard::ActionResult, trial::Trial};

use super::{
    failed_units::{self, IGNORE_ADVICE},
    job::{Exit, Job, JobResult},
    log,
    tools::Tools,
};

const ACTIVATION_FAILED: i32 = 2;
/// The exit code for failed units. It takes precedence over [`ACTIVATION_FAILED`].
const UNITS_FAILED: i32 = 4;
/// The exit code (`EAGAIN`) when another switch holds the lock.
const BUSY: i32 = 11;
const INCOMPATIBLE_INIT: i32 = 100;
const BUSY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const SCRIPT_FAILURE: &str = "the activation script failed";

/// Activates a system without changing the boot loader.
pub(super) fn test(
    tools: &Tools,
    trial: &Trial,
    system: &str,
    retries_if_busy: bool,
) -> io::Result<ActionResult> {
    let failed_before = failed_units::before_switch(tools, trial)?;
    let finished = run(tools, trial, system, "test", retries_if_busy)?;
    let is_unrelated =
        |unit: &str| failed_before.contains(unit) || failed_units::is_ignored(tools, trial, unit);
    Ok(classify_exit(&finished, is_unrelated))
}

/// Rewrites the boot loader's entries, with this system as the default.
pub(super) fn boot(tools: &Tools, trial: &Trial, system: &str) -> io::Result<ActionResult> {
    let finished = run(tools, trial, system, "boot", true)?;
    Ok(match finished.exit {
        Exit::Code(0) => ActionResult::Done,
        Exit::Code(BUSY) => ActionResult::Busy,
        _ => ActionResult::Failed(
            finished.failure("the boot loader step `switch-to-configuration boot`"),
        ),
    })
}

fn run(
    tools: &Tools,
    trial: &Trial,
    system: &str,
    verb: &str,
    retries_if_busy: bool,
) -> io::Result<JobResult> {
    let program = Path::new(system).join("bin/switch-to-configuration");
    // An earlier system's pre-switch checks must block neither the rollback nor its boot entry.
    let is_old = trial.plan.has_run_before || trial.plan.old.as_deref() == Some(system);
    let options: &[&str] = if is_old { &["--setenv=NIXOS_NO_CHECK=1"] } else { &[] };
    let job =
        Job { program: &program, arguments: &[verb], options, limit: trial.plan.limits.activate };
    let started = Instant::now();
    loop {
        let finished = job.run(tools)?;
        if !is_busy(&finished) || !retries_if_busy || job.limit <= started.elapsed() {
            return Ok(finished);
        }
        thread::sleep(BUSY_RETRY_INTERVAL);
    }
}

/// Whether the switch failed because its lock was held. The exit code alone is ambiguous: any fatal
/// error exits with the last `errno`, even after activation has begun.
fn is_busy(finished: &JobResult) -> bool {
    finished.exit == Exit::Code(BUSY) && !finished.output.contains("activating the configuration")
}

fn classify_exit(finished: &JobResult, is_unrelated: impl Fn(&str) -> bool) -> ActionResult {
    let failed = |cause: &str| {
        let mut fault = finished.failure("`switch-to-configuration test`");
        if !cause.is_empty() {
            fault.reason = format!("{}: {cause}", fault.reason);
        }
        ActionResult::Failed(fault)
    };
    let has_line = |start: &str| finished.output.lines().any(|line| line.starts_with(start));
    match finished.exit {
        Exit::Code(0) => ActionResult::Done,
        _ if is_busy(finished) => ActionResult::Busy,
        Exit::Code(ACTIVATION_FAILED) => failed(SCRIPT_FAILURE),
        Exit::Code(INCOMPATIBLE_INIT) => failed("the system's init needs a reboot"),
        // Search the whole output, because the script's last line may lack a newline.
        Exit::Code(UNITS_FAILED) if finished.output.contains("Failed to run activate script") => {
            failed(SCRIPT_FAILURE)
        }
        Exit::Code(UNITS_FAILED) => {
            let reported: BTreeSet<&str> =
                finished.output.lines().flat_map(reported_units).collect();
            let (ignored, units): (Vec<_>, Vec<_>) =
                reported.into_iter().partition(|unit| is_unrelated(unit));
            if !units.is_empty() {
                return failed(&format!("{} failed; {IGNORE_ADVICE}", units.join(", ")));
            }
            // A user's activation fails if that user logs out during the switch.
            if ignored.is_empty() && !has_line("warning: user activation for ") {
                return failed("");
            }
            log(format_args!(
                "ignoring user sessions, and units that are transient, ignored or had failed before: {ignored:?}"
            ));
            ActionResult::Done
        }
        _ => failed(""),
    }
}

/// The system units that a line of output reports as failed.
fn reported_units(line: &str) -> Vec<&str> {
    if let Some(list) = line.strip_prefix("warning: the following units failed: ") {
        return list.split(',').map(str::trim).collect();
    }
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["Failed", "to", "start" | "stop" | "restart" | "reload", unit, ..]
            if unit.contains('.') =>
        {
            vec![unit.trim_end_matches(':')]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(code: i32, output: &str) -> String {
        match classify_exit(&JobResult { exit: Exit::Code(code), output: output.into() }, |unit| {
            unit == "old.service"
        }) {
            ActionResult::Failed(fault) => fault
                .reason
                .replace("`switch-to-configuration test` failed with exit code ", "")
                .replace(&format!("; {IGNORE_ADVICE}"), ""),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn switch_ignores_previously_failed_and_user_units() {
        let old = "Failed to start old.service\nwarning: the following units failed: old.service";
        assert_eq!(verdict(4, old), "Done");
        assert_eq!(
            verdict(4, &format!("{old}\nJan 01 web systemd[1]: Failed to start a.service")),
            "Done"
        );
        assert_eq!(
            verdict(
                4,
                "Failed to start user unit a.service\nwarning: user activation for ann failed"
            ),
            "Done"
        );
        assert_eq!(
            verdict(4, &format!("{old}, a.service, b.mount")),
            "4: a.service, b.mount failed"
        );
        assert_eq!(
            verdict(4, &format!("Failed to reload a.service: timeout\n{old}")),
            "4: a.service failed"
        );
        assert_eq!(
            verdict(4, &format!("xFailed to run activate script\n{old}")),
            "4: the activation script failed"
        );
        assert_eq!(verdict(4, "an unknown cause"), "4");
    }

    #[test]
    fn switch_is_busy_only_on_lock_failure() {
        assert_eq!(verdict(11, "Could not acquire lock"), "Busy");
        assert_eq!(
            verdict(11, "activating the configuration...\nUnable to list users with logind"),
            "11"
        );
    }
}
