//! Content hashes of a release. A store path alone identifies only the build inputs.

use model::ReleaseId;
use ports::Fault;

use crate::{LOCAL_TIMEOUT, Store, command::Invocation, error::StoreError, path::StorePath};

impl Store {
    /// Returns a sorted `PATH HASH` line for each path in the closure. The files are verified
    /// against these hashes before each start.
    ///
    /// # Errors
    /// The release is not on this host, or the Nix query failed.
    pub async fn hashes(&self, release: &ReleaseId) -> Result<String, Fault> {
        let attempted = format!("read the hashes of {release}");
        let fault = |error: StoreError| error.into_fault(&attempted);
        let path = StorePath::of(&self.inner.options.store_dir, release)
            .map_err(StoreError::NotAPath)
            .map_err(fault)?;
        let mut paths = self.inner.closure(&[path]).await.map_err(fault)?;
        paths.sort();
        let invocation = Invocation::store(LOCAL_TIMEOUT).args(["--query", "--hash"]).args(&paths);
        let hashes = self.inner.nix.output(invocation).await.map_err(fault)?;
        if paths.is_empty() || hashes.lines().count() != paths.len() {
            return Err(Fault::new(
                ports::FaultKind::Transient,
                attempted,
                "Nix did not return a hash for every path",
            ));
        }
        Ok(paths
            .iter()
            .zip(hashes.lines())
            .map(|(path, hash)| format!("{path} {hash}\n"))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::fake_nix;

    #[tokio::test]
    async fn closure_hashes_are_complete_and_sorted() {
        for (script, expected) in
            [("echo h1; echo h2", Some("/s/a h1\n/s/b h2\n")), ("echo h1", None)]
        {
            let folder = tempfile::tempdir().unwrap();
            let arms = format!(
                "*--requisites*) echo /s/b; echo /s/a ;;\n*'--hash /s/a /s/b'*) {script} ;;"
            );
            let store = fake_nix::open(fake_nix::options(folder.path(), &arms, ""));
            assert_eq!(
                store.hashes(&fake_nix::NAME.parse().unwrap()).await.ok().as_deref(),
                expected
            );
        }
    }
}
