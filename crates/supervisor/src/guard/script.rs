//! Runs a release's `bin/apply`. A failure caused by a busy package manager is not blamed on the
//! release.

use std::{
    io,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use model::system::{
    guard::ActionResult,
    trial::{Blame, Fault, Trial},
};

use super::{
    actions::wait_until,
    boot, debian, files,
    job::{self, Exit, Job, JobResult},
    log,
    tools::Tools,
};

const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The messages of apt and dpkg when another process has a lock. `LANGUAGE=C` keeps them
/// untranslated.
const LOCK_MESSAGES: [&str; 3] =
    ["Could not get lock /var/", "lock was locked by", "is locked by another process"];

pub(super) fn apply(
    tools: &Tools,
    dir: &Path,
    id: &str,
    trial: &Trial,
) -> io::Result<ActionResult> {
    let release = dir.join("releases").join(id);
    let limit = trial.plan.limits.activate;
    let is_rollback = trial.fault.is_some();
    let options: [&str; 4] = [
        "--setenv=LANGUAGE=C",
        &format!("--working-directory={}", release.display()),
        &format!("--setenv=DEPLOYINATOR_RELEASE={id}"),
        &format!("--setenv=DEPLOYINATOR_ROLLBACK={}", u8::from(is_rollback)),
    ];
    let program = release.join("bin/apply");
    let job = Job { program: &program, arguments: &[], options: &options, limit };
    let started = Instant::now();
    await_package_manager(limit);
    // A kernel that another program installed, such as unattended-upgrades, is no reason for this
    // release to reboot.
    let kernel_file = job::runtime_file("kernel.json")?;
    let cached_kernel =
        || {
            files::load_or_save(&kernel_file, &(trial.fence, is_rollback), || {
                Ok(debian::newer_kernel())
            })
        };
    let mut kernel_before: Option<String> = cached_kernel()?;
    let mut finished = job.run(tools)?;
    // Retrying is safe: the script must be idempotent anyway, because a restarted guard also runs
    // it again.
    while was_locked_out(&finished) && started.elapsed() < limit {
        thread::sleep(LOCK_POLL_INTERVAL);
        await_package_manager(limit.saturating_sub(started.elapsed()));
        files::remove(&kernel_file)?;
        kernel_before = cached_kernel()?;
        finished = job.run(tools)?;
    }
    if finished.exit != Exit::Code(0) {
        let fault = finished.failure("bin/apply");
        return Ok(ActionResult::Failed(match was_locked_out(&finished) {
            true => Fault {
                blame: Blame::Unknown,
                reason: format!("{}: the package manager was busy", fault.reason),
                ..fault
            },
            false => fault,
        }));
    }
    // Flush the script's files first, so that the record cannot claim changes that a power loss has
    // undone.
    boot::sync(&["/", "/boot", "/boot/efi", "/opt", "/usr", "/var"])?;
    let has_new_kernel = debian::newer_kernel().is_some_and(|kernel| Some(kernel) != kernel_before);
    Ok(if has_new_kernel || debian::is_reboot_requested() {
        ActionResult::NeedsReboot
    } else {
        ActionResult::Done
    })
}

pub(super) fn await_package_manager(limit: Duration) {
    if let Some(holder) = debian::dpkg_lock_holder() {
        log(format_args!("waiting for dpkg's lock, which {holder} holds"));
        wait_until(limit, LOCK_POLL_INTERVAL, || debian::dpkg_lock_holder().is_none());
    }
}

fn was_locked_out(finished: &JobResult) -> bool {
    finished.exit != Exit::Code(0)
        && LOCK_MESSAGES.iter().any(|message| finished.output.contains(message))
}
