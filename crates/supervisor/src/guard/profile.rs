//! The Nix profiles from which NixOS builds its boot menu.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use super::{cannot, files, nixos::resolve, tools::Tools};

pub(super) const SYSTEM: &str = "/nix/var/nix/profiles/system";
/// The profile that gives the new system a boot entry without making it the default.
pub(super) const TRIAL: &str = "/nix/var/nix/profiles/system-profiles/deployinator";

/// Makes `system` the current generation.
pub(super) fn set(tools: &Tools, profile: &str, system: &str) -> io::Result<()> {
    if !points_to(profile, system) {
        fs::create_dir_all(directory(profile)).map_err(cannot("create", directory(profile)))?;
        tools.run("nix-env", &["--profile", profile, "--set", system])?;
    }
    sync(profile)
}

/// Switches the system profile back to `old`. Deletes the latest generations that point to
/// `failed`, so that a later `nixos-rebuild --rollback` cannot select them.
pub(super) fn restore(tools: &Tools, old: &str, failed: &str) -> io::Result<()> {
    let generations = generations(SYSTEM)?;
    let number =
        generations.iter().rfind(|(_, link)| points_to(link, old)).map(|(number, _)| *number);
    if let Some(number) = number.filter(|_| !points_to(SYSTEM, old)) {
        tools.run("nix-env", &["--profile", SYSTEM, "--switch-generation", &number.to_string()])?;
    }
    set(tools, SYSTEM, old)?;
    for link in
        generations.values().rev().take_while(|link| old != failed && points_to(link, failed))
    {
        files::remove(link)?;
    }
    sync(SYSTEM)
}

/// Deletes the trial profile's links directly, because `nix-env` cannot delete the current
/// generation.
pub(super) fn remove_trial() -> io::Result<()> {
    files::remove(Path::new(TRIAL))?;
    generations(TRIAL)?.values().try_for_each(|link| files::remove(link))
}

/// The profile's generation links (`PROFILE-NUMBER-link`), keyed by number.
fn generations(profile: &str) -> io::Result<BTreeMap<u64, PathBuf>> {
    let entries = files::optional(fs::read_dir(directory(profile)))
        .map_err(cannot("list", directory(profile)))?;
    let number = |link: &Path| {
        link.to_str()?.strip_prefix(profile)?.strip_prefix('-')?.strip_suffix("-link")?.parse().ok()
    };
    let links = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    Ok(links.filter_map(|link| Some((number(&link)?, link))).collect())
}

fn points_to(link: impl AsRef<Path>, system: &str) -> bool {
    resolve(link).as_deref() == Some(system)
}

fn directory(profile: &str) -> &str {
    profile.rsplit_once('/').map_or(".", |(directory, _)| directory)
}

fn sync(profile: &str) -> io::Result<()> {
    atomicfile::sync_parent(Path::new(profile)).map_err(cannot("flush", profile))
}
