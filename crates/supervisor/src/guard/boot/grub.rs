//! Finds GRUB's menu, and selects an entry for one boot.
//!
//! This module edits GRUB's environment block directly. NixOS does not install `grub-editenv` with
//! `device = "nodev"`, the usual setting for EFI.

use std::{fs, io, path::Path};

use super::grub_menu::Menu;
use crate::guard::{cannot, files};

const DIR: &str = "/boot/grub";
const MENU: &str = "/boot/grub/grub.cfg";
const ENVIRONMENT: &str = "/boot/grub/grubenv";
const SIGNATURE: &str = "# GRUB Environment Block\n";
const BLOCK_BYTES: usize = 1024;
const NEXT_ENTRY: &str = "next_entry";
const MOUNTS: &str = "/proc/self/mountinfo";

/// Reads the menu. Returns an empty one if `grub.cfg` does not support `next_entry`, which selects
/// an entry for one boot.
pub(super) fn menu() -> io::Result<Menu> {
    let menu = files::optional(fs::read(MENU)).map_err(cannot("read", MENU))?.unwrap_or_default();
    let menu = String::from_utf8_lossy(&menu);
    Ok(if menu.contains(NEXT_ENTRY) { Menu::parse(&menu) } else { Menu::default() })
}

/// Whether a file from GRUB's menu exists. Its path is relative to a partition or subvolume, so
/// each suffix of the path is tried below `/boot` and `/nix/store`.
pub(super) fn has_file(file: &str) -> bool {
    let mut tails = file.match_indices('/').map(|(start, _)| &file[start..]);
    tails.any(|tail| {
        ["/boot", "/nix/store"].iter().any(|root| Path::new(&format!("{root}{tail}")).is_file())
    })
}

/// Sets or clears the entry for the next boot.
pub(super) fn select_once(id: Option<&str>) -> io::Result<()> {
    write_entry(Path::new(ENVIRONMENT), NEXT_ENTRY, id).map_err(cannot("write", ENVIRONMENT))
}

/// Clears `saved_entry`, which may name an older generation. A menu that uses it then boots its
/// first entry.
pub(super) fn clear_saved_entry() -> io::Result<()> {
    write_entry(Path::new(ENVIRONMENT), "saved_entry", None).map_err(cannot("write", ENVIRONMENT))
}

fn write_entry(path: &Path, variable: &str, id: Option<&str>) -> io::Result<()> {
    let block = files::optional(fs::read(path))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&block);
    // GRUB ignores a block without the signature.
    let variables = text.strip_prefix(SIGNATURE).unwrap_or_default().trim_end_matches('#');
    let key = format!("{variable}=");
    let (selected, others): (Vec<_>, Vec<_>) =
        variables.lines().partition(|line| line.starts_with(&key));
    if id.is_none() && selected.iter().all(|line| *line == key) {
        return Ok(());
    }
    let selection = id.map(|id| format!("{key}{}", id.replace('\\', "\\\\")));
    let lines = others.into_iter().chain(selection.as_deref()).flat_map(|line| [line, "\n"]);
    let mut content = [SIGNATURE].into_iter().chain(lines).collect::<String>().into_bytes();
    let size = block.len().max(BLOCK_BYTES);
    if size < content.len() {
        return Err(io::Error::other(
            "it is full; remove variables with `grub-editenv - unset NAME`",
        ));
    }
    content.resize(size, b'#');
    // Overwrite the block in place if possible: GRUB does not replay the file system's journal, and
    // the disk may be full.
    if block.is_empty() {
        atomicfile::replace(path, &content, atomicfile::PUBLIC)
    } else {
        files::overwrite(path, &content)
    }
}

/// Checks that GRUB can clear the one-time entry. GRUB writes raw sectors to clear it, and refuses
/// to do so on checksummed, mirrored or mapped storage.
pub(super) fn check_writable() -> io::Result<()> {
    let dir = fs::canonicalize(DIR).map_err(cannot("find", DIR))?;
    let mounts = fs::read(MOUNTS).map_err(cannot("read", MOUNTS))?;
    match obstacle(&String::from_utf8_lossy(&mounts), &dir, Path::new("/sys/dev/block")) {
        Some(storage) => Err(io::Error::other(format!(
            "GRUB cannot clear a one-time entry, because {DIR} is on {storage}"
        ))),
        None => Ok(()),
    }
}

fn obstacle<'a>(mounts: &'a str, dir: &Path, devices: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.nth(2)?, fields.nth(1)?, fields.skip_while(|field| *field != "-").nth(1)?))
    });
    // If several mounts share a mount point, the last one is visible.
    let (device, _, kind) = mounts
        .filter(|(_, point, _)| dir.starts_with(point))
        .max_by_key(|(_, point, _)| point.len())?;
    let has = |name: &str| devices.join(device).join(name).exists();
    match kind {
        "zfs" | "btrfs" | "bcachefs" | "f2fs" => Some(kind),
        _ if has("dm") => Some("LVM or an encrypted volume"),
        _ if has("md") || has("../md") => Some("RAID"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_block_keeps_its_size_and_other_variables() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("grubenv");
        let block = |variables: &str| format!("{:#<1024}", format!("{SIGNATURE}{variables}"));
        let write =
            |id| write_entry(&path, NEXT_ENTRY, id).and_then(|()| fs::read_to_string(&path));
        write_entry(&path, NEXT_ENTRY, None).unwrap();
        assert!(!path.exists());
        assert_eq!(write(Some("a")).unwrap(), block("next_entry=a\n"));
        fs::write(&path, block("next_entry=\nsaved_entry=x\n")).unwrap();
        assert_eq!(write(Some("a>b")).unwrap(), block("saved_entry=x\nnext_entry=a>b\n"));
        write_entry(&path, NEXT_ENTRY, Some(&"a".repeat(BLOCK_BYTES))).unwrap_err();
        assert_eq!(write(None).unwrap(), block("saved_entry=x\n"));
    }

    #[test]
    fn only_storage_of_grub_directory_is_checked() {
        let devices = tempfile::tempdir().unwrap();
        for name in ["8:1", "254:0/dm", "9:0/md"] {
            fs::create_dir_all(devices.path().join(name)).unwrap();
        }
        for (mount, expected) in [
            ("8:1 / /boot rw shared:2 - vfat", None),
            ("8:1 / /boot/efi rw - vfat", Some("zfs")),
            ("8:1 / /bo rw - ext4", Some("zfs")),
            ("0:31 /@ / rw - btrfs", Some("btrfs")),
            ("254:0 / /boot rw - ext4", Some("LVM or an encrypted volume")),
            ("9:0 / /boot rw - ext4", Some("RAID")),
        ] {
            let mounts = format!("1 0 0:30 / / rw shared:1 - zfs pool rw\n2 1 {mount} /dev/x rw\n");
            assert_eq!(obstacle(&mounts, DIR.as_ref(), devices.path()), expected, "{mount}");
        }
    }
}
