//! Performs the guard's actions on the host.

use std::{
    io,
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use model::system::{
    guard::{Action, ActionResult},
    trial::{Blame, Fault, Method, Stage, Trial},
};
use rustix::{
    process::{Pid, Signal, kill_process},
    system::{RebootCommand, reboot},
};

use super::{
    POLL_INTERVAL, boot, failed_units, job::is_alive, log, log_failure, nixos, script, switch,
    tools::Tools, units::AGENT_UNIT,
};

const STATE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const AGENT_STOP_TIMEOUT: Duration = Duration::from_secs(15);
const REBOOT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const SYNC_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Actions<'a> {
    dir: &'a Path,
    tools: Tools,
    /// The step at which this process started. An earlier guard may have partly executed it.
    first_step: u32,
    /// Whether the guard started after a reboot, and the host may still be booting.
    is_booting: bool,
    last_reboot_request: Option<Instant>,
}

impl<'a> Actions<'a> {
    pub(super) fn new(dir: &'a Path, trial: &Trial, boot: &str) -> Self {
        let tools = Tools::new(trial.plan.old.as_deref().map(Path::new));
        Self {
            dir,
            tools,
            first_step: trial.step,
            is_booting: trial.boot != boot,
            last_reboot_request: None,
        }
    }

    /// Performs `action` and returns its result, or `None` while a reboot is pending.
    pub(super) fn perform(
        &mut self,
        action: &Action,
        trial: &Trial,
        is_saved: bool,
    ) -> Option<ActionResult> {
        self.wait_for_systemd(action, trial.plan.limits.boot);
        let result = match action {
            Action::Activate(release) if trial.plan.method == Method::Script => {
                script::apply(&self.tools, self.dir, release, trial)
            }
            Action::Activate(system) => {
                // Retry a busy switch during a rollback or a resumed step, because the host may
                // already have been modified.
                let retries = trial.fault.is_some() || trial.step == self.first_step;
                switch::test(&self.tools, trial, system, retries)
            }
            Action::ArmBoot => failed_units::save_for_boot(&self.tools, self.dir, trial)
                .and_then(|()| boot::arm(&self.tools, trial)),
            Action::SetDefault(system) => self.commit_or_restore(trial, system),
            Action::RestartAgent => self.restart_agent(),
            Action::Reboot { force } => {
                self.reboot(trial, *force, is_saved);
                return None;
            }
        };
        Some(result.unwrap_or_else(|error| {
            ActionResult::Failed(Fault::new(Blame::Unknown, error.to_string()))
        }))
    }

    /// Waits for systemd to finish booting, because `/boot`, D-Bus and the network are unavailable
    /// in early boot. Also waits during a shutdown, which would interrupt the action.
    fn wait_for_systemd(&mut self, action: &Action, limit: Duration) {
        let needs_units = match action {
            Action::Reboot { .. } => return,
            Action::Activate(_) | Action::RestartAgent => std::mem::take(&mut self.is_booting),
            Action::ArmBoot | Action::SetDefault(_) => false,
        };
        let is_ready = || match self
            .tools
            .systemctl(&["show", "--property=SystemState", "--value"])
            .as_deref()
        {
            Ok("initializing" | "stopping") => false,
            Ok("starting") => !needs_units,
            _ => true,
        };
        if !is_ready() {
            log("waiting for the boot or shutdown to finish");
            wait_until(limit, STATE_POLL_INTERVAL, is_ready);
        }
    }

    fn commit_or_restore(&self, trial: &Trial, system: &str) -> io::Result<ActionResult> {
        // A switch reports failed units itself, but a boot does not.
        if trial.plan.method == Method::TrialBoot && trial.fault.is_none() {
            let state = || self.tools.systemctl(&["show", "--property=SystemState", "--value"]);
            wait_until(trial.plan.limits.confirm, STATE_POLL_INTERVAL, || {
                !state().is_ok_and(|it| it == "starting")
            });
            if let Some(fault) = failed_units::after_boot(&self.tools, self.dir, trial)? {
                return Ok(ActionResult::Failed(fault));
            }
        }
        boot::set_default(&self.tools, trial, system)
    }

    /// Restarts the agent without waiting, because its unit may block on a broken network.
    /// Confirmation has its own deadline.
    fn restart_agent(&self) -> io::Result<ActionResult> {
        let show = || self.tools.show(AGENT_UNIT, "LoadState,MainPID,NeedDaemonReload");
        let mut unit = show()?;
        if unit.get("NeedDaemonReload") == "yes" || unit.get("LoadState") != "loaded" {
            log_failure(self.tools.systemctl(&["daemon-reload"]));
            unit = show()?;
        }
        let restarted = match unit.get("LoadState") {
            "loaded" => {
                // Reset the start limit. This fails harmlessly if systemd has unloaded the unit.
                let _ = self.tools.run("systemctl", &["reset-failed", AGENT_UNIT]);
                self.tools
                    .systemctl(&["restart", "--no-block", AGENT_UNIT])
                    .map_err(|error| error.to_string())
            }
            "not-found" => Err(format!("the system has no {AGENT_UNIT}")),
            state => Err(format!("{AGENT_UNIT} cannot be started: its load state is {state}")),
        };
        if let Some(pid) = unit.main_pid() {
            if restarted.is_err() {
                send(pid, Signal::TERM);
            }
            await_exit(pid)?;
        }
        Ok(restarted.map_or_else(
            |reason| ActionResult::Failed(Fault::new(Blame::Release, reason)),
            |_| ActionResult::Done,
        ))
    }

    fn reboot(&mut self, trial: &Trial, force: bool, is_saved: bool) {
        if self.last_reboot_request.is_some_and(|last| last.elapsed() < REBOOT_RETRY_INTERVAL) {
            return;
        }
        // A package manager may have started during the drain. Wait for it for at most half of the
        // boot timeout, which leaves the other half for the shutdown.
        if self.last_reboot_request.is_none() && !force {
            script::await_package_manager(trial.plan.limits.boot / 2);
        }
        self.last_reboot_request = Some(Instant::now());
        let returns_to_old = self.prepare_rollback_boot(trial);
        if !is_saved && !returns_to_old {
            return log(
                "not rebooting until the record is written, because the reboot could repeat for ever",
            );
        }
        if force {
            log("the shutdown has taken too long; forcing the reboot");
            log_failure(force_reboot());
        } else {
            // Avoid `systemctl reboot`, which goes through logind, obeys inhibitors, and may choose
            // kexec or a soft reboot.
            let arguments =
                ["start", "--no-block", "--job-mode=replace-irreversibly", "reboot.target"];
            log_failure(self.tools.run("systemctl", &arguments));
        }
    }

    /// Selects the old NixOS system for the next boot of a failed trial. Returns true if a
    /// different system is running and a reboot is certain to restore the old one.
    fn prepare_rollback_boot(&self, trial: &Trial) -> bool {
        let (Some((failed, _)), Some(old), Method::Switch | Method::TrialBoot) =
            (&trial.fault, &trial.plan.old, trial.plan.method)
        else {
            return false;
        };
        log_failure(boot::disarm(&self.tools, trial, old)) == Some(ActionResult::Done)
            && *failed != Stage::Committing
            && nixos::running().as_ref() != Some(old)
    }
}

/// Waits for the previous agent to exit. It could otherwise confirm a system on which the new agent
/// cannot start.
fn await_exit(pid: u32) -> io::Result<()> {
    let exits = || wait_until(AGENT_STOP_TIMEOUT, POLL_INTERVAL, || !is_alive(pid));
    if !exits() {
        log(format_args!("killing the previous agent, pid {pid}"));
        send(pid, Signal::KILL);
        if !exits() {
            return Err(io::Error::other(format!(
                "the previous agent, pid {pid}, cannot be killed"
            )));
        }
    }
    Ok(())
}

fn send(pid: u32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
        let _ = kill_process(pid, signal);
    }
}

/// Reboots without systemd. The sync has a timeout, so a hung file system cannot prevent the
/// reboot.
fn force_reboot() -> io::Result<()> {
    let (done, synced) = mpsc::channel();
    log_failure(thread::Builder::new().spawn(move || {
        rustix::fs::sync();
        done.send(())
    }));
    let _ = synced.recv_timeout(SYNC_TIMEOUT);
    reboot(RebootCommand::Restart)
        .map_err(|error| io::Error::other(format!("cannot reboot: {error}")))
}

pub(super) fn wait_until(
    limit: Duration,
    interval: Duration,
    condition: impl Fn() -> bool,
) -> bool {
    let started = Instant::now();
    while !condition() {
        if limit <= started.elapsed() {
            return false;
        }
        thread::sleep(interval);
    }
    true
}
