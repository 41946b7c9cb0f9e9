//! Detects and repairs store paths that were modified outside Nix.

use std::{fs, io::ErrorKind, time::Instant};

use tokio::task::spawn_blocking;

use crate::{
    Inner, READ_CLOSURE_TIMEOUT,
    command::{CommandError, Invocation},
    error::StoreError,
    staging::FETCH_TIMEOUT,
};

impl Inner {
    /// Returns the `paths` that are modified or missing. Hashes all except those that are untouched
    /// since a recent hash.
    ///
    /// # Errors
    /// Verification did not finish, for example because the Nix daemon is down. This does not imply
    /// damage.
    pub(crate) async fn damaged(&self, paths: &[String]) -> Result<Vec<String>, StoreError> {
        // Nix reports every modified path, but aborts at the first missing one.
        let is_gone = |path: &&String| {
            fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
        };
        let (mut damaged, mut present): (Vec<String>, Vec<String>) =
            paths.iter().cloned().partition(|path| is_gone(&path));
        let verified = self.verified.clone();
        let scan = spawn_blocking(move || {
            (verified.skip_untouched(&mut present, Instant::now()), present)
        });
        let (stamps, present) = scan
            .await
            .map_err(|error| StoreError::io("inspect", &self.options.store_dir)(error.into()))?;
        if present.is_empty() {
            return Ok(damaged);
        }
        let mut changed = Vec::new();
        let result = self.nix.run(
            Invocation::store(READ_CLOSURE_TIMEOUT).args(["--verify-path"]).args(present),
            |line| {
                changed.extend(changed_path(line));
                Some(line.to_owned())
            },
        );
        match result.await {
            Err(StoreError::Nix { source, .. }) if !changed.is_empty() && verified_all(&source) => {
            }
            Err(error) => return Err(error),
            Ok(_) => self.verified.record(stamps),
        }
        damaged.append(&mut changed);
        Ok(damaged)
    }

    /// Refetches the damaged paths, from `caches` if given.
    pub(crate) async fn repair(
        &self,
        paths: &[String],
        caches: Option<&[String]>,
    ) -> Result<(), StoreError> {
        let damaged = self.damaged(paths).await?;
        for path in &damaged {
            tracing::warn!(%path, "a store path was modified outside Nix; fetching it again");
            let invocation =
                Invocation::store(FETCH_TIMEOUT).args(["--realise", "--repair", path.as_str()]);
            if let Err(StoreError::Nix { source, .. }) =
                self.nix.output(self.with_fetch_options_from(invocation, caches)).await
            {
                if source.stderr().iter().any(|line| line.contains("repairing is not allowed")) {
                    return Err(StoreError::MayNotRepair { path: path.clone() });
                }
                let why =
                    format!("it was modified outside Nix and cannot be fetched again: {source}");
                return Err(StoreError::Damaged { path: path.clone(), why });
            }
        }
        match self.damaged(&damaged).await?.first() {
            None => Ok(()),
            Some(path) => {
                let why =
                    "it was modified outside Nix, and fetching it again did not repair it".into();
                Err(StoreError::Damaged { path: path.clone(), why })
            }
        }
    }
}

/// The path in `path '/nix/store/…' was modified! expected hash '…', got '…'`.
fn changed_path(line: &str) -> Option<String> {
    let (before, _) = line.split_once("' was modified!")?;
    before.split_once("path '").map(|(_, path)| path.to_owned())
}

/// Whether Nix verified all paths. It exits with 1 for modified paths too, but prints `error:` only
/// if it aborted.
fn verified_all(error: &CommandError) -> bool {
    let CommandError::Exited { status, stderr } = error else { return false };
    status == "exit status: 1" && !stderr.iter().any(|line| line.starts_with("error:"))
}
