//! Finds the systemd units that a new system has broken, excluding ignored units and those that had
//! already failed.

use std::{collections::BTreeSet, io, path::Path};

use model::system::trial::{Blame, Fault, Trial};

use super::{files, job, log, tools::Tools};

const FILE: &str = "failed-units.json";
/// With boot counting, this unit fails if it is restarted after the trial's boot entry is gone.
const ALWAYS_IGNORED: &str = "systemd-bless-boot.service";

type Units = BTreeSet<String>;

/// The units that had failed before a switch. The list is saved, so that a repeated activation does
/// not ignore units that the first one broke.
pub(super) fn before_switch(tools: &Tools, trial: &Trial) -> io::Result<Units> {
    files::load_or_save(&job::runtime_file(FILE)?, &trial.fence, || failed(tools))
}

/// Saves the list of already failed units before a trial boot. It goes to the disk, so that it
/// survives the reboot.
pub(super) fn save_for_boot(tools: &Tools, dir: &Path, trial: &Trial) -> io::Result<()> {
    files::load_or_save(&dir.join(FILE), &trial.fence, || failed(tools)).map(drop)
}

/// Returns a fault if any unit has newly failed after a trial boot.
pub(super) fn after_boot(tools: &Tools, dir: &Path, trial: &Trial) -> io::Result<Option<Fault>> {
    let Some(before) = files::load_cached::<_, Units>(&dir.join(FILE), &trial.fence) else {
        log("not checking for failed units, because the list from before the boot is missing");
        return Ok(None);
    };
    let mut broken: Vec<String> = failed(tools)?.difference(&before).cloned().collect();
    broken.retain(|unit| {
        !is_ignored(tools, trial, unit) && !is_restarting_after_success(tools, unit)
    });
    let reason = || format!("{} failed after the boot; {IGNORE_ADVICE}", broken.join(", "));
    Ok((!broken.is_empty()).then(|| Fault::new(Blame::Release, reason())))
}

pub(super) const IGNORE_ADVICE: &str = "if that does not matter, add it to system.ignore_units";

/// Whether the unit is transient, or matches `system.ignore_units`. A transient unit may have been
/// unloaded since it failed.
pub(super) fn is_ignored(tools: &Tools, trial: &Trial, unit: &str) -> bool {
    let mut selection = vec!["--all", "--", ALWAYS_IGNORED];
    selection.extend(trial.plan.ignored_units.iter().map(String::as_str));
    let is_transient = tools
        .show(unit, "Transient,LoadState")
        .is_ok_and(|unit| unit.get("Transient") == "yes" || unit.get("LoadState") == "not-found");
    is_transient || list(tools, &selection).is_ok_and(|units| units.contains(unit))
}

/// A unit with `Restart=always` also waits in `auto-restart` after a clean exit. NixOS does not
/// count that as a failure.
fn is_restarting_after_success(tools: &Tools, unit: &str) -> bool {
    tools.show(unit, "SubState,ExecMainStatus").is_ok_and(|unit| {
        unit.get("SubState") == "auto-restart" && unit.get("ExecMainStatus") == "0"
    })
}

fn failed(tools: &Tools) -> io::Result<Units> {
    list(tools, &["--state=failed,auto-restart"])
}

fn list(tools: &Tools, selection: &[&str]) -> io::Result<Units> {
    let lines = tools
        .systemctl(&[&["list-units", "--plain", "--no-legend", "--full"], selection].concat())?;
    Ok(lines.lines().filter_map(|line| line.split_whitespace().next()).map(String::from).collect())
}
