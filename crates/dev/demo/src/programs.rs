//! Finds the executables of the current build and of earlier releases.

mod rebuild;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::service;

/// An earlier version of Deployinator, for upgrade tests.
///
/// A test that runs such a version is marked `#[ignore]`, with the reason "needs the last release"
/// or "needs an older release".
#[derive(Debug, Clone, Copy)]
pub struct Released {
    /// The version number.
    pub version: &'static str,
    /// The abbreviated commit hash.
    pub commit: &'static str,
    /// The highest fleet level that its agent supports.
    pub level: u32,
}

/// The paths of the executables.
#[derive(Debug, Clone)]
pub struct Programs {
    /// `deployinatord`.
    pub agent: PathBuf,
    /// `deployinator`.
    pub cli: PathBuf,
    /// The demo's service.
    pub service: PathBuf,
}

impl Programs {
    /// Finds the programs of the current build. Under `cargo test`, it first brings them up to
    /// date.
    pub fn find() -> Result<Self> {
        rebuild::once_under_cargo_test()?;
        Self::with_service(find_binary(service::program::NAME)?)
    }

    /// Like [`Self::find`], with another program as the service.
    pub fn with_service(service: PathBuf) -> Result<Self> {
        Ok(Self {
            agent: find_binary("deployinatord")?,
            cli: find_binary("deployinator")?,
            service,
        })
    }
}

impl Released {
    /// 0.1.0, which has no TLS.
    pub const FIRST: Self = Self { version: "0.1.0", commit: "3e30d76", level: 1 };
    /// 0.2.0, the newest release below fleet level 3.
    pub const SECOND: Self = Self { version: "0.2.0", commit: "bce44f1", level: 2 };
    /// 0.3.0.
    pub const THIRD: Self = Self { version: "0.3.0", commit: "1e7fb97c", level: 3 };
    /// 0.4.0, the newest release below fleet level 5.
    pub const FOURTH: Self = Self { version: "0.4.0", commit: "bc1453d0", level: 4 };
    /// 0.5.0, the newest release below fleet level 6.
    pub const FIFTH: Self = Self { version: "0.5.0", commit: "aaa284c1", level: 5 };
    /// 0.6.0, the newest release below fleet level 7.
    pub const SIXTH: Self = Self { version: "0.6.0", commit: "00653f6b", level: 6 };
    /// The newest release. The current sources may have the same fleet level.
    pub const LAST: Self = Self { version: "0.7.0", commit: "e3706def", level: 7 };

    /// The path of the release's agent. Its keeper and CLI are in the same folder.
    pub fn agent(self) -> Result<PathBuf> {
        let executable = std::env::current_exe().context("find this program")?;
        let agent_in =
            |dir: &Path| dir.join("released").join(self.commit).join("debug/deployinatord");
        executable.ancestors().skip(1).map(agent_in).find(|path| path.is_file()).with_context(
            || {
                format!(
                    "find the programs of {}: build them first with `cargo xtask released`",
                    self.commit
                )
            },
        )
    }
}

/// Finds a program next to the running one, or one folder up, because Cargo puts tests in `deps/`.
fn find_binary(name: &str) -> Result<PathBuf> {
    let command = "cargo build --workspace --bins";
    let executable = std::env::current_exe().context("find this program")?;
    let found = executable
        .ancestors()
        .skip(1)
        .take(2)
        .map(|dir| dir.join(name))
        .find(|path| path.is_file());
    found.with_context(|| {
        format!("find {name} beside {}: build it first with `{command}`", executable.display())
    })
}
