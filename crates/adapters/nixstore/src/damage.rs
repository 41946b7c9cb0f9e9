//! Detects and repairs store paths that were modified outside Nix.

use std::{fs, io::ErrorKind};

use crate::{
    Inner, READ_ALL,
    command::{Ask, Failed},
    staging::FETCH,
    trouble::Trouble,
};

impl Inner {
    /// Hashes `paths`, and returns those that are modified or missing.
    ///
    /// # Errors
    /// Verification did not finish, for example because the Nix daemon is down. This does not imply damage.
    pub(crate) async fn damaged(&self, paths: &[String]) -> Result<Vec<String>, Trouble> {
        // Nix reports every modified path, but aborts at the first missing one.
        let is_gone = |path: &&String| {
            fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
        };
        let (mut damaged, here): (Vec<String>, Vec<String>) =
            paths.iter().cloned().partition(|path| is_gone(&path));
        if here.is_empty() {
            return Ok(damaged);
        }
        let mut changed = Vec::new();
        let ran = self.nix.run(Ask::store(READ_ALL).args(["--verify-path"]).args(here), |line| {
            changed.extend(changed_path(line));
            Some(line.to_owned())
        });
        match ran.await {
            Err(Trouble::Nix { source, .. }) if !changed.is_empty() && has_read_all(&source) => (),
            ran => drop(ran?),
        }
        damaged.append(&mut changed);
        Ok(damaged)
    }

    /// Refetches the damaged paths, from `caches` if given.
    pub(crate) async fn mend(&self, paths: &[String], caches: Option<&[String]>) -> Result<(), Trouble> {
        let damaged = self.damaged(paths).await?;
        for path in &damaged {
            tracing::warn!(%path, "a store path was modified outside Nix; fetching it again");
            let ask = Ask::store(FETCH).args(["--realise", "--repair", path.as_str()]);
            if let Err(Trouble::Nix { source, .. }) = self.nix.answer(self.fetching_from(ask, caches)).await {
                if source.said().iter().any(|line| line.contains("repairing is not allowed")) {
                    return Err(Trouble::MayNotRepair { path: path.clone() });
                }
                let why = format!("it was modified outside Nix and cannot be fetched again: {source}");
                return Err(Trouble::Damaged { path: path.clone(), why });
            }
        }
        match self.damaged(&damaged).await?.first() {
            None => Ok(()),
            Some(path) => {
                let why = "it was modified outside Nix, and fetching it again did not repair it".into();
                Err(Trouble::Damaged { path: path.clone(), why })
            }
        }
    }
}

/// The path in `path '/nix/store/…' was modified! expected hash '…', got '…'`.
fn changed_path(line: &str) -> Option<String> {
    let (before, _) = line.split_once("' was modified!")?;
    before.split_once("path '").map(|(_, path)| path.to_owned())
}

/// Whether Nix verified all paths. It exits with 1 for modified paths too, but prints `error:` only if it aborted.
fn has_read_all(failed: &Failed) -> bool {
    let Failed::Ended { how, said } = failed else { return false };
    how == "exit status: 1" && !said.iter().any(|line| line.starts_with("error:"))
}
