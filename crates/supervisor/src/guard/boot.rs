//! Sets a NixOS host's default boot entry, and the one-time entry for a trial boot.

mod grub;
mod grub_menu;
mod systemd_boot;

use std::{fs::File, io, path::Path};

use model::system::{guard::ActionResult, trial::Trial};

use super::{cannot, log, nixos, profile, switch, tools::Tools};

/// The directories whose file systems must be flushed before a reboot.
const BOOT_DIRS: [&str; 4] = ["/nix/store", "/boot", "/boot/efi", "/efi"];

/// An entry of a boot menu.
#[derive(Debug, Default, PartialEq, Eq)]
struct Entry {
    /// The id that the boot loader uses to select the entry.
    id: String,
    /// The kernel parameter `init`, which identifies the system.
    init: Option<String>,
    /// The paths of the kernel and the initrds, as written in the boot entry.
    files: Vec<String>,
}

impl Entry {
    fn read_parameters<'a>(&mut self, mut parameters: impl Iterator<Item = &'a str>) {
        if let Some(init) = parameters.find_map(|word| word.strip_prefix("init=")) {
            self.init = Some(init.into());
        }
    }

    fn boots(&self, system: &Path) -> bool {
        let init = system.join("init");
        self.init.as_ref().is_some_and(|entry_init| {
            Path::new(entry_init) == init || nixos::resolve(&init) == self.init
        })
    }
}

enum Loader {
    Grub,
    /// systemd-boot, with the mount point of the boot partition.
    SystemdBoot(String),
}

impl Loader {
    /// Detects systemd-boot, and otherwise assumes GRUB. With any other boot loader, GRUB's menu is
    /// empty or stale.
    fn detect(tools: &Tools) -> io::Result<Self> {
        if systemd_boot::is_active() {
            return tools.run("bootctl", &["--print-boot-path"]).map(Self::SystemdBoot);
        }
        Ok(Self::Grub)
    }

    fn entry(&self, system: impl AsRef<Path>) -> io::Result<Option<Entry>> {
        let entries = match self {
            Self::Grub => grub::menu()?.entries,
            Self::SystemdBoot(root) => systemd_boot::entries(Path::new(root))?,
        };
        Ok(entries.into_iter().find(|entry| entry.boots(system.as_ref())))
    }

    /// Describes a boot loader option of the system `old` that rules out a trial boot, if there is
    /// one. A trial must boot the new system once, without user input, and fall back to `old`
    /// at the next boot.
    fn obstacle(&self, old: &Path) -> io::Result<Option<String>> {
        if let Some(declared) = nixos::trial_boot_obstacles(old).into_iter().next() {
            return Ok(Some(declared));
        }
        Ok(match self {
            Self::Grub => grub::menu()?.obstacle(),
            Self::SystemdBoot(_) => systemd_boot::obstacle(),
        }
        .map(str::to_owned))
    }

    fn has_file(&self, file: &str) -> bool {
        match self {
            Self::Grub => grub::has_file(file),
            Self::SystemdBoot(root) => Path::new(root).join(file.trim_start_matches('/')).is_file(),
        }
    }
}

/// Checks that the boot loader can boot a system once, and then return to `old`.
///
/// # Errors
/// A message that explains why a trial boot is not possible.
pub fn check_trial_boot(old: &Path) -> Result<(), String> {
    check(old).map_err(|error| error.to_string())
}

fn check(old: &Path) -> io::Result<()> {
    let loader = Loader::detect(&Tools::new(Some(old)))?;
    if let Some(obstacle) = loader.obstacle(old)? {
        return Err(io::Error::other(obstacle));
    }
    // A system that was activated without updating the boot loader has no boot entry yet.
    let default = nixos::boot_default().map(|system| loader.entry(system)).transpose()?.flatten();
    if default.is_none() && loader.entry(old)?.is_none() {
        return Err(io::Error::other(
            "neither GRUB nor systemd-boot has an entry for this host's system, and other boot loaders, such as lanzaboote and extlinux, are not supported",
        ));
    }
    match loader {
        Loader::Grub => grub::check_writable(),
        Loader::SystemdBoot(_) => systemd_boot::check_writable(),
    }
}

/// Makes the old system the default, and selects the new one for the next boot.
pub(super) fn arm(tools: &Tools, trial: &Trial) -> io::Result<ActionResult> {
    let new = &trial.plan.new;
    let old = trial
        .plan
        .old
        .as_ref()
        .ok_or_else(|| io::Error::other("there is no system to go back to"))?;
    profile::set(tools, profile::SYSTEM, old)?;
    profile::set(tools, profile::TRIAL, new)?;
    match install(tools, trial, old)? {
        ActionResult::Done => (),
        failure => return Ok(failure),
    }
    let loader = Loader::detect(tools)?;
    let lacks_variables =
        matches!(loader, Loader::SystemdBoot(_)) && systemd_boot::check_writable().is_err();
    let obstacle = match loader.obstacle(old.as_ref())? {
        None if lacks_variables => Some("the EFI variables cannot be written".to_owned()),
        None if loader.entry(old)?.is_none() => {
            Some(format!("the boot menu has no entry for {old}"))
        }
        obstacle => obstacle,
    };
    match obstacle {
        Some(why) if trial.plan.allows_unguarded_boot => {
            return arm_unguarded(tools, trial, &loader, &why);
        }
        // The boot loader has changed since `check_trial_boot`.
        Some(why) => return Err(io::Error::other(format!("a trial boot is not possible: {why}"))),
        None => (),
    }
    let entry = loader
        .entry(new)?
        .ok_or_else(|| io::Error::other(format!("the boot menu has no entry for {new}")))?;
    // If a file is missing, the boot loader waits at its menu forever.
    if let Some(file) = entry.files.iter().find(|file| !loader.has_file(file)) {
        return Err(io::Error::other(format!(
            "the boot entry of {new} needs {file}, which does not exist"
        )));
    }
    log(format_args!("selecting \"{}\" for the next boot", entry.id));
    select_once(tools, Some(&entry.id))?;
    Ok(ActionResult::Done)
}

fn arm_unguarded(
    tools: &Tools,
    trial: &Trial,
    loader: &Loader,
    why: &str,
) -> io::Result<ActionResult> {
    log(format_args!("the new system becomes the default for its trial: {why}"));
    let result = set_default(tools, trial, &trial.plan.new)?;
    if matches!(loader, Loader::Grub) && result == ActionResult::Done {
        grub::clear_saved_entry()?;
    }
    Ok(result)
}

/// Makes a system the default, and removes the trial's entry.
pub(super) fn set_default(tools: &Tools, trial: &Trial, system: &str) -> io::Result<ActionResult> {
    select_once(tools, None)?;
    if trial.fault.is_some() {
        profile::restore(tools, system, &trial.plan.new)?;
    } else {
        profile::set(tools, profile::SYSTEM, system)?;
    }
    profile::remove_trial()?;
    install(tools, trial, system)
}

/// Makes the next boot start `old`, even if the boot loader would not fall back to it
/// automatically.
pub(super) fn disarm(tools: &Tools, trial: &Trial, old: &str) -> io::Result<ActionResult> {
    if nixos::boot_default().as_deref() != Some(old) {
        return set_default(tools, trial, old);
    }
    select_once(tools, None).map(|()| ActionResult::Done)
}

fn select_once(tools: &Tools, id: Option<&str>) -> io::Result<()> {
    if systemd_boot::is_active() {
        systemd_boot::select_once(tools, id)
    } else {
        grub::select_once(id)
    }
}

fn install(tools: &Tools, trial: &Trial, default: &str) -> io::Result<ActionResult> {
    // Nix does not flush fetched paths, and the system must be on disk before the boot menu refers
    // to it.
    sync(&BOOT_DIRS)?;
    let result = switch::boot(tools, trial, default)?;
    sync(&BOOT_DIRS)?;
    Ok(result)
}

/// Uses `syncfs(2)`, because `sync(2)` hangs on an unreachable network file system.
pub(super) fn sync(dirs: &[&'static str]) -> io::Result<()> {
    // Not every directory exists on every host, and an unused automount may fail.
    let mut dirs = dirs.iter().copied().filter_map(|path| Some((path, File::open(path).ok()?)));
    dirs.try_for_each(|(path, dir)| {
        rustix::fs::syncfs(dir).map_err(|error| cannot("flush", path)(error.into()))
    })
}
