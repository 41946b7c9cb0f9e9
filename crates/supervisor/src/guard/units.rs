//! Installs, starts and removes the guard.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{self, Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use model::system::{Kind, trial::Trial};

use super::{POLL_INTERVAL, cannot, files, job, tools::Tools};

pub(super) const AGENT_UNIT: &str = "deployinatord.service";
const GUARD_UNIT: &str = "deployinator-guard.service";
const RESUME_UNIT: &str = "deployinator-guard-resume.service";
const UNIT_DIR: &str = "/etc/systemd/system";
const RESUME_TARGETS: [&str; 2] = ["sysinit.target", "emergency.target"];
const PROGRAM: &str = "guard";
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, because reading the journal delays the rollback.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps the guard running in emergency mode and during shutdown, because it may have to force a
/// reboot.
const UNIT_PROPERTIES: [&str; 3] =
    ["Description=Deployinator system guard", "DefaultDependencies=no", "IgnoreOnIsolate=yes"];
/// Exit code 1 means an unreadable record, which neither a restart nor a reboot would fix.
const SERVICE_PROPERTIES: [&str; 5] = [
    "Restart=on-failure",
    "RestartPreventExitStatus=1",
    "RestartForceExitStatus=SIGTERM SIGINT SIGHUP",
    "OOMScoreAdjust=-1000",
    "SyslogIdentifier=deployinator-guard",
];
/// Reboots the host if the guard keeps crashing. Uses the start limit instead of `FailureAction`,
/// which systemd 252 triggers on the first failure despite `Restart`.
const START_LIMIT: [&str; 4] = [
    "RestartSec=200ms",
    "StartLimitIntervalSec=10",
    "StartLimitBurst=5",
    "StartLimitAction=reboot",
];

/// Checks that a guard can change this host and restart this process.
///
/// # Errors
/// A message with the unmet requirement and how to fix it.
pub fn check_host() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("system releases need root; run the agent as root, or remove [system]".into());
    }
    if !Path::new("/run/systemd/system").is_dir() {
        return Err(
            "system releases need a host that was booted with systemd; remove [system]".into()
        );
    }
    let unit = Tools::new(None).show(AGENT_UNIT, "MainPID").map_err(|error| error.to_string())?;
    if unit.main_pid() != Some(std::process::id()) {
        return Err(format!(
            "the agent is not the main process of {AGENT_UNIT}, so a system release cannot restart it; \
             start it with `systemctl start deployinatord`"
        ));
    }
    Ok(())
}

/// Stops any running guard, installs `program` as the guard's executable, and writes the trial's
/// first record.
///
/// # Errors
/// The previous guard does not stop, or a file cannot be written.
pub fn create_trial(dir: &Path, trial: &Trial, kind: Kind, program: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)
        .and_then(|()| atomicfile::sync_parent(dir))
        .map_err(cannot("create", dir))?;
    Tools::new(None).remove_units("deployinator-guard*.service")?;
    let lock = files::open_lock(dir)?;
    let started = Instant::now();
    while let Err(error) = lock.try_lock() {
        if started.elapsed() > LOCK_TIMEOUT {
            return Err(cannot("stop the guard that runs outside systemd in", dir)(error.into()));
        }
        thread::sleep(POLL_INTERVAL);
    }
    let installed = dir.join(PROGRAM);
    match kind {
        Kind::Nixos => {
            link(&fs::canonicalize(program).map_err(cannot("find", program))?, &installed)?;
        }
        Kind::Script => {
            // Install a copy, because `bin/apply` may replace or remove the original.
            files::replace(
                &installed,
                &fs::read(program).map_err(cannot("read", program))?,
                0o700,
            )?;
            install_resume_unit(&absolute(dir)?)?;
        }
    }
    files::create_record(dir, trial)
}

/// Starts the guard in a transient unit, which `switch-to-configuration` ignores. Does nothing if
/// the unit is running.
///
/// # Errors
/// systemd does not start the unit.
pub fn start(dir: &Path) -> io::Result<()> {
    let tools = Tools::new(None);
    let dir = absolute(dir)?;
    if matches!(tools.show(GUARD_UNIT, "ActiveState")?.get("ActiveState"), "active" | "activating")
    {
        return Ok(());
    }
    let program = format!("{dir}/{PROGRAM}");
    let dir = dir.replace('$', "$$");
    let properties = UNIT_PROPERTIES.into_iter().chain(SERVICE_PROPERTIES).chain(START_LIMIT);
    check_runnable(&program)?;
    let mut arguments = vec!["--quiet", "--collect", "--unit", GUARD_UNIT];
    arguments.extend(properties.flat_map(|property| ["--property", property]));
    arguments.extend(["--", &program, "guard", "--dir", &dir]);
    tools.run("systemd-run", &arguments).map(drop)
}

/// Checks that the guard's executable can run. Otherwise its unit would hit the start limit and
/// reboot an undrained host.
fn check_runnable(program: &str) -> io::Result<()> {
    let status =
        Command::new(program).arg("--help").output().map_err(cannot("run", program))?.status;
    // The dynamic linker exits with 127 if a library is missing.
    if matches!(status.code(), None | Some(127)) {
        return Err(io::Error::other(format!("cannot run {program}: {status}")));
    }
    Ok(())
}

/// The latest journal lines from the agent, and from systemd about the agent's unit.
pub(super) fn agent_log(trial: &Trial) -> io::Result<String> {
    // `--unit` would miss the agent's own lines, because the agent moves itself to the services'
    // cgroup.
    let matches = ["SYSLOG_IDENTIFIER=deployinatord", "+", &format!("UNIT={AGENT_UNIT}")];
    let arguments = [&["--quiet", "--boot", "--lines=20", "--no-hostname"][..], &matches].concat();
    let tools = Tools::new(trial.plan.old.as_deref().map(Path::new));
    let lines = tools.run_within(JOURNAL_TIMEOUT, "journalctl", &arguments)?;
    Ok(job::tail(&model::output::redact(&lines)))
}

/// Removes the guard's program, and the resume unit if it was written for this directory.
pub(super) fn uninstall(dir: &Path) -> io::Result<()> {
    let unit = Path::new(UNIT_DIR).join(RESUME_UNIT);
    let header = header(&absolute(dir)?);
    if fs::read_to_string(&unit).is_ok_and(|text| text.starts_with(&header)) {
        for target in RESUME_TARGETS {
            files::remove(&wants(target).join(RESUME_UNIT))?;
        }
        files::remove(&unit)?;
    }
    files::remove(&dir.join(PROGRAM))
}

/// Installs the unit that resumes the guard. Skips `daemon-reload`, because the unit is needed only
/// after a reboot.
fn install_resume_unit(dir: &str) -> io::Result<()> {
    let unit = Path::new(UNIT_DIR).join(RESUME_UNIT);
    for wants in RESUME_TARGETS.map(wants) {
        fs::create_dir_all(&wants).map_err(cannot("create", &wants))?;
        link(&unit, &wants.join(RESUME_UNIT))?;
    }
    files::replace(&unit, resume_unit(dir).as_bytes(), atomicfile::PUBLIC)
}

/// Renders the resume unit. `StartLimitAction` would cause a reboot loop, because the host always
/// boots the same system.
fn resume_unit(dir: &str) -> String {
    let plain = dir.replace('%', "%%");
    let quoted = plain.replace('\\', "\\\\").replace('"', "\\\"");
    format!(
        "{header}[Unit]\n{unit}\n\
         After=systemd-remount-fs.service\n\
         RequiresMountsFor=\"{quoted}\"\n\
         ConditionPathExists={plain}/{PROGRAM}\n\
         StartLimitIntervalSec=0\n\n\
         [Service]\n{service}\n\
         RestartSec=1\n\
         ExecStart=\":{quoted}/{PROGRAM}\" guard --dir \"{quoted}\"\n",
        header = header(dir),
        unit = UNIT_PROPERTIES.join("\n"),
        service = SERVICE_PROPERTIES.join("\n"),
    )
}

fn header(dir: &str) -> String {
    format!("# Written by deployinatord for the trial in {dir}, and removed when it ends.\n")
}

fn wants(target: &str) -> PathBuf {
    Path::new(UNIT_DIR).join(format!("{target}.wants"))
}

fn link(target: &Path, path: &Path) -> io::Result<()> {
    files::remove(path)?;
    symlink(target, path)
        .and_then(|()| atomicfile::sync_parent(path))
        .map_err(cannot("create", path))
}

fn absolute(dir: &Path) -> io::Result<String> {
    Ok(path::absolute(dir).map_err(cannot("find", dir))?.to_string_lossy().into_owned())
}
