//! Checks a system before any drain, and plans its trial.

use std::{path::Path, time::Duration};

use model::{
    Release,
    system::{
        Kind, Reboot,
        ledger::Ledger,
        machine::Goal,
        trial::{Limits, Method, Plan},
    },
};
use ports::{Fault, fault::Chain, store::Progress};
use supervisor::guard;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use uuid::Uuid;

use super::{
    CONFIRMATION_FILE, Confirmation, Description, SystemDeps, description, nixos, program,
};
use crate::state_file;

/// How long to wait for dpkg's lock. After that the host gives up its slot, so that `status` shows
/// the reason, and retries.
const PACKAGE_MANAGER_WAIT: Duration = Duration::from_secs(10);

fn running() -> Result<String, String> {
    guard::nixos::running().ok_or_else(|| {
        "this host has no /run/current-system; without NixOS, set system.kind = \"script\"".into()
    })
}

fn reboot_reason(system: &str) -> Option<String> {
    nixos::reboot_reason(
        Path::new(&guard::nixos::booted()?),
        Path::new(&running().ok()?),
        Path::new(system),
    )
}

/// Why this host needs a reboot to finish an update, if it does.
#[must_use]
pub fn pending_reboot(kind: Kind) -> Option<String> {
    let reason = match kind {
        Kind::Script => guard::debian::newer_kernel()
            .map(|kernel| format!("the newer kernel {kernel} is installed")),
        Kind::Nixos => guard::nixos::boot_default()
            .and_then(|default| reboot_reason(&default))
            .map(|changed| format!("the boot default differs in {changed}")),
    };
    reason.or_else(|| {
        guard::debian::is_reboot_requested().then(|| "/run/reboot-required exists".to_owned())
    })
}

/// Runs the checks that a switch would run, but that the trial's boot entry skips.
async fn check_for_boot(new: &Path, pre_switch_checks: Option<&Path>) -> Result<(), String> {
    if let Some(checks) = pre_switch_checks {
        program::run(
            "one of its system.preSwitchChecks",
            checks,
            &[new.as_os_str(), "boot".as_ref()],
        )
        .await?;
    }
    // Test this here: for a non-default entry, boot loader installers only warn if they cannot add
    // the initrd secrets.
    let appender = new.join("append-initrd-secrets");
    if appender.exists() {
        program::run("adding its boot.initrd.secrets", &appender, &["/dev/null".as_ref()]).await?;
    }
    Ok(())
}

async fn await_package_manager() -> Result<(), String> {
    let deadline = Instant::now() + PACKAGE_MANAGER_WAIT;
    while let Some(holder) = guard::debian::dpkg_lock_holder() {
        if deadline <= Instant::now() {
            return Err(format!("the package manager is busy: {holder} holds dpkg's lock"));
        }
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

impl SystemDeps {
    /// Checks that this host can switch to `system`. This runs that system's agent, so verify its
    /// signatures first. Returns the system's own `system.ignore_units`.
    pub(super) async fn check(&self, system: &str, ledger: &Ledger) -> Result<Vec<String>, String> {
        atomicfile::blocking(guard::check_host)?;
        if self.system.kind == Kind::Script {
            return Ok(Vec::new());
        }
        let running = running()?;
        let old = Path::new(&running);
        let new = Path::new(system);
        let manifest = nixos::check_files(&self.system.name, old, new)?;
        if let Some(changed) = reboot_reason(system) {
            self.check_boot_loader(old, &changed)?;
            // An earlier system's checks must not block a rollback to it.
            check_for_boot(
                new,
                manifest.pre_switch_checks.as_deref().filter(|_| !ledger.has_run(system)),
            )
            .await?;
        }
        let dir = self.dir().join(format!("check-{}", Uuid::new_v4().simple()));
        let successor = match description::link_configuration(&dir, &self.config_path, old, new) {
            Ok(()) => Description::query(&manifest.agent, &dir).await,
            Err(error) => {
                Err(format!("cannot collect its configuration in {}: {error}", dir.display()))
            }
        };
        let _ = atomicfile::remove_tree(&dir);
        let successor = successor?;
        Description::of(&self.settings).check_successor(&successor, &self.assignments.borrow())?;
        Ok(successor.ignore_units)
    }

    fn check_boot_loader(&self, old: &Path, changed: &str) -> Result<(), String> {
        if self.system.unguarded_boot {
            return Ok(());
        }
        atomicfile::blocking(|| guard::boot::check_trial_boot(old)).map_err(|why| {
            format!(
                "it changes {changed} and needs a trial boot, but {why}. First release a system with the \
                 running kernel that fixes the boot loader, or that sets system.unguarded_boot = true to boot without a way back"
            )
        })
    }

    /// Runs the checks, and plans the trial. Returns `None` for a conditional reboot that is not
    /// needed.
    pub(super) async fn prepare(
        &self,
        goal: Goal,
        ledger: &Ledger,
    ) -> Result<Option<Plan>, String> {
        atomicfile::blocking(guard::check_host)?;
        let mut ignored_units = self.system.ignore_units.clone();
        let (method, new, old) = match goal {
            Goal::Reboot(Reboot::IfNeeded) if !self.needs_reboot() => return Ok(None),
            Goal::Reboot(_) => (Method::Reboot, String::new(), None),
            Goal::Install { release, system } => {
                self.verify_and_pin(release.as_ref(), &system, ledger)
                    .await
                    .map_err(|fault| Chain(&fault).to_string())?;
                if release.is_some() {
                    ignored_units.extend(self.check(&system, ledger).await?);
                }
                match self.system.kind {
                    Kind::Script => (Method::Script, system, ledger.system.clone()),
                    Kind::Nixos if let Some(changed) = reboot_reason(&system) => {
                        let old = running()?;
                        // The host's original system has no release, so `check` has not seen it.
                        if release.is_none() {
                            self.check_boot_loader(Path::new(&old), &changed)?;
                        }
                        info!(system, changed, "the new system needs a reboot");
                        (Method::TrialBoot, system, Some(old))
                    }
                    Kind::Nixos => (Method::Switch, system, Some(running()?)),
                }
            }
        };
        self.confirm_old_system().await?;
        await_package_manager().await?;
        let config::SystemDeadlines { activate, confirm, boot } = self.system.deadlines;
        let limits = Limits::new(activate, confirm, boot, &self.assignments.borrow());
        Ok(Some(Plan {
            has_run_before: ledger.has_run(&new),
            method,
            new,
            old,
            drains: self.system.always_drains,
            limits,
            ignored_units,
            allows_unguarded_boot: self.system.unguarded_boot,
        }))
    }

    /// Verifies the new system, and makes sure that both systems stay on the disk.
    async fn verify_and_pin(
        &self,
        release: Option<&Release>,
        system: &str,
        ledger: &Ledger,
    ) -> Result<(), Fault> {
        if let Some(release) = release {
            self.verify(release).await?;
        }
        // A damaged previous release only causes a warning, because deploying a new release is the
        // only way to replace it.
        if let Some(previous) = ledger.current.as_ref().filter(|_| self.system.kind == Kind::Script)
            && let Err(fault) = self.verify(previous).await
        {
            warn!(error = %Chain(&fault), "the previous bin/apply is damaged, so going back may fail");
        }
        self.store
            .pin(&self.systems_in_use(ledger).into_iter().chain([system.to_owned()]).collect())
            .await
    }

    /// Verifies a release, and fetches it again if it is damaged.
    async fn verify(&self, release: &Release) -> Result<(), Fault> {
        if self.store.verify(release).await.is_ok() {
            return Ok(());
        }
        self.store.stage(release, &Progress::ignored()).await?;
        self.store.verify(release).await
    }

    fn needs_reboot(&self) -> bool {
        pending_reboot(self.system.kind).is_some()
    }

    /// Runs the confirmation checks on the current system, and saves them. A check that already
    /// fails would fail every trial, and reboot the host.
    async fn confirm_old_system(&self) -> Result<(), String> {
        let config::System { needs_witness, ssh, ssh_port, .. } = self.system.clone();
        let mut checks = Confirmation { needs_witness, ssh, ssh_port, host_keys: Vec::new() };
        checks.host_keys = self
            .agent
            .confirm(&checks)
            .await
            .map_err(|why| format!("the running system cannot be confirmed: {why}"))?;
        state_file::write(&self.dir().join(CONFIRMATION_FILE), &checks)
            .map_err(|error| Chain(&error).to_string())
    }

    /// Repeats the checks that passed before the trial.
    pub(super) async fn confirm(&self) -> Result<(), String> {
        let checks = state_file::read(&self.dir().join(CONFIRMATION_FILE))
            .map_err(|error| Chain(&error).to_string())?;
        self.agent
            .confirm(&checks.ok_or_else(|| format!("{CONFIRMATION_FILE} is missing"))?)
            .await
            .map(drop)
    }
}
