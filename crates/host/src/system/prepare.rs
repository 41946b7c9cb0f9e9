//! Checks a system before any drain, and plans its trial.

use std::path::Path;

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
use tracing::{info, warn};
use uuid::Uuid;

use super::{CONFIRMATION_FILE, Confirmation, Description, SystemDeps, description, nixos};
use crate::state_file;

fn running() -> Result<String, String> {
    guard::nixos::running().ok_or_else(|| {
        "this host has no /run/current-system; without NixOS, set system.kind = \"script\"".into()
    })
}

fn reboot_reason(system: &str) -> Option<String> {
    nixos::reboot_reason(Path::new(&guard::nixos::booted()?), Path::new(system))
}

impl SystemDeps {
    /// Checks that this host can switch to `system`. This runs that system's agent, so verify its signatures first.
    pub(super) async fn check(&self, system: &str) -> Result<(), String> {
        atomicfile::blocking(guard::check_host)?;
        if self.system.kind == Kind::Script {
            return Ok(());
        }
        let running = running()?;
        let (old, new) = (Path::new(&running), Path::new(system));
        let manifest = nixos::check_files(&self.system.name, old, new)?;
        if let Some(changed) = reboot_reason(system).filter(|_| !self.system.unguarded_boot) {
            atomicfile::blocking(|| guard::boot::check_trial_boot(old)).map_err(|why| {
                format!("it changes {changed} and needs a trial boot, but {why}; to boot it anyway, set system.unguarded_boot = true")
            })?;
        }
        let dir = self.dir().join(format!("check-{}", Uuid::new_v4().simple()));
        let described = match description::link_configuration(&dir, &self.config_path, old, new) {
            Ok(()) => Description::ask(&manifest.agent, &dir).await,
            Err(error) => Err(format!("cannot collect its configuration in {}: {error}", dir.display())),
        };
        let _ = std::fs::remove_dir_all(dir);
        Description::of(&self.settings).check_successor(&described?, &self.assignments.borrow())
    }

    /// Runs the checks, and plans the trial. Returns `None` for a conditional reboot that is not needed.
    pub(super) async fn prepare(&self, goal: Goal, ledger: &Ledger) -> Result<Option<Plan>, String> {
        atomicfile::blocking(guard::check_host)?;
        let (method, new, old) = match goal {
            Goal::Reboot(Reboot::IfNeeded) if !self.needs_reboot() => return Ok(None),
            Goal::Reboot(_) => (Method::Reboot, String::new(), None),
            Goal::Install { release, system } => {
                self.secure(release.as_ref(), &system, ledger)
                    .await
                    .map_err(|fault| Chain(&fault).to_string())?;
                if release.is_some() {
                    self.check(&system).await?;
                }
                match self.system.kind {
                    Kind::Script => (Method::Script, system, ledger.system.clone()),
                    Kind::Nixos if let Some(changed) = reboot_reason(&system) => {
                        info!(system, changed, "the new system needs a reboot");
                        (Method::TrialBoot, system, Some(running()?))
                    }
                    Kind::Nixos => (Method::Switch, system, Some(running()?)),
                }
            }
        };
        self.confirm_old_system().await?;
        let config::SystemDeadlines { activate, confirm, boot } = self.system.deadlines;
        let limits = Limits::new(activate, confirm, boot, &self.assignments.borrow());
        Ok(Some(Plan { method, new, old, drains: self.system.always_drains, limits }))
    }

    /// Verifies the new system, and makes sure that both systems stay on the disk.
    async fn secure(&self, release: Option<&Release>, system: &str, ledger: &Ledger) -> Result<(), Fault> {
        if let Some(release) = release {
            self.verify(release).await?;
        }
        // A damaged previous release only causes a warning, because deploying a new release is the only way to replace it.
        if let Some(previous) = ledger.current.as_ref().filter(|_| self.system.kind == Kind::Script)
            && let Err(fault) = self.verify(previous).await
        {
            warn!(error = %Chain(&fault), "the previous bin/apply is damaged, so going back may fail");
        }
        self.store.pin(&self.systems_in_use(ledger).into_iter().chain([system.to_owned()]).collect()).await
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
        guard::needs_reboot()
            || self.system.kind == Kind::Nixos
                && guard::nixos::boot_default().is_some_and(|it| reboot_reason(&it).is_some())
    }

    /// Runs the confirmation checks on the current system, and saves them. A check that already fails would fail every
    /// trial, and reboot the host.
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
        self.agent.confirm(&checks.ok_or_else(|| format!("{CONFIRMATION_FILE} is missing"))?).await.map(drop)
    }
}
