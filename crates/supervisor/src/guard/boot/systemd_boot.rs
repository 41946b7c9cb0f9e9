//! Reads systemd-boot's entries, and selects an entry for one boot.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::fs::{Access, access};

use super::Entry;
use crate::guard::{cannot, files, tools::Tools};

const VARIABLES: &str = "/sys/firmware/efi/efivars";
/// The vendor GUID of the EFI variables in systemd's Boot Loader Interface.
const VENDOR: &str = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

fn variable(name: &str) -> PathBuf {
    Path::new(VARIABLES).join(format!("{name}-{VENDOR}"))
}

/// Whether systemd-boot booted this host. Ignores the files in `/boot`, which a previous boot
/// loader may have left.
pub(super) fn is_active() -> bool {
    fs::read(variable("LoaderInfo")).is_ok_and(|info| names_systemd_boot(&info))
}

/// Whether the EFI variable's value names systemd-boot; other boot loaders set the variable too.
/// The value is UTF-16, after four bytes of attributes.
fn names_systemd_boot(info: &[u8]) -> bool {
    let name: Vec<u8> = "systemd-boot".encode_utf16().flat_map(u16::to_le_bytes).collect();
    info.get(4..).is_some_and(|text| text.starts_with(&name))
}

/// Returns a message if an EFI variable overrides the default entry that NixOS has written.
pub(super) fn obstacle() -> Option<&'static str> {
    variable("LoaderEntryDefault").exists().then_some(
        "an EFI variable pins systemd-boot's default entry; clear it with `bootctl set-default ''`",
    )
}

pub(super) fn check_writable() -> io::Result<()> {
    access(VARIABLES, Access::WRITE_OK)
        .map_err(|error| cannot("store a one-time boot entry in", VARIABLES)(error.into()))
}

pub(super) fn entries(root: &Path) -> io::Result<Vec<Entry>> {
    let dir = root.join("loader/entries");
    let mut entries = Vec::new();
    for file in
        files::optional(fs::read_dir(&dir)).map_err(cannot("list", &dir))?.into_iter().flatten()
    {
        let file = file.map_err(cannot("list", &dir))?;
        if let Some(stem) = file.file_name().to_string_lossy().strip_suffix(".conf") {
            let text = fs::read(file.path()).map_err(cannot("read", file.path()))?;
            entries.push(parse_entry(stem, &String::from_utf8_lossy(&text)));
        }
    }
    Ok(entries)
}

fn parse_entry(stem: &str, text: &str) -> Entry {
    // Older versions of systemd-boot keep the boot counter `+LEFT-DONE` in the id. A pattern
    // matches with and without it.
    let counted = stem
        .rsplit_once('+')
        .filter(|(_, counter)| counter.split('-').all(|count| count.parse::<u32>().is_ok()));
    let id = counted.map_or_else(|| format!("{stem}.conf"), |(name, _)| format!("{name}[+.]*"));
    let mut entry = Entry { id, ..Entry::default() };
    for mut words in text.lines().map(str::split_whitespace) {
        match words.next() {
            Some("linux" | "initrd" | "devicetree") => entry.files.extend(words.map(String::from)),
            Some("options") => entry.read_parameters(words),
            _ => (),
        }
    }
    entry
}

/// Sets or clears the entry for the next boot.
pub(super) fn select_once(tools: &Tools, id: Option<&str>) -> io::Result<()> {
    if id.is_some() || variable("LoaderEntryOneShot").exists() {
        tools.run("bootctl", &["set-oneshot", id.unwrap_or_default()])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_with_a_boot_counter_is_selected_by_a_pattern() {
        let text = "title NixOS\nlinux /EFI/k.efi\ninitrd  /EFI/i.efi\noptions init=/nix/store/a/init panic=1\n";
        for (stem, id) in [
            ("nixos-1f", "nixos-1f.conf"),
            ("nixos-1f+3", "nixos-1f[+.]*"),
            ("nixos-1f+2-1", "nixos-1f[+.]*"),
        ] {
            let entry = parse_entry(stem, text);
            assert_eq!(entry.id, id);
            assert_eq!(entry.files, ["/EFI/k.efi", "/EFI/i.efi"]);
            assert!(entry.boots("/nix/store/a".as_ref()) && !entry.boots("/nix/store/b".as_ref()));
        }
        assert_eq!(parse_entry("nixos-a+b", text).id, "nixos-a+b.conf");
    }

    #[test]
    fn systemd_boot_is_detected_from_loader_info() {
        let info = |name: &str| {
            [6, 0]
                .into_iter()
                .chain(name.encode_utf16())
                .flat_map(u16::to_le_bytes)
                .collect::<Vec<_>>()
        };
        assert!(names_systemd_boot(&info("systemd-boot 257.5")));
        assert!(!names_systemd_boot(&info("GRUB 2.12")) && !names_systemd_boot(&[]));
    }
}
