//! Reads the state of the package manager and of the installed kernels, on hosts that are updated
//! by `bin/apply`.

use std::{
    fs::{self, File},
    path::Path,
};

use rustix::process::{FlockType, fcntl_getlk};

/// apt holds the first lock for a whole run, and dpkg the second while it changes packages.
const DPKG_LOCKS: [&str; 2] = ["/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock"];

/// Describes the process that holds dpkg's lock, if any.
#[must_use]
pub fn dpkg_lock_holder() -> Option<String> {
    let holder = |path| fcntl_getlk(File::open(path).ok()?, &FlockType::WriteLock.into()).ok()?;
    let pid = DPKG_LOCKS.into_iter().find_map(holder)?.pid.map(|pid| pid.as_raw_nonzero().get());
    let named =
        pid.and_then(|pid| Some((fs::read_to_string(format!("/proc/{pid}/comm")).ok()?, pid)));
    Some(
        named.map_or("another process".to_owned(), |(name, pid)| {
            format!("{} (pid {pid})", name.trim())
        }),
    )
}

/// Whether a package or a `bin/apply` has asked for a reboot.
#[must_use]
pub fn is_reboot_requested() -> bool {
    Path::new("/run/reboot-required").exists()
}

/// The release of the newest installed kernel, if it is newer than the running one. Debian's kernel
/// packages request a reboot only if unattended-upgrades is installed.
#[must_use]
pub fn newer_kernel() -> Option<String> {
    let files = fs::read_dir("/boot")
        .ok()?
        .flatten()
        .filter_map(|file| file.file_name().into_string().ok());
    newest(files, &rustix::system::uname().release().to_string_lossy())
}

fn newest(files: impl Iterator<Item = String>, running: &str) -> Option<String> {
    let (running_version, running_flavour) = parse(running);
    let releases = files.filter_map(|name| name.strip_prefix("vmlinuz-").map(str::to_owned));
    let newer = releases.filter(|release| {
        let (version, flavour) = parse(release);
        flavour == running_flavour && running_version < version
    });
    newer.max_by_key(|release| parse(release).0)
}

/// Splits a release such as `6.1.0-18-cloud-amd64` into its numbers, and its flavour `cloud-amd64`.
fn parse(release: &str) -> (Vec<u64>, Vec<&str>) {
    let (version, flavour): (Vec<&str>, Vec<&str>) =
        release.split('-').partition(|part| part.starts_with(|first: char| first.is_ascii_digit()));
    let numbers =
        version.into_iter().flat_map(|part| part.split(|letter: char| !letter.is_ascii_digit()));
    (numbers.filter_map(|number| number.parse().ok()).collect(), flavour)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_kernel_of_the_same_flavour_is_newer() {
        for (running, installed, expected) in [
            (
                "6.1.0-9-amd64",
                "6.1.0-9-amd64 6.1.0-18-amd64 6.1.0-10-amd64",
                Some("6.1.0-18-amd64"),
            ),
            ("6.1.0-18-amd64", "6.1.0-9-amd64 6.1.0-18-amd64", None),
            ("6.1.0-9-amd64", "6.1.0-18-cloud-amd64 6.1.0-18-amd64.dpkg-tmp", None),
            ("6.12.9+deb13-amd64", "6.12.41+deb13-amd64", Some("6.12.41+deb13-amd64")),
            ("6.8.0-1015-aws", "6.8.0-1016-aws 6.11.0-9-generic", Some("6.8.0-1016-aws")),
        ] {
            let files = installed
                .split(' ')
                .flat_map(|release| ["vmlinuz", "config"].map(|it| format!("{it}-{release}")));
            assert_eq!(newest(files, running).as_deref(), expected, "{installed}");
        }
    }
}
