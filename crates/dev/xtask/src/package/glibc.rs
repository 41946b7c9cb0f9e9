//! Determines the glibc version that a binary requires, from its dynamic symbols.

use std::{fmt, path::Path, process::Command};

use anyhow::{Context, Result, ensure};

use crate::shell::describe;

/// Amazon Linux 2023's version. Ubuntu 22.04 has 2.35, and Debian 12 has 2.36. Also set in
/// `packaging/Cargo.toml`.
pub(super) const OLDEST: Version = Version(2, 34);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(u32, u32);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// Fails if the binary needs a newer glibc than [`OLDEST`].
pub(super) fn check(program: &Path) -> Result<()> {
    let mut command = Command::new("objdump");
    command.arg("--dynamic-syms").arg(program);
    let output = command.output().with_context(|| format!("start {}", describe(&command)))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", describe(&command), stderr.trim_end());
    let newest = newest(&String::from_utf8_lossy(&output.stdout));
    let newest =
        newest.with_context(|| format!("{}: no symbol is from glibc", describe(&command)))?;
    ensure!(
        newest <= OLDEST,
        "{} needs glibc {newest}, but must run with {OLDEST}",
        program.display()
    );
    Ok(())
}

fn newest(symbols: &str) -> Option<Version> {
    let versions = symbols.split("GLIBC_").skip(1).filter_map(|rest| {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let mut numbers = rest[..end].split('.').map(str::parse);
        Some(Version(numbers.next()?.ok()?, numbers.next()?.ok()?))
    });
    versions.max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_numerically() {
        let symbols = "\
0000000000000000      DF *UND*\t0000000000000000 (GLIBC_2.9)  pipe2
0000000000000000      DF *UND*\t0000000000000000 (GLIBC_2.34) pthread_create
0000000000000000      DF *UND*\t0000000000000000 (GLIBC_2.2.5) free
0000000000000000      DF *UND*\t0000000000000000 (GLIBC_PRIVATE) _dl_x\n";
        assert_eq!(newest(symbols), Some(Version(2, 34)));
        assert_eq!(newest("no symbols\n"), None);
    }
}
