//! Writes the tarballs and `SHA256SUMS`, without GNU's tools, which macOS lacks.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use sha2::{Digest as _, Sha256};

use super::contents;

const SUMS: &str = "SHA256SUMS";

/// Creates the folder, and removes everything from it except the packages of `version`.
pub(super) fn prepare(folder: &Path, version: &str) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    for entry in fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))? {
        let entry = entry.with_context(|| format!("list {}", folder.display()))?;
        if platform_of(&entry.file_name().to_string_lossy(), version).is_none() {
            let path = entry.path();
            let removed =
                if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.with_context(|| format!("remove {}", path.display()))?;
        }
    }
    Ok(())
}

/// The platform in the name of a package of `version`, such as `x86_64`, `amd64` or
/// `aarch64-darwin`.
fn platform_of<'n>(name: &'n str, version: &str) -> Option<&'n str> {
    let forms = [('-', ".tar.gz"), ('-', ".cdx.json"), ('_', ".deb")];
    let platform = forms.into_iter().find_map(|(separator, extension)| {
        name.strip_prefix(&format!("deployinator{separator}{version}{separator}"))?
            .strip_suffix(extension)
    })?;
    // Another hyphen belongs to a longer version, such as 0.5.0-rc.1.
    (!platform.trim_end_matches("-darwin").contains('-')).then_some(platform)
}

/// Packs the files of `from` under the folder `top`. Every file gets the modification time `date`,
/// in Unix seconds.
pub(super) fn tarball(from: &Path, top: &str, date: u64, to: &Path) -> Result<()> {
    // Write under a temporary name, so that a later run cannot mistake an incomplete file for a
    // package.
    let partial = to.with_extension("partial");
    let file = File::create(&partial).with_context(|| format!("create {}", partial.display()))?;
    let gzip = Command::new("gzip").arg("-n").stdin(Stdio::piped()).stdout(file).spawn();
    let mut gzip = gzip.context("start gzip")?;
    let mut archive = tar::Builder::new(gzip.stdin.take().context("open the input of gzip")?);
    // Omit directory entries, so that unpacking leaves existing directories unchanged.
    for name in contents::files(from)? {
        let mut append = || {
            let file = File::open(from.join(&name))?;
            let metadata = file.metadata()?;
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Regular);
            header.set_mode(if metadata.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 });
            header.set_size(metadata.len());
            header.set_mtime(date);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, Path::new(top).join(&name), file)
        };
        append().with_context(|| format!("pack {}", name.display()))?;
    }
    drop(archive.into_inner().with_context(|| format!("write {}", partial.display()))?);
    let status = gzip.wait().context("wait for gzip")?;
    ensure!(status.success(), "gzip failed with {status}");
    fs::rename(&partial, to).with_context(|| format!("create {}", to.display()))
}

/// Lists all packages of `version` in the format of `sha256sum`, and returns the list.
pub(super) fn write_sums(folder: &Path, version: &str) -> Result<String> {
    let mut sums = String::new();
    for name in contents::files(folder)? {
        let Some(name) = name.to_str().filter(|name| platform_of(name, version).is_some()) else {
            continue;
        };
        let bytes = fs::read(folder.join(name)).with_context(|| format!("read {name}"))?;
        sums.extend(Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")));
        sums.push_str(&format!("  {name}\n"));
    }
    fs::write(folder.join(SUMS), &sums)
        .with_context(|| format!("write {SUMS} in {}", folder.display()))?;
    Ok(sums)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepare_keeps_only_current_version() {
        let folder = tempfile::tempdir().unwrap();
        let kept = [
            "deployinator-1.0.0-aarch64-darwin.tar.gz",
            "deployinator-1.0.0-aarch64.tar.gz",
            "deployinator-1.0.0-x86_64.cdx.json",
            "deployinator-1.0.0-x86_64.tar.gz",
            "deployinator_1.0.0_arm64.deb",
        ];
        let removed = [
            SUMS,
            "deployinator-0.9.0-x86_64.tar.gz",
            "deployinator-1.0.0-rc.1-x86_64.tar.gz",
            "deployinator-1.0.0-x86_64.tar.partial",
        ];
        for name in kept.iter().chain(&removed) {
            fs::write(folder.path().join(name), "abc").unwrap();
        }
        prepare(folder.path(), "1.0.0").unwrap();
        assert_eq!(contents::files(folder.path()).unwrap(), kept.map(Path::new));
        let digest = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        write_sums(folder.path(), "1.0.0").unwrap();
        let sums = fs::read_to_string(folder.path().join(SUMS)).unwrap();
        assert_eq!(sums, kept.map(|name| format!("{digest}  {name}\n")).concat());
    }

    #[test]
    fn tar_unpacks_a_tarball_with_its_modes_and_date() {
        use std::os::unix::fs::MetadataExt as _;

        let folder = tempfile::tempdir().unwrap();
        let from = folder.path().join("from");
        let long_name = "a".repeat(120);
        let files = [("program", 0o700, 0o755), (&*long_name, 0o600, 0o644)];
        fs::create_dir_all(from.join("bin")).unwrap();
        for (name, mode, _) in files {
            fs::write(from.join("bin").join(name), name).unwrap();
            fs::set_permissions(from.join("bin").join(name), fs::Permissions::from_mode(mode))
                .unwrap();
        }
        tarball(&from, "top", 1_000_000, &folder.path().join("a.tar.gz")).unwrap();
        assert!(
            Command::new("tar")
                .args(["-xpzf", "a.tar.gz"])
                .current_dir(&folder)
                .status()
                .unwrap()
                .success()
        );
        for (name, _, mode) in files {
            let path = folder.path().join("top/bin").join(name);
            let metadata = path.metadata().unwrap();
            assert_eq!((metadata.mode() & 0o777, metadata.mtime()), (mode, 1_000_000));
            assert_eq!(fs::read_to_string(path).unwrap(), name);
        }
    }
}
