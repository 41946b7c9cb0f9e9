//! Parcels of store paths.
//!
//! The receiver unpacks a parcel into a temporary binary cache, and lets Nix substitute from it.
//! Nix then checks hashes and signatures as for any cache; `nix-store --import` would skip the
//! signatures. Nix stores the signatures in its database, so any host can export the paths again
//! without a signing key.

mod format;
mod local;
mod store;

use std::io::Write;

use ports::store::Progress;

use self::format::PathInfo;
pub use self::local::LocalClosure;
use crate::{
    LOCAL_TIMEOUT, caches::unreadable, command::Nix, error::StoreError, info, path::StorePath,
};

impl Nix {
    /// The closure of a valid path, sorted.
    async fn closure_info(&self, root: &StorePath) -> Result<Vec<PathInfo>, StoreError> {
        let json = self
            .path_info(LOCAL_TIMEOUT, |invocation| {
                invocation.args(["--offline", "--recursive", root.as_str()])
            })
            .await?;
        let parse = |item: &serde_json::Value| {
            serde_json::from_value(item.clone()).map_err(|error| error.to_string())
        };
        let infos =
            info::by_path(&json, parse).map_err(|why| unreadable("list the closure", why))?;
        Ok(infos.into_iter().map(|(path, info)| PathInfo { path, ..info }).collect())
    }

    async fn write_parcel(
        &self,
        paths: Vec<PathInfo>,
        to: Box<dyn Write + Send>,
        progress: Progress,
    ) -> Result<(), StoreError> {
        let dump = self.dumper().await?;
        blocking(move || {
            format::write(&paths, dump, to, &progress)
                .map_err(StoreError::io("pack", "the closure"))
        })
        .await
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let joined = tokio::task::spawn_blocking(work).await;
    joined.unwrap_or_else(|error| Err(StoreError::io("transfer", "the closure")(error.into())))
}
