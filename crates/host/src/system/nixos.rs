//! Inspects a NixOS system's files to see whether it fits this host and needs a reboot. Runs none
//! of its programs.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use config::Settings;
use model::{ReleaseId, system::Kind};
use serde::Deserialize;
use supervisor::guard::{self, nixos::MANIFEST};

/// `switch-to-configuration test` skips these mounts, so a mistake in them would show only at the
/// next boot.
const BOOT_MOUNTS: [&str; 2] = ["/", "/nix"];

/// The file that the NixOS module adds to a system.
#[derive(Debug, Deserialize)]
pub(super) struct Manifest {
    name: Option<String>,
    pub(super) agent: PathBuf,
    /// The script of `system.preSwitchChecks`.
    pub(super) pre_switch_checks: Option<PathBuf>,
}

/// Why this host would refuse a system that is in its store, as far as the files show.
#[must_use]
pub fn precheck(settings: &Settings, release: &ReleaseId) -> Option<String> {
    // Do not use the release's source, which is not a path after an upload.
    let root = &Path::new(nixstore::DEFAULT_STORE_DIR).join(release.to_string());
    let system = settings
        .system
        .as_ref()
        .filter(|it| it.kind == Kind::Nixos && root.join("bin/switch-to-configuration").exists())?;
    check_files(&system.name, Path::new(&guard::nixos::running()?), root).err()
}

/// Checks that `new` is meant for a host whose system name is `name` and that currently runs `old`.
pub(super) fn check_files(name: &str, old: &Path, new: &Path) -> Result<Manifest, String> {
    let text = fs::read(new.join(MANIFEST)).map_err(|_| {
        format!("it has no {MANIFEST}, so it may be a default configuration; build it with services.deployinator.settings.system")
    })?;
    let manifest: Manifest = serde_json::from_slice(&text)
        .map_err(|error| format!("its {MANIFEST} is invalid: {error}"))?;
    if let Some(other) = manifest.name.as_ref().filter(|other| *other != name) {
        return Err(format!(
            "it is the system {other}, but this host takes {name}; combine several with `deployinator system pack NAME=PATH`"
        ));
    }
    let ours = read(old, "system");
    let theirs = read(new, "system");
    if ours != theirs {
        return Err(format!("it is built for {theirs}, but this host is {ours}"));
    }
    for mount in BOOT_MOUNTS {
        let changed = device(new, mount).filter(|it| Some(it) != device(old, mount).as_ref());
        if let Some(device) =
            changed.filter(|device| device.starts_with("/dev/") && !Path::new(device).exists())
        {
            return Err(format!("it mounts {mount} from {device}, which this host does not have"));
        }
    }
    Ok(manifest)
}

/// Checks that a separate `boot` file system has room for the kernel and initrd of `new`.
pub(super) fn check_boot_space(boot: &Path, old: &Path, new: &Path) -> Result<(), String> {
    let device = |path: &Path| fs::metadata(path).ok().map(|it| it.dev());
    let Some(stats) = rustix::fs::statvfs(boot).ok().filter(|_| device(boot) != device(new)) else {
        return Ok(());
    };
    let changed = ["kernel", "initrd"].into_iter().filter(|file| differs(old, new, file));
    let needed: u64 =
        changed.filter_map(|file| Some(fs::metadata(new.join(file)).ok()?.len())).sum();
    let free = atomicfile::free_bytes(&stats);
    if free < needed {
        let needed = needed.div_ceil(1 << 20);
        let free = free >> 20;
        let boot = boot.display();
        return Err(format!(
            "it needs {needed} MiB in {boot}, which has {free} MiB free; remove old generations with \
             `nix-env -p /nix/var/nix/profiles/system --delete-generations +3`, and then run \
             `/run/current-system/bin/switch-to-configuration boot` to free their files. The boot loader's configurationLimit does that for you"
        ));
    }
    Ok(())
}

/// The part of `new` that needs a reboot to take effect, given that the host has booted `booted`
/// and runs `current`.
pub(super) fn reboot_reason(booted: &Path, current: &Path, new: &Path) -> Option<String> {
    let files = [
        "kernel",
        "initrd",
        "kernel-modules",
        "kernel-params",
        "init-interface-version",
        "dtbs",
        "append-initrd-secrets",
    ];
    let inhibitors = |system| {
        serde_json::from_str::<BTreeMap<String, serde_json::Value>>(&read(
            system,
            "switch-inhibitors",
        ))
        .unwrap_or_default()
    };
    // `switch-to-configuration` compares inhibitors with the current system, which may have more
    // than the booted one.
    let before = [booted, current].map(inhibitors);
    let file = files.into_iter().find(|file| differs(booted, new, file)).map(str::to_owned);
    let inhibitor = inhibitors(new)
        .into_iter()
        .find(|(key, value)| before.iter().filter_map(|it| it.get(key)).any(|old| old != value));
    let mount = BOOT_MOUNTS.into_iter().find(|mount| device(booted, mount) != device(new, mount));
    file.or(inhibitor.map(|(key, _)| key)).or(mount.map(|mount| format!("the device of {mount}")))
}

/// Compares links by their targets, and files by their content.
fn differs(one: &Path, other: &Path, file: &str) -> bool {
    let identity = |path: PathBuf| fs::read_link(&path).map_err(|_| fs::read(&path).ok());
    identity(one.join(file)) != identity(other.join(file))
}

fn read(system: &Path, file: &str) -> String {
    fs::read_to_string(system.join(file)).unwrap_or_default().trim().to_owned()
}

fn device(system: &Path, mount: &str) -> Option<String> {
    read(system, "etc/fstab").lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        let device = fields
            .next()
            .filter(|device| !device.starts_with('#') && fields.next() == Some(mount))?;
        Some(match device.split_once('=') {
            Some((tag, value)) => format!("/dev/disk/by-{}/{value}", tag.to_lowercase()),
            None => device.to_owned(),
        })
    })
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn system(file: &str, text: &str) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        let usual = [
            (MANIFEST, r#"{"name": "web", "agent": "/bin/true"}"#),
            ("system", "x86_64-linux"),
            ("switch-inhibitors", r#"{"dbus": "daemon"}"#),
            ("etc/fstab", "# / comment\n/dev/disk/by-label/root-of-test / ext4"),
        ];
        usual
            .into_iter()
            .chain([(file, text)])
            .for_each(|(file, text)| fs::write(dir.path().join(file), text).unwrap());
        dir
    }

    #[test]
    fn systems_of_other_hosts_are_refused() {
        let old = system("motd", "");
        assert!(check_files("web", old.path(), system("motd", "new").path()).is_ok());
        for (file, text, expected) in [
            (MANIFEST, r#"{"name": "db", "agent": "/bin/true"}"#, "it is the system db"),
            ("system", "aarch64-linux", "built for aarch64-linux"),
            ("etc/fstab", "UUID=missing / ext4", "/dev/disk/by-uuid/missing"),
        ] {
            let refusal = check_files("web", old.path(), system(file, text).path()).unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }

    #[test]
    fn only_boot_time_changes_need_a_reboot() {
        let booted = system("motd", "");
        let current = system("switch-inhibitors", r#"{"added": "1"}"#);
        for (file, text, expected) in [
            ("kernel-params", "quiet", Some("kernel-params")),
            ("switch-inhibitors", r#"{"dbus": "broker"}"#, Some("dbus")),
            ("switch-inhibitors", r#"{"other": "1"}"#, None),
            ("switch-inhibitors", r#"{"added": "2"}"#, Some("added")),
            ("dtbs", "another board", Some("dtbs")),
            ("append-initrd-secrets", "another key", Some("append-initrd-secrets")),
            ("etc/fstab", "/dev/null / ext4", Some("the device of /")),
            ("etc/fstab", "LABEL=root-of-test / ext4\n/dev/null /data ext4", None),
        ] {
            assert_eq!(
                reboot_reason(booted.path(), current.path(), system(file, text).path()).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
