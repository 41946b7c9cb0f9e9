//! The programs of a fleet on loopback.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::service;

/// A release that fleets can be upgraded from.
#[derive(Debug, Clone, Copy)]
pub struct Released {
    /// Its commit.
    pub commit: &'static str,
    /// The fleet level that it supports.
    pub level: u32,
}

/// Where the programs are.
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
    /// Those beside the running program, or one folder up, where cargo puts tests below binaries.
    ///
    /// # Errors
    /// One is missing: build them first.
    pub fn find() -> Result<Self> {
        Self::with_service(built(service::program::NAME)?)
    }

    /// The same, with another program as the service.
    ///
    /// # Errors
    /// One is missing: build them first.
    pub fn with_service(service: PathBuf) -> Result<Self> {
        Ok(Self { agent: built("deployinatord")?, cli: built("deployinator")?, service })
    }
}

impl Released {
    /// 0.1.0, which has no TLS. Only `cargo verify --all` builds it, so name its tests under `full` in `tests/tiers.toml`.
    pub const FIRST: Self = Self { commit: "3e30d76", level: 1 };
    /// 0.2.0.
    pub const LAST: Self = Self { commit: "bce44f1", level: 2 };

    /// Its agent, with its keeper and its command line beside it.
    ///
    /// # Errors
    /// It was not built.
    pub fn agent(self) -> Result<PathBuf> {
        let me = std::env::current_exe().context("find this program")?;
        let below = |dir: &Path| dir.join("released").join(self.commit).join("debug/deployinatord");
        me.ancestors().skip(1).map(below).find(|path| path.is_file()).with_context(|| {
            format!("find the programs of {}: build them first with `cargo xtask released`", self.commit)
        })
    }
}

/// The program of this name beside the running one, or one folder up.
fn built(name: &str) -> Result<PathBuf> {
    let command = "cargo build --workspace --bins";
    let me = std::env::current_exe().context("find this program")?;
    let found = me.ancestors().skip(1).take(2).map(|dir| dir.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("find {name} beside {}: build it first with `{command}`", me.display()))
}
